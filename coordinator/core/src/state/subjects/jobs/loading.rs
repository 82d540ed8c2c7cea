//! Loads the jobs from their rows, and adds them to the digest.

use super::Jobs;
use super::account_jobs::AccountJobs;
use super::arrays::{ArrayRecord, ArraySegmentRecord};
use super::indexed_job::IndexedJob;
use super::task_dependencies::DependencyRow;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::spec_rows;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::subjects::counters::Counters;
use crate::state::subjects::tasks::Tasks;
use lote_types::model::{AccountId, JobKey, TaskKey, Timestamp, Usage};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Loaded rows that wait for the job or task to which they belong.
#[derive(Default)]
pub struct PendingJobs {
    #[allow(clippy::vec_box, reason = "the state keeps these boxes, so no job is in memory twice")]
    records: Vec<Box<IndexedJob>>,
    usage: BTreeMap<JobKey, Usage>,
    ready_since: BTreeMap<JobKey, Timestamp>,
    arrays: Vec<ArrayRecord>,
    segments: Vec<ArraySegmentRecord>,
    dependencies: Vec<DependencyRow>,
    past_times_ms: Vec<(TaskKey, u64)>,
}

impl Jobs {
    pub fn load_row(
        &mut self,
        row: &StoredRow,
        pending: &mut PendingJobs,
    ) -> Result<(), LoadError> {
        match row.kind {
            RowKind::Table(table) => return self.load_table_row(table, row, pending),
            RowKind::SubTable(SubTable::ElementNumbers) => {
                self.element_numbers.counter = row.decode()?
            }
            RowKind::SubTable(SubTable::LastReleasedJob) => {
                self.last_released_job = Some(row.decode()?)
            }
            RowKind::SubTable(SubTable::LastJobBeforeLending) => {
                self.last_job_before_lending = Some(row.decode()?)
            }
            RowKind::SubTable(_) => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    fn load_table_row(
        &mut self,
        table: StoreTable,
        row: &StoredRow,
        pending: &mut PendingJobs,
    ) -> Result<(), LoadError> {
        let job = || row.number().map(JobKey);
        match table {
            StoreTable::Job => {
                pending.records.push(Box::new(IndexedJob::new(row.decode_with_spec()?)))
            }
            StoreTable::JobUsage => _ = pending.usage.insert(job()?, row.decode()?),
            StoreTable::ReadySince => _ = pending.ready_since.insert(job()?, row.decode()?),
            StoreTable::Eligible => _ = self.eligible_since.insert(job()?, row.decode()?),
            StoreTable::UnfitHosts => _ = self.unfit_hosts.insert(job()?, row.decode()?),

            StoreTable::FailureGroup => {
                let (job, number) = row.two_numbers()?;
                self.failures.load_group(JobKey(job), number, row.decode()?);
            }
            StoreTable::TaskFailure => {
                let (job, group_number) = row.decode()?;
                self.failures.load_task(row.task()?, job, group_number);
            }

            StoreTable::Array => {
                let array = spec_rows::decode_array(row.value).map_err(|error| row.error(error))?;
                pending.arrays.push(array);
            }
            StoreTable::Stretch => pending.segments.push(row.decode()?),
            StoreTable::PastTime => pending.past_times_ms.push((row.task()?, row.decode()?)),
            StoreTable::TaskTies | StoreTable::Satisfied | StoreTable::Delivery => {
                let dependency = DependencyRow::read(table, row.rest, row.value);
                pending.dependencies.push(dependency.map_err(|reason| row.error(reason))?);
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    /// Joins the loaded rows, and restores the tasks of arrays. `released` are the jobs in the
    /// format of older releases. The caller then counts each task.
    pub fn finish_loading(
        &mut self,
        mut pending: PendingJobs,
        released: impl Iterator<Item = IndexedJob>,
        tasks: &mut Tasks,
        counters: &Counters,
    ) -> Result<(), LoadError> {
        pending.records.extend(released.map(Box::new));
        pending.records.sort_by_key(|job| job.record.key);
        for mut job in pending.records {
            job.usage = pending.usage.remove(&job.record.key).unwrap_or_default();
            job.ready_since = pending.ready_since.remove(&job.record.key);
            self.insert(job)?;
        }

        self.load_arrays(pending.arrays, pending.segments, tasks)?;

        // Reading an ended task decompresses it, so tidy up after each row.
        for dependency in pending.dependencies {
            self.load_dependency_row(dependency, tasks)?;
            tasks.tidy(counters.last_task());
        }
        for (task, took_ms) in pending.past_times_ms {
            if let Some(job) = tasks.get(task).and_then(|task| self.by_key.get_mut(&task.job)) {
                job.add_past_time(task, took_ms);
            }
            tasks.tidy(counters.last_task());
        }
        Ok(())
    }

    pub fn add_to_digest(&self, digest: &mut DigestWriter) {
        let Jobs {
            by_key,
            eligible_since,
            unfit_hosts,
            failures,
            element_numbers,
            last_released_job,
            last_job_before_lending,
            by_account,
            followers,
            retries,
            cluster_holds,
            deadlines,
            // This is not stored, so it differs after a load.
            round_robin_counter: _,
        } = self;

        by_key.values().for_each(|job| add_job(digest, job));
        by_account.iter().for_each(|(id, account)| add_account(digest, *id, account));
        digest.add((eligible_since, unfit_hosts, failures.digest_input(), element_numbers.counter));
        digest.add((last_released_job, last_job_before_lending));
        digest.add((followers, retries, cluster_holds, deadlines));
    }
}

fn add_account(digest: &mut DigestWriter, id: AccountId, account: &AccountJobs) {
    let AccountJobs {
        jobs,
        jobs_active,
        queues,
        // These are derived from the jobs and their tasks.
        queued: _,
        jobs_by_end: _,
        search_index: _,
        jobs_on_nodes: _,
    } = account;

    digest.add((id, jobs, jobs_active));
    for (pool, queue) in queues {
        digest.add((pool, &queue.by_age));
        let jobs = queue.people().flat_map(|person| queue.jobs_of(person));
        let mut by_use: Vec<_> =
            jobs.map(|job| (Reverse(job.priority), job.used_slots, job.job)).collect();
        by_use.sort();
        digest.add(by_use);
    }
}

fn add_job(digest: &mut DigestWriter, job: &IndexedJob) {
    let IndexedJob {
        record,
        legacy_rows,
        tasks,
        manager,
        ready,
        ready_gangs,
        gangs,
        open_subtasks,
        held,
        dependent,
        superseded,
        dependencies,
        arrays,
        chores,
        open_chores,
        owed_releases,
        times,
        past_times,
        usage,
        live,
        used_slots,
        ready_since,
        // These are derived from the job's record and its tasks.
        owner: _,
        failed: _,
        cancelled: _,
        queued: _,
        // These hints are not stored, so they differ after a load.
        round_robin_number: _,
        longest_run_ms: _,
        longest_success_ms: _,
    } = job;

    tasks.iter().for_each(|named| digest.add_row(&named));
    digest.add((record, legacy_rows, ready, ready_since, held, live, used_slots));
    digest.add((dependencies.digest_input(), times, past_times));
    digest.add((manager, chores, open_chores, owed_releases));

    if !arrays.is_empty() {
        digest.add(arrays);
    }
    if !dependent.is_empty() || !superseded.tasks.is_empty() {
        digest.add((dependent, superseded));
    }
    if !usage.is_nothing() {
        digest.add(usage);
    }
    if !gangs.is_empty() {
        digest.add((gangs, ready_gangs, open_subtasks));
    }
}
