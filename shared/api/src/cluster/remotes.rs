//! Remotes: ssh hosts and Slurm clusters on which a queue starts workers of its own. Times are RFC
//! 3339 text.
//!
//! The process that holds a remote's ssh connection opens the remote with `PUT`, and then posts a
//! [`RemoteReport`] about once a second. The coordinator keeps the last report in memory only.

use crate::routes;
use crate::states::{MemberState, Reported};
use lote_types::model::Resources;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// `GET` answers with a [`RemoteList`].
pub const PATH: &str = routes::LIST_REMOTES.declaration.path;
/// How often the connection process reports.
pub const REPORT_INTERVAL_MS: u64 = 1_000;
/// A report that is older than this no longer describes the remote.
pub const REPORT_LIFETIME_MS: u64 = 15_000;
/// The variable with the remote's name, which only a task on a remote has.
pub const REMOTE_VARIABLE: &str = "LOTE_TASK_REMOTE";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OpenRequest {
    /// Whether the remote's options have changed, so that its workers may have another size.
    pub forgets_size: bool,
}

/// What a connection needs to start workers on a remote.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OpenedRemote {
    /// The text of the remote's join token. Its secret lasts as long as the remote. Its address is
    /// `ports.join`, which a worker on the remote replaces with that of its gateway.
    pub token: String,
    /// A UUID that stays the same when the queue restarts.
    pub cluster_id: String,
    pub ports: RemotePorts,
}

/// The two ports to which a gateway's connections lead, as the coordinator's machine reaches them.
/// Both can change when the coordinator restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemotePorts {
    /// Serves joins with a remote's token, and nothing else.
    pub join: SocketAddr,
    /// The coordinator's libp2p port.
    pub member: SocketAddr,
}

/// The state of a remote, as its connection process sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemoteReport {
    /// The ssh destination.
    pub destination: String,
    pub connection: ConnectionState,
    /// The last error of ssh or the gateway, unless the remote is connected.
    pub connection_error: Option<String>,
    /// `None` for a plain host.
    pub slurm: Option<SlurmReport>,
    /// The ids of allocations that have certainly ended, so that their tasks can start elsewhere.
    /// An id is repeated until a report with it has been answered.
    pub ended_allocations: Vec<String>,
    /// The allocations that have failed in a row, or the failed starts of a plain host's worker.
    /// The newest is last.
    pub failures: Vec<RemoteFailure>,
    /// Why no further worker is started; `None` if workers are started as tasks need them.
    pub pause: Option<RemotePause>,
    /// The folders on the remote with results that their workers could not send.
    pub rescued_results: Vec<String>,
    /// Other facts that the user should know, each as a sentence without a full stop.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ConnectionState {
    /// The connection is being made, for the first time or after it has dropped.
    #[default]
    Connecting,
    Connected,
    /// The connection is down, and only `lote remote add` can restore it, because ssh needs input.
    NeedsLogin,
}

/// The part of a report that only a Slurm cluster has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SlurmReport {
    /// The allocations that wait or work.
    pub allocations: Vec<Allocation>,
    /// The time limit of each allocation; `None` if it is unknown or unlimited.
    pub time_limit_seconds: Option<u64>,
    pub max_workers: u32,
    /// When `--for` ends.
    pub requests_until: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Allocation {
    /// Slurm's job id.
    pub id: String,
    pub is_running: bool,
    /// Slurm's reason why the allocation is pending, such as `Priority`.
    pub reason: Option<String>,
    pub node: Option<String>,
}

/// An allocation or a worker that did not come to run a task, or an allocation that was aborted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemoteFailure {
    /// Slurm's job id; `None` on a plain host, and if `sbatch` refused the request.
    pub allocation: Option<String>,
    /// The end of what the worker or `sbatch` printed.
    pub last_lines: Vec<String>,
}

/// Why a remote starts no further worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum RemotePause {
    /// It waits for this much longer after a failure.
    AfterFailure { seconds: u64 },
    /// It has stopped after too many failures, until the next `lote remote add`.
    Stopped,
    /// The time of `--for` is over.
    Expired,
}

/// The answer to a [`RemoteReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReportAnswer {
    pub ports: RemotePorts,
    pub demand: RemoteDemand,
    pub workers: Vec<RemoteWorker>,
    /// The ids of the latest allocations that have run a task, ended or not.
    pub used_allocations: Vec<String>,
}

/// The ready tasks that a new worker of the remote could take.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemoteDemand {
    pub groups: Vec<TaskGroup>,
    /// The size of one worker; `None` until the first has reported it.
    pub worker_size: Option<ResourceAmounts>,
}

impl RemoteDemand {
    pub fn tasks(&self) -> u64 {
        self.groups.iter().map(|group| group.count).fold(0, u64::saturating_add)
    }
}

/// Ready tasks with the same needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskGroup {
    pub count: u64,
    /// What each task needs.
    pub resources: ResourceAmounts,
    /// How much time a worker must have left to take such a task; `None` if any will do.
    pub duration_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceAmounts {
    pub cores: u64,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u64,
    pub gpus: u64,
}

impl From<Resources> for ResourceAmounts {
    fn from(resources: Resources) -> ResourceAmounts {
        ResourceAmounts {
            cores: resources.cores.into(),
            memory_mib: resources.memory_mib,
            gpus: resources.gpus.into(),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemoteWorker {
    pub name: String,
    pub peer: String,
    pub state: Reported<MemberState>,
    pub is_connected: bool,
    /// On a Slurm cluster, Slurm's job id.
    pub allocation: Option<String>,
    pub running_tasks: u32,
    pub free: ResourceAmounts,
    /// How long the worker still runs tasks, if it has a time limit.
    pub stops_in_ms: Option<u64>,
    /// When the worker ends, if it has a time limit.
    pub ends: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemoteList {
    pub remotes: Vec<RemoteStatus>,
}

/// All that a coordinator knows of a remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemoteStatus {
    pub name: String,
    /// What the remote is doing, or what keeps it from working and what to do about it, in one
    /// line.
    pub summary: String,
    /// Further lines: the last output of a failure, rescued results, and warnings.
    pub details: Vec<String>,
    /// Whether the remote starts no worker until its user acts.
    pub needs_attention: bool,
    /// The last report; `None` if none has arrived since the coordinator started.
    pub report: Option<RemoteReport>,
    /// The age of `report`. See [`REPORT_LIFETIME_MS`].
    pub report_age_ms: Option<u64>,
    pub demand: RemoteDemand,
    pub workers: Vec<RemoteWorker>,
}

impl RemoteStatus {
    /// The summary with the remote's name.
    pub fn line(&self) -> String {
        format!("remote {}: {}", self.name, self.summary)
    }
}
