//! The task record of the state machine.

use super::super::reply::RecordVersion;
use lote_types::model::{
    AccountId, Attempt, AttemptRef, FailureInfo, JobKey, NodeKey, TaskConstraints, TaskId, TaskKey,
    TaskResult, TaskState, Timestamp,
};
use serde::{Deserialize, Serialize};

/// A task's internal state, which is finer than the state that the API shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskPlace {
    /// The task is queued and can be assigned.
    Ready,
    /// The task waits until this time before it is retried (back-off).
    Waiting {
        until: Timestamp,
    },
    /// Assigned to a node, and not yet reported as started. Shown and counted as `active`, but
    /// counts towards `maxParallelTasks`.
    Assigned {
        node: NodeKey,
        at: Timestamp,
    },
    /// The node has reported that the task started.
    Running {
        node: NodeKey,
    },
    Completed {
        result: TaskResult,
    },
    /// Waits until its dependencies are satisfied.
    Dependent,
    /// Assigned to a node that runs the job's preparation first, and not yet reported as started.
    /// `launched`: the preparation has ended and the attempt was sent.
    Preparing {
        node: NodeKey,
        at: Timestamp,
        launched: bool,
    },
    /// Assigned to several nodes, which run its coordination command; `node` is the primary.
    /// `launched`: the command has returned on all nodes, and the task's own command was sent to
    /// the primary. Shown as `running`.
    Coordinating {
        node: NodeKey,
        launched: bool,
    },
    /// Lent to this attempt of a warm task, and shown as `active`. `exit_code` is set if the work
    /// is done, and waits for the warm task's files. Since cluster version 19.
    Borrowed {
        task: TaskKey,
        attempt: Attempt,
        exit_code: Option<u8>,
    },
}

impl TaskPlace {
    /// The state that the API shows.
    pub fn state(self) -> TaskState {
        match self {
            TaskPlace::Ready
            | TaskPlace::Waiting { .. }
            | TaskPlace::Dependent
            | TaskPlace::Borrowed { .. }
            | TaskPlace::Assigned { .. } => TaskState::Active,
            TaskPlace::Preparing { .. } => TaskState::Preparing,
            TaskPlace::Coordinating { .. } | TaskPlace::Running { .. } => TaskState::Running,
            TaskPlace::Completed { .. } => TaskState::Completed,
        }
    }
}

/// Why the coordinator awaits the end of the latest attempt (number [`TaskRecord::attempt`], on
/// [`TaskRecord::last_node`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AwaitedEnd {
    /// The node was asked to return the attempt. If the attempt has started, it may finish.
    Recall,
    /// The node was asked to end the attempt; then the task is requeued. Counts in `requeue_count`
    /// if the attempt had started.
    Requeue,
    /// Like `Requeue`, but does not increase `requeue_count`, because no user requested it.
    Recover,
    /// The task is completed (or even reactivated), but the node has not confirmed that its
    /// processes are gone. Until then the task gets no new attempt.
    Closed,
    /// The host's lease expired, so the task may run elsewhere. If the host returns with a result
    /// before the task is assigned again, that result is accepted (`task-execution.md` §15.6).
    Lost,
    /// Like `Requeue`, but the task runs again even if it succeeds: a user requeued this very task.
    Again,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub key: TaskKey,
    pub account: AccountId,
    pub job: JobKey,
    pub id: TaskId,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub place: TaskPlace,
    pub state_changed: Timestamp,
    pub previous_state: Option<(TaskState, Timestamp)>,
    pub slots: u16,
    pub constraints: TaskConstraints,
    /// The number of the latest attempt; it is never reset.
    pub attempt: Attempt,
    pub retry_count: u32,
    pub last_retry: Option<Timestamp>,
    pub requeue_count: u32,
    pub last_requeue: Option<Timestamp>,
    /// The number of consecutive attempts that a reachable node reported as lost.
    pub internal_faults: u8,
    /// The node of the latest attempt, kept after its end for `nodeInfo`.
    pub last_node: Option<NodeKey>,
    pub started: Option<Timestamp>,
    pub ended: Option<Timestamp>,
    pub exit_code: Option<i32>,
    pub failure: Option<Box<FailureInfo>>,
    /// Why the coordinator waits for the latest attempt to end; `None` if it does not wait.
    pub ending: Option<AwaitedEnd>,
    /// The node that the task's `affinityId` named when the task was added. It is only a
    /// preference.
    pub affinity: Option<NodeKey>,
}

