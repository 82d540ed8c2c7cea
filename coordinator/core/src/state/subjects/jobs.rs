//! Jobs, with the indexes of their tasks and the queues in which they wait for a pool.
//!
//! All that a change of a job's record can affect is derived in [`JobIndexEntry`]. Adding, changing
//! and removing a job each compare its entries before and after, so none of them can forget an
//! index.

pub mod account_jobs;
pub mod arrays;
pub mod element_numbers;
pub mod failures;
pub mod followers;
pub mod indexed_job;
pub mod loading;
pub mod queue;
pub mod retries;
pub mod search_index;
mod task_counts;
pub mod task_dependencies;
pub mod task_name_index;
pub mod unfit_hosts;

use self::account_jobs::{AccountJobs, QueuedCounts};
use self::element_numbers::ElementNumbers;
use self::failures::FailureIndex;
use self::followers::{FollowerEntry, Followers};
use self::indexed_job::IndexedJob;
use self::search_index::{EndTime, end_time};
use self::unfit_hosts::UnfitHosts;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::set_membership;
use crate::state::persistence::keys;
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::persistence::stored_row::LoadError;
use crate::state::records::{
    Deadline, Deadlines, JobRecord, owner_of, preparation_removal_deadline,
};
use lote_types::model::{AccountId, JobId, JobKey, JobState, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

#[derive(Debug, Clone, Default)]
pub struct Jobs {
    /// Jobs are boxed to save memory: with ascending keys, the B-tree's nodes stay half empty.
    by_key: BTreeMap<JobKey, Box<IndexedJob>>,
    /// When each job was free to start, if that was after its submission.
    eligible_since: BTreeMap<JobKey, Timestamp>,
    unfit_hosts: BTreeMap<JobKey, UnfitHosts>,
    failures: FailureIndex,
    element_numbers: ElementNumbers,
    /// The last job that was made before cluster version 11, once the cluster is at that version.
    last_released_job: Option<JobKey>,
    /// The same for version 12.
    last_job_before_lending: Option<JobKey>,

    // These are derived from the records.
    by_account: BTreeMap<AccountId, AccountJobs>,
    followers: Followers,
    /// Maps each job to its retries. The job itself may have been deleted.
    retries: BTreeMap<JobKey, BTreeSet<JobKey>>,
    /// The jobs whose start conditions have a `cluster_hold`.
    cluster_holds: BTreeSet<JobKey>,
    deadlines: Deadlines,
    /// Sequence counter for serving jobs round-robin; only a hint, and not stored.
    round_robin_counter: u64,
}

/// The default is the entry of a job that does not exist.
#[derive(Debug, Default, PartialEq, Eq)]
struct JobIndexEntry {
    deadlines: [Option<(Timestamp, Deadline)>; 5],
    queued: QueuedCounts,
    end_time: Option<EndTime>,
    is_completed: Option<bool>,
    is_held_by_cluster: bool,
    awaited: Vec<FollowerEntry>,
}

impl JobIndexEntry {
    fn of(job: &IndexedJob) -> JobIndexEntry {
        let record = &job.record;
        let key = record.key;
        let is_disabled = record.state == JobState::Disabled;
        let enable_at = record.spec.others.enable_at().filter(|_| is_disabled);

        JobIndexEntry {
            deadlines: [
                record.deadline().map(|at| (at, Deadline::JobWallClock(key))),
                record.empty_grace_until.map(|at| (at, Deadline::JobEmptyGrace(key))),
                preparation_removal_deadline(record),
                enable_at.map(|at| (at, Deadline::JobEnable(key))),
                record.begins_at().map(|at| (at, Deadline::JobBegin(key))),
            ],
            queued: job.queued(),
            end_time: Some(end_time(record)),
            is_completed: Some(record.state == JobState::Completed),
            is_held_by_cluster: record.cluster_hold().is_some(),
            awaited: Followers::entries(record).collect(),
        }
    }
}

impl Jobs {
    pub fn get(&self, key: &JobKey) -> Option<&IndexedJob> {
        self.by_key.get(key).map(Box::as_ref)
    }

    pub fn contains_key(&self, key: &JobKey) -> bool {
        self.by_key.contains_key(key)
    }

    /// Finds a job by id, ignoring case.
    pub fn named(&self, account: AccountId, id: &JobId) -> Option<&IndexedJob> {
        self.get(self.by_account.get(&account)?.jobs.get(id)?)
    }

    /// The jobs of all accounts, oldest first.
    pub fn values(&self) -> impl Iterator<Item = &IndexedJob> {
        self.by_key.values().map(Box::as_ref)
    }

    pub fn range(&self, keys: impl RangeBounds<JobKey>) -> impl Iterator<Item = &IndexedJob> {
        self.by_key.range(keys).map(|(_, job)| job.as_ref())
    }

    pub fn of_account(&self, account: AccountId) -> Option<&AccountJobs> {
        self.by_account.get(&account)
    }

    pub fn accounts(&self) -> impl Iterator<Item = &AccountJobs> {
        self.by_account.values()
    }

    pub fn followers(&self) -> &Followers {
        &self.followers
    }

    /// The jobs whose start conditions have a `cluster_hold`.
    pub fn held_by_cluster(&self) -> impl Iterator<Item = &JobRecord> {
        self.cluster_holds.iter().filter_map(|key| self.get(key)).map(|job| &job.record)
    }

    pub fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    pub fn eligible_since(&self, key: JobKey) -> Option<Timestamp> {
        self.eligible_since.get(&key).copied()
    }

    /// Whether the job was made at cluster version 11 or later.
    pub fn has_new_claims(&self, key: JobKey) -> bool {
        self.last_released_job.is_some_and(|last| key > last)
    }

    /// Whether the job was made at cluster version 12 or later.
    pub fn was_made_with_lending(&self, key: JobKey) -> bool {
        self.last_job_before_lending.is_some_and(|last| key > last)
    }

    pub fn open_account(&mut self, account: AccountId) {
        self.by_account.insert(account, AccountJobs::default());
    }

    pub fn close_account(&mut self, account: AccountId) {
        self.by_account.remove(&account);
    }

    /// Adds a job to an account that exists.
    pub fn add(&mut self, context: &mut ApplyContext, record: JobRecord) {
        let mut job = Box::new(IndexedJob::new(record));
        job.store(context, JobRowChange::New);

        // Cannot fail: the caller has found the account.
        let _ = self.insert(job);
    }

    fn insert(&mut self, mut job: Box<IndexedJob>) -> Result<(), LoadError> {
        job.owner = owner_of(&job.record.spec);

        let record = &job.record;
        let key = record.key;
        let Some(account) = self.by_account.get_mut(&record.account) else {
            return Err(LoadError::Inconsistent(format!("job {key} has no account")));
        };

        account.jobs.insert(record.id.clone(), key);
        self.element_numbers.insert(record);
        if let Some(original) = record.spec.retry_of {
            self.retries.entry(original).or_default().insert(key);
        }

        let entry = JobIndexEntry::of(&job);
        self.by_key.insert(key, job);
        self.replace_index_entry(key, &JobIndexEntry::default(), &entry);
        Ok(())
    }

    /// Changes a job's record and writes its row. The change must leave the job's id, name and
    /// owner as they are.
    pub fn change(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        rows: JobRowChange,
        change: impl FnOnce(&mut JobRecord),
    ) {
        self.update(key, |job| {
            change(&mut job.record);
            job.store(context, rows);
        });
    }

    /// Writes further rows of a job that has changed. Older releases spread a job over several.
    pub fn store(&mut self, context: &mut ApplyContext, key: JobKey, rows: JobRowChange) {
        if let Some(job) = self.by_key.get_mut(&key) {
            job.store(context, rows);
        }
    }

    fn update(&mut self, key: JobKey, change: impl FnOnce(&mut IndexedJob)) {
        let Some(job) = self.by_key.get_mut(&key) else { return };
        let before = JobIndexEntry::of(job);
        change(job);
        let after = JobIndexEntry::of(job);
        self.replace_index_entry(key, &before, &after);
    }

    /// Removes a job that has no tasks with all its rows, and returns its record.
    pub fn remove(&mut self, context: &mut ApplyContext, key: JobKey) -> Option<JobRecord> {
        let entry = JobIndexEntry::of(self.get(&key)?);
        self.replace_index_entry(key, &entry, &JobIndexEntry::default());

        let job = self.by_key.remove(&key)?;
        let record = &job.record;
        self.element_numbers.remove(record);
        self.unindex_retry(record);
        if let Some(account) = self.by_account.get_mut(&record.account) {
            account.jobs.remove(&record.id);
            account.remove_from_queue(key, &job.owner, job.queued.as_deref().cloned());
        }

        if self.unfit_hosts.remove(&key).is_some() {
            context.delete(keys::unfit_hosts(record.account, key));
        }
        job.delete_rows(context);
        if job.ready_since.is_some() {
            context.delete(keys::ready_since(record.account, key));
        }
        if self.eligible_since.remove(&key).is_some() {
            context.delete(keys::eligible(record.account, key));
        }
        if !job.usage.is_nothing() {
            context.delete(keys::job_usage(record.account, key));
        }
        Some(job.record)
    }

    fn replace_index_entry(&mut self, key: JobKey, before: &JobIndexEntry, after: &JobIndexEntry) {
        for (before, after) in before.deadlines.into_iter().zip(after.deadlines) {
            self.deadlines.replace(before, after);
        }
        if before.awaited != after.awaited {
            self.followers.replace(&before.awaited, &after.awaited);
        }
        if before.is_held_by_cluster != after.is_held_by_cluster {
            set_membership(&mut self.cluster_holds, key, after.is_held_by_cluster);
        }

        let Some(job) = self.by_key.get(&key) else { return };
        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };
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

    /// Records that the job waits for capacity from now on.
    pub fn begin_waiting(&mut self, context: &mut ApplyContext, key: JobKey) {
        if let Some(job) = self.by_key.get_mut(&key) {
            context.put(
                keys::ready_since(job.record.account, key),
                job.ready_since.insert(context.now),
            );
        }
    }

    /// Records that the job is free to start from now on.
    pub fn mark_eligible(&mut self, context: &mut ApplyContext, key: JobKey) {
        let Some(job) = self.get(&key) else { return };
        let now = context.now;
        context.put(keys::eligible(job.record.account, key), &now);
        self.eligible_since.insert(key, now);
    }

    /// Records the last job that reserves resources by the old rules; later jobs use the rules of
    /// cluster version 11.
    pub fn begin_new_claims(&mut self, context: &mut ApplyContext, last_job: JobKey) {
        if self.last_released_job.is_none() {
            self.last_released_job = Some(last_job);
            context.put(keys::last_released_job(), &last_job);
        }
    }

    /// Records the last job that keeps the rules of the releases for preemptible tasks.
    pub fn begin_lending(&mut self, context: &mut ApplyContext, last_job: JobKey) {
        if self.last_job_before_lending.is_none() {
            self.last_job_before_lending = Some(last_job);
            context.put(keys::last_job_before_lending(), &last_job);
        }
    }
}
