//! In-memory indexes over the records: names, ready queues, counts, and the attempts that each node
//! holds.
//!
//! Every index entry is derived from the records alone (for example [`TaskIndexEntry`] from a
//! task). When a record changes, its entries before and after are compared and those that differ
//! are updated. So no index is stored, and [`super::Cluster::load`] rebuilds the indexes by adding
//! every record once.

mod lazy_box;
mod task_entries;

pub(super) use self::lazy_box::ConstEmpty;
use self::lazy_box::LazyBox;
pub(super) use self::task_entries::{OccupancyPhase, TaskIndexEntry, VisibleTaskState};
use super::accounts::access_tokens::AccessToken;
use super::accounts::certificates::Certificate;
use super::accounts::credential_history::CredentialHistory;
use super::jobs::hosts_and_begin::JobHostsAndStart;
use super::jobs::retries::SupersededTasks;
use super::jobs::run_times::TaskTimes;
use super::jobs::search_index::JobSearchIndex;
use super::jobs::task_dependencies::TaskDependencies;
use super::jobs::task_name_index::TaskNameIndex;
use super::members::planned_drain::PlannedDrain;
use super::members::temporary_hosts::TemporaryHost;
use super::people::Person;
use super::people::quotas::QueuedCounts;
use super::people::recent_usage::RecentUsage;
use super::people::run_time_estimates::RunHistory;
use super::people::usage_ledger::UsageLedger;
use super::people::usage_samples::UsageSamples;
use super::pools::autoscale::AutoscaleState;
use super::pools::node_changes::NodeTransition;
use super::queue::{PoolQueue, QueueEntry};
use super::records::{
    AccountRecord, ApplicationRecord, ChoreKind, HostRecord, JobRecord, NodeRecord, PoolRecord,
    ScheduleRecord, TaskRecord,
};
use super::stored_formats::rows::{JobRows, PoolRows};
use super::tasks::arrays::Arrays;
use super::tasks::task_set::TaskBitSet;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::{
    ApplicationId, DeallocationOption, HostHealth, HostKey, HostSurvey, JobId, JobKey, JobState,
    MachineLoad, NodeKey, NodeState, PoolId, PoolKey, ScheduleId, ScheduleKey, TaskKey, Timestamp,
    Usage,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An action that is due at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Deadline {
    /// Propose `JobExpire`.
    JobWallClock(JobKey),
    /// Propose `JobCheckComplete`.
    JobEmptyGrace(JobKey),
    /// Propose `RetryDue`.
    Retry(TaskKey),
    /// Propose `ScheduleCheck`.
    Schedule(ScheduleKey),
    /// Propose `PreparationsRemove`.
    Preparations(JobKey),
    /// Propose `JobEnable`.
    JobEnable(JobKey),
    /// Propose `HostDrainDue`.
    Drain(HostKey),
    /// Propose `JobBegin`.
    JobBegin(JobKey),
    /// Propose `HostForgetDue`.
    ForgetHost(HostKey),
}

#[derive(Debug, Clone)]
pub(super) struct IndexedAccount {
    pub record: AccountRecord,
    pub removed_keys: Vec<Vec<u8>>,
    pub credential_history: Option<CredentialHistory>,
    pub core_quota: Option<u32>,
    pub pools: BTreeMap<PoolId, PoolKey>,
    pub pools_in_order: BTreeSet<PoolKey>,
    pub jobs: BTreeMap<JobId, JobKey>,
    pub schedules: BTreeMap<ScheduleId, ScheduleKey>,
    pub applications: BTreeMap<ApplicationId, ApplicationRecord>,
    /// Access tokens by number.
    pub tokens: BTreeMap<u64, AccessToken>,
    /// Names of the operating-system users who may use the account.
    pub users: BTreeSet<String>,
    /// Certificates by thumbprint.
    pub certificates: BTreeMap<String, Certificate>,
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
    /// Recent resource usage of each user who has or had tasks on nodes, for fair share.
    pub recent_usage: BTreeMap<Person, RecentUsage>,
    /// When each user's overdue job last started a task.
    pub overdue_starts: BTreeMap<Person, Timestamp>,
    pub run_histories: BTreeMap<Person, RunHistory>,
    /// The jobs that have a task on a node.
    pub jobs_on_nodes: BTreeSet<JobKey>,
    pub ledger: UsageLedger,
    pub samples: UsageSamples,
}

impl IndexedAccount {
    pub fn new(record: AccountRecord) -> IndexedAccount {
        IndexedAccount {
            record,
            removed_keys: Vec::new(),
            credential_history: None,
            core_quota: None,
            pools: BTreeMap::new(),
            pools_in_order: BTreeSet::new(),
            jobs: BTreeMap::new(),
            schedules: BTreeMap::new(),
            applications: BTreeMap::new(),
            tokens: BTreeMap::new(),
            users: BTreeSet::new(),
            certificates: BTreeMap::new(),
            jobs_active: 0,
            queued: BTreeMap::new(),
            jobs_by_end: Default::default(),
            search_index: JobSearchIndex::default(),
            queues: BTreeMap::new(),
            recent_usage: BTreeMap::new(),
            overdue_starts: BTreeMap::new(),
            run_histories: BTreeMap::new(),
            jobs_on_nodes: BTreeSet::new(),
            ledger: UsageLedger::default(),
            samples: UsageSamples::default(),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct IndexedHost {
    pub record: HostRecord,
    pub nodes: BTreeSet<NodeKey>,
    /// The machine load that the worker last reported.
    pub load: Option<MachineLoad>,
    pub drain: Option<PlannedDrain>,
    pub condition: Option<HostHealth>,
    pub survey: Option<HostSurvey>,
    pub temporary: Option<TemporaryHost>,
    /// The time of the host's [`Deadline::ForgetHost`], if it has one.
    pub forgotten_at: Option<Timestamp>,
}

impl IndexedHost {
    pub fn new(record: HostRecord) -> IndexedHost {
        IndexedHost {
            record,
            nodes: BTreeSet::new(),
            load: None,
            drain: None,
            condition: None,
            survey: None,
            temporary: None,
            forgotten_at: None,
        }
    }
}

/// How many nodes are in each state, in the order of [`NodeState::ALL`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeCounts {
    pub dedicated: [u32; NodeState::ALL.len()],
    pub low_priority: [u32; NodeState::ALL.len()],
}

impl NodeCounts {
    pub fn count(&self, dedicated: bool, state: NodeState) -> u32 {
        self.counts_by_state(dedicated)[state as usize]
    }

    pub fn total(&self, dedicated: bool) -> u32 {
        self.counts_by_state(dedicated).iter().sum()
    }

    fn counts_by_state(&self, dedicated: bool) -> &[u32; NodeState::ALL.len()] {
        if dedicated { &self.dedicated } else { &self.low_priority }
    }

    pub(super) fn adjust(&mut self, dedicated: bool, state: NodeState, delta: i32) {
        let counts = if dedicated { &mut self.dedicated } else { &mut self.low_priority };
        let count = &mut counts[state as usize];
        *count = count.saturating_add_signed(delta);
    }
}

#[derive(Debug, Clone)]
pub(super) struct IndexedPool {
    pub record: PoolRecord,
    /// The data needed to write the pool's rows in an older release's format; `None` once the rows
    /// use the current format.
    pub legacy_rows: Option<PoolRows>,
    pub nodes: BTreeSet<NodeKey>,
    pub by_name: BTreeMap<String, NodeKey>,
    /// Nodes in listing order: by allocation time, then id.
    pub in_order: BTreeMap<(Timestamp, String), NodeKey>,
    pub counts: NodeCounts,
    /// Number of nodes that are leaving the pool: dedicated, then low priority.
    pub leaving: [u32; 2],
    pub scaling: AutoscaleState,
}

impl IndexedPool {
    pub fn new(record: PoolRecord) -> IndexedPool {
        IndexedPool {
            record,
            legacy_rows: None,
            nodes: BTreeSet::new(),
            by_name: BTreeMap::new(),
            in_order: BTreeMap::new(),
            counts: NodeCounts::default(),
            leaving: [0; 2],
            scaling: AutoscaleState::default(),
        }
    }

    /// Returns the number of dedicated or low-priority nodes, including nodes that are leaving.
    pub fn current(&self, dedicated: bool) -> u32 {
        self.counts.total(dedicated)
    }

    pub fn leaving(&self, dedicated: bool) -> u32 {
        self.leaving[usize::from(!dedicated)]
    }

    pub fn target(&self, dedicated: bool) -> u32 {
        if dedicated {
            self.record.spec.target_dedicated
        } else {
            self.record.spec.target_low_priority
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct IndexedNode {
    pub record: NodeRecord,
    pub held: TaskBitSet,
    pub load: NodeLoad,
    /// Job preparation and release tasks that are running or waiting to run on the node.
    pub open_chores: BTreeSet<TaskKey>,
    /// Subtasks of multi-node tasks that still occupy the node.
    pub subtasks: BTreeSet<TaskKey>,
    /// The node's progress in a reimage, reboot, preemption or deallocation, if any.
    pub transition: Option<NodeTransition>,
    /// The node's own operating system, if it has one.
    pub system: Option<Box<NodeSystem>>,
    /// The digest of the pool's package versions at the node's last start, if it has a start task.
    pub start_packages: Option<Digest>,
    /// Millicores of the node that one slot represents; derived from its pool.
    pub millicores_per_slot: u32,
}

/// Counts of the attempts on a node, and of their slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// Number of tasks that are assigned to the node and not yet reported as started.
    pub assigned: u32,
    /// The slots that the `assigned` tasks need.
    pub assigned_slots: u32,
    /// Includes the tasks that only store their results, although they take no slots.
    pub running: u32,
    pub running_slots: u32,
    /// Number of attempts that the cluster state records as ended, but whose end the node has not
    /// confirmed yet.
    pub closing: u32,
}

impl NodeLoad {
    /// Slots of all assigned and running attempts.
    pub fn slots(&self) -> u32 {
        self.assigned_slots.saturating_add(self.running_slots)
    }

    /// Number of assigned and running attempts.
    pub fn tasks(&self) -> u32 {
        self.assigned.saturating_add(self.running)
    }
}

/// The status of a job's manager task: whether it waits for a node, and whether it has ever
/// started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ManagerTaskStatus {
    pub task: TaskKey,
    pub ready: bool,
    /// Whether the manager has started at least once, or is completed.
    pub has_started: bool,
}

impl ManagerTaskStatus {
    pub fn new(task: TaskKey) -> ManagerTaskStatus {
        ManagerTaskStatus { task, ready: false, has_started: false }
    }
}

/// A task's requirements for its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeRequirements {
    pub slots: u16,
    /// Whether the task needs the node to itself: the node must be empty, and the task takes all
    /// slots.
    pub is_alone: bool,
    /// Whether the task needs a dedicated node, and so must not run on a low-priority node.
    pub dedicated: bool,
}

impl NodeRequirements {
    /// The requirements of an ordinary task that takes `slots` slots.
    pub fn from_slots(slots: u16) -> NodeRequirements {
        NodeRequirements { slots, is_alone: false, dedicated: false }
    }

    /// Returns the slots that the task takes on a node with `node_slots` slots.
    pub fn slots(self, node_slots: u16) -> u16 {
        if self.is_alone { node_slots } else { self.slots }
    }

    /// Whether a node of this kind and with this load suits the task, ignoring slots.
    pub fn allows(self, dedicated: bool, load: NodeLoad) -> bool {
        (dedicated || !self.dedicated)
            && (!self.is_alone || (load.tasks() == 0 && load.closing == 0))
    }
}

/// The tasks that a job offers to the dispatcher.
#[derive(Debug, Clone, Copy)]
pub(super) enum OfferedTasks<'a> {
    Manager(TaskKey),
    Nothing,
    Tasks(&'a BTreeMap<u16, TaskBitSet>),
}

#[derive(Debug, Clone)]
pub(super) struct IndexedJob {
    pub record: JobRecord,
    /// The data needed to write the job's rows in an older release's format; `None` once the rows
    /// use the current format.
    pub legacy_rows: Option<JobRows>,
    /// The user who owns the job; `None`: the account itself.
    pub owner: Person,
    pub hosts_and_start: JobHostsAndStart,
    pub tasks: TaskNameIndex,
    /// The job's manager task, while it exists.
    pub manager: Option<ManagerTaskStatus>,
    /// Ready single-node tasks, grouped by the slots they need, oldest first. Multi-node tasks are
    /// in `ready_gangs`.
    pub ready: BTreeMap<u16, TaskBitSet>,
    pub ready_gangs: LazyBox<TaskBitSet>,
    /// The job's multi-node tasks.
    pub gangs: LazyBox<BTreeSet<TaskKey>>,
    /// Subtasks that still occupy their nodes.
    pub open_subtasks: LazyBox<BTreeSet<TaskKey>>,
    /// Tasks with an attempt on some node: assigned, running, or ended without the node's
    /// confirmation yet.
    pub held: TaskBitSet,
    /// Failed tasks, ordered by their end time.
    pub failed: LazyBox<BTreeSet<(Timestamp, TaskKey)>>,
    /// The failed tasks that were cancelled.
    pub cancelled: LazyBox<TaskBitSet>,
    /// Tasks that wait for other tasks, or for a per-task start condition.
    pub dependent: LazyBox<TaskBitSet>,
    pub superseded: LazyBox<SupersededTasks>,
    pub dependencies: LazyBox<TaskDependencies>,
    pub arrays: LazyBox<Arrays>,
    /// The job's preparation and release tasks, by kind and node.
    pub chores: LazyBox<BTreeMap<(ChoreKind, NodeKey), TaskKey>>,
    pub open_chores: LazyBox<BTreeSet<TaskKey>>,
    /// Nodes on which the job's release task has to run.
    pub owed_releases: LazyBox<BTreeSet<NodeKey>>,
    /// The job's total run and wait times.
    pub times: TaskTimes,
    /// The total duration of each task's earlier attempts, in milliseconds.
    pub past_times: LazyBox<BTreeMap<TaskKey, u64>>,
    /// Usage by all tasks that the job has ever had.
    pub usage: Usage,
    /// Number of assigned or running tasks.
    pub live: u64,
    /// The slots that the assigned or running tasks use.
    pub used_slots: u64,
    /// Round-robin number of the job's last assignment. Only a hint for fairness among equal jobs:
    /// not stored, zero after a load.
    pub round_robin_number: u64,
    /// The job's entry in its pool's queue.
    pub queued: Option<Box<QueueEntry>>,
    /// When the job last entered its pool's queue; set only if it did so after its last state
    /// change.
    pub ready_since: Option<Timestamp>,
    /// The longest run time among the job's ended tasks, in milliseconds. Only a hint for
    /// estimates; not stored.
    pub longest_run_ms: Option<u64>,
    /// The same among the job's successful tasks.
    pub longest_success_ms: Option<u64>,
}

impl IndexedJob {
    pub fn new(record: JobRecord) -> IndexedJob {
        IndexedJob {
            record,
            legacy_rows: None,
            owner: None,
            hosts_and_start: JobHostsAndStart::default(),
            tasks: TaskNameIndex::default(),
            manager: None,
            ready: BTreeMap::new(),
            ready_gangs: LazyBox::default(),
            gangs: LazyBox::default(),
            open_subtasks: LazyBox::default(),
            held: TaskBitSet::default(),
            failed: LazyBox::default(),
            cancelled: LazyBox::default(),
            dependent: LazyBox::default(),
            superseded: LazyBox::default(),
            dependencies: LazyBox::default(),
            arrays: LazyBox::default(),
            chores: LazyBox::default(),
            open_chores: LazyBox::default(),
            owed_releases: LazyBox::default(),
            times: TaskTimes::default(),
            past_times: LazyBox::default(),
            usage: Usage::default(),
            live: 0,
            used_slots: 0,
            round_robin_number: 0,
            queued: None,
            ready_since: None,
            longest_run_ms: None,
            longest_success_ms: None,
        }
    }

    /// Frees the memory of an ended job's empty indexes. That matters because most stored jobs have
    /// ended.
    pub fn shrink_indexes(&mut self) {
        if self.ready.is_empty() {
            self.ready = BTreeMap::new();
        }
        if self.held.is_empty() {
            self.held = TaskBitSet::default();
        }
    }

    /// Whether `maxParallelTasks` allows one more task, on top of the assigned and running tasks
    /// and `additional` others.
    pub fn below_parallel_limit(&self, additional: u64) -> bool {
        u64::try_from(self.record.spec.max_parallel_tasks)
            .map_or(true, |max| self.live.saturating_add(additional) < max)
    }

    /// Returns the tasks that may be assigned now, by the slots they need. A manager that waits for
    /// a node goes first, and until it has started once no other task is offered
    /// (`jobs-and-tasks.md` §7.1).
    pub fn offered(&self) -> OfferedTasks<'_> {
        match &self.manager {
            _ if self.record.spec.is_partial || self.record.cluster_hold().is_some() => {
                OfferedTasks::Nothing
            }
            Some(manager) if manager.ready => OfferedTasks::Manager(manager.task),
            Some(manager) if !manager.has_started => OfferedTasks::Nothing,
            _ => OfferedTasks::Tasks(&self.ready),
        }
    }

    fn has_ready(&self) -> bool {
        match self.offered() {
            OfferedTasks::Manager(_) => true,
            OfferedTasks::Nothing => false,
            OfferedTasks::Tasks(ready) => !ready.is_empty() || !self.ready_gangs.is_empty(),
        }
    }

    /// Whether no node holds any attempt or subtask of the job.
    pub fn has_no_attempts(&self) -> bool {
        self.held.is_empty() && self.open_subtasks.is_empty()
    }

    /// The requirements that a task of this job has for its node.
    pub fn node_requirements(&self, task: &TaskRecord) -> NodeRequirements {
        let is_manager = self.manager.is_some_and(|manager| manager.task == task.key);
        let manager = self.record.spec.manager.as_deref().filter(|_| is_manager);
        match manager {
            None if self.request().is_some_and(|demand| demand.is_exclusive) => {
                NodeRequirements { is_alone: true, ..NodeRequirements::from_slots(1) }
            }
            None => NodeRequirements::from_slots(task.slots),
            Some(manager) => NodeRequirements {
                slots: manager.slots,
                is_alone: manager.run_exclusive,
                dedicated: !manager.allow_low_priority_node,
            },
        }
    }

    /// Whether the state of the job's manager allows this task to be assigned.
    pub fn offers(&self, task: TaskKey) -> bool {
        match self.offered() {
            OfferedTasks::Manager(manager) => manager == task,
            OfferedTasks::Nothing => false,
            OfferedTasks::Tasks(_) => true,
        }
    }

    /// Whether the job is active, has a ready task, and is below its parallel limit.
    pub fn may_start(&self) -> bool {
        self.record.state == JobState::Active && self.has_ready() && self.below_parallel_limit(0)
    }
}

#[derive(Debug, Clone)]
pub(super) struct IndexedSchedule {
    pub record: ScheduleRecord,
    /// The data needed to write the schedule's rows in an older release's format; `None` once the
    /// rows use the current format.
    pub legacy_rows: Option<JobRows>,
    /// The schedule's jobs that still exist.
    pub jobs: BTreeSet<JobKey>,
}

impl IndexedSchedule {
    pub fn new(record: ScheduleRecord) -> IndexedSchedule {
        IndexedSchedule { record, legacy_rows: None, jobs: BTreeSet::new() }
    }
}

impl IndexedNode {
    pub fn new(record: NodeRecord) -> IndexedNode {
        IndexedNode {
            record,
            held: TaskBitSet::default(),
            load: NodeLoad::default(),
            open_chores: BTreeSet::new(),
            subtasks: BTreeSet::new(),
            transition: None,
            system: None,
            start_packages: None,
            millicores_per_slot: 0,
        }
    }

    /// Returns the option that a user chose for ending the node's tasks; `None` for a preempted
    /// node, as no user requests a preemption.
    pub fn requested_deallocation(&self) -> Option<DeallocationOption> {
        self.record.leaving.filter(|_| self.transition != Some(NodeTransition::Preempting))
    }

    pub fn has_no_host(&self) -> bool {
        self.transition.is_some_and(NodeTransition::has_no_host)
    }

    /// Whether the node is leaving its pool for good. False during a reimage, reboot or similar
    /// change, after which the node returns.
    pub fn is_leaving(&self) -> bool {
        self.record.leaving.is_some() && self.transition.is_none()
    }
}

impl NodeLoad {
    pub(super) fn adjust(&mut self, phase: OccupancyPhase, slots: u16, is_added: bool) {
        let slots = u32::from(slots);
        let (tasks, total_slots) = match phase {
            OccupancyPhase::Assigned => (&mut self.assigned, Some(&mut self.assigned_slots)),
            OccupancyPhase::Running => (&mut self.running, Some(&mut self.running_slots)),
            OccupancyPhase::Storing => (&mut self.running, None),
            OccupancyPhase::Closing => (&mut self.closing, None),
        };

        *tasks = if is_added { tasks.saturating_add(1) } else { tasks.saturating_sub(1) };
        if let Some(total_slots) = total_slots {
            *total_slots = if is_added {
                total_slots.saturating_add(slots)
            } else {
                total_slots.saturating_sub(slots)
            };
        }
    }
}
