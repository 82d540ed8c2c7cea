//! Read-only queries of the state, used for API replies and by the I/O code around the state
//! machine to decide what to do next.
//!
//! Iterators take a position to continue after, and their cost is proportional to the items
//! yielded, so any page of a list is cheap. No query changes the state.

mod why_unplaced;

use super::attempts::prepare_release::PreparationStatus;
use super::cluster::Cluster;
use super::collections::task_set::TaskBitSet;
use super::command::CursorKey;
use super::records::{
    AccountRecord, Deadline, Deadlines, Dependency, HostRecord, HostState, JobRecord, NodeRecord,
    PoolRecord, ScheduleRecord, TaskPlace, TaskRecord,
};
use super::subjects::jobs::indexed_job::{IndexedJob, OfferedTasks};
use super::subjects::jobs::queue::PoolQueue;
pub use super::subjects::jobs::queue::ReadyJob;
use super::subjects::pools::NodeCounts;
use super::subjects::pools::indexed_node::{NodeLoad, NodeRequirements};
use super::subjects::pools::nodes::DepartedNode;
pub use super::tasks::wait_reason::WaitReason;
use lote_types::model::{
    AccountId, HostKey, JobId, JobKey, JobState, NodeError, NodeKey, NodeState, PoolId, PoolKey,
    ScheduleId, ScheduleKey, SchedulingState, TaskDependencyRules, TaskId, TaskKey, Timestamp,
};
use std::ops::Bound;
use std::sync::Arc;

/// Maximum number of the cluster's unfinished tasks that are scanned to find one job's tasks.
const OPEN_TASKS_MAX: usize = 10_000;

