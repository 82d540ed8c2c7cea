//! Nodes, hosts and start tasks (`pools-and-nodes.md` §1, §7, §9).

use crate::model::tasks::task::{FailureInfo, TaskResult};
use crate::model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// State of a node as the API shows it (spec §7.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeState {
    Creating,
    Starting,
    WaitingForStartTask,
    StartTaskFailed,
    Idle,
    Running,
    Offline,
    Rebooting,
    Reimaging,
    Unusable,
    Unknown,
    LeavingPool,
    Preempted,
    Deallocating,
    Deallocated,
}

impl NodeState {
    /// Every state, in the order of the spec's table.
    pub const ALL: [NodeState; 15] = [
        NodeState::Creating,
        NodeState::Starting,
        NodeState::WaitingForStartTask,
        NodeState::StartTaskFailed,
        NodeState::Idle,
        NodeState::Running,
        NodeState::Offline,
        NodeState::Rebooting,
        NodeState::Reimaging,
        NodeState::Unusable,
        NodeState::Unknown,
        NodeState::LeavingPool,
        NodeState::Preempted,
        NodeState::Deallocating,
        NodeState::Deallocated,
    ];

    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Creating => "creating",
            NodeState::Starting => "starting",
            NodeState::WaitingForStartTask => "waitingforstarttask",
            NodeState::StartTaskFailed => "starttaskfailed",
            NodeState::Idle => "idle",
            NodeState::Running => "running",
            NodeState::Offline => "offline",
            NodeState::Rebooting => "rebooting",
            NodeState::Reimaging => "reimaging",
            NodeState::Unusable => "unusable",
            NodeState::Unknown => "unknown",
            NodeState::LeavingPool => "leavingpool",
            NodeState::Preempted => "preempted",
            NodeState::Deallocating => "deallocating",
            NodeState::Deallocated => "deallocated",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchedulingState {
    Enabled,
    Disabled,
}

impl SchedulingState {
    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            SchedulingState::Enabled => "enabled",
            SchedulingState::Disabled => "disabled",
        }
    }
}

/// The resources that a host offers for nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCapacity {
    pub cores: u32,
    pub memory_mib: u64,
    pub disk_mib: u64,
    /// The host's labels, such as `zone`, `rack` or custom ones, sorted by name.
    pub labels: Vec<(String, String)>,
}

/// Name of the host label that holds the real number of cores. Set only if the host offers a
/// different number for nodes.
const CORES_LABEL: &str = "lote.cores";
/// Name of the host label that marks the worker of a personal queue's own machine.
const PERSONAL_LABEL: &str = "lote.personal";

impl HostCapacity {
    /// The memory that `lote up` offers for each core, if it offers more cores than exist.
    pub const MEMORY_MIB_PER_OFFERED_CORE: u64 = 4 * 1024;

    pub fn mark_as_personal_machine(&mut self) {
        self.labels.push((PERSONAL_LABEL.to_owned(), String::new()));
    }

    /// Whether this is a personal queue's own machine, which takes the first node of every pool.
    pub fn is_personal_machine(&self) -> bool {
        self.labels.iter().any(|(name, _)| name == PERSONAL_LABEL)
    }

    /// Records the real number of cores. `lote up` offers more cores than it has, so that pools of
    /// any cloud VM size can start.
    #[must_use]
    pub fn with_real_cores(mut self, cores: u32) -> HostCapacity {
        self.labels.push((CORES_LABEL.to_owned(), cores.to_string()));
        self
    }

    /// Returns the host's real number of cores, which may differ from the number offered for nodes.
    pub fn real_cores(&self) -> u32 {
        let entry = self.labels.iter().find(|(name, _)| name == CORES_LABEL);
        entry.and_then(|(_, cores)| cores.parse().ok()).unwrap_or(self.cores)
    }

    /// Returns the value of `label` as a number; 0 if the label is missing or not a number.
    pub fn number(&self, label: &str) -> u32 {
        let entry = self.labels.iter().find(|(name, _)| name == label);
        entry.and_then(|(_, number)| number.parse().ok()).unwrap_or(0)
    }
}

/// An error that keeps a node from working.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeError {
    pub code: String,
    pub message: String,
    pub details: Vec<(String, String)>,
}

impl NodeError {
    /// Error code of a node that only lacks disk space; its running tasks continue.
    pub const DISK_FULL: &str = "DiskFull";
    /// Error code of a node whose disk fails or hangs. Running tasks continue.
    pub const DISK_FAULT: &str = "DiskFault";

    /// The details of a [`NodeError::DISK_FULL`]; `None` until the worker has examined its disk.
    pub fn full_disk(&self) -> Option<FullWorkerDisk> {
        let (_, json) = self.details.iter().find(|(name, _)| name == FullWorkerDisk::DETAIL)?;
        serde_json::from_str(json).ok()
    }
}

/// What a node has found on its full disk. Only operators may see these paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FullWorkerDisk {
    pub data_dir: String,
    /// The path of the largest file of the node's tasks, if that file matters.
    pub largest_file: Option<String>,
    pub largest_bytes: u64,
}

impl FullWorkerDisk {
    const DETAIL: &str = "fullDisk";

    /// The stored form of [`NodeError`] cannot grow, so this travels as one of its details.
    pub fn to_detail(&self) -> (String, String) {
        (FullWorkerDisk::DETAIL.to_owned(), serde_json::to_string(self).unwrap_or_default())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartTaskState {
    Running,
    Completed,
}

/// The state and result of a start task on one node (spec §9.3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartTaskInfo {
    pub state: StartTaskState,
    pub start_time: Timestamp,
    pub end_time: Option<Timestamp>,
    pub exit_code: Option<i32>,
    pub failure: Option<FailureInfo>,
    pub retry_count: u32,
    pub last_retry_time: Option<Timestamp>,
    pub result: Option<TaskResult>,
}
