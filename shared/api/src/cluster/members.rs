//! The members of a cluster, their join tokens, and the answers to changes of both. Times are RFC
//! 3339 text.

use crate::cluster::remotes::RemoteStatus;
use crate::states::{MemberState, Reported, TokenState};
use lote_types::model::{MachineFault, MachineLoad, MemberRole};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

/// The answer of `/lote/members`; with [`MachineSummary`], the answer of `/lote/machines`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberListing<T = MemberDetails> {
    pub members: Vec<T>,
    /// Only the operator gets the remotes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<RemoteStatus>,
}

/// A member as the operator sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberDetails {
    #[serde(flatten)]
    pub public: MachineSummary,
    pub peer: String,
    pub addresses: Vec<String>,
    pub endpoints: Option<MemberEndpoints>,
    /// A coordinator's number in Raft.
    pub member: Option<u64>,
    pub admitted: String,
    /// The id of the token with which the member joined.
    pub token: Option<String>,
    pub is_trusted: Option<bool>,
    /// The number of chunks for which a leaving coordinator is still needed.
    pub needed_for_chunks: Option<u64>,
}

/// The facts about a member that every user may see. Addresses, ids and tokens belong in
/// [`MemberDetails`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MachineSummary {
    pub role: Reported<MemberRole>,
    pub name: String,
    /// The remote on which the worker runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
    /// Whose jobs the worker runs; `None` if it runs everybody's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<WorkerOwnerName>,
    /// The member's state; `None` for a coordinator that is not leaving, and for a worker that has
    /// not connected yet.
    pub state: Option<Reported<MemberState>>,
    /// The worker's share of the machine's cores.
    pub cores: Option<u32>,
    /// The machine's cores, memory and GPUs that tasks can request, as text for display.
    pub machine: Option<String>,
    pub free: Option<String>,
    /// Whether a waiting job has reserved the machine, so that `free` is only for tasks that do not
    /// delay that job.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_reserved: bool,
    /// Whether another worker offers the same `machine` and `free`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shares_machine: bool,
    pub gpu_type: Option<String>,
    /// The worker's `--tasks-per-gpu`, if that is more than 1. Each share then counts as a GPU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks_per_gpu: Option<u32>,
    pub labels: Option<Vec<String>>,
    pub drain: Option<Drain>,
    pub nodes: Option<usize>,
    /// The capacity that the worker offers for nodes, as text. Begins with [`ANY_SIZE`] if the
    /// worker offers more cores to nodes than it has.
    pub room_for_nodes: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kernel_limits: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_filter: Option<bool>,
    /// The reason why the worker cannot mount snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_snapshots: Option<String>,
    /// The worker's checks of its machine that have failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<MachineFault>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<LoadSummary>,
}

/// The only owner whose jobs a worker runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WorkerOwnerName {
    Operator,
    Account(String),
    User(String),
}

impl FromStr for WorkerOwnerName {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<WorkerOwnerName, Infallible> {
        Ok(match text.strip_prefix("account/") {
            Some(name) => WorkerOwnerName::Account(name.to_owned()),
            None => WorkerOwnerName::User(text.to_owned()),
        })
    }
}

impl fmt::Display for WorkerOwnerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WorkerOwnerName::Operator => f.write_str("the operator"),
            WorkerOwnerName::Account(name) => write!(f, "account {name}"),
            WorkerOwnerName::User(name) => f.write_str(name),
        }
    }
}

pub const ANY_SIZE: &str = "any size, ";

impl MachineSummary {
    pub fn is_worker(&self) -> bool {
        self.role == MemberRole::Worker
    }

    pub fn is_in(&self, state: MemberState) -> bool {
        self.state == Some(state.into())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberEndpoints {
    pub batch: String,
    pub blob: String,
    pub join: Option<String>,
}

/// A drain that is planned or has begun.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Drain {
    pub at: String,
    pub reason: String,
}

/// How much of a machine is in use, by tasks and by other programs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoadSummary {
    pub cpu_percent: u32,
    #[serde(rename = "memoryUsedMiB")]
    pub memory_used_mib: u64,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u64,
    #[serde(rename = "diskUsedMiB")]
    pub disk_used_mib: u64,
    #[serde(rename = "diskMiB")]
    pub disk_mib: u64,
}

