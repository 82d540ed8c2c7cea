//! Rebuilds the state from stored rows. Indexes are not stored; loading recomputes them.

use super::accounts::access::AccessToken;
use super::accounts::certificates::Certificate;
use super::cluster::LoadError;
use super::cursors::CursorRecord;
use super::index::{Account, Host, Job, Node, Pool, Schedule, TaskIndexEntry};
use super::jobs::dependencies::DependencyRow;
use super::keys::{self, Table};
use super::people::Person;
use super::people::recent::DecayingUsage;
use super::people::samples::Sample;
use super::pools::autoscale::Scaling;
use super::pools::node_changes::NodeTransition;
use super::records::{ApplicationRecord, ChoreRecord, GangRecord, NodeRecord, SubtaskRecord};
use super::runs::containers::ContainerRecord;
use super::step::ROW_VERSION;
use super::tasks::arrays::{ArrayRecord, ArraySegmentRecord};
use super::versions::load::ReleasedRecords;
use super::{Cluster, rows, version};
use lote_types::model::{
    AccountId, HostKey, JobKey, NodeKey, PoolKey, TaskId, TaskKey, Timestamp, Usage,
};
use lote_types::protocol::codec;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Maximum tasks unpacked at once while loading; ended tasks are otherwise kept packed.
const TASKS_AT_ONCE: usize = 4_096;

/// A stored row that is being loaded.
struct Row<'a> {
    key: &'a [u8],
    value: &'a [u8],
    account: AccountId,
    table: Table,
    /// The part of the key that follows the account and the table.
    rest: &'a [u8],
}

fn row_error(key: &[u8], why: impl ToString) -> LoadError {
    LoadError::Row { key: format!("{key:02x?}"), why: why.to_string() }
}

impl<'a> Row<'a> {
    fn new(key: &'a [u8], value: &'a [u8]) -> Result<Row<'a>, LoadError> {
        let (account, table, rest) =
            keys::split(key).ok_or_else(|| row_error(key, "no such table"))?;
        Ok(Row { key, value, account, table, rest })
    }

    fn error(&self, why: impl ToString) -> LoadError {
        row_error(self.key, why)
    }

    fn decode<T: DeserializeOwned>(&self) -> Result<T, LoadError> {
        codec::decode(ROW_VERSION, self.value, codec::LIMIT_DEFAULT)
            .map_err(|error| self.error(error))
    }

    fn decode_with_spec<T: DeserializeOwned>(&self) -> Result<T, LoadError> {
        rows::decode(self.value).map_err(|error| self.error(error))
    }

    /// The rest of the key, which must have exactly `N` bytes.
    fn key_bytes<const N: usize>(&self) -> Result<[u8; N], LoadError> {
        self.rest.try_into().map_err(|_| self.error("a key of the wrong length"))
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
    fn account<'c>(&self, cluster: &'c mut Cluster) -> Result<&'c mut Account, LoadError> {
        cluster.accounts.get_mut(&self.account).ok_or_else(|| self.error("no such account"))
    }

    /// The host that this row belongs to. The host's own row is loaded earlier.
    fn host<'c>(&self, cluster: &'c mut Cluster) -> Result<&'c mut Host, LoadError> {
        cluster.hosts.get_mut(&HostKey(self.number()?)).ok_or_else(|| self.error("no such host"))
    }
}

/// Records that refer to other records, and therefore enter the state only after all rows have been
/// read.
#[derive(Default)]
struct Pending {
    released: ReleasedRecords,
    applications: Vec<ApplicationRecord>,
    pools: PendingPools,
    jobs: PendingJobs,
    tasks: PendingTasks,
    usage: PendingUsage,
}

#[derive(Default)]
struct PendingPools {
    records: Vec<Pool>,
    scaling: BTreeMap<PoolKey, Scaling>,
    renewals: Vec<(NodeKey, NodeTransition)>,
}

#[derive(Default)]
struct PendingJobs {
    schedules: Vec<Schedule>,
    #[allow(clippy::vec_box, reason = "the state keeps these boxes, so no job is in memory twice")]
    records: Vec<Box<Job>>,
    used: BTreeMap<JobKey, Usage>,
    ready_since: BTreeMap<JobKey, Timestamp>,
}

#[derive(Default)]
struct PendingTasks {
    arrays: Vec<ArrayRecord>,
    stretches: Vec<ArraySegmentRecord>,
    dependencies: Vec<DependencyRow>,
    chores: Vec<ChoreRecord>,
    gangs: Vec<GangRecord>,
    subtasks: Vec<SubtaskRecord>,
}