fn range_after<K>(position: Option<K>) -> (Bound<K>, Bound<K>) {
    (position.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

/// Queries about accounts, pools, nodes and hosts.
impl Cluster {
    /// The state machine's clock: the latest time of any applied command.
    pub fn clock(&self) -> Timestamp {
        self.clock.now()
    }

    /// The number of replies cached for idempotent retries.
    pub(crate) fn answers_remembered(&self) -> usize {
        self.operations.reply_count()
    }

    pub fn account(&self, id: AccountId) -> Option<&AccountRecord> {
        self.accounts.get(&id).map(|account| &account.record)
    }

    pub fn account_by_name(&self, name: &str) -> Option<(AccountId, &AccountRecord)> {
        self.accounts.records().find(|(_, account)| account.name == name)
    }

    pub fn accounts(&self) -> impl Iterator<Item = (AccountId, &AccountRecord)> {
        self.accounts.records()
    }

    pub fn pool(&self, key: PoolKey) -> Option<&PoolRecord> {
        self.pools.get(&key).map(|pool| &pool.record)
    }

    /// Finds a pool by id, ignoring case.
    pub fn pool_by_id(&self, account: AccountId, id: &PoolId) -> Option<&PoolRecord> {
        self.pools.named(account, id).map(|pool| &pool.record)
    }

    /// Pools of an account in the order of creation.
    pub fn pools(
        &self,
        account: AccountId,
        position: Option<PoolKey>,
    ) -> impl Iterator<Item = &PoolRecord> + use<'_> {
        self.pools.of_account(account, position).map(|pool| &pool.record)
    }

    /// Pools of all accounts.
    pub fn all_pools(&self) -> impl Iterator<Item = &PoolRecord> {
        self.pools.values().map(|pool| &pool.record)
    }

    /// A pool's node counts by kind and state, including leaving nodes.
    pub fn node_counts(&self, pool: PoolKey) -> NodeCounts {
        self.pools.get(&pool).map(|pool| pool.counts).unwrap_or_default()
    }

    /// The number of a pool's dedicated or low-priority nodes that are leaving, whatever state they
    /// show.
    pub(crate) fn nodes_leaving(&self, pool: PoolKey, dedicated: bool) -> u32 {
        self.pools.get(&pool).map_or(0, |pool| pool.leaving(dedicated))
    }

    /// The number of a pool's nodes that have scheduling disabled.
    pub fn nodes_disabled(&self, pool: PoolKey) -> usize {
        self.nodes_of(pool, None)
            .filter(|node| node.scheduling == SchedulingState::Disabled)
            .count()
    }

    /// The number of a pool's nodes that are unusable or whose start task failed.
    pub fn nodes_failed(&self, pool: PoolKey) -> usize {
        let counts = self.node_counts(pool);
        let failed = [NodeState::StartTaskFailed, NodeState::Unusable];
        failed
            .map(|state| (counts.count(true, state) + counts.count(false, state)) as usize)
            .iter()
            .sum()
    }

    /// The time since which a responsive host has had too little disk space to take tasks.
    pub fn full_since(&self, host: &HostRecord) -> Option<Timestamp> {
        let is_full =
            |node: &&NodeRecord| node.errors.iter().any(|error| error.code == NodeError::DISK_FULL);
        let since =
            self.nodes_on_host(host.key).filter(is_full).map(|node| node.state_changed).min();
        since.filter(|_| host.state == HostState::Joined)
    }

    pub fn node(&self, key: NodeKey) -> Option<&NodeRecord> {
        self.pools.node(key).map(|node| &node.record)
    }

    pub fn node_by_id(&self, pool: PoolKey, id: &str) -> Option<&NodeRecord> {
        self.node(*self.pools.get(&pool)?.by_name.get(id)?)
    }

    /// Lists a pool's nodes by allocation time, then id. `position` is the time and id of the
    /// previous page's last node.
    pub fn nodes_of(
        &self,
        pool: PoolKey,
        position: Option<(Timestamp, String)>,
    ) -> impl Iterator<Item = &NodeRecord> + use<'_> {
        let keys = self.pools.get(&pool).map(|pool| pool.in_order.range(range_after(position)));
        keys.into_iter().flatten().filter_map(|(_, key)| self.node(*key))
    }

    /// Nodes of all pools.
    pub fn all_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.pools.nodes().map(|node| &node.record)
    }

    /// The name of a removed node, while it is remembered.
    pub fn departed_node(&self, key: NodeKey) -> Option<&DepartedNode> {
        self.pools.departed_node(key)
    }

    /// Finds a removed node by its id.
    pub fn departed_node_key(&self, pool: &PoolId, id: &str) -> Option<NodeKey> {
        let found =
            self.pools.departed_nodes().rfind(|(_, node)| node.id == id && node.pool == *pool);
        found.map(|(key, _)| key)
    }

    /// The host of a node, also of a removed node whose host has been forgotten.
    pub fn host_of_node(&self, key: NodeKey) -> Option<&HostRecord> {
        self.hosts.last_record(self.pools.host_of_node(key)?)
    }

    pub fn node_load(&self, key: NodeKey) -> NodeLoad {
        self.pools.node(key).map(|node| node.load).unwrap_or_default()
    }

    /// Whether a job manager task is assigned to the node.
    pub(crate) fn has_manager(&self, key: NodeKey) -> bool {
        let held = self.pools.node(key).into_iter().flat_map(|node| node.held.iter());
        let mut jobs =
            held.filter_map(|task| Some((task, self.jobs.get(&self.tasks.get(task)?.job)?)));
        jobs.any(|(task, job)| job.manager.is_some_and(|manager| manager.task == task))
    }

    /// Whether new tasks may be given to a node.
    pub fn node_accepts(&self, key: NodeKey) -> bool {
        self.pools.node(key).is_some_and(|node| self.accepts_tasks(node))
    }

    pub fn host(&self, key: HostKey) -> Option<&HostRecord> {
        self.hosts.get(&key).map(|host| &host.record)
    }

    pub fn host_by_peer(&self, peer: &str) -> Option<&HostRecord> {
        self.host(self.hosts.key_of(peer)?)
    }

    /// Hosts in the order of joining, starting after `host`.
    pub fn hosts_after(&self, host: HostKey) -> impl Iterator<Item = &HostRecord> {
        self.hosts.after(host).map(|host| &host.record)
    }

    /// Every host that has ever joined, except the temporary hosts that have ended.
    pub fn hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts.values().map(|host| &host.record)
    }

    /// Whether a host still belongs to the cluster: it is a member, or it was removed but still has
    /// nodes.
    pub fn is_present(&self, host: &HostRecord) -> bool {
        self.member(&host.peer).is_some() || self.nodes_on_host(host.key).next().is_some()
    }

    /// Hosts that belong to the cluster.
    pub fn present_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts().filter(|host| self.is_present(host))
    }

    pub fn nodes_on_host(&self, host: HostKey) -> impl Iterator<Item = &NodeRecord> + use<'_> {
        let nodes = self.hosts.get(&host).map(|host| host.nodes.iter());
        nodes.into_iter().flatten().filter_map(|key| self.node(*key))
    }
}

