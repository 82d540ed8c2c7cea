//! Rebuilds the state from stored rows. Each row goes to the subject that owns its table. Indexes
//! are not stored; loading recomputes them.

use super::keys::StoreTable;
use super::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::stored_formats::load::ReleasedRecords;
use crate::state::subjects::jobs::loading::PendingJobs;
use crate::state::subjects::pools::PendingPools;
use crate::state::subjects::tasks::index_entry::TaskIndexEntry;
use crate::state::subjects::usage::PendingUsage;
use crate::state::{Cluster, cluster_version};
use lote_types::model::{AccountId, JobKey, TaskId, TaskKey, Timestamp};

/// Maximum tasks unpacked at once while loading; ended tasks are otherwise kept packed.
const TASK_BATCH_SIZE: usize = 4_096;

/// Records that refer to other records, and therefore enter the state only after all rows have been
/// read.
#[derive(Default)]
struct PendingRecords {
    released: ReleasedRecords,
    pools: PendingPools,
    jobs: PendingJobs,
    usage: PendingUsage,
}

impl Cluster {
    /// Rebuilds the state from stored rows, given in key order. Refuses a cluster version that this
    /// build does not support.
    pub fn load(rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<Cluster, LoadError> {
        let mut cluster = Cluster::default();
        let mut pending = PendingRecords::default();
        for (key, value) in rows {
            let row = StoredRow::new(&key, &value)?;
            match row.kind {
                RowKind::Table(table) => cluster.read_row(table, &row, &mut pending)?,
                RowKind::SubTable(table) => {
                    cluster.read_sub_table_row(table, &row, &mut pending)?
                }
            }
        }

        cluster_version::supported().check(cluster_version::software(), cluster.version())?;
        cluster.finish_loading(pending)?;
        Ok(cluster)
    }

    fn read_row(
        &mut self,
        table: StoreTable,
        row: &StoredRow,
        pending: &mut PendingRecords,
    ) -> Result<(), LoadError> {
        if pending.released.read(table, row.rest, row.value).map_err(|error| row.error(error))? {
            return Ok(());
        }

        match table {
            StoreTable::Clock => self.clock.load_row(row),
            StoreTable::Cursor => self.operations.load_row(row),

            StoreTable::Account => {
                self.open_account(AccountId(row.number()?));
                self.accounts.load_row(row)
            }
            StoreTable::CoreQuota
            | StoreTable::CredentialHistory
            | StoreTable::RemovedKeys
            | StoreTable::AccountUser
            | StoreTable::AccessToken
            | StoreTable::Certificate
            | StoreTable::Application
            | StoreTable::Person
            | StoreTable::Audit => self.accounts.load_row(row),

            StoreTable::Container | StoreTable::Blob | StoreTable::Block => self
                .blobs
                .load(row.account, table, row.rest, row.value)
                .map_err(|reason| row.error(reason)),

            StoreTable::Host
            | StoreTable::HostLoad
            | StoreTable::HostCondition
            | StoreTable::HostSurvey
            | StoreTable::HostBoot
            | StoreTable::HostHistory
            | StoreTable::TemporaryHost
            | StoreTable::PlannedDrain
            | StoreTable::HookFaults
            | StoreTable::PendingReboot
            | StoreTable::ForgottenHost => self.hosts.load_row(row),

            StoreTable::Lease
            | StoreTable::LastBackup
            | StoreTable::BackupSchedules
            | StoreTable::FormerBlobEndpoints
            | StoreTable::Remote
            | StoreTable::RemoteMember => self.members.load_row(row),

            StoreTable::Task
            | StoreTable::Chore
            | StoreTable::Gang
            | StoreTable::Subtask
            | StoreTable::Storing
            | StoreTable::WarmAttempt
            | StoreTable::Idle
            | StoreTable::GangEnd
            | StoreTable::Division
            | StoreTable::TaskContainer
            | StoreTable::Restarts
            | StoreTable::TaskMemory
            | StoreTable::RanIn => self.tasks.load_row(row),

            StoreTable::Pool
            | StoreTable::PoolScaling
            | StoreTable::PoolSamples
            | StoreTable::Node
            | StoreTable::DepartedHost => self.pools.load_row(row, &mut pending.pools),

            StoreTable::Job
            | StoreTable::JobUsage
            | StoreTable::ReadySince
            | StoreTable::Eligible
            | StoreTable::UnfitHosts
            | StoreTable::FailureGroup
            | StoreTable::TaskFailure
            | StoreTable::Array
            | StoreTable::Stretch
            | StoreTable::PastTime
            | StoreTable::TaskTies
            | StoreTable::Satisfied
            | StoreTable::Delivery => self.jobs.load_row(row, &mut pending.jobs),

            StoreTable::Schedule => self.schedules.load_row(row, &mut self.jobs),

            StoreTable::Recent
            | StoreTable::Sample
            | StoreTable::OverdueStart
            | StoreTable::Spent
            | StoreTable::SpentPage => self.usage.load_row(row, &mut pending.usage),

            // Read on demand; these rows stay on disk.
            StoreTable::TaskSpec
            | StoreTable::TaskExtras
            | StoreTable::PastAttempt
            | StoreTable::Usage
            | StoreTable::Peak
            | StoreTable::Result
            | StoreTable::SpentEntries
            | StoreTable::Applied => Ok(()),

            // The rows of older releases were consumed above, and those of sub-tables never come
            // here.
            StoreTable::PoolCold
            | StoreTable::PoolExtras
            | StoreTable::JobCold
            | StoreTable::JobExtras
            | StoreTable::ScheduleCold
            | StoreTable::ScheduleExtras
            | StoreTable::Meta
            | StoreTable::Membership => Err(row.unknown_kind()),
        }
    }

    fn read_sub_table_row(
        &mut self,
        table: SubTable,
        row: &StoredRow,
        pending: &mut PendingRecords,
    ) -> Result<(), LoadError> {
        match table {
            SubTable::Counters => {
                let (now, counters) = row.decode()?;
                self.clock.load_time(now);
                self.counters = counters;
                Ok(())
            }
            SubTable::CachedReply => self.operations.load_row(row),
            SubTable::Retention | SubTable::OwnAccount => self.accounts.load_row(row),
            SubTable::Draining => self.hosts.load_row(row),

            SubTable::Settings
            | SubTable::Version
            | SubTable::UpgradeHold
            | SubTable::Rehearsal
            | SubTable::Member
            | SubTable::LastMember
            | SubTable::Leaving
            | SubTable::Trusted
            | SubTable::MemberOwner
            | SubTable::JoinToken
            | SubTable::TrustToken
            | SubTable::TokenOwner => self.members.load_row(row),

            SubTable::NodeTransition
            | SubTable::NodeSystem
            | SubTable::StartPackages
            | SubTable::DepartedNode
            | SubTable::ReimageAllowed => self.pools.load_row(row, &mut pending.pools),

            SubTable::ElementNumbers
            | SubTable::LastReleasedJob
            | SubTable::LastJobBeforeLending => self.jobs.load_row(row, &mut pending.jobs),
            SubTable::LastSchedule => self.schedules.load_row(row, &mut self.jobs),
            SubTable::Limit | SubTable::UserLimit | SubTable::FairShareRules => {
                self.usage.load_row(row, &mut pending.usage)
            }
        }
    }

    fn finish_loading(&mut self, pending: PendingRecords) -> Result<(), LoadError> {
        let PendingRecords { mut released, pools, jobs, usage } = pending;

        self.hosts.finish_loading(self.version());
        self.pools.finish_loading(pools, released.pools(), &mut self.hosts)?;
        self.jobs.finish_loading(jobs, released.jobs(), &mut self.tasks, &self.counters)?;
        self.schedules.finish_loading(released.schedules()?, &mut self.jobs)?;

        self.index_loaded_task_parts()?;
        self.index_loaded_tasks()?;
        self.load_superseded();
        self.usage.finish_loading(usage);
        Ok(())
    }

    /// Enters the chores, multi-node tasks and subtasks into the indexes of their jobs and nodes.
    fn index_loaded_task_parts(&mut self) -> Result<(), LoadError> {
        for chore in self.tasks.chores() {
            self.check_job_exists(chore.key, chore.job)?;
            self.jobs.index_chore(chore);
            self.pools.index_chore(chore, chore.is_open());
        }

        let gangs: Vec<_> =
            self.tasks.gangs().map(|gang| (gang.record.job, gang.record.task)).collect();
        for (job, task) in gangs {
            self.check_job_exists(task, job)?;
            self.index_gang(job, task);
        }

        let open_subtasks = self.tasks.subtasks().filter(|subtask| subtask.is_open());
        for subtask in open_subtasks.cloned().collect::<Vec<_>>() {
            self.count_subtask(&subtask, true);
        }
        Ok(())
    }

    fn index_loaded_tasks(&mut self) -> Result<(), LoadError> {
        let mut next = Some(TaskKey::default());
        while let Some(first) = next.take() {
            let tasks = self.tasks.iter_from(first).take(TASK_BATCH_SIZE);
            let tasks: Vec<_> = tasks
                .map(|task| {
                    (
                        task.key,
                        task.job,
                        task.id.clone(),
                        task.created,
                        self.tasks.index_entry(task),
                    )
                })
                .collect();
            next = tasks.last().map(|(key, ..)| key.next());
            self.index_task_batch(tasks)?;
            self.tidy();
        }

        for job in self.all_jobs().map(|job| job.key).collect::<Vec<_>>() {
            self.jobs.requeue(job, &self.tasks);
        }
        Ok(())
    }

    fn index_task_batch(
        &mut self,
        tasks: Vec<(TaskKey, JobKey, TaskId, Timestamp, TaskIndexEntry)>,
    ) -> Result<(), LoadError> {
        for job_tasks in tasks.chunk_by(|(_, left, ..), (_, right, ..)| left == right) {
            let Some(&(task, job, ..)) = job_tasks.first() else { continue };
            self.check_job_exists(task, job)?;

            let names = job_tasks.iter().map(|(key, _, id, ..)| (id.clone(), *key));
            self.jobs.add_task_names(job, names.collect());
        }

        for (key, job, id, created, entry) in tasks {
            self.jobs.recognise_manager(job, &id, key, created);
            if entry.dependent {
                self.jobs.index_dependent_task(job, key)?;
            }
            self.update_task_indexes(key, job, None, Some(entry));
            self.tasks.index_loaded(key, job, &entry);
        }
        Ok(())
    }

    fn check_job_exists(&self, task: TaskKey, job: JobKey) -> Result<(), LoadError> {
        if self.jobs.contains_key(&job) {
            return Ok(());
        }
        Err(LoadError::Inconsistent(format!("task {task} belongs to job {job}, which is missing")))
    }
}
