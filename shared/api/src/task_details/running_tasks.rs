//! Requests to running tasks. The ids in paths are URL-encoded.

use lote_types::model::SignalTarget;
use serde::{Deserialize, Serialize};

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
