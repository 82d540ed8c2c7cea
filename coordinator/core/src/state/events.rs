//! What applying a command tells the code around the state.

use super::command::CursorKey;
use lote_types::model::{
    AccountId, AttemptRef, FailureInfo, HostKey, IdleQuestion, JobId, JobKey, NodeKey, PoolId,
    PoolKey, ScheduleKey, TaskId, TaskKey, Timestamp,
};
use lote_types::protocol::host::{KillReason, TaskDirectory};

/// A notification of a state change, for the leader's I/O tasks. Events are only hints: everything
/// can be derived from the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateEvent {
    PoolAdded(PoolKey),
    PoolChanged(PoolKey),
    PoolRemoved(PoolKey),
    HostsChanged,
    /// The host was drained because of a fault.
    HostFailed(HostKey),
    /// The pool may have tasks to dispatch now, because tasks became ready or slots became free.
    Dispatch(PoolKey),
    JobChanged(JobKey),
    ScheduleChanged(ScheduleKey),
    /// An operation too large for one log entry is unfinished; the leader must propose `Continue`.
    CursorPending(CursorKey),
    /// The host of this node should end an attempt, started or not, and report it.
    Kill {
        node: NodeKey,
        attempt: AttemptRef,
        reason: KillReason,
    },
    /// Ask the node's host whether the attempt is still idle.
    ConfirmIdle {
        node: NodeKey,
        attempt: AttemptRef,
        question: IdleQuestion,
    },
    WallClock {
        node: NodeKey,
        attempt: AttemptRef,
        wall_clock_ms: Option<u64>,
    },
    /// The retention time or the retry limit of a running attempt changed.
    Limits {
        node: NodeKey,
        attempt: AttemptRef,
        retention_ms: Option<u64>,
        last_try: bool,
    },
    Clean {
        node: NodeKey,
        directory: TaskDirectory,
    },
    NodeGranted(NodeKey),
    /// The node's host must be ordered to wipe and release the node now.
    NodeLeaving(NodeKey),
    RetryAt {
        task: TaskKey,
        at: Timestamp,
    },
    /// The host should give this attempt back if it has not started it.
    Recall {
        node: NodeKey,
        attempt: AttemptRef,
    },
    /// Tells the pool's dispatcher that this node can take more tasks: a task ended there, or the
    /// node became ready.
    NodeFreed {
        pool: PoolKey,
        node: NodeKey,
    },
    /// The node was removed.
    NodeRemoved {
        pool: PoolKey,
        node: NodeKey,
    },
    /// The cluster's members, or the accounts whose storage they serve, must be read again.
    MembersChanged,
    /// The leader must send these attempts to the node's host.
    Launch {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// A task event for users and programs that watch tasks; the leader itself does not act on it.
    Task(Box<TaskLifecycleEvent>),
}

/// The kind of a task event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskEventKind {
    /// An attempt began to run.
    Start,
    /// The task completed, successfully or not.
    Complete,
    /// The task completed with a failure; emitted in addition to `Complete`.
    Fail,
    /// The task could not run on its assigned node and will be tried elsewhere.
    ScheduleFail,
    /// The task ran and goes back to the queue.
    Requeue,
    SpecialStart,
    SpecialComplete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    User,
    JobManager,
    JobPreparation,
    JobRelease,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskLifecycleEvent {
    /// The index of the log entry. Together with the event's position in that entry, it identifies
    /// the event on every coordinator.
    pub index: u64,
    pub at: Timestamp,
    pub account: AccountId,
    pub happened: TaskEventKind,
    pub kind: TaskKind,
    pub job: JobId,
    pub task: TaskId,
    pub attempt: u32,
    pub slots: u16,
    pub pool: Option<PoolId>,
    pub node: Option<String>,
    /// The number of nodes of a multi-node task.
    pub instances: Option<u16>,
    pub max_retry_count: i32,
    pub retry_count: u32,
    pub requeue_count: u32,
    pub started: Option<Timestamp>,
    pub ended: Option<Timestamp>,
    pub exit_code: Option<i32>,
    /// Why the task failed or could not be placed.
    pub failure: Option<FailureInfo>,
}