impl TaskRecord {
    /// Creates the record of a new task, with default values.
    pub(in crate::state) fn new(
        key: TaskKey,
        account: AccountId,
        job: JobKey,
        id: TaskId,
        version: RecordVersion,
    ) -> TaskRecord {
        TaskRecord {
            key,
            account,
            job,
            id,
            version,
            created: version.modified,
            place: TaskPlace::Ready,
            state_changed: version.modified,
            previous_state: None,
            slots: 1,
            constraints: TaskConstraints::default(),
            attempt: Attempt(0),
            retry_count: 0,
            last_retry: None,
            requeue_count: 0,
            last_requeue: None,
            internal_faults: 0,
            last_node: None,
            started: None,
            ended: None,
            exit_code: None,
            failure: None,
            ending: None,
            affinity: None,
        }
    }

    /// The state that the API shows.
    pub fn state(&self) -> TaskState {
        self.place.state()
    }

    /// Identifies the latest attempt.
    pub fn attempt_ref(&self) -> AttemptRef {
        AttemptRef { task: self.key, attempt: self.attempt }
    }

    /// The node that holds the latest attempt: the attempt was launched there, and its end is not
    /// confirmed. An attempt that waits for a preparation, or for the coordination of its nodes, is
    /// not launched yet.
    pub fn held_by(&self) -> Option<NodeKey> {
        match self.place {
            TaskPlace::Assigned { node, .. }
            | TaskPlace::Preparing { node, launched: true, .. }
            | TaskPlace::Coordinating { node, launched: true }
            | TaskPlace::Running { node } => Some(node),
            _ if self.ending == Some(AwaitedEnd::Closed) => self.last_node,
            _ => None,
        }
    }

    /// The task's preferred node: for a retry the node of the last attempt, otherwise its affinity.
    pub fn preferred_node(&self) -> Option<NodeKey> {
        if self.retry_count > 0 { self.last_node } else { self.affinity }
    }

    /// Sets `last_retry` to the retry's start time; until the retry starts, it holds the time at
    /// which the retry is due. A later start for another reason, such as a requeue, leaves it
    /// unchanged.
    pub(in crate::state) fn record_retry_start(&mut self, started_before: Option<Timestamp>) {
        if self.last_retry > started_before && self.started >= self.last_retry {
            self.last_retry = self.started;
        }
    }

    /// Sets the task's internal state. Updates the transition times only if the state that the API
    /// shows changes.
    pub(in crate::state) fn move_to(&mut self, place: TaskPlace, now: Timestamp) {
        let old = self.state();
        self.place = place;
        if self.state() != old {
            self.previous_state = Some((old, self.state_changed));
            self.state_changed = now.max(self.state_changed);
        }
    }

    /// Records that the latest attempt started at `started_at`, when its start is reported together
    /// with its end.
    pub(in crate::state) fn pass_through_running(&mut self, started_at: Option<Timestamp>) {
        if let (Some(started_at), Some(node)) = (started_at, self.last_node) {
            // Keep a multi-node task's start time: the task started when its coordination command
            // did.
            let already_started = matches!(self.place, TaskPlace::Coordinating { .. });
            self.move_to(TaskPlace::Running { node }, started_at);
            if !already_started {
                self.started = Some(started_at);
            }
        }
    }
}

impl TaskRecord {
    /// The attempt that has borrowed this task.
    pub(in crate::state) fn borrower(&self) -> Option<AttemptRef> {
        match self.place {
            TaskPlace::Borrowed { task, attempt, .. } => Some(AttemptRef { task, attempt }),
            _ => None,
        }
    }

    pub fn time_limit_ms(&self) -> Option<u64> {
        self.constraints.max_wall_clock.as_limit_ms()
    }
}

/// Maximum tasks per array.
pub const ARRAY_MAX: u32 = 10_000_000;
