//! One worker with its history, and the request to reboot its machine. Times are RFC 3339 text.

use crate::cluster::members::MachineSummary;
use crate::routes;
use serde::{Deserialize, Serialize};

/// The path of a [`HostDetails`]. `host` is a URL-encoded name or peer id.
pub fn path(host: &str) -> String {
    routes::SHOW_MACHINE.path_with([host])
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostDetails {
    /// Has only the name and role if the worker was removed.
    #[serde(flatten)]
    pub summary: MachineSummary,
    pub is_removed: bool,
    /// Only operators see the peer id.
    pub peer: Option<String>,
    pub software: String,
    pub kernel: Option<String>,
    pub booted: Option<String>,
    /// How often the cluster has seen the machine reboot.
    pub reboots: u32,
    pub reboot: Option<RebootPhase>,
    /// The pools of the caller's account that have nodes here.
    pub pools: Vec<String>,
    /// The jobs of the caller's account that have tasks here.
    pub jobs: Vec<JobOnHost>,
    /// The number of tasks of all accounts.
    pub tasks: usize,
    /// The latest events, oldest first.
    pub history: Vec<HistoryEntry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RebootPhase {
    /// The worker was told to reboot.
    Issued,
    /// The machine has not returned in time.
    Overdue,
    /// The reboot waits until the worker is idle and connected. A phase of a later build is also
    /// read as this variant.
    #[serde(other)]
    Requested,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobOnHost {
    pub number: u32,
    pub job: String,
    pub owner: Option<String>,
    pub tasks: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HistoryEntry {
    pub time: String,
    pub text: String,
}

/// Answered with the [`HostDetails`] from just before the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RebootRequest {
    pub reason: Option<String>,
}
