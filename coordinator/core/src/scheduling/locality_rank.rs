//! Ranks nodes by data locality: a node is *near* a task if the node's host already holds much of
//! the task's input files. Does no I/O.
//!
//! `actors/input_locator.rs` finds the tasks' input files, and `chunks/swarm_plan.rs` finds the
//! hosts that hold them. The dispatcher gets the ranking as [`NodesByLocality`]. The ranking is
//! only a hint: a task never waits for a near node. If a task's input is unknown, the pool's
//! `FillType` setting (pack or spread) picks the node.

use crate::state::Cluster;
use lote_types::content::ChunkId;
use lote_types::model::{NodeKey, PoolKey, TaskKey};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of nodes in one task's locality ranking.
pub(crate) const RANKED_NODES_MAX: usize = 64;
/// Maximum number of hosts per input file that the ranking considers.
pub const HOLDERS_MAX: usize = 256;

/// A file that a task takes as input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InputFile {
    pub content: ChunkId,
    pub length: u64,
}

/// A node and the bytes of a task's input that its host holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLocality {
    pub node: NodeKey,
    pub bytes: u64,
}

/// The nodes of a pool by the peer ids of their hosts.
#[derive(Debug, Clone, Default)]
pub struct NodesByHost(BTreeMap<String, Vec<NodeKey>>);

impl NodesByHost {
    pub fn for_pool(cluster: &Cluster, pool: PoolKey) -> NodesByHost {
        let mut nodes: BTreeMap<String, Vec<NodeKey>> = BTreeMap::new();
        for node in cluster.nodes_of(pool, None) {
            if let Some(host) = cluster.host(node.host) {
                nodes.entry(host.peer.clone()).or_default().push(node.key);
            }
        }
        NodesByHost(nodes)
    }

    /// Returns the nodes whose hosts hold part of `inputs`, most bytes first. `holders` returns the
    /// bytes of a file that each host holds.
    pub fn rank<H>(&self, inputs: &[InputFile], holders: impl Fn(ChunkId) -> H) -> Vec<NodeLocality>
    where
        H: IntoIterator<Item = (String, u64)>,
    {
        let mut bytes: BTreeMap<NodeKey, u64> = BTreeMap::new();
        for input in inputs {
            for (peer, held) in holders(input.content).into_iter().take(HOLDERS_MAX) {
                for node in self.0.get(&peer).into_iter().flatten() {
                    let sum = bytes.entry(*node).or_default();
                    *sum = sum.saturating_add(held.min(input.length));
                }
            }
        }

        let mut ranked: Vec<NodeLocality> =
            bytes.into_iter().map(|(node, bytes)| NodeLocality { node, bytes }).collect();
        ranked.retain(|held| held.bytes > 0);
        ranked.sort_by_key(|held| (Reverse(held.bytes), held.node));
        ranked.truncate(RANKED_NODES_MAX);
        ranked
    }
}

/// For each task, the nodes whose hosts hold part of the task's input, most bytes first.
#[derive(Debug, Clone, Default)]
pub struct NodesByLocality(BTreeMap<TaskKey, Arc<[NodeKey]>>);

impl NodesByLocality {
    pub fn for_task(&self, task: TaskKey) -> &[NodeKey] {
        self.0.get(&task).map_or(&[], |nodes| nodes)
    }
}

impl FromIterator<(TaskKey, Arc<[NodeKey]>)> for NodesByLocality {
    fn from_iter<I: IntoIterator<Item = (TaskKey, Arc<[NodeKey]>)>>(
        rankings: I,
    ) -> NodesByLocality {
        NodesByLocality(rankings.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ChunkId = ChunkId([1; 32]);
    const B: ChunkId = ChunkId([2; 32]);

    fn nodes() -> NodesByHost {
        let of = |host: &str, nodes: &[u32]| {
            (host.to_owned(), nodes.iter().copied().map(NodeKey).collect())
        };
        NodesByHost([of("x", &[1, 4]), of("y", &[2]), of("z", &[3])].into())
    }

    fn ranked(inputs: &[InputFile], holders: &[(ChunkId, &str, u64)]) -> Vec<(u32, u64)> {
        let of = |content: ChunkId| {
            let these = holders.iter().filter(move |holder| holder.0 == content);
            these.map(|(_, peer, bytes)| ((*peer).to_owned(), *bytes)).collect::<Vec<_>>()
        };
        nodes().rank(inputs, of).iter().map(|held| (held.node.0, held.bytes)).collect()
    }

    #[test]
    fn who_holds_more_in_all_comes_first_and_all_nodes_of_a_host_are_as_near() {
        let inputs = [InputFile { content: A, length: 100 }, InputFile { content: B, length: 50 }];
        let holders = [(A, "x", 60), (A, "y", 30), (B, "y", 50), (B, "stranger", 50), (A, "z", 0)];
        assert_eq!(ranked(&inputs, &holders), [(2, 80), (1, 60), (4, 60)]);
    }

    #[test]
    fn no_one_holds_more_than_there_is() {
        let inputs = [InputFile { content: A, length: 100 }];
        assert_eq!(ranked(&inputs, &[(A, "z", u64::MAX)]), [(3, 100)]);
        assert_eq!(ranked(&inputs, &[]), []);
    }
}
