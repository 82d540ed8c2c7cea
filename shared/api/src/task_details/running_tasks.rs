//! Requests to running tasks. The ids in paths are URL-encoded.

use crate::routes;
use lote_types::model::SignalTarget;
use serde::{Deserialize, Serialize};

/// The path for signalling a task. Takes a `POST` with a [`SignalRequest`], and answers with
/// [`SignalResponse`].
pub fn signal_path(job: &str, task: &str) -> String {
    routes::SIGNAL_TASK.path_with([job, task])
}

/// The path of a WebSocket to a new process in the task. If the task runs as its submitter, the
/// parameter `voucher` must hold a worker's signed statement that this user requested this path.
pub fn exec_path(job: &str, task: &str) -> String {
    routes::TASK_GUEST.path_with([job, task])
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignalRequest {
    pub signal: u8,
    pub to: SignalTarget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SignalResponse {
    /// Whether the signal was sent. False if the signal targeted `srun` steps and no such step is
    /// running.
    pub is_sent: bool,
}

/// The first message of a terminal's or a port's WebSocket.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StreamStart {
    /// The offset of the first byte that follows.
    pub from: u64,
}