impl LoadSummary {
    /// The use of processors, memory and disk in percent; `None` where the total is unknown.
    pub fn percents(&self) -> [Option<u64>; 3] {
        let percent = |used: u64, total| used.saturating_mul(100).checked_div(total);
        [
            Some(self.cpu_percent.into()),
            percent(self.memory_used_mib, self.memory_mib),
            percent(self.disk_used_mib, self.disk_mib),
        ]
    }
}

impl From<MachineLoad> for LoadSummary {
    fn from(load: MachineLoad) -> LoadSummary {
        LoadSummary {
            cpu_percent: load.cpu_percent.min(100),
            memory_used_mib: load.memory.used_mib,
            memory_mib: load.memory.all_mib,
            disk_used_mib: load.disk.used_mib,
            disk_mib: load.disk.all_mib,
        }
    }
}

/// The answer of `GET /lote/tokens`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JoinTokenList {
    pub tokens: Vec<TokenView>,
}

/// A join token without its secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TokenView {
    pub id: String,
    pub role: Reported<MemberRole>,
    pub state: Reported<TokenState>,
    pub uses_left: u32,
    pub made: String,
    pub expires: String,
    pub note: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub grants_trust: bool,
    /// The only owner whose jobs the token's workers run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<WorkerOwnerName>,
    /// The remote whose workers join with the token. Such a token admits any number of them, and
    /// lasts as long as the remote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
}

impl TokenView {
    /// How many more members the token admits, as tables show it.
    pub fn uses_left_text(&self) -> String {
        if self.remote.is_some() { "any".to_owned() } else { self.uses_left.to_string() }
    }

    /// The kind of member that the token admits, in words.
    pub fn admits(&self) -> String {
        match &self.owner {
            Some(owner) => format!("{} of {owner}", self.role),
            None if self.grants_trust => format!("trusted {}", self.role),
            None => self.role.to_string(),
        }
    }
}

/// The request of `POST /lote/tokens`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinTokenRequest {
    pub role: MemberRole,
    pub uses: u32,
    pub expires_seconds: u64,
    #[serde(default)]
    pub note: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grants_trust: bool,
    /// The only owner whose jobs the token's workers are to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<WorkerOwnerName>,
}

/// The answer of `POST /lote/tokens`. No other answer includes the token's secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct CreatedJoinToken {
    pub id: String,
    pub token: String,
    pub role: MemberRole,
    pub uses: u32,
    pub expires: String,
}

/// The request that begins or ends a worker's maintenance. It omits unset fields, because older
/// coordinators refuse them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceRequest {
    pub begins: bool,
    /// When the maintenance begins, in milliseconds since 1970; absent: now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The answer to [`MaintenanceRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MaintenanceResponse {
    pub peer: String,
    pub in_maintenance: bool,
    pub busy_nodes: usize,
}

/// The answer of `DELETE /lote/members/{peer}`. One of `removed`, `draining` and `leaving` has the
/// peer id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberRemoval {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes_until_lease_ends: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining: Option<String>,
    /// The number of nodes that remain on a draining worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaving: Option<String>,
    /// The number of chunks for which a leaving coordinator is still needed. Null until they are
    /// counted; absent for other members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needed_for_chunks: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoked_token: Option<String>,
}

/// The answer of `/lote/lease`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaseStatus {
    pub lease_ms: u64,
    /// The longest lease that a worker may still hold.
    pub longest_ms: u64,
}

/// The answer of `/lote/clock`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterTimeStatus {
    pub clock: String,
    /// How far the cluster's time is ahead of the coordinator's clock.
    pub ahead_ms: u64,
    /// A forward step of the coordinator's clock that the cluster's time has not followed yet.
    pub behind_ms: u64,
    /// The steps that the cluster's time has followed, and that deletions by age still ignore.
    pub unconfirmed_ms: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewLease {
    pub lease_ms: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TrustRequest {
    pub is_trusted: bool,
}
