//! The answers of `/lote/inspect` for a pool and a node. Times are in RFC 3339.

use crate::states::Reported;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::{AllocationState, NodeState, PoolState, SchedulingState};
use serde::{Deserialize, Serialize};

/// What to do if [`PoolDetails::can_resize_again`].
pub const RESIZE_AGAIN_ADVICE: &str =
    "a worker has room now; `lote pool resize` asks for the missing nodes again";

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
    /// Whether a worker has room for a node that the pool has stopped asking for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_resize_again: bool,
    /// The system that the pool was created with (`--os`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub required_system: Option<String>,
    /// Whether no worker offers an image for that system.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_image: bool,
    /// Whether a worker keeps the pool's shares from its containers or from a node's own system.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_shares: bool,
    /// The shares that a machine has to mount before it can start a node of the pool.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<String>,
    pub scaled_by_formula: Option<FormulaRun>,
    pub tasks_ready: Option<usize>,
    /// Only the leader has the pool's actors.
    pub group: Option<ActorGroup>,
    pub nodes: Vec<NodeSummary>,
}

/// Why a pool has fewer nodes than its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolShortfall<'a> {
    /// No worker offers the pool's system, as the text explains.
    NoImage(&'a str),
    /// The resize has ended with these errors.
    ResizeFailed { errors: &'a [String], advice: Option<&'static str> },
    /// The resize continues. There is a reason unless a worker has room at this moment.
    Growing { missing: u64, reason: Option<&'a str> },
}

impl PoolDetails {
    /// Why some tasks of the pool will not find its shares.
    pub fn share_warning(&self) -> Option<&'static str> {
        self.lacks_shares.then_some(
            "its shares are missing in containers and in nodes' own systems, because their worker \
             runs with --task-users own or people; if tasks need a share, run them on a plain \
             node, with their software in application packages (see `lote docs lab`)",
        )
    }

    pub fn shortfall(&self) -> Option<PoolShortfall<'_>> {
        let reason = self.no_room.as_deref();
        if self.lacks_image
            && let Some(reason) = reason
        {
            return Some(PoolShortfall::NoImage(reason));
        }

        if !self.resize_errors.is_empty() {
            let advice = self.can_resize_again.then_some(RESIZE_AGAIN_ADVICE);
            return Some(PoolShortfall::ResizeFailed { errors: &self.resize_errors, advice });
        }

        let missing = u64::from(self.target).saturating_sub(self.nodes.len() as u64);
        let is_growing = missing > 0 && self.allocation == AllocationState::Resizing;
        is_growing.then_some(PoolShortfall::Growing { missing, reason })
    }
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
    /// Why the node is still starting, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<String>,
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
    /// Why the node is still starting, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<String>,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_lacks_nodes_says_why() {
        let pool = |nodes: usize, allocation: AllocationState| PoolDetails {
            allocation: allocation.into(),
            target: 4,
            nodes: vec![NodeSummary::default(); nodes],
            ..PoolDetails::default()
        };
        assert_eq!(pool(4, AllocationState::Steady).shortfall(), None);
        assert_eq!(pool(1, AllocationState::Stopping).shortfall(), None);

        let mut growing = pool(1, AllocationState::Resizing);
        growing.no_room = Some("why".to_owned());
        let expected = PoolShortfall::Growing { missing: 3, reason: Some("why") };
        assert_eq!(growing.shortfall(), Some(expected));
        growing.lacks_image = true;
        assert_eq!(growing.shortfall(), Some(PoolShortfall::NoImage("why")));

        let mut failed = pool(0, AllocationState::Steady);
        let errors = ["AllocationFailed: no host has the 4 cores".to_owned()];
        failed.resize_errors = errors.to_vec();
        let expected = PoolShortfall::ResizeFailed { errors: &errors, advice: None };
        assert_eq!(failed.shortfall(), Some(expected));
    }
}
