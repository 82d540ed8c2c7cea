//! The answers of `/lote/inspect` for a pool and a node. Times are in RFC 3339.

use crate::states::Reported;
use lote_types::model::node_system::NodeSystem;
use lote_types::model::{AllocationState, NodeState, PoolState, SchedulingState};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolDetails {
    pub pool: String,
    pub state: Reported<PoolState>,
    pub allocation: Reported<AllocationState>,
    pub target: u32,
    pub resize_errors: Vec<String>,
    /// Why no worker can take another node.
    pub no_room: Option<String>,
    /// The system that the pool was created with (`--os`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub required_system: Option<String>,
    /// Whether no worker offers an image for that system.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_image: bool,
    pub scaled_by_formula: Option<FormulaRun>,
    pub tasks_ready: Option<usize>,
    /// Only the leader has the pool's actors.
    pub group: Option<ActorGroup>,
    pub nodes: Vec<NodeSummary>,
}

/// The last result of an autoscale formula, and the time of its next evaluation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FormulaRun {
    pub last_run: Option<String>,
    pub results: Option<String>,
    pub error: Option<String>,
    pub next_run: Option<String>,
}

/// The supervised actors of a pool.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ActorGroup {
    pub generation: u64,
    pub restarts_last_minute: usize,
    pub last_failure: Option<String>,
    pub waits_for_back_off: bool,
    pub nodes_asking: Option<usize>,
    pub proposals_in_flight: Option<usize>,
    pub assigned_by_this_generation: Option<u64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSummary {
    pub node: String,
    pub state: Reported<NodeState>,
    pub host: Option<String>,
    pub slots: u16,
    pub running: u32,
    pub running_slots: u32,
    pub not_started: u32,
    pub not_started_slots: u32,
    pub ending: u32,
    pub scheduling: Reported<SchedulingState>,
    pub takes_tasks: bool,
    pub failure: Option<String>,
    /// `None` if the node uses the machine's own system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system: Option<NodeSystem>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeDetails {
    pub pool: String,
    pub node: String,
    pub state: Reported<NodeState>,
    pub state_changed: String,
    pub host: Option<String>,
    pub peer: Option<String>,
    pub slots: u16,
    pub takes_tasks: bool,
    pub scheduling: Reported<SchedulingState>,
    pub failure: Option<String>,
    /// `None` if the node uses the machine's own system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system: Option<NodeSystem>,
    pub leaving: bool,
    pub errors: Vec<String>,
    pub tasks_run: u32,
    pub tasks_succeeded: u32,
    pub holds: Vec<AttemptOnNode>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AttemptOnNode {
    pub job: Option<String>,
    pub task: String,
    pub attempt: u32,
    pub slots: u16,
    pub started: bool,
    /// Why the node was asked to end the attempt.
    pub ending: Option<String>,
}
