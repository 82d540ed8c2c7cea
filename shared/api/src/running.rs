//! Requests to running tasks. The ids in paths are URL-encoded.

use lote_types::model::SignalTarget;
use serde::{Deserialize, Serialize};

/// Takes a `POST` with a [`Signal`], and answers with [`Signalled`].
pub fn signal_path(job: &str, task: &str) -> String {
    format!("/lote/jobs/{job}/tasks/{task}/signal")
}

/// A WebSocket to a new process in the task. If the task runs as a person, the parameter `voucher` has that person's voucher for this path.
pub fn guest_path(job: &str, task: &str) -> String {
    format!("/lote/jobs/{job}/tasks/{task}/guest")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signal {
    pub signal: u8,
    pub to: SignalTarget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Signalled {
    /// False if the signal targeted `srun` steps and no such step is running.
    pub is_sent: bool,
}