/// Queries about jobs and tasks.
impl Cluster {
    pub fn job(&self, key: JobKey) -> Option<&JobRecord> {
        self.jobs.get(&key).map(|job| &job.record)
    }

    /// Finds a job by id, ignoring case.
    pub fn job_by_id(&self, account: AccountId, id: &JobId) -> Option<&JobRecord> {
        self.jobs.named(account, id).map(|job| &job.record)
    }

    /// Lists an account's jobs in id order, starting after `position`.
    pub fn jobs<'a>(
        &'a self,
        account: AccountId,
        position: Option<&'a JobId>,
    ) -> impl Iterator<Item = &'a JobRecord> {
        let keys = self
            .jobs
            .of_account(account)
            .map(|account| account.jobs.range::<JobId, _>(range_after(position)));
        keys.into_iter().flatten().filter_map(|(_, key)| self.job(*key))
    }

    /// How many jobs an account has.
    pub fn job_count(&self, account: AccountId) -> usize {
        self.jobs.of_account(account).map_or(0, |account| account.jobs.len())
    }

    /// Lists an account's completed jobs if `completed`, otherwise its unfinished jobs. Newest
    /// first, starting below key `before`.
    pub fn newest_jobs(
        &self,
        account: AccountId,
        completed: bool,
        before: Option<JobKey>,
    ) -> impl Iterator<Item = &JobRecord> {
        let until = (Bound::Unbounded, before.map_or(Bound::Unbounded, Bound::Excluded));
        let jobs = self
            .jobs
            .of_account(account)
            .map(|account| &account.jobs_by_end[usize::from(completed)]);
        jobs.into_iter()
            .flat_map(move |jobs| jobs.range(until).rev())
            .filter_map(|key| self.job(*key))
    }

    /// Jobs of all accounts that are not completed.
    pub fn open_jobs(&self) -> impl Iterator<Item = &JobRecord> {
        self.accounts.ids().flat_map(|account| self.newest_jobs(account, false, None))
    }

    /// Jobs of all accounts, oldest first, starting after `job`.
    pub fn jobs_after(&self, job: JobKey) -> impl Iterator<Item = &JobRecord> {
        self.jobs.range((Bound::Excluded(job), Bound::Unbounded)).map(|job| &job.record)
    }

    /// Jobs of all accounts.
    pub fn all_jobs(&self) -> impl Iterator<Item = &JobRecord> {
        self.jobs.values().map(|job| &job.record)
    }

    pub fn schedule(&self, key: ScheduleKey) -> Option<&ScheduleRecord> {
        self.schedules.get(&key).map(|schedule| &schedule.record)
    }

    /// Finds a schedule by id, ignoring case.
    pub fn schedule_by_id(&self, account: AccountId, id: &ScheduleId) -> Option<ScheduleKey> {
        self.schedules.key_of(account, id)
    }

    /// Lists an account's schedules in id order, starting after `position`.
    pub fn schedules<'a>(
        &'a self,
        account: AccountId,
        position: Option<&'a ScheduleId>,
    ) -> impl Iterator<Item = &'a ScheduleRecord> {
        self.schedules.of_account(account, position)
    }

    /// Lists the jobs that a schedule created, oldest first, starting after `position`.
    pub fn jobs_of_schedule(
        &self,
        schedule: ScheduleKey,
        position: Option<JobKey>,
    ) -> impl Iterator<Item = &JobRecord> + use<'_> {
        let keys = self
            .schedules
            .get(&schedule)
            .map(|schedule| schedule.jobs.range(range_after(position)));
        keys.into_iter().flatten().filter_map(|key| self.job(*key))
    }

    pub fn task(&self, key: TaskKey) -> Option<&TaskRecord> {
        self.tasks.get(key)
    }

    /// Finds a task by id, ignoring case.
    pub fn task_by_id(&self, job: JobKey, id: &TaskId) -> Option<&TaskRecord> {
        self.task(self.jobs.get(&job)?.tasks.get(id)?)
    }

    /// Lists a job's tasks in id order, starting after `position`.
    pub fn tasks_of<'a>(
        &'a self,
        job: JobKey,
        position: Option<&'a TaskId>,
    ) -> impl Iterator<Item = &'a TaskRecord> {
        let keys = self.jobs.get(&job).map(|job| job.tasks.after(position));
        keys.into_iter().flatten().filter_map(|(_, key)| self.task(key))
    }

    /// Lists a job's unfinished tasks in id order. Returns `None` if the cluster has so many
    /// unfinished tasks that listing all tasks of the job is faster.
    pub fn open_tasks_of(
        &self,
        job: JobKey,
        position: Option<&TaskId>,
    ) -> Option<Vec<&TaskRecord>> {
        let open = self.tasks.unfinished(OPEN_TASKS_MAX)?.filter(|task| task.job == job);
        let mut open: Vec<_> =
            open.filter(|task| position.is_none_or(|last| task.id > *last)).collect();
        open.sort_unstable_by(|left, right| left.id.cmp(&right.id));
        Some(open)
    }

    /// The number of tasks in a job, whatever their state.
    pub fn task_count(&self, job: JobKey) -> usize {
        self.jobs.get(&job).map_or(0, |job| job.tasks.len())
    }

    /// A lower bound of the keys of a job's tasks.
    pub fn first_task(&self, job: JobKey) -> Option<TaskKey> {
        self.jobs.get(&job)?.tasks.first_key()
    }

    /// A job's tasks that are on a node, in creation order, starting after task `after`.
    pub fn tasks_on_nodes(&self, job: JobKey, after: TaskKey) -> impl Iterator<Item = &TaskRecord> {
        let held = self.jobs.get(&job).map(|job| job.held.after(after));
        held.into_iter().flatten().filter_map(|task| self.task(task))
    }

    /// A job's failed tasks, latest end first, continuing from position `before`.
    pub fn latest_failures(
        &self,
        job: JobKey,
        before: Option<(Timestamp, TaskKey)>,
    ) -> impl Iterator<Item = &TaskRecord> {
        let until = before.map_or(Bound::Unbounded, Bound::Excluded);
        let failed =
            self.jobs.get(&job).map(|job| job.failed.range((Bound::Unbounded, until)).rev());
        failed.into_iter().flatten().filter_map(|(_, task)| self.task(*task))
    }

    /// A job's ready tasks, sorted by required slots and then by creation order, starting after
    /// `after` (slots, task).
    pub fn tasks_ready(
        &self,
        job: JobKey,
        after: (u16, TaskKey),
    ) -> impl Iterator<Item = &TaskRecord> {
        let ready = self.jobs.get(&job).map(|job| job.ready.range(after.0..));
        let ready = ready.into_iter().flatten().flat_map(move |(slots, tasks)| {
            tasks.after(if *slots == after.0 { after.1 } else { TaskKey::default() })
        });
        ready.filter_map(|task| self.task(task))
    }

    /// Tasks of all jobs in creation order, starting at `task`.
    pub fn tasks_from(&self, task: TaskKey) -> impl Iterator<Item = &TaskRecord> {
        self.tasks.iter_from(task)
    }

    /// All tasks of all jobs, in creation order.
    pub fn all_tasks(&self) -> impl Iterator<Item = &TaskRecord> {
        self.tasks.values()
    }

    /// Whether queries have decompressed enough ended tasks that [`Cluster::tidy`] should run.
    pub fn is_untidy(&self) -> bool {
        self.tasks.is_untidy()
    }

    /// Compresses again the ended tasks that queries have decompressed. The replicated state does
    /// not change.
    pub fn tidy(&mut self) {
        self.tasks.tidy(self.counters.last_task());
    }

    /// The number of tasks in all jobs.
    pub fn all_tasks_count(&self) -> usize {
        self.tasks.len()
    }

    /// The number of ended tasks that this coordinator keeps compressed in memory.
    pub fn packed_tasks_count(&self) -> usize {
        self.tasks.packed_len()
    }

    /// Why an active task does not run; `None` if it is not active.
    pub fn explain_task(&self, key: TaskKey) -> Option<WaitReason> {
        let task = self.tasks.get(key)?;
        let job = self.jobs.get(&task.job)?;

        match task.place {
            TaskPlace::Coordinating { .. }
            | TaskPlace::Running { .. }
            | TaskPlace::Completed { .. } => {
                return None;
            }
            TaskPlace::Assigned { node, .. }
            | TaskPlace::Preparing { node, launched: true, .. } => {
                return Some(WaitReason::Assigned { node });
            }
            TaskPlace::Preparing { node, .. } => return Some(WaitReason::Preparing { node }),
            TaskPlace::Borrowed { task, .. } => {
                return Some(WaitReason::Borrowed { by: self.task(task).map(|by| by.id.clone()) });
            }
            TaskPlace::Waiting { until: Timestamp::MAX } => return Some(WaitReason::TooOld),
            _ if job.record.state != JobState::Active || job.record.cluster_hold().is_some() => {
                return Some(self.inactive_wait_reason(&job.record));
            }
            TaskPlace::Waiting { until } => return Some(WaitReason::Backoff { until }),
            TaskPlace::Dependent => {
                return self
                    .explain_dependency(job, key)
                    .or_else(|| self.explain_gate(task).map(WaitReason::Start));
            }
            TaskPlace::Ready => {}
        }

        if let Some(node) = task.held_by() {
            return Some(WaitReason::PreviousRunEnding { node });
        }
        if let Some(subtask) = self.open_subtask(key) {
            return Some(WaitReason::PreviousRunEnding { node: subtask.node });
        }
        if !job.below_parallel_limit(0) {
            return Some(WaitReason::ParallelLimit { limit: job.record.spec.max_parallel_tasks });
        }

        if !job.offers(key) {
            return Some(if job.record.spec.is_partial {
                WaitReason::Submitting
            } else {
                WaitReason::Manager
            });
        }

        let reason = self.explain_placement(job, task);
        if let Some(worker) = self.blocked_worker_for(job, &reason) {
            return Some(WaitReason::BlockedWorker(worker));
        }

        Some(match (self.instances(key), &reason) {
            (
                Some(needs),
                WaitReason::NoFreeSlots { .. } | WaitReason::Dispatching | WaitReason::InLine,
            ) => self.explain_gang(job, needs),
            (None, WaitReason::Dispatching | WaitReason::InLine) => {
                self.explain_avoidance(task).unwrap_or(reason)
            }
            _ => reason,
        })
    }

    fn explain_dependency(&self, job: &IndexedJob, task: TaskKey) -> Option<WaitReason> {
        let on = job.dependencies.watched(task)?.clone();
        let id = match &on {
            Dependency::Id(id) => Some(id.clone()),
            Dependency::Number(number) => TaskId::new(&number.to_string()).ok(),
        };
        let dependency = id.and_then(|id| job.tasks.get(&id)).and_then(|key| self.task(key));
        Some(WaitReason::Dependency { on, state: dependency.map(TaskRecord::state) })
    }

    /// A task's dependencies and exit conditions, if it has any.
    pub fn task_ties(&self, task: &TaskRecord) -> Option<&Arc<TaskDependencyRules>> {
        self.jobs.get(&task.job)?.dependencies.ties(task.key)
    }
}

