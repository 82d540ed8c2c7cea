//! The records of job preparation and job release tasks, together called *chores*
//! (`task-execution.md` §11, §12).

use lote_types::model::{
    AccountId, Attempt, AttemptRef, BootId, FailureInfo, JobKey, NodeKey, PoolId, TaskKey,
    TaskResult, Timestamp,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ChoreKind {
    Preparation,
    Release,
}

/// The state of the latest attempt of a job preparation or release task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChorePlace {
    /// Assigned to its node, and not yet reported as started.
    Assigned,
    Running,
    /// The attempt failed, and the task is retried at this time.
    Waiting {
        until: Timestamp,
    },
    Completed {
        result: TaskResult,
    },
    /// The node was lost or removed before the preparation or release task ended, so that task
    /// counts as not run.
    Gone,
}

/// A job's preparation or release on one node. Its key comes from the same sequence as task keys,
/// so that hosts handle its attempts like those of tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChoreRecord {
    pub key: TaskKey,
    pub account: AccountId,
    pub job: JobKey,
    pub node: NodeKey,
    pub kind: ChoreKind,
    /// The name of the node's pool, copied here because the node may be removed before the job.
    pub pool: PoolId,
    /// The node's name, copied here for the same reason.
    pub node_id: String,
    /// The host's boot id when the latest attempt was assigned.
    pub boot: BootId,
    pub place: ChorePlace,
    pub attempt: Attempt,
    pub retry_count: u32,
    pub last_retry: Option<Timestamp>,
    pub given: Timestamp,
    pub started: Option<Timestamp>,
    pub ended: Option<Timestamp>,
    pub exit_code: Option<i32>,
    pub failure: Option<Box<FailureInfo>>,
    /// Whether this is a preparation task whose node still has to run the job's release task.
    pub owes_release: bool,
}

impl ChoreRecord {
    pub fn attempt_ref(&self) -> AttemptRef {
        AttemptRef { task: self.key, attempt: self.attempt }
    }

    /// Whether this preparation or release task runs or will run.
    pub fn is_open(&self) -> bool {
        !matches!(self.place, ChorePlace::Completed { .. } | ChorePlace::Gone)
    }

    /// Whether the latest attempt of this preparation or release task was launched and has not
    /// ended.
    pub fn is_in_flight(&self) -> bool {
        matches!(self.place, ChorePlace::Assigned | ChorePlace::Running)
    }
}
