//! Copies of records from which responses are built. They are copied under the read lock and
//! serialised after it is released.

use lote_core::state::pools::autoscale::ScalingRecord;
use lote_core::state::{
    ChoreRecord, JobRecord, NodeRecord, PoolRecord, ScheduleRecord, SubtaskRecord, TaskRecord,
    TaskTimes,
};
use lote_types::model::{
    JobId, NodeKey, PoolId, TaskDependencyRules, TaskId, TaskState, Timestamp, Usage,
};
use lote_types::spec::{PoolSpec, TaskSpec};
use std::sync::Arc;

/// How long tasks took, and how they ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchStats {
    pub since: Timestamp,
    pub times: TaskTimes,
    /// Resource usage. A task's usage is read from disk only on request.
    pub used: Usage,
    /// The numbers of succeeded and failed tasks; `None` in the statistics of a single task.
    pub ends: Option<(u64, u64)>,
}

/// The pool data for list and GET responses.
#[derive(Debug, Clone)]
pub struct BatchPoolView {
    pub record: PoolRecord,
    pub scaling: ScalingRecord,
    pub current_dedicated: u32,
    /// The number of low-priority nodes, including preempted nodes.
    pub current_low_priority: u32,
}

#[derive(Debug, Clone)]
pub struct BatchJobView {
    pub record: JobRecord,
    pub stats: BatchStats,
}

/// A job preparation or release task on a node.
#[derive(Debug, Clone)]
pub struct PrepareReleaseView {
    pub record: ChoreRecord,
    pub task: TaskId,
    /// The container id of the latest attempt.
    pub container: Option<String>,
}

/// A job's preparation and release tasks on one node.
#[derive(Debug, Clone)]
pub struct PreparationStatusView {
    pub job: JobId,
    pub preparation: PrepareReleaseView,
    pub release: Option<PrepareReleaseView>,
}

#[derive(Debug, Clone)]
pub struct ScheduleView {
    pub record: ScheduleRecord,
    pub next_run: Option<Timestamp>,
    /// The schedule's statistics. Filled only on request, because computing them reads every job of
    /// the schedule.
    pub stats: Option<BatchStats>,
}

/// Where a task ran last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastNode {
    pub pool: PoolId,
    pub node: String,
    /// The node's key in the cluster state; `None` once the node is gone.
    pub key: Option<NodeKey>,
}

/// A task's in-memory data, without the spec that is stored on disk.
#[derive(Debug, Clone)]
pub struct BatchTaskView {
    /// The job's id as its user wrote it.
    pub job: JobId,
    pub record: TaskRecord,
    pub place: Option<LastNode>,
    /// The task's dependencies and exit conditions.
    pub ties: Option<Arc<TaskDependencyRules>>,
    pub container: Option<String>,
    pub stats: BatchStats,
}

/// A task with its spec from disk. `spec` is `None` if no selected property needs it.
#[derive(Debug, Clone)]
pub struct TaskWithSpec {
    pub task: BatchTaskView,
    pub spec: Option<TaskSpec>,
}

/// The part of a multi-node task that runs on one node.
#[derive(Debug, Clone)]
pub struct SubtaskView {
    pub record: SubtaskRecord,
    pub place: Option<LastNode>,
    pub container: Option<String>,
}

/// One entry in a node's list of recent tasks.
#[derive(Debug, Clone)]
pub struct RecentTaskView {
    pub job: JobId,
    pub record: TaskRecord,
    /// The subtask's number, for a multi-node task; `None` on the primary.
    pub subtask: Option<u16>,
    pub container: Option<String>,
}

#[derive(Debug, Clone)]
pub struct NodeView {
    pub record: NodeRecord,
    pub pool: PoolId,
    pub pool_spec: Arc<PoolSpec>,
    pub running: u32,
    pub running_slots: u32,
    pub recent: Vec<RecentTaskView>,
    /// The IP address of the node's host.
    pub address: String,
    pub software: String,
    /// The port of the SSH server through which users may log in.
    pub login_port: Option<u16>,
}

impl BatchTaskView {
    pub fn state(&self) -> TaskState {
        self.record.state()
    }
}
