//! The records of multi-node tasks, and of their subtasks, one per node (`task-execution.md` §13).

use lote_types::model::{
    AccountId, Attempt, AttemptRef, FailureInfo, JobKey, NodeKey, TaskKey, TaskResult, TaskState,
    Timestamp,
};
use serde::{Deserialize, Serialize};

/// Marks a task as a multi-node task. Written when the task is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GangRecord {
    pub task: TaskKey,
    pub job: JobKey,
    /// The number of nodes that the task needs at the same time.
    pub instances: u16,
}

/// The state of a subtask's latest attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubtaskPlace {
    /// The subtask reserves its node, but is not launched until all of the task's nodes are
    /// prepared.
    Held,
    /// Launched, and not yet reported as started.
    Assigned,
    /// The coordination command runs, or its files are being fetched.
    Running,
    /// The coordination command returned 0, and its background processes run.
    Coordinated,
    /// The node was asked to end the subtask, and has not confirmed the end.
    Ending,
    Ended,
}

/// One node's part of a multi-node task. Its key comes from the same sequence as task keys, so that
/// hosts handle its attempts like those of tasks. The key stays the same over all attempts; the
/// attempt number is the task's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubtaskRecord {
    pub key: TaskKey,
    pub account: AccountId,
    pub job: JobKey,
    pub task: TaskKey,
    /// The subtask's number; 0 is the subtask on the primary node.
    pub number: u16,
    pub node: NodeKey,
    pub attempt: Attempt,
    pub place: SubtaskPlace,
    pub given: Timestamp,
    pub state_changed: Timestamp,
    pub previous_state: Option<(TaskState, Timestamp)>,
    pub started: Option<Timestamp>,
    pub ended: Option<Timestamp>,
    pub exit_code: Option<i32>,
    pub failure: Option<Box<FailureInfo>>,
}

impl SubtaskRecord {
    pub fn attempt_ref(&self) -> AttemptRef {
        AttemptRef { task: self.key, attempt: self.attempt }
    }

    /// Whether the subtask still occupies its node.
    pub fn is_open(&self) -> bool {
        self.place != SubtaskPlace::Ended
    }

    /// Whether the subtask was launched and its node has not confirmed its end.
    pub fn is_in_flight(&self) -> bool {
        self.is_open() && self.place != SubtaskPlace::Held
    }

    /// The state that the API shows; never `active`.
    pub fn state(&self) -> TaskState {
        match self.place {
            SubtaskPlace::Held | SubtaskPlace::Assigned => TaskState::Preparing,
            SubtaskPlace::Running | SubtaskPlace::Coordinated => TaskState::Running,
            SubtaskPlace::Ending | SubtaskPlace::Ended => TaskState::Completed,
        }
    }

    pub fn result(&self) -> Option<TaskResult> {
        let result = if self.failure.is_none() { TaskResult::Success } else { TaskResult::Failure };
        (self.state() == TaskState::Completed).then_some(result)
    }

    /// Sets the subtask's internal state. Updates the transition times only if the state that the
    /// API shows changes.
    pub(in crate::state) fn move_to(&mut self, place: SubtaskPlace, now: Timestamp) {
        let old = self.state();
        self.place = place;
        if self.state() != old {
            self.previous_state = Some((old, self.state_changed));
            self.state_changed = now;
        }
    }
}
