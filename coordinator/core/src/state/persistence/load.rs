//! Rebuilds the state from stored rows. Indexes are not stored; loading recomputes them.

use super::keys::{self, StoreTable};
use crate::state::accounts::access_tokens::AccessToken;
use crate::state::accounts::certificates::Certificate;
use crate::state::applying::apply_context::ROW_VERSION;
use crate::state::applying::long_operations::CursorRecord;
use crate::state::attempts::containers::ContainerRecord;
use crate::state::cluster::LoadError;
use crate::state::index::{
    IndexedAccount, IndexedHost, IndexedJob, IndexedNode, IndexedPool, IndexedSchedule,
    TaskIndexEntry,
};
use crate::state::jobs::task_dependencies::DependencyRow;
use crate::state::people::Person;
use crate::state::people::recent_usage::DecayingUsage;
use crate::state::people::usage_samples::UsageSample;
use crate::state::persistence::spec_rows;
use crate::state::pools::autoscale::AutoscaleState;
use crate::state::pools::node_changes::NodeTransition;
use crate::state::records::{
    ApplicationRecord, ChoreRecord, GangRecord, NodeRecord, SubtaskRecord,
};
use crate::state::stored_formats::load::ReleasedRecords;
use crate::state::tasks::arrays::{ArrayRecord, ArraySegmentRecord};
use crate::state::{Cluster, cluster_version};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::{
    AccountId, HostKey, JobKey, NodeKey, PoolKey, RemoteName, TaskId, TaskKey, Timestamp, Usage,
};
use lote_types::protocol::codec;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Maximum tasks unpacked at once while loading; ended tasks are otherwise kept packed.
const TASK_BATCH_SIZE: usize = 4_096;

/// A stored row that is being loaded.
struct StoredRow<'a> {
    key: &'a [u8],
    value: &'a [u8],
    account: AccountId,
    table: StoreTable,
    /// The part of the key that follows the account and the table.
    rest: &'a [u8],
}

fn row_error(key: &[u8], reason: impl ToString) -> LoadError {
    LoadError::Row { key: format!("{key:02x?}"), why: reason.to_string() }
}

impl<'a> StoredRow<'a> {
    fn new(key: &'a [u8], value: &'a [u8]) -> Result<StoredRow<'a>, LoadError> {
        let (account, table, rest) =
            keys::split(key).ok_or_else(|| row_error(key, "the key refers to an unknown table"))?;
        Ok(StoredRow { key, value, account, table, rest })
    }

    fn error(&self, reason: impl ToString) -> LoadError {
        row_error(self.key, reason)
    }

    fn decode<T: DeserializeOwned>(&self) -> Result<T, LoadError> {
        codec::decode(ROW_VERSION, self.value, codec::LIMIT_DEFAULT)
            .map_err(|error| self.error(error))
    }

    fn decode_with_spec<T: DeserializeOwned>(&self) -> Result<T, LoadError> {
        spec_rows::decode(self.value).map_err(|error| self.error(error))
    }

    /// The rest of the key, which must have exactly `N` bytes.
    fn key_bytes<const N: usize>(&self) -> Result<[u8; N], LoadError> {
        self.rest.try_into().map_err(|_| self.error("the key has the wrong length"))
    }

    fn number(&self) -> Result<u32, LoadError> {
        self.key_bytes().map(u32::from_be_bytes)
    }

    fn two_numbers(&self) -> Result<(u32, u32), LoadError> {
        let [a, b, c, d, second @ ..] = self.key_bytes::<8>()?;
        Ok((u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes(second)))
    }

    fn task(&self) -> Result<TaskKey, LoadError> {
        self.key_bytes().map(u64::from_be_bytes).map(TaskKey)
    }

    fn name(&self) -> Result<&'a str, LoadError> {
        std::str::from_utf8(self.rest).map_err(|error| self.error(error))
    }

    fn person(&self) -> Result<Person, LoadError> {
        let name = self.name()?;
        Ok((!name.is_empty()).then(|| name.into()))
    }

    /// The account that this row belongs to. The account's own row is loaded earlier.
    fn account<'c>(&self, cluster: &'c mut Cluster) -> Result<&'c mut IndexedAccount, LoadError> {
        cluster
            .accounts
            .get_mut(&self.account)
            .ok_or_else(|| self.error("the record's account does not exist"))
    }

    /// The host that this row belongs to. The host's own row is loaded earlier.
    fn host<'c>(&self, cluster: &'c mut Cluster) -> Result<&'c mut IndexedHost, LoadError> {
        cluster
            .hosts
            .get_mut(&HostKey(self.number()?))
            .ok_or_else(|| self.error("the record's host does not exist"))
    }
}