#[derive(Default)]
struct PendingUsage {
    recent: Vec<(AccountId, Person, DecayingUsage)>,
    samples: Vec<(AccountId, Sample)>,
    past_times_ms: Vec<(TaskKey, u64)>,
}

impl Cluster {
    /// Rebuilds the state from stored rows, given in key order. Refuses a cluster version that this
    /// build does not support.
    pub fn load(rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<Cluster, LoadError> {
        let mut cluster = Cluster::default();
        let mut pending = Pending::default();
        for (key, value) in rows {
            cluster.read_row(&Row::new(&key, &value)?, &mut pending)?;
        }

        version::supported().check(version::software(), cluster.version())?;

        for application in pending.applications {
            cluster.enter_application(application)?;
        }
        cluster.enter_pools_and_nodes(pending.pools, &mut pending.released)?;
        cluster.enter_schedules_and_jobs(pending.jobs, pending.released)?;
        cluster.enter_parts_of_tasks(pending.tasks)?;
        cluster.enter_tasks()?;

        cluster.load_superseded();
        cluster.enter_usage(pending.usage);
        cluster.index_cluster_holds();
        Ok(cluster)
    }

    /// Decodes a row into the state, or into `pending`.
    fn read_row(&mut self, row: &Row, pending: &mut Pending) -> Result<(), LoadError> {
        let Row { account, table, rest, value, .. } = *row;
        let Pending { released, applications, pools, jobs, tasks, usage } = pending;
        if released.read(table, rest, value).map_err(|error| row.error(error))? {
            return Ok(());
        }

        match table {
            Table::Meta => self.read_meta_row(row, pools)?,
            Table::Clock => self.correction = row.decode()?,
            Table::LastBackup => self.last_backup = Some(row.decode()?),
            Table::Lease => self.lease = Some(row.decode()?),
            Table::Membership => {
                if !self.upgrade.load(rest, value).map_err(|why| row.error(why))? {
                    self.membership.load(rest, value).map_err(|why| row.error(why))?;
                }
            }
            Table::Cursor => {
                let record: CursorRecord = row.decode()?;
                self.cursors.insert(record.key, record);
            }

            Table::Account => {
                _ = self.accounts.insert(AccountId(row.number()?), Account::new(row.decode()?))
            }
            Table::AccountUser => _ = row.account(self)?.users.insert(row.name()?.to_owned()),
            Table::AccessToken => {
                let token: AccessToken = row.decode()?;
                row.account(self)?.tokens.insert(token.number, token);
            }
            Table::Certificate => {
                let certificate: Certificate = row.decode()?;
                row.account(self)?.certificates.insert(certificate.thumbprint.clone(), certificate);
            }
            Table::Application => applications.push(row.decode()?),
            Table::Audit => self.load_audit(rest, row.decode()?)?,
            Table::Container | Table::Blob | Table::Block => {
                self.blobs.load(account, table, rest, value).map_err(|why| row.error(why))?;
            }

            Table::Person => _ = self.roster.insert(row.name()?.to_owned(), row.decode()?),
            Table::OverdueStart => {
                _ = row.account(self)?.overdue_starts.insert(row.person()?, row.decode()?)
            }
            Table::Recent => usage.recent.push((account, row.person()?, row.decode()?)),
            Table::Sample => usage.samples.push((account, row.decode()?)),
            Table::PastTime => usage.past_times_ms.push((row.task()?, row.decode()?)),
            Table::Spent => row.account(self)?.ledger.load_entry(row.decode()?),
            Table::SpentPage => row.account(self)?.ledger.load_page(row.number()?, row.decode()?),

            Table::Host => {
                let host = Host::new(row.decode()?);
                self.peers.insert(host.record.peer.clone(), host.record.key);
                self.supplies.enter_host(host.record.key, &host.record.capacity);
                self.hosts.insert(host.record.key, host);
            }
            Table::HostLoad => row.host(self)?.load = Some(row.decode()?),
            Table::HostSurvey => row.host(self)?.survey = Some(row.decode()?),
            Table::HostCondition => row.host(self)?.condition = Some(row.decode()?),
            Table::PlannedDrain => {
                self.load_planned_drain(HostKey(row.number()?), row.decode()?)?
            }
            Table::HostHistory => {
                _ = self.host_histories.insert(HostKey(row.number()?), row.decode()?)
            }
            Table::HostBoot => _ = self.boots.insert(HostKey(row.number()?), row.decode()?),
            Table::PendingReboot => _ = self.reboots.insert(HostKey(row.number()?), row.decode()?),
            Table::DepartedHost => {
                _ = self.departed_hosts.insert(NodeKey(row.number()?), row.decode()?)
            }
            Table::HookFaults => _ = self.hook_faults.insert(HostKey(row.number()?), row.decode()?),

            Table::Pool => pools.records.push(Pool::new(row.decode_with_spec()?)),
            Table::PoolScaling => {
                pools.scaling.entry(PoolKey(row.number()?)).or_default().record = row.decode()?
            }
            Table::PoolSamples => {
                let (pool, block) = row.two_numbers()?;
                pools
                    .scaling
                    .entry(PoolKey(pool))
                    .or_default()
                    .samples
                    .insert(block, row.decode()?);
            }
            Table::Node => {
                let record: NodeRecord = row.decode()?;
                self.nodes.insert(record.key, Node::new(record));
            }

            Table::Schedule => jobs.schedules.push(Schedule::new(row.decode_with_spec()?)),
            Table::Job => jobs.records.push(Box::new(Job::new(row.decode_with_spec()?))),
            Table::JobUsage => _ = jobs.used.insert(JobKey(row.number()?), row.decode()?),
            Table::Eligible => _ = self.eligible.insert(JobKey(row.number()?), row.decode()?),
            Table::ReadySince => _ = jobs.ready_since.insert(JobKey(row.number()?), row.decode()?),
            Table::UnfitHosts => _ = self.unfit_hosts.insert(JobKey(row.number()?), row.decode()?),
            Table::FailureGroup => {
                let (job, number) = row.two_numbers()?;
                self.failures.load_group(JobKey(job), number, row.decode()?);
            }

            Table::Task => self.tasks.load(row.decode()?),
            Table::Array => {
                tasks.arrays.push(rows::decode_array(value).map_err(|error| row.error(error))?)
            }
            Table::Stretch => tasks.stretches.push(row.decode()?),
            Table::Chore => tasks.chores.push(row.decode()?),
            Table::Gang => tasks.gangs.push(row.decode()?),
            Table::Subtask => tasks.subtasks.push(row.decode()?),
            Table::Division => _ = self.divisions.insert(row.task()?, row.decode()?),
            Table::Idle => _ = self.idle_tasks.insert(row.task()?, row.decode()?),
            Table::GangEnd => _ = self.gang_ends.insert(row.task()?, row.decode()?),
            Table::Restarts => _ = self.restarts.insert(row.task()?, row.decode()?),
            Table::TaskMemory => self.supplies.load_grown(row.task()?, row.decode()?),
            Table::TaskFailure => self.failures.load_task(row.task()?, row.decode()?),
            Table::TaskContainer => {
                let record: ContainerRecord = row.decode()?;
                self.containers.insert(record.task, record);
            }
            Table::TaskTies | Table::Satisfied | Table::Delivery => {
                tasks
                    .dependencies
                    .push(DependencyRow::read(table, rest, value).map_err(|why| row.error(why))?);
            }

            // Read on demand; these rows stay on disk.
            Table::TaskSpec
            | Table::TaskExtras
            | Table::PastAttempt
            | Table::Usage
            | Table::Peak
            | Table::Result
            | Table::SpentEntries
            | Table::Applied => {}
            // Skip the tables of older releases: `released.read` has already consumed their rows.
            Table::PoolCold
            | Table::PoolExtras
            | Table::JobCold
            | Table::JobExtras
            | Table::ScheduleCold
            | Table::ScheduleExtras => {}
        }

        Ok(())
    }

    /// Reads a row of [`Table::Meta`], where the first byte of the key gives the kind of row.
    fn read_meta_row(&mut self, row: &Row, pools: &mut PendingPools) -> Result<(), LoadError> {
        let (kind, rest) = row.rest.split_first().ok_or_else(|| row.error("no such row"))?;
        let row = Row { rest, ..*row };

        match (kind, rest) {
            (0, []) => self.meta = row.decode()?,
            (1, _) => self.answers.load(u64::from_be_bytes(row.key_bytes()?), row.decode()?),
            (2, _) => _ = self.departed.insert(NodeKey(row.number()?), row.decode()?),
            (3, []) => self.last_schedule = row.decode()?,
            (4, _) => pools.renewals.push((NodeKey(row.number()?), row.decode()?)),
            (5, []) => self.reimage_allowed = row.decode()?,
            (6, name) => {
                self.supplies.load_limit(name, row.decode()?).map_err(|why| row.error(why))?
            }
            (7, _) => _ = self.shares.insert(row.name()?.to_owned(), row.decode()?),
            (8, []) => self.turn_rules = row.decode()?,
            (9, _) => _ = self.retentions.insert(AccountId(row.number()?), row.decode()?),
            (20, []) => self.supplies.last_released_job = Some(row.decode()?),
            (21, []) => self.element_numbers.counted = row.decode()?,
            (22, []) => self.last_job_before_lending = Some(row.decode()?),
            _ => return Err(row.error("no such row")),
        }

        Ok(())
    }

    fn enter_pools_and_nodes(
        &mut self,
        mut pools: PendingPools,
        released: &mut ReleasedRecords,
    ) -> Result<(), LoadError> {
        for mut pool in pools.records.into_iter().chain(released.pools()) {
            pool.scaling = pools.scaling.remove(&pool.record.key).unwrap_or_default();
            self.enter_pool(pool)?;
        }

        for (key, renewal) in pools.renewals {
            let missing =
                || LoadError::Inconsistent(format!("node {key} is to come back and is not there"));
            self.nodes.get_mut(key).ok_or_else(missing)?.renewal = Some(renewal);
        }

        for node in self.nodes.values().map(|node| node.record.key).collect::<Vec<_>>() {
            self.enter_node(node)?;
        }

        Ok(())
    }

    fn enter_schedules_and_jobs(
        &mut self,
        mut jobs: PendingJobs,
        mut released: ReleasedRecords,
    ) -> Result<(), LoadError> {
        for schedule in jobs.schedules.into_iter().chain(released.schedules()?) {
            self.enter_schedule(schedule)?;
        }

        jobs.records.extend(released.jobs().map(Box::new));
        jobs.records.sort_by_key(|job| job.record.key);
        for mut job in jobs.records {
            job.used = jobs.used.remove(&job.record.key).unwrap_or_default();
            job.ready_since = jobs.ready_since.remove(&job.record.key);
            self.enter_job(job)?;
        }

        Ok(())
    }

    fn enter_parts_of_tasks(&mut self, tasks: PendingTasks) -> Result<(), LoadError> {
        self.load_arrays(tasks.arrays, tasks.stretches)?;
        for dependency in tasks.dependencies {
            self.load_tie(dependency)?;
            self.tidy();
        }

        for chore in tasks.chores {
            self.load_chore(chore)?;
        }
        for gang in tasks.gangs {
            self.enter_gang(gang)?;
        }
        for subtask in tasks.subtasks {
            self.load_subtask(subtask)?;
        }

        Ok(())
    }

    fn enter_usage(&mut self, usage: PendingUsage) {
        self.load_people(usage.recent);
        self.load_samples(usage.samples);
        for (task, took_ms) in usage.past_times_ms {
            self.load_past_time(task, took_ms);
            self.tidy();
        }
    }

    fn enter_tasks(&mut self) -> Result<(), LoadError> {
        let mut next = Some(TaskKey::default());
        while let Some(first) = next.take() {
            let tasks = self.tasks.from(first).take(TASKS_AT_ONCE);
            let tasks: Vec<_> = tasks
                .map(|t| (t.key, t.job, t.id.clone(), t.created, TaskIndexEntry::of(t)))
                .collect();
            next = tasks.last().map(|(key, ..)| key.next());
            self.enter_some(tasks)?;
            self.tidy();
        }

        for job in self.jobs.keys().copied().collect::<Vec<_>>() {
            self.requeue_job(job);
        }

        Ok(())
    }

    fn enter_some(
        &mut self,
        tasks: Vec<(TaskKey, JobKey, TaskId, Timestamp, TaskIndexEntry)>,
    ) -> Result<(), LoadError> {
        for of_job in tasks.chunk_by(|(_, one, ..), (_, other, ..)| one == other) {
            if let Some(job) = of_job.first().and_then(|(_, job, ..)| self.jobs.get_mut(job)) {
                job.tasks
                    .insert_new(of_job.iter().map(|(key, _, id, ..)| (id.clone(), *key)).collect());
            }
        }

        for (key, job, id, created, standing) in tasks {
            let Some(record) = self.jobs.get_mut(&job) else {
                return Err(LoadError::Inconsistent(format!(
                    "task {key} belongs to job {job}, which is missing"
                )));
            };

            record.note_manager(&id, key, created);
            if standing.dependent {
                self.enter_dependent(job, key)?;
            }
            self.move_standing(key, job, None, Some(standing));
            self.tasks.changed(key);
        }

        Ok(())
    }
}
