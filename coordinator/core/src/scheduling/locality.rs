//! Computes the locality hints for a pool's dispatcher: which nodes already hold the input of its
//! tasks.
//!
//! Lookups are skipped while no host is known to hold a large file, so they cost nothing for pools
//! whose tasks have no input files.

use super::Dispatcher;
use super::near::{Input, NodesByLocality, NodesOfHosts};
use crate::state::Cluster;
use lote_types::content::ChunkId;
use lote_types::model::{NodeKey, PoolKey, TaskKey, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of upcoming tasks whose inputs are looked up in advance.
const UPCOMING_MAX: usize = 512;
/// How long a ranking is cached. It soon goes stale, because hosts keep receiving files.
const RANKED_FOR_MS: u64 = 500;
/// How long the map from hosts to nodes is cached while the number of nodes is unchanged.
const NODES_FOR_MS: u64 = 5_000;

/// Tells which hosts are known to hold which large files.
pub trait Holders {
    /// Whether no host is known to hold a large file.
    fn is_empty(&self) -> bool;
    /// Returns some of the hosts that hold part of a file, as peer id and number of bytes held.
    fn of(&self, content: ChunkId) -> Vec<(String, u64)>;
}

/// The large input files of each task.
pub type TaskInputs = Vec<(TaskKey, Arc<[Input]>)>;

#[derive(Debug)]
pub struct Locality {
    pool: PoolKey,
    /// Inputs of tasks that are upcoming.
    known: BTreeMap<TaskKey, Arc<[Input]>>,
    ranked: BTreeMap<Arc<[Input]>, Arc<[NodeKey]>>,
    ranked_at: Option<Timestamp>,
    nodes: NodesOfHosts,
    /// When the nodes were last listed, and how many there were.
    nodes_at: Option<(Timestamp, u32)>,
}

impl Locality {
    pub fn new(pool: PoolKey) -> Locality {
        Locality {
            pool,
            known: BTreeMap::new(),
            ranked: BTreeMap::new(),
            ranked_at: None,
            nodes: NodesOfHosts::default(),
            nodes_at: None,
        }
    }

    /// Returns the upcoming tasks whose inputs still have to be [`learned`](Locality::learn).
    pub fn unknown(
        &mut self,
        dispatcher: &Dispatcher,
        cluster: &Cluster,
        holders: &impl Holders,
    ) -> Vec<TaskKey> {
        if holders.is_empty() {
            return Vec::new();
        }

        let upcoming = dispatcher.upcoming(cluster, UPCOMING_MAX);
        let mut before = std::mem::take(&mut self.known);
        let mut unknown = Vec::new();
        for task in upcoming {
            match before.remove(&task) {
                Some(inputs) => drop(self.known.insert(task, inputs)),
                None => unknown.push(task),
            }
        }
        unknown
    }

    pub fn learn(&mut self, found: TaskInputs) {
        self.known.extend(found);
    }

    /// Ranks the nodes by locality for each task whose inputs are known.
    pub fn near(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        holders: &impl Holders,
    ) -> NodesByLocality {
        if self.known.values().all(|inputs| inputs.is_empty()) {
            return NodesByLocality::default();
        }

        let count = cluster.nodes_of(self.pool, None).count() as u32;
        if self.nodes_at.is_none_or(|(at, then)| then != count || now.since_ms(at) >= NODES_FOR_MS)
        {
            (self.nodes, self.nodes_at) =
                (NodesOfHosts::of(cluster, self.pool), Some((now, count)));
            self.ranked_at = None;
        }

        if self.ranked_at.is_none_or(|at| now.since_ms(at) >= RANKED_FOR_MS) {
            self.ranked.clear();
            self.ranked_at = Some(now);
        }

        let nodes = &self.nodes;
        let ranked = &mut self.ranked;
        let with_inputs = self.known.iter().filter(|(_, inputs)| !inputs.is_empty());
        let near = with_inputs.map(|(task, inputs)| {
            let rank = || {
                nodes
                    .rank(inputs, |content| holders.of(content))
                    .iter()
                    .map(|held| held.node)
                    .collect()
            };
            (*task, Arc::clone(ranked.entry(Arc::clone(inputs)).or_insert_with(rank)))
        });
        near.collect()
    }
}
