//! The indexes of one account's jobs.

use super::Jobs;
use super::queue::PoolQueue;
use super::search_index::{JobSearchIndex, end_time};
use crate::state::records::{Person, ScheduleRecord, owner_of};
use crate::state::subjects::ensure;
use lote_types::model::{AccountId, JobId, JobKey, JobState, PoolId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub struct AccountJobs {
    pub jobs: BTreeMap<JobId, JobKey>,
    /// Number of jobs and schedules that count for the quota. A schedule's jobs count as part of
    /// the schedule.
    pub jobs_active: u32,
    /// Each user's number of active jobs (a part of `jobs_active`) and of waiting tasks.
    pub queued: BTreeMap<Arc<str>, QueuedCounts>,
    /// Two sets of jobs, each oldest first: index 0 holds unfinished jobs, index 1 completed jobs.
    pub jobs_by_end: [BTreeSet<JobKey>; 2],
    pub search_index: JobSearchIndex,
    /// Jobs with tasks that may start, by the name of the pool they wait for; the pool need not
    /// exist.
    pub queues: BTreeMap<PoolId, PoolQueue>,
    /// The jobs that have a task on a node.
    pub jobs_on_nodes: BTreeSet<JobKey>,
}

/// One person's open jobs and waiting tasks in an account. Derived from the records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueuedCounts {
    pub jobs: u32,
    pub tasks: u64,
}

impl QueuedCounts {
    pub(in crate::state) fn for_schedule(is_counted: bool) -> QueuedCounts {
        QueuedCounts { jobs: is_counted.into(), tasks: 0 }
    }
}

impl AccountJobs {
    /// Updates the counters after a job or schedule has changed.
    pub(super) fn update_queued_counts(
        &mut self,
        owner: &Person,
        before: QueuedCounts,
        after: QueuedCounts,
    ) {
        self.jobs_active = self.jobs_active.saturating_add(after.jobs).saturating_sub(before.jobs);

        let Some(owner) = owner.as_ref().filter(|_| before != after) else { return };
        let sum = self.queued.entry(owner.clone()).or_default();
        sum.jobs = sum.jobs.saturating_add(after.jobs).saturating_sub(before.jobs);
        sum.tasks = sum.tasks.saturating_add(after.tasks).saturating_sub(before.tasks);
        if *sum == QueuedCounts::default() {
            self.queued.remove(owner);
        }
    }

    /// The active jobs and schedules that belong to no person.
    pub fn own_active_jobs(&self) -> u32 {
        self.queued.values().fold(self.jobs_active, |own, person| own.saturating_sub(person.jobs))
    }
}

impl Jobs {
    /// Counts a schedule towards the quota of active jobs, or no longer.
    pub fn count_schedule(
        &mut self,
        schedule: &ScheduleRecord,
        was_counted: bool,
        is_counted: bool,
    ) {
        if was_counted != is_counted
            && let Some(account) = self.by_account.get_mut(&schedule.account)
        {
            account.update_queued_counts(
                &owner_of(&schedule.spec.job),
                QueuedCounts::for_schedule(was_counted),
                QueuedCounts::for_schedule(is_counted),
            );
        }
    }

    /// Checks the indexes of each account against its jobs and `schedules`.
    pub fn check_accounts<'a>(
        &self,
        schedules: impl Iterator<Item = &'a ScheduleRecord>,
    ) -> Result<(), String> {
        let mut expected: BTreeMap<AccountId, AccountJobs> = BTreeMap::new();
        for job in self.values() {
            let record = &job.record;
            let account = expected.entry(record.account).or_default();
            account.jobs_by_end[usize::from(record.state == JobState::Completed)]
                .insert(record.key);
            account.search_index.update(record, &job.owner, None, Some(end_time(record)));
            account.update_queued_counts(&job.owner, QueuedCounts::default(), job.queued());
        }
        for schedule in schedules {
            expected.entry(schedule.account).or_default().update_queued_counts(
                &owner_of(&schedule.spec.job),
                QueuedCounts::default(),
                QueuedCounts::for_schedule(schedule.counts_towards_quota()),
            );
        }

        for (id, account) in &self.by_account {
            let expected = expected.remove(id).unwrap_or_default();
            ensure(account.jobs_by_end == expected.jobs_by_end, || {
                format!("the jobs of account {id} by their ends")
            })?;
            ensure(account.search_index == expected.search_index, || {
                format!("the groups of the jobs of account {id}")
            })?;
            ensure(account.queued == expected.queued, || {
                format!("account {id} counts {:?}, has {:?}", account.queued, expected.queued)
            })?;

            let (counted, active) = (account.jobs_active, expected.jobs_active);
            ensure(counted == active, || {
                format!("account {id} counts {counted} active jobs, has {active}")
            })?;
        }
        Ok(())
    }
}
