//! Computes the locality hints for a pool's dispatcher: which nodes already hold the input of its
//! tasks.
//!
//! Lookups are skipped while no host is known to hold a large file, so they cost nothing for pools
//! whose tasks have no input files.

use super::Dispatcher;
use super::locality_rank::{InputFile, NodesByHost, NodesByLocality};
use crate::state::Cluster;
use lote_types::content::ChunkId;
use lote_types::model::{NodeKey, PoolKey, TaskKey, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;

#[doc(hidden)]
pub use crate::released_paths::scheduling_locality::*;

/// Maximum number of upcoming tasks whose inputs are looked up in advance.
const UPCOMING_MAX: usize = 512;
/// How long a ranking is cached. It soon goes stale, because hosts keep receiving files.
const RANKING_TTL_MS: u64 = 500;
/// How long the map from hosts to nodes is cached while the number of nodes is unchanged.
const NODE_MAP_TTL_MS: u64 = 5_000;

/// Tells which hosts are known to hold which large files.
pub trait ContentHolders {
    /// Whether no host is known to hold a large file.
    fn is_empty(&self) -> bool;
    /// Returns some of the hosts that hold part of a file, as peer id and number of bytes held.
    fn of(&self, content: ChunkId) -> Vec<(String, u64)>;
    /// Whether the link of the host with this peer id has recently delayed a download.
    fn is_slow(&self, _peer: &str) -> bool {
        false
    }
}

/// The large input files of each task.
pub type TaskInputs = Vec<(TaskKey, Arc<[InputFile]>)>;

#[derive(Debug)]
pub struct Locality {
    pool: PoolKey,
    /// Inputs of tasks that are upcoming.
    known_inputs: BTreeMap<TaskKey, Arc<[InputFile]>>,
    rankings: BTreeMap<Arc<[InputFile]>, Arc<[NodeKey]>>,
    ranked_at: Option<Timestamp>,
    nodes: NodesByHost,
    /// When the nodes were last listed, and how many there were.
    nodes_listed: Option<(Timestamp, u32)>,
}

impl Locality {
    pub fn new(pool: PoolKey) -> Locality {
        Locality {
            pool,
            known_inputs: BTreeMap::new(),
            rankings: BTreeMap::new(),
            ranked_at: None,
            nodes: NodesByHost::default(),
            nodes_listed: None,
        }
    }

    /// Returns the upcoming tasks whose inputs still have to be [`learned`](Locality::learn).
    pub fn unknown(
        &mut self,
        dispatcher: &Dispatcher,
        cluster: &Cluster,
        holders: &impl ContentHolders,
    ) -> Vec<TaskKey> {
        if holders.is_empty() {
            return Vec::new();
        }

        let upcoming = dispatcher.upcoming(cluster, UPCOMING_MAX);
        let mut previous = std::mem::take(&mut self.known_inputs);
        let mut unknown = Vec::new();
        for task in upcoming {
            match previous.remove(&task) {
                Some(inputs) => drop(self.known_inputs.insert(task, inputs)),
                None => unknown.push(task),
            }
        }
        unknown
    }

    pub fn learn(&mut self, inputs: TaskInputs) {
        self.known_inputs.extend(inputs);
    }

    /// Ranks the nodes by locality for each task whose inputs are known.
    pub fn near(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        holders: &impl ContentHolders,
    ) -> NodesByLocality {
        if self.known_inputs.values().all(|inputs| inputs.is_empty()) {
            return NodesByLocality::default();
        }

        let node_count = cluster.nodes_of(self.pool, None).count() as u32;
        if self.nodes_listed.is_none_or(|(at, previous_count)| {
            previous_count != node_count || now.since_ms(at) >= NODE_MAP_TTL_MS
        }) {
            (self.nodes, self.nodes_listed) =
                (NodesByHost::for_pool(cluster, self.pool), Some((now, node_count)));
            self.ranked_at = None;
        }

        if self.ranked_at.is_none_or(|at| now.since_ms(at) >= RANKING_TTL_MS) {
            self.rankings.clear();
            self.ranked_at = Some(now);
        }

        let nodes = &self.nodes;
        let rankings = &mut self.rankings;
        let with_inputs = self.known_inputs.iter().filter(|(_, inputs)| !inputs.is_empty());
        let nodes_by_task = with_inputs.map(|(task, inputs)| {
            let rank = || {
                nodes
                    .rank(inputs, |content| holders.of(content))
                    .iter()
                    .map(|locality| locality.node)
                    .collect()
            };
            (*task, Arc::clone(rankings.entry(Arc::clone(inputs)).or_insert_with(rank)))
        });
        nodes_by_task.collect()
    }
}
