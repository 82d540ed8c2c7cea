//! A job in memory: its record, and the indexes of its tasks.

use super::account_jobs::QueuedCounts;
use super::arrays::Arrays;
use super::queue::QueueEntry;
use super::retries::SupersededTasks;
use super::task_dependencies::TaskDependencies;
use super::task_name_index::TaskNameIndex;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::lazy_box::LazyBox;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::persistence::keys;
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::records::{ChoreKind, JobRecord, Person, TaskRecord, counts_as_active};
use crate::state::stored_formats::rows as released;
use crate::state::stored_formats::rows::JobRows;
use crate::state::subjects::pools::indexed_node::NodeRequirements;
use crate::state::subjects::tasks::index_entry::TaskTimes;
use lote_types::model::{
    HostChoice, JobState, NodeKey, Resources, TaskKey, TaskResources, Timestamp, Usage,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone)]
pub struct IndexedJob {
    pub record: JobRecord,
    /// The data needed to write the job's rows in an older release's format; `None` once the rows
    /// use the current format.
    pub legacy_rows: Option<JobRows>,
    /// The user who owns the job; `None`: the account itself.
    pub owner: Person,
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
    pub(super) fn shrink_indexes(&mut self) {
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

/// The status of a job's manager task: whether it waits for a node, and whether it has ever
/// started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagerTaskStatus {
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

/// The tasks that a job offers to the dispatcher.
#[derive(Debug, Clone, Copy)]
pub enum OfferedTasks<'a> {
    Manager(TaskKey),
    Nothing,
    Tasks(&'a BTreeMap<u16, TaskBitSet>),
}

/// What the queues and quotas need to know about a job.
impl IndexedJob {
    pub fn request(&self) -> Option<&TaskResources> {
        self.record.spec.request.as_deref()
    }

    /// The named limits that each of the job's tasks counts against.
    pub fn limits(&self) -> &[String] {
        self.request().map(|demand| demand.limits.as_slice()).unwrap_or_default()
    }

    /// The hosts that the job may use; `None` if it may use all.
    pub fn host_choice(&self) -> Option<&HostChoice> {
        self.record.spec.others.hosts()
    }

    /// The time since which the job has waited only for capacity or a limit. Valid while the job is
    /// queued.
    pub fn waiting_since(&self) -> Timestamp {
        self.record.state_changed.max(self.ready_since.unwrap_or_default())
    }

    /// The size under which the owner's run times are kept. It must be equal for jobs of one shape,
    /// because the planner skips all of their guesses once one was too long.
    pub fn task_size(&self) -> Resources {
        self.request().map(|request| request.resources).unwrap_or_default()
    }

    /// The run time rank of a task with this time limit, while another task of the job has run for
    /// `running_ms`.
    pub fn run_time_rank(&self, limit_ms: Option<u64>, running_ms: u64) -> RunTimeRank {
        match (limit_ms, self.longest_run_ms) {
            (Some(ms), _) => RunTimeRank { basis: EstimateBasis::Limit, ms },
            (None, Some(ms)) => RunTimeRank { basis: EstimateBasis::Job, ms: ms.max(running_ms) },
            (None, None) => RunTimeRank { basis: EstimateBasis::Guess, ms: running_ms },
        }
    }

    pub fn queued(&self) -> QueuedCounts {
        let is_open = !matches!(self.record.state, JobState::Completed | JobState::Deleting);
        QueuedCounts {
            jobs: counts_as_active(&self.record).into(),
            tasks: if is_open { self.record.counts.active } else { 0 },
        }
    }
}

impl IndexedJob {
    pub(super) fn store(&mut self, context: &mut ApplyContext, change: JobRowChange) {
        if context.writes_released_rows() {
            return released::put_job(context, self, change);
        }

        let record = &self.record;
        let replaced = self.legacy_rows.take().map(|_| released::job_side_keys(record));
        context.replace(keys::job(record.account, record.key), record, replaced);
    }

    pub(super) fn delete_rows(&self, context: &mut ApplyContext) {
        match &self.legacy_rows {
            Some(rows) => released::delete_job(context, &self.record, rows),
            None => context.delete(keys::job(self.record.account, self.record.key)),
        }
    }
}

/// Where the expected run time of a task comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EstimateBasis {
    Limit,
    /// Ended tasks of the same job.
    Job,
    /// The owner's other jobs, or nothing.
    Guess,
}

/// Compares the expected run times of one user's tasks of one size. Of two tasks with the same
/// basis, the one with more `ms` takes at least as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunTimeRank {
    pub basis: EstimateBasis,
    pub ms: u64,
}
