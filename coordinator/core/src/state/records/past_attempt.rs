//! The record of an attempt that was not its task's last. It stays on disk, for
//! `lote inspect task`.

use lote_types::model::{Attempt, FailureInfo, RestartCause, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum number of earlier attempts stored per task; a newer attempt overwrites the oldest.
pub const PAST_ATTEMPTS_MAX: u32 = 8;

/// The outcome of an attempt after which its task runs again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PastOutcome {
    /// The command failed, and the task is retried.
    Exited { exit_code: i32 },
    /// The attempt was killed, because a user asked for it or its node had to leave.
    Killed,
    /// The node lost the attempt through no fault of the task.
    Lost { reason: String },
    /// The host's lease expired, or the host came back without the attempt.
    HostLost,
    /// The attempt exceeded its memory limit.
    OverMemory { used_mib: u64, limit_mib: u64 },
    /// The attempt was interrupted for this cause. Replaces `Killed` and `HostLost` from cluster
    /// version 11 on.
    Interrupted(RestartCause),
    /// The task could not start on the node, and was moved to another node.
    CannotStart { reason: String },
    /// The attempt completed its task with a failure other than an exit code, and a user then
    /// restarted the task.
    Failed(Box<FailureInfo>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastAttempt {
    pub attempt: Attempt,
    /// The node's name, stored here because the node may be removed.
    pub node: String,
    /// When the attempt started; `None` if it was assigned but never started.
    pub started: Option<Timestamp>,
    pub ended: Timestamp,
    pub outcome: PastOutcome,
}