/// Records that refer to other records, and therefore enter the state only after all rows have been
/// read.
#[derive(Default)]
struct PendingRecords {
    released: ReleasedRecords,
    applications: Vec<ApplicationRecord>,
    pools: PendingPools,
    jobs: PendingJobs,
    tasks: PendingTasks,
    usage: PendingUsage,
}

#[derive(Default)]
struct PendingPools {
    records: Vec<IndexedPool>,
    scaling: BTreeMap<PoolKey, AutoscaleState>,
    renewals: Vec<(NodeKey, NodeTransition)>,
    systems: Vec<(NodeKey, NodeSystem)>,
    start_packages: Vec<(NodeKey, Digest)>,
}

#[derive(Default)]
struct PendingJobs {
    schedules: Vec<IndexedSchedule>,
    #[allow(clippy::vec_box, reason = "the state keeps these boxes, so no job is in memory twice")]
    records: Vec<Box<IndexedJob>>,
    usage: BTreeMap<JobKey, Usage>,
    ready_since: BTreeMap<JobKey, Timestamp>,
}

#[derive(Default)]
struct PendingTasks {
    arrays: Vec<ArrayRecord>,
    segments: Vec<ArraySegmentRecord>,
    dependencies: Vec<DependencyRow>,
    chores: Vec<ChoreRecord>,
    gangs: Vec<GangRecord>,
    subtasks: Vec<SubtaskRecord>,
}

#[derive(Default)]
struct PendingUsage {
    recent: Vec<(AccountId, Person, DecayingUsage)>,
    samples: Vec<(AccountId, UsageSample)>,
    past_times_ms: Vec<(TaskKey, u64)>,
}

