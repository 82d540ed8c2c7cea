//! What workers and the leader tell each other about tasks that leave their GPUs idle. Since
//! protocol 12.

use crate::model::ids::{AttemptRef, JobKey};
use crate::model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// A time in which an attempt uses neither its GPUs, nor its terminal, nor half a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleSpan {
    pub since: Timestamp,
    /// The time from which the attempt may be ended, as its owner was told.
    pub until: Timestamp,
}

/// Asks a worker to look again whether an attempt is idle, because the job `waiter` needs its
/// resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleQuestion {
    pub waiter: JobKey,
    pub asked: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleReport {
    pub attempt: AttemptRef,
    /// `None` unless the attempt has been idle for half of the allowed time.
    pub idle: Option<IdleSpan>,
    pub answers: Option<IdleQuestion>,
}
