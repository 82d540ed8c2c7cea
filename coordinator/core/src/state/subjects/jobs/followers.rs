//! An index of the jobs that wait for other jobs.

use super::Jobs;
use crate::state::records::JobRecord;
use crate::state::subjects::ensure;
use lote_types::model::{JobKey, TaskId};
use lote_types::spec::DependencyEvent;
use std::collections::BTreeSet;

/// The changes of an awaited job that a dependent job is notified of. Every variant includes the
/// end of the awaited job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    End,
    Start,
    EachTask,
    Task(TaskId),
}

/// An awaited job, what a follower waits for, and that follower.
pub type FollowerEntry = (JobKey, Interest, JobKey);

/// Maps each awaited job to its dependent jobs (followers). Sorted by `Interest`, so that a task's
/// end visits only the affected jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Followers(BTreeSet<FollowerEntry>);

impl Followers {
    pub(super) fn entries(job: &JobRecord) -> impl Iterator<Item = FollowerEntry> {
        let unmet =
            job.spec.start.iter().flat_map(|start| start.unmet()).filter_map(|dependency| {
                let interest = match (&dependency.task, dependency.until) {
                    (Some(task), _) => Interest::Task(task.clone()),
                    (None, DependencyEvent::Started) => Interest::Start,
                    (None, DependencyEvent::Each) => Interest::EachTask,
                    (None, _) => Interest::End,
                };
                Some((dependency.found?, interest, job.key))
            });
        job.awaited.iter().map(|other| (other.job, Interest::End, job.key)).chain(unmet)
    }

    pub(super) fn replace(&mut self, before: &[FollowerEntry], after: &[FollowerEntry]) {
        for entry in before {
            self.0.remove(entry);
        }
        self.0.extend(after.iter().cloned());
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all jobs that wait for `job`.
    pub fn waiting_for(&self, job: JobKey) -> BTreeSet<JobKey> {
        let entries = self.0.range((job, Interest::End, JobKey(0))..);
        entries.take_while(|(other, ..)| *other == job).map(|(.., follower)| *follower).collect()
    }

    pub fn with_interest(&self, job: JobKey, interest: Interest) -> impl Iterator<Item = JobKey> {
        let range = (job, interest.clone(), JobKey(0))..=(job, interest, JobKey(u32::MAX));
        self.0.range(range).map(|(.., follower)| *follower)
    }
}

impl Jobs {
    /// Checks the index against the jobs' records.
    pub fn check_followers(&self) -> Result<(), String> {
        let actual = &self.followers;
        let expected =
            Followers(self.values().flat_map(|job| Followers::entries(&job.record)).collect());
        ensure(*actual == expected, || format!("{actual:?} wait, by their records {expected:?}"))
    }
}
