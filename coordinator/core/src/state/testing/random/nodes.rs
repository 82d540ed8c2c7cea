//! Random operations on single nodes.

use super::{OPTIONS, pick};
use crate::state::Cluster;
use crate::state::command::{Action, NodeChange};
use lote_types::model::{NodeKey, NodeState, PoolId};

/// A random change of a node, addressed by its pool and name if the node exists.
pub(super) fn change(cluster: &Cluster, pool: PoolId, node: NodeKey, b: u16, c: u16) -> Action {
    let name = cluster.node(node).map_or("none".to_owned(), |node| node.id.clone());
    let option = pick(&OPTIONS, c / 8);
    let change = match c % 8 {
        0 => NodeChange::DisableScheduling(option),
        1 if b.is_multiple_of(3) => NodeChange::Reimage(option),
        2 if b.is_multiple_of(3) => NodeChange::Reboot(option),
        3 if b.is_multiple_of(3) => NodeChange::Deallocate(option),
        4 | 5 if cluster.node(node).is_some_and(|node| node.state == NodeState::Deallocated) => {
            NodeChange::Start
        }
        _ => NodeChange::EnableScheduling,
    };
    let pool = cluster
        .node(node)
        .and_then(|node| cluster.pool(node.pool))
        .map_or(pool, |of| of.id.clone());
    Action::NodeChange { pool, node: name, change }
}
