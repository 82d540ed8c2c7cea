//! The overview of a cluster: its health, members, pools and newest jobs.

use crate::cluster::members::{Drain, LoadSummary};
use crate::cluster::remotes::RemoteStatus;
use crate::cluster::upgrade::{SupportedVersionRange, UpgradeStatus};
use crate::job_status::released_shapes::JobSummary;
use crate::routes;
use crate::states::{MemberState, Reported};
use lote_types::model::{AllocationState, MemberRole, PoolState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const PATH: &str = routes::STATUS.declaration.path;
/// With this query parameter, an operator asks whether maintenance is safe now, which needs a new
/// count of the copies. The value is [`NEW_TICKET`] at first, and then [`WaitProgress::ticket`].
pub const TICKET_PARAMETER: &str = "ticket";
pub const NEW_TICKET: &str = "new";
/// Like [`NEW_TICKET`], but never accepts a count that has ended before the question.
pub const FRESH_TICKET: &str = "fresh";
/// `/readyz` sends this header if a fault of the coordinator's own machine keeps it from serving.
/// The value is `diskFull`, `diskFault`, `clockWrong` or [`STORAGE_FAULT_CODE`].
pub const LOCAL_FAULT_HEADER: &str = "lote-local-fault";
/// The coordinator serves everything but uploads, which other coordinators accept.
pub const STORAGE_FAULT_CODE: &str = "storageUnavailable";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    pub health: ClusterHealth,
    pub software: String,
    /// The cluster version; `None` if the coordinator's build predates cluster versions.
    pub version: Option<UpgradeStatus>,
    pub replica: ReplicaReport,
    pub leadership: LeadershipReport,
    pub clocks: ClocksReport,
    pub members: Vec<MemberReport>,
    pub hosts: Vec<HostStatusReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<RemoteStatus>,
    pub pools: Vec<PoolReport>,
    pub jobs: Vec<JobSummary>,
    pub held_up: Vec<String>,
    pub notes: Vec<String>,
    /// When the last complete backup ended.
    pub last_backup: Option<String>,
}

impl ClusterStatus {
    /// Whether any worker lists the accounts that have reserved its room.
    pub fn names_accounts(&self) -> bool {
        self.hosts.iter().any(|host| !host.accounts.is_empty())
    }

    pub fn coordinators(&self) -> impl Iterator<Item = (&MemberReport, &CoordinatorReport)> {
        self.members.iter().filter_map(|member| Some((member, member.coordinator.as_ref()?)))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterHealth {
    /// Whether the cluster is healthy; `None` if the coordinator's build does not report health.
    pub is_good: Option<bool>,
    pub problems: Vec<String>,
    /// The label of each problem in `/metrics`.
    pub kinds: Vec<String>,
    /// The problems that block the next maintenance step.
    pub waits_for: Vec<String>,
    /// The answer to [`TICKET_PARAMETER`], if the coordinator has issued a ticket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<WaitProgress>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WaitProgress {
    /// Identifies the question in the next request.
    pub ticket: String,
}

impl ClusterHealth {
    /// The first line of `lote status`.
    pub fn line(&self) -> String {
        if self.problems.is_empty() {
            "OK".to_owned()
        } else {
            format!("DEGRADED: {}", self.problems.join("; "))
        }
    }
}

/// The log and state of the coordinator that answers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaReport {
    pub member: u64,
    pub leader: Option<u64>,
    pub role: String,
    pub term: u64,
    pub last_log_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub snapshot_index: Option<u64>,
    pub snapshot_trouble: Option<String>,
    pub disk_full: bool,
    pub disk_trouble: Option<String>,
    pub state_hash: String,
    pub cluster_time: String,
    pub log_syncs: u64,
    pub log_bytes: u64,
}

/// The current Raft term and leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeadershipReport {
    pub term: u64,
    pub is_ours: bool,
    pub leader: Option<LeaderSummary>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaderSummary {
    pub member: u64,
    pub peer: String,
    pub addresses: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClocksReport {
    /// A lower bound on each voter's clock offset from the median of the known clocks. Omits voters
    /// whose clock is unknown.
    pub off_ms: BTreeMap<String, i64>,
    pub is_off: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberReport {
    pub name: String,
    pub role: Reported<MemberRole>,
    pub peer: String,
    pub addresses: Vec<String>,
    #[serde(flatten)]
    pub coordinator: Option<CoordinatorReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CoordinatorReport {
    /// The coordinator's Raft member number. The field has no default, because an entry without it
    /// is a worker.
    pub member: u64,
    #[serde(default)]
    pub leaving: bool,
    #[serde(default)]
    pub voter: bool,
    pub matched_index: Option<u64>,
    /// The coordinator's software version; `None` if the coordinator does not answer.
    pub software: Option<String>,
    pub supports: Option<SupportedVersionRange>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostStatusReport {
    pub host: u32,
    pub peer: String,
    pub name: String,
    /// The remote on which the worker runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
    pub state: Reported<MemberState>,
    pub software: String,
    /// The worker's share of the machine's cores.
    pub cores: u32,
    /// The cores that the worker's tasks can claim, if that number differs from `cores`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine_cores: Option<u32>,
    /// Whether the tasks of another worker claim the same cores.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shares_machine: bool,
    pub containers: Option<String>,
    pub task_users: Option<String>,
    /// The id and name of the user who runs all tasks, as in `1001 ann`.
    pub task_user: Option<String>,
    pub nodes: usize,
    /// The accounts that have reserved room here. Only the operators of a cluster with several
    /// accounts get this list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accounts: Vec<ReservedRoom>,
    pub session: Option<u64>,
    pub silent_ms: Option<u64>,
    pub lost_in_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<LoadSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

impl HostStatusReport {
    /// The id and name of the user who runs all tasks, if there is one.
    pub fn user(&self) -> Option<(u32, &str)> {
        let (id, name) = self.task_user.as_ref()?.split_once(' ')?;
        Some((id.parse().ok()?, name))
    }

    /// The cores for tasks, as tables show them.
    pub fn cores_text(&self) -> String {
        format!("{}{}", self.machine_cores.unwrap_or(self.cores), shared_mark(self.shares_machine))
    }

    /// The cores that each account has reserved, as tables show them: `vfx 4, bio 2`.
    pub fn reserved_cores_text(&self) -> String {
        let parts = self.accounts.iter().map(|room| format!("{} {}", room.account, room.cores));
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// One account's nodes on one worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReservedRoom {
    pub account: String,
    pub nodes: usize,
    pub cores: u32,
}

/// Marks resources that appear in the rows of several workers, so that a reader does not add them
/// up.
pub fn shared_mark(shares_machine: bool) -> &'static str {
    if shares_machine { " (shared)" } else { "" }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolReport {
    pub pool: String,
    pub state: Reported<PoolState>,
    pub allocation: Reported<AllocationState>,
    pub nodes: u32,
    pub target: u32,
    pub disabled: usize,
    pub generation: Option<u64>,
    pub restarts: Option<usize>,
    pub last_failure: Option<String>,
}
