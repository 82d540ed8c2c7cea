//! Hands the jobs of one group to the [`super::QueueOrder`] one at a time, and leaves out those
//! that cannot start.

use crate::state::people::run_time_estimates::RunTimeRank;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::{JobShape, LengthKey, SameShapeJobs, SlotsAndNodes};
use lote_types::model::JobKey;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::ops::Bound;

/// One user's jobs of one shape, or all jobs of a pool that orders them by age.
pub(super) struct JobGroup<'a> {
    pub view: ReadyPool<'a>,
    /// `None` if the jobs are ordered by age.
    equal_jobs: Option<(&'a JobShape, &'a SameShapeJobs)>,
    in_order: Box<dyn Iterator<Item = ReadyJob> + 'a>,
    last_in_order: Option<ReadyJob>,
    /// The widths of tasks that fit nowhere.
    too_wide: SmallVec<[SlotsAndNodes; 2]>,
    /// The lengths of tasks that fit only on reserved machines, and would not end in time.
    too_long: SmallVec<[RunTimeRank; 1]>,
    /// Where the search for a shorter job resumes.
    shortest_from: Bound<LengthKey>,
}

impl<'a> JobGroup<'a> {
    pub fn for_shape(
        view: ReadyPool<'a>,
        shape: &'a JobShape,
        jobs: &'a SameShapeJobs,
    ) -> JobGroup<'a> {
        JobGroup { equal_jobs: Some((shape, jobs)), ..JobGroup::new(view, jobs.in_order()) }
    }

    pub fn by_age(view: ReadyPool<'a>) -> JobGroup<'a> {
        JobGroup::new(view, view.jobs_by_age())
    }

    fn new(view: ReadyPool<'a>, jobs: impl Iterator<Item = ReadyJob> + 'a) -> JobGroup<'a> {
        JobGroup {
            view,
            equal_jobs: None,
            in_order: Box::new(jobs),
            last_in_order: None,
            too_wide: SmallVec::new(),
            too_long: SmallVec::new(),
            shortest_from: Bound::Unbounded,
        }
    }

    pub fn shape(&self) -> Option<&'a JobShape> {
        self.equal_jobs.map(|(shape, _)| shape)
    }

    pub fn record_too_wide(&mut self, width: SlotsAndNodes) {
        self.too_wide.push(width);
    }

    /// Whether a task that is no wider already has to wait.
    pub fn is_too_wide(&self, width: SlotsAndNodes) -> bool {
        self.too_wide.iter().any(|known| known.fits_in(width))
    }

    /// Whether no task of the group can start.
    pub fn is_blocked(&self) -> bool {
        self.shape().is_some_and(|shape| self.is_too_wide(shape.narrowest))
    }

    pub fn record_too_long(&mut self, width: SlotsAndNodes, length: RunTimeRank) {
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

        let (_, jobs) = self.equal_jobs?;
        let position = |job: ReadyJob| (Reverse(job.priority), job.used_slots, job.turn, job.job);
        loop {
            let (priority, length, job) = jobs.shortest_from(self.shortest_from)?;
            if self
                .too_long
                .iter()
                .any(|tried| tried.basis == length.basis && tried.ms <= length.ms)
            {
                let longest = RunTimeRank { ms: u64::MAX, ..length };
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
