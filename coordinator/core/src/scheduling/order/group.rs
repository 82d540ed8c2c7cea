//! Hands the jobs of one group to the [`Order`](super::Order) one at a time, and leaves out those
//! that cannot start.

use crate::state::people::estimates::Length;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::{EqualJobs, LengthKey, Shape, Width};
use lote_types::model::JobKey;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::ops::Bound;

/// One user's jobs of one shape, or all jobs of a pool that orders them by age.
pub(super) struct Group<'a> {
    pub view: ReadyPool<'a>,
    /// `None` if the jobs are ordered by age.
    equal: Option<(&'a Shape, &'a EqualJobs)>,
    in_order: Box<dyn Iterator<Item = ReadyJob> + 'a>,
    last_in_order: Option<ReadyJob>,
    /// The widths of tasks that fit nowhere.
    lacking: SmallVec<[Width; 2]>,
    /// The lengths of tasks that fit only on reserved machines, and would not end in time.
    too_long: SmallVec<[Length; 1]>,
    /// Where the search for a shorter job resumes.
    shortest_from: Bound<LengthKey>,
}

impl<'a> Group<'a> {
    pub fn of_shape(view: ReadyPool<'a>, shape: &'a Shape, jobs: &'a EqualJobs) -> Group<'a> {
        Group { equal: Some((shape, jobs)), ..Group::new(view, jobs.in_order()) }
    }

    pub fn by_age(view: ReadyPool<'a>) -> Group<'a> {
        Group::new(view, view.jobs_by_age())
    }

    fn new(view: ReadyPool<'a>, jobs: impl Iterator<Item = ReadyJob> + 'a) -> Group<'a> {
        Group {
            view,
            equal: None,
            in_order: Box::new(jobs),
            last_in_order: None,
            lacking: SmallVec::new(),
            too_long: SmallVec::new(),
            shortest_from: Bound::Unbounded,
        }
    }

    pub fn shape(&self) -> Option<&'a Shape> {
        self.equal.map(|(shape, _)| shape)
    }

    pub fn note_lack(&mut self, width: Width) {
        self.lacking.push(width);
    }

    /// Whether a task that is no wider already has to wait.
    pub fn lacks(&self, width: Width) -> bool {
        self.lacking.iter().any(|lacking| lacking.fits_in(width))
    }

    /// Whether no task of the group can start.
    pub fn is_closed(&self) -> bool {
        self.shape().is_some_and(|shape| self.lacks(shape.narrowest))
    }

    pub fn note_too_long(&mut self, width: Width, length: Length) {
        // A narrower task might fit on a machine that is not reserved.
        if self.shape().is_some_and(|shape| width.fits_in(shape.narrowest)) {
            self.too_long.push(length);
        }
    }

    /// Returns the next job in dispatch order. Once a job was too long, returns the remaining jobs
    /// shortest first, so that one try rules out all longer jobs.
    pub fn next_job(&mut self) -> Option<ReadyJob> {
        if self.too_long.is_empty() {
            self.last_in_order = Some(self.in_order.next()?);
            return self.last_in_order;
        }

        let (_, jobs) = self.equal?;
        let position = |job: ReadyJob| (Reverse(job.priority), job.used_slots, job.turn, job.job);
        loop {
            let (priority, length, job) = jobs.shortest_from(self.shortest_from)?;
            if self
                .too_long
                .iter()
                .any(|tried| tried.basis == length.basis && tried.ms <= length.ms)
            {
                let longest = Length { ms: u64::MAX, ..length };
                self.shortest_from = Bound::Excluded((priority, longest, JobKey(u32::MAX)));
                continue;
            }

            self.shortest_from = Bound::Excluded((priority, length, job));
            let job = self.view.ready_job(job);
            if job.map(position) > self.last_in_order.map(position) {
                return job;
            }
        }
    }
}