/// Pending work and deadlines.
impl Cluster {
    /// The unfinished operations that span several log entries (cursors). Each needs a `Continue`
    /// command.
    pub fn cursors(&self) -> impl Iterator<Item = CursorKey> {
        self.operations.unfinished()
    }

    pub fn has_cursor(&self, key: CursorKey) -> bool {
        self.operations.is_unfinished(key)
    }

    /// All deadlines, soonest first.
    pub fn deadlines(&self) -> impl Iterator<Item = (Timestamp, Deadline)> {
        Deadlines::merge([
            self.hosts.deadlines(),
            self.tasks.deadlines(),
            self.jobs.deadlines(),
            self.schedules.deadlines(),
        ])
    }

    /// The dispatcher's view of the work that may start in a pool.
    pub fn pool_ready(&self, pool: PoolKey) -> Option<ReadyPool<'_>> {
        let pool = &self.pools.get(&pool)?.record;
        Some(ReadyPool { cluster: self, pool })
    }
}

/// The dispatcher's view of its pool.
#[derive(Debug, Clone, Copy)]
pub struct ReadyPool<'a> {
    pub(super) cluster: &'a Cluster,
    pub pool: &'a PoolRecord,
}

impl<'a> ReadyPool<'a> {
    pub(super) fn queue(&self) -> Option<&'a PoolQueue> {
        self.cluster.jobs.of_account(self.pool.account)?.queues.get(&self.pool.id)
    }

    /// Whether the pool has no job with a task that can start.
    pub fn is_empty(&self) -> bool {
        self.queue().is_none()
    }

    /// Ready jobs grouped by owner. Each owner's jobs are sorted by priority, then fewest slots in
    /// use, then least recently served.
    pub fn jobs_by_use(&self) -> impl Iterator<Item = ReadyJob> + use<'a> {
        self.people().flat_map(|(_, jobs)| jobs)
    }

    /// Jobs by priority, then age.
    pub fn jobs_by_age(&self) -> impl Iterator<Item = ReadyJob> + use<'a> {
        let jobs = self.queue().map(|queue| queue.by_age.iter());
        jobs.into_iter().flatten().map(|(priority, job)| ReadyJob {
            job: *job,
            priority: priority.0,
            used_slots: 0,
            turn: 0,
        })
    }

    /// A job's ready tasks, grouped by required slots. Each group is in creation order.
    pub fn tasks(&self, job: JobKey) -> impl Iterator<Item = (u16, &'a TaskBitSet)> + use<'a> {
        let ready = self.cluster.jobs.get(&job).and_then(|job| match job.offered() {
            OfferedTasks::Tasks(ready) => Some(ready.iter()),
            OfferedTasks::Manager(_) | OfferedTasks::Nothing => None,
        });
        ready.into_iter().flatten().map(|(slots, tasks)| (*slots, tasks))
    }

    /// A job's multi-node tasks that wait for nodes, in creation order; empty if this pool cannot
    /// run multi-node tasks.
    pub fn gangs(&self, job: JobKey) -> impl Iterator<Item = TaskKey> + use<'a> {
        let takes_gangs = self.pool.spec.takes_multi_node_tasks();
        let job = self.cluster.jobs.get(&job).filter(|_| takes_gangs);
        let job = job.filter(|job| matches!(job.offered(), OfferedTasks::Tasks(_)));
        job.into_iter().flat_map(|job| job.ready_gangs.iter())
    }

    /// Whether the node could run a multi-node task of the job if the node were empty.
    pub(crate) fn suits_gangs(&self, job: JobKey, node: NodeKey) -> bool {
        let job_and_node = self.cluster.jobs.get(&job).zip(self.cluster.pools.node(node));
        job_and_node.is_some_and(|(job, node)| self.cluster.suits_gangs(job, node))
    }

    /// The job's manager task while it waits for a node; no other task of the job is assigned
    /// before it.
    pub fn manager(&self, job: JobKey) -> Option<(TaskKey, NodeRequirements)> {
        let job = self.cluster.jobs.get(&job)?;
        let OfferedTasks::Manager(task) = job.offered() else { return None };
        Some((task, job.node_requirements(self.cluster.tasks.get(task)?)))
    }

    fn readiness(&self, job: JobKey, node: NodeKey) -> Option<PreparationStatus> {
        let job = self.cluster.jobs.get(&job)?;
        let node = self.cluster.pools.node(node)?;
        Some(self.cluster.preparation_status(job, node))
    }

    /// Whether the node is ruled out for the job: the job may not use its host, or the job's
    /// preparation task failed there.
    pub(crate) fn is_barred(&self, job: JobKey, node: NodeKey) -> bool {
        self.readiness(job, node) == Some(PreparationStatus::Barred)
    }

    /// Whether tasks of the job may start on the node at once.
    pub fn is_prepared(&self, job: JobKey, node: NodeKey) -> bool {
        self.readiness(job, node) == Some(PreparationStatus::Ready)
    }

    /// Whether the job has a preparation task or restricts its hosts, so that not every node can
    /// run its tasks at once.
    pub(crate) fn chooses_nodes(&self, job: JobKey) -> bool {
        let Some(job) = self.cluster.jobs.get(&job) else { return false };
        job.host_choice().is_some()
            || job.record.spec.remotes.is_some()
            || self.cluster.has_unfit_hosts(job.record.key)
            || !self.cluster.is_served_everywhere(&job.record)
            || job.record.spec.worker_protocol > 0
            || job.record.spec.needs_mounts()
            || job.record.spec.preparation.is_some()
    }

    /// How many more tasks of the job may be assigned before it reaches `maxParallelTasks`.
    pub(crate) fn parallel_left(&self, job: JobKey) -> u64 {
        let Some(job) = self.cluster.jobs.get(&job) else { return 0 };
        u64::try_from(job.record.spec.max_parallel_tasks)
            .map_or(u64::MAX, |max| max.saturating_sub(job.live))
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeKey> + use<'a> {
        let pool = self.cluster.pools.get(&self.pool.key);
        pool.into_iter().flat_map(|pool| pool.nodes.iter().copied())
    }
}