impl Cluster {
    /// Rebuilds the state from stored rows, given in key order. Refuses a cluster version that this
    /// build does not support.
    pub fn load(rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<Cluster, LoadError> {
        let mut cluster = Cluster::default();
        let mut pending = PendingRecords::default();
        for (key, value) in rows {
            cluster.read_row(&StoredRow::new(&key, &value)?, &mut pending)?;
        }

        cluster_version::supported().check(cluster_version::software(), cluster.version())?;

        for application in pending.applications {
            cluster.index_application(application)?;
        }
        cluster.load_pools_and_nodes(pending.pools, &mut pending.released)?;
        cluster.load_schedules_and_jobs(pending.jobs, pending.released)?;
        cluster.load_task_parts(pending.tasks)?;
        cluster.index_loaded_tasks()?;

        cluster.load_superseded();
        cluster.load_pending_usage(pending.usage);
        cluster.index_cluster_holds();
        Ok(cluster)
    }

    /// Decodes a row into the state, or into `pending`.
    fn read_row(&mut self, row: &StoredRow, pending: &mut PendingRecords) -> Result<(), LoadError> {
        let StoredRow { account, table, rest, value, .. } = *row;
        let PendingRecords { released, applications, pools, jobs, tasks, usage } = pending;
        if released.read(table, rest, value).map_err(|error| row.error(error))? {
            return Ok(());
        }

        match table {
            StoreTable::Meta => self.read_meta_row(row, pools)?,
            StoreTable::Clock if rest.is_empty() => self.clock_correction = row.decode()?,
            StoreTable::Clock => self.unconfirmed_steps_ms = row.decode()?,
            StoreTable::LastBackup => self.last_backup = Some(row.decode()?),
            StoreTable::BackupSchedules => self.backup_schedules = row.decode()?,
            StoreTable::Lease => self.lease = Some(row.decode()?),
            StoreTable::Membership => {
                if !self.upgrade.load(rest, value).map_err(|reason| row.error(reason))? {
                    self.membership.load(rest, value).map_err(|reason| row.error(reason))?;
                }
            }
            StoreTable::FormerBlobEndpoints => self.former_blob_endpoints = row.decode()?,
            StoreTable::Cursor => {
                let record: CursorRecord = row.decode()?;
                self.cursors.insert(record.key, record);
            }

            StoreTable::Account => {
                _ = self
                    .accounts
                    .insert(AccountId(row.number()?), IndexedAccount::new(row.decode()?))
            }
            StoreTable::CoreQuota => row.account(self)?.core_quota = Some(row.decode()?),
            StoreTable::CredentialHistory => {
                row.account(self)?.credential_history = Some(row.decode()?);
            }
            StoreTable::RemovedKeys => row.account(self)?.removed_keys = row.decode()?,
            StoreTable::AccountUser => _ = row.account(self)?.users.insert(row.name()?.to_owned()),
            StoreTable::AccessToken => {
                let token: AccessToken = row.decode()?;
                row.account(self)?.tokens.insert(token.number, token);
            }
            StoreTable::Certificate => {
                let certificate: Certificate = row.decode()?;
                row.account(self)?.certificates.insert(certificate.thumbprint.clone(), certificate);
            }
            StoreTable::Application => applications.push(row.decode()?),
            StoreTable::Audit => self.load_audit(rest, row.decode()?)?,
            StoreTable::Container | StoreTable::Blob | StoreTable::Block => {
                self.blobs.load(account, table, rest, value).map_err(|reason| row.error(reason))?;
            }

            StoreTable::Person => {
                _ = self.person_records.insert(row.name()?.to_owned(), row.decode()?)
            }
            StoreTable::OverdueStart => {
                _ = row.account(self)?.overdue_starts.insert(row.person()?, row.decode()?)
            }
            StoreTable::Recent => usage.recent.push((account, row.person()?, row.decode()?)),
            StoreTable::Sample => usage.samples.push((account, row.decode()?)),
            StoreTable::PastTime => usage.past_times_ms.push((row.task()?, row.decode()?)),
            StoreTable::Spent => row.account(self)?.ledger.load_entry(row.decode()?),
            StoreTable::SpentPage => {
                row.account(self)?.ledger.load_page(row.number()?, row.decode()?)
            }

            StoreTable::Host => {
                let host = IndexedHost::new(row.decode()?);
                self.peers.insert(host.record.peer.clone(), host.record.key);
                self.resource_accounting.index_host(host.record.key, &host.record.capacity);
                self.hosts.insert(host.record.key, host);
            }
            StoreTable::TemporaryHost => {
                row.host(self)?.temporary = Some(row.decode()?);
                self.index_forget_deadline(HostKey(row.number()?));
            }
            StoreTable::ForgottenHost => {
                _ = self.forgotten_hosts.insert(HostKey(row.number()?), row.decode()?)
            }
            StoreTable::Remote => {
                let name = row.name()?.parse::<RemoteName>().map_err(|error| row.error(error))?;
                self.remotes.records.insert(name, row.decode()?);
            }
            StoreTable::RemoteMember => {
                _ = self.remotes.members.insert(row.name()?.to_owned(), row.decode()?)
            }
            StoreTable::HostLoad => row.host(self)?.load = Some(row.decode()?),
            StoreTable::HostSurvey => row.host(self)?.survey = Some(row.decode()?),
            StoreTable::HostCondition => row.host(self)?.condition = Some(row.decode()?),
            StoreTable::PlannedDrain => {
                self.load_planned_drain(HostKey(row.number()?), row.decode()?)?
            }
            StoreTable::HostHistory => {
                _ = self.host_histories.insert(HostKey(row.number()?), row.decode()?)
            }
            StoreTable::HostBoot => _ = self.boots.insert(HostKey(row.number()?), row.decode()?),
            StoreTable::PendingReboot => {
                _ = self.reboots.insert(HostKey(row.number()?), row.decode()?)
            }
            StoreTable::DepartedHost => {
                _ = self.departed_hosts.insert(NodeKey(row.number()?), row.decode()?)
            }
            StoreTable::HookFaults => {
                _ = self.hook_faults.insert(HostKey(row.number()?), row.decode()?)
            }

            StoreTable::Pool => pools.records.push(IndexedPool::new(row.decode_with_spec()?)),
            StoreTable::PoolScaling => {
                pools.scaling.entry(PoolKey(row.number()?)).or_default().record = row.decode()?
            }
            StoreTable::PoolSamples => {
                let (pool, block) = row.two_numbers()?;
                pools
                    .scaling
                    .entry(PoolKey(pool))
                    .or_default()
                    .samples
                    .insert(block, row.decode()?);
            }
            StoreTable::Node => {
                let record: NodeRecord = row.decode()?;
                self.nodes.insert(record.key, IndexedNode::new(record));
            }

            StoreTable::Schedule => {
                jobs.schedules.push(IndexedSchedule::new(row.decode_with_spec()?))
            }
            StoreTable::Job => {
                jobs.records.push(Box::new(IndexedJob::new(row.decode_with_spec()?)))
            }
            StoreTable::JobUsage => _ = jobs.usage.insert(JobKey(row.number()?), row.decode()?),
            StoreTable::Eligible => {
                _ = self.eligible_since.insert(JobKey(row.number()?), row.decode()?)
            }
            StoreTable::ReadySince => {
                _ = jobs.ready_since.insert(JobKey(row.number()?), row.decode()?)
            }
            StoreTable::UnfitHosts => {
                _ = self.unfit_hosts.insert(JobKey(row.number()?), row.decode()?)
            }
            StoreTable::FailureGroup => {
                let (job, number) = row.two_numbers()?;
                self.failures.load_group(JobKey(job), number, row.decode()?);
            }

            StoreTable::Task => self.tasks.load(row.decode()?),
            StoreTable::Array => {
                tasks.arrays.push(spec_rows::decode_array(value).map_err(|error| row.error(error))?)
            }
            StoreTable::Stretch => tasks.segments.push(row.decode()?),
            StoreTable::Chore => tasks.chores.push(row.decode()?),
            StoreTable::Gang => tasks.gangs.push(row.decode()?),
            StoreTable::Subtask => tasks.subtasks.push(row.decode()?),
            StoreTable::Division => _ = self.divisions.insert(row.task()?, row.decode()?),
            StoreTable::Idle => _ = self.idle_tasks.insert(row.task()?, row.decode()?),
            StoreTable::Storing => _ = self.storing.insert(row.task()?, row.decode()?),
            StoreTable::WarmAttempt => _ = self.warm_attempts.insert(row.task()?, row.decode()?),
            StoreTable::RanIn => _ = self.ran_in.insert(row.task()?, row.decode()?),
            StoreTable::GangEnd => _ = self.gang_ends.insert(row.task()?, row.decode()?),
            StoreTable::Restarts => _ = self.restarts.insert(row.task()?, row.decode()?),
            StoreTable::TaskMemory => {
                self.resource_accounting.load_raised_memory(row.task()?, row.decode()?)
            }
            StoreTable::TaskFailure => {
                let (job, group_number) = row.decode()?;
                self.failures.load_task(row.task()?, job, group_number)
            }
            StoreTable::TaskContainer => {
                let record: ContainerRecord = row.decode()?;
                self.containers.insert(record.task, record);
            }
            StoreTable::TaskTies | StoreTable::Satisfied | StoreTable::Delivery => {
                tasks.dependencies.push(
                    DependencyRow::read(table, rest, value).map_err(|reason| row.error(reason))?,
                );
            }

            // Read on demand; these rows stay on disk.
            StoreTable::TaskSpec
            | StoreTable::TaskExtras
            | StoreTable::PastAttempt
            | StoreTable::Usage
            | StoreTable::Peak
            | StoreTable::Result
            | StoreTable::SpentEntries
            | StoreTable::Applied => {}
            // Skip the tables of older releases: `released.read` has already consumed their rows.
            StoreTable::PoolCold
            | StoreTable::PoolExtras
            | StoreTable::JobCold
            | StoreTable::JobExtras
            | StoreTable::ScheduleCold
            | StoreTable::ScheduleExtras => {}
        }

        Ok(())
    }

    /// Reads a row of [`StoreTable::Meta`], where the first byte of the key gives the kind of row.
    fn read_meta_row(
        &mut self,
        row: &StoredRow,
        pools: &mut PendingPools,
    ) -> Result<(), LoadError> {
        let (kind, rest) =
            row.rest.split_first().ok_or_else(|| row.error("the type of the record is unknown"))?;
        let row = StoredRow { rest, ..*row };

        match (kind, rest) {
            (0, []) => self.meta = row.decode()?,
            (1, _) => self.reply_cache.load(u64::from_be_bytes(row.key_bytes()?), row.decode()?),
            (2, _) => _ = self.departed_nodes.insert(NodeKey(row.number()?), row.decode()?),
            (3, []) => self.last_schedule = row.decode()?,
            (4, _) => pools.renewals.push((NodeKey(row.number()?), row.decode()?)),
            (5, []) => self.reimage_allowed = row.decode()?,
            (6, name) => self
                .resource_accounting
                .load_limit(name, row.decode()?)
                .map_err(|reason| row.error(reason))?,
            (7, _) => _ = self.user_limits.insert(row.name()?.to_owned(), row.decode()?),
            (8, []) => self.fair_share_rules = row.decode()?,
            (9, _) => _ = self.retentions.insert(AccountId(row.number()?), row.decode()?),
            (20, []) => self.resource_accounting.last_released_job = Some(row.decode()?),
            (21, []) => self.element_numbers.counter = row.decode()?,
            (22, []) => self.last_job_before_lending = Some(row.decode()?),
            (30, _) => pools.systems.push((NodeKey(row.number()?), row.decode()?)),
            (31, _) => pools.start_packages.push((NodeKey(row.number()?), row.decode()?)),
            _ => return Err(row.error("the type of the record is unknown")),
        }

        Ok(())
    }

    fn load_pools_and_nodes(
        &mut self,
        mut pools: PendingPools,
        released: &mut ReleasedRecords,
    ) -> Result<(), LoadError> {
        for mut pool in pools.records.into_iter().chain(released.pools()) {
            pool.scaling = pools.scaling.remove(&pool.record.key).unwrap_or_default();
            self.index_pool(pool)?;
        }

        for (key, renewal) in pools.renewals {
            let missing = || {
                LoadError::Inconsistent(format!(
                    "node {key} has a pending restart, but does not exist"
                ))
            };
            self.nodes.get_mut(key).ok_or_else(missing)?.transition = Some(renewal);
        }
        for (key, system) in pools.systems {
            let missing =
                || LoadError::Inconsistent(format!("node {key} has a system, but does not exist"));
            self.nodes.get_mut(key).ok_or_else(missing)?.system = Some(Box::new(system));
        }
        for (key, packages) in pools.start_packages {
            let missing =
                || LoadError::Inconsistent(format!("node {key} has packages, but does not exist"));
            self.nodes.get_mut(key).ok_or_else(missing)?.start_packages = Some(packages);
        }

        for node in self.nodes.values().map(|node| node.record.key).collect::<Vec<_>>() {
            self.index_node(node)?;
        }

        Ok(())
    }

    fn load_schedules_and_jobs(
        &mut self,
        mut jobs: PendingJobs,
        mut released: ReleasedRecords,
    ) -> Result<(), LoadError> {
        for schedule in jobs.schedules.into_iter().chain(released.schedules()?) {
            self.index_schedule(schedule)?;
        }

        jobs.records.extend(released.jobs().map(Box::new));
        jobs.records.sort_by_key(|job| job.record.key);
        for mut job in jobs.records {
            job.usage = jobs.usage.remove(&job.record.key).unwrap_or_default();
            job.ready_since = jobs.ready_since.remove(&job.record.key);
            self.index_job(job)?;
        }

        Ok(())
    }

    fn load_task_parts(&mut self, tasks: PendingTasks) -> Result<(), LoadError> {
        self.load_arrays(tasks.arrays, tasks.segments)?;
        for dependency in tasks.dependencies {
            self.load_dependency_row(dependency)?;
            self.tidy();
        }

        for chore in tasks.chores {
            self.load_chore(chore)?;
        }
        for gang in tasks.gangs {
            self.index_gang(gang)?;
        }
        for subtask in tasks.subtasks {
            self.load_subtask(subtask)?;
        }

        Ok(())
    }

    fn load_pending_usage(&mut self, usage: PendingUsage) {
        self.load_recent_usage(usage.recent);
        self.load_samples(usage.samples);
        for (task, took_ms) in usage.past_times_ms {
            self.load_past_time(task, took_ms);
            self.tidy();
        }
    }

    fn index_loaded_tasks(&mut self) -> Result<(), LoadError> {
        let mut next = Some(TaskKey::default());
        while let Some(first) = next.take() {
            let tasks = self.tasks.iter_from(first).take(TASK_BATCH_SIZE);
            let tasks: Vec<_> = tasks
                .map(|task| {
                    (task.key, task.job, task.id.clone(), task.created, self.index_entry(task))
                })
                .collect();
            next = tasks.last().map(|(key, ..)| key.next());
            self.index_task_batch(tasks)?;
            self.tidy();
        }

        for job in self.jobs.keys().copied().collect::<Vec<_>>() {
            self.requeue_job(job);
        }

        Ok(())
    }

    fn index_task_batch(
        &mut self,
        tasks: Vec<(TaskKey, JobKey, TaskId, Timestamp, TaskIndexEntry)>,
    ) -> Result<(), LoadError> {
        for job_tasks in tasks.chunk_by(|(_, left, ..), (_, right, ..)| left == right) {
            if let Some(job) = job_tasks.first().and_then(|(_, job, ..)| self.jobs.get_mut(job)) {
                job.tasks.insert_new(
                    job_tasks.iter().map(|(key, _, id, ..)| (id.clone(), *key)).collect(),
                );
            }
        }

        for (key, job, id, created, entry) in tasks {
            let Some(record) = self.jobs.get_mut(&job) else {
                return Err(LoadError::Inconsistent(format!(
                    "task {key} belongs to job {job}, which is missing"
                )));
            };

            record.record_manager(&id, key, created);
            if entry.dependent {
                self.index_dependent_task(job, key)?;
            }
            self.update_task_indexes(key, job, None, Some(entry));
            self.tasks.mark_changed(key);
        }

        Ok(())
    }
}
