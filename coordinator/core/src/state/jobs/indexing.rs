//! Keeps the indexes of jobs in step with their records.
//!
//! All that a change of a job can affect is derived in [`JobIndexEntry`]. Adding, changing and
//! removing a job each compare its entries before and after, so none of them can forget an index.

use super::hosts_and_begin::JobHostsAndStart;
use super::search_index::{EndTime, end_time};
use crate::state::cluster::{Cluster, LoadError};
use crate::state::index::{Deadline, IndexedJob};
use crate::state::people::{self, quotas::QueuedCounts};
use crate::state::records::JobRecord;
use crate::state::tasks::directory_cleanup;
use lote_types::model::{JobKey, JobState, Timestamp};

/// The default is the entry of a job that does not exist.
#[derive(Debug, Default, PartialEq, Eq)]
struct JobIndexEntry {
    deadlines: [Option<(Timestamp, Deadline)>; 5],
    queued: QueuedCounts,
    end_time: Option<EndTime>,
    is_completed: Option<bool>,
}

impl JobIndexEntry {
    fn of(job: &IndexedJob) -> JobIndexEntry {
        let record = &job.record;
        let key = record.key;
        let is_disabled = record.state == JobState::Disabled;
        let enable_at = job.hosts_and_start.enable_at.filter(|_| is_disabled);

        JobIndexEntry {
            deadlines: [
                record.deadline().map(|at| (at, Deadline::JobWallClock(key))),
                record.empty_grace_until.map(|at| (at, Deadline::JobEmptyGrace(key))),
                directory_cleanup::preparation_removal_deadline(record),
                enable_at.map(|at| (at, Deadline::JobEnable(key))),
                record.begins_at().map(|at| (at, Deadline::JobBegin(key))),
            ],
            queued: job.queued(),
            end_time: Some(end_time(record)),
            is_completed: Some(record.state == JobState::Completed),
        }
    }
}

/// Whether a job counts for the quota. A job that a schedule made does not; the schedule counts
/// instead.
pub(in crate::state) fn counts_as_active(record: &JobRecord) -> bool {
    !matches!(record.state, JobState::Completed | JobState::Deleting)
        && record.id.schedule().is_none()
}

impl Cluster {
    /// Adds a job to the state in memory.
    pub(in crate::state) fn index_job(
        &mut self,
        mut job: Box<IndexedJob>,
    ) -> Result<(), LoadError> {
        job.owner = people::owner_of(&job.record.spec);
        job.hosts_and_start = JobHostsAndStart::from_spec(&job.record.spec);
        let record = &job.record;
        let key = record.key;

        let Some(account) = self.accounts.get_mut(&record.account) else {
            return Err(LoadError::Inconsistent(format!("job {key} has no account")));
        };
        account.jobs.insert(record.id.clone(), key);
        if let Some(schedule) = self.schedule_of(record.account, &record.id)
            && let Some(schedule) = self.schedules.get_mut(&schedule)
        {
            schedule.jobs.insert(key);
        }
        self.element_numbers.insert(record);

        let entry = JobIndexEntry::of(&job);
        self.jobs.insert(key, job);
        self.replace_index_entry(key, &JobIndexEntry::default(), &entry);
        self.index_follower(key);
        self.index_retry(key);
        Ok(())
    }

    /// Changes a job in memory. The change must leave its id, name and owner as they are.
    pub(super) fn change_indexed_job(&mut self, key: JobKey, change: impl FnOnce(&mut IndexedJob)) {
        let Some(job) = self.jobs.get_mut(&key) else { return };
        let before = JobIndexEntry::of(job);
        change(job);
        let after = JobIndexEntry::of(job);
        self.replace_index_entry(key, &before, &after);
    }

    /// Takes a job out of the state in memory.
    pub(super) fn unindex_job(&mut self, key: JobKey) -> Option<Box<IndexedJob>> {
        let entry = JobIndexEntry::of(self.jobs.get(&key)?);
        self.replace_index_entry(key, &entry, &JobIndexEntry::default());
        let job = self.jobs.remove(&key)?;
        let record = &job.record;

        self.element_numbers.remove(record);
        if let Some(account) = self.accounts.get_mut(&record.account) {
            account.jobs.remove(&record.id);
            account.remove_from_queue(key, &job.owner, job.queued.as_deref().cloned());
        }
        if let Some(schedule) = self.schedule_of(record.account, &record.id)
            && let Some(schedule) = self.schedules.get_mut(&schedule)
        {
            schedule.jobs.remove(&key);
        }
        Some(job)
    }

    fn replace_index_entry(&mut self, key: JobKey, before: &JobIndexEntry, after: &JobIndexEntry) {
        if before.deadlines != after.deadlines {
            for deadline in before.deadlines.iter().flatten() {
                self.deadlines.remove(deadline);
            }
            self.deadlines.extend(after.deadlines.iter().flatten());
        }

        let Some(job) = self.jobs.get(&key) else { return };
        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };
        account.update_queued_counts(&job.owner, before.queued, after.queued);
        if before.end_time != after.end_time {
            account.search_index.update(&job.record, &job.owner, before.end_time, after.end_time);
        }

        if before.is_completed != after.is_completed {
            if let Some(was_completed) = before.is_completed {
                account.jobs_by_end[usize::from(was_completed)].remove(&key);
            }
            if let Some(is_completed) = after.is_completed {
                account.jobs_by_end[usize::from(is_completed)].insert(key);
            }
        }
    }
}
