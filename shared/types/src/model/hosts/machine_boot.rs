//! The boot of a worker's machine, and the order to reboot it.

use crate::model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// How long a machine may take to return before its reboot counts as a problem.
pub const REBOOT_TIMEOUT_MS: u64 = 15 * 60_000;

/// Identifies one run of a machine's kernel. A [`crate::model::BootId`] also changes when only the
/// keeper starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelBootId(pub [u8; 16]);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineBoot {
    pub id: KernelBootId,
    pub since: Timestamp,
    /// The kernel's release, as `uname -r` prints it.
    pub kernel: String,
    pub has_reboot_command: bool,
}

/// Tells a worker to run its reboot command. The leader repeats the order, and the worker obeys it
/// at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootOrder {
    /// The boot to end, so that a late copy of the order cannot end the next one.
    pub boot: KernelBootId,
    pub issued: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootReport {
    Running(MachineBoot),
    RebootFailed { order: RebootOrder, reason: String },
}
