//! Decides which low-priority nodes are preempted for dedicated ones, and to which hosts they
//! return (`pools-and-nodes.md` §10).
//!
//! Capacity that dedicated nodes wait for is reserved for them. Returning nodes and new
//! low-priority nodes get the rest.

use super::machine_pools::cores_of;
use super::{
    Allocator, AllocatorDecision, DECISIONS_MAX, FreeCapacity, RemovalKey, removal_key,
    reserved_size, target,
};
use crate::state::{Cluster, PoolRecord};
use lote_types::model::pools::size_catalogue::NodeSize;
use lote_types::model::{AllocationState, HostKey, NodeKey, NodeState, PoolKey, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Free capacity per host, current or expected.
type FreeByHost = BTreeMap<HostKey, FreeCapacity>;

/// A node that could be preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PreemptibleNode {
    /// Sort key: the node with the smallest key is preempted first.
    order: RemovalKey,
    node: NodeKey,
    size: NodeSize,
}

/// Whether any node might be waiting for a host. A cheap check by node counts, so it can give false
/// positives.
pub(super) fn may_have_waiting_nodes(cluster: &Cluster) -> bool {
    cluster.all_pools().any(|pool| {
        let counts = cluster.node_counts(pool.key);
        let count_in_state = |state| counts.count(true, state) + counts.count(false, state);
        count_in_state(NodeState::Preempted) + count_in_state(NodeState::Starting) > 0
    })
}

/// Picks candidates in order until `size` fits, then drops the unneeded ones. `None` if all of them
/// together free too little.
fn choose_victims(
    candidates: &[PreemptibleNode],
    mut capacity: FreeCapacity,
    size: NodeSize,
) -> Option<Vec<PreemptibleNode>> {
    let mut chosen = Vec::new();
    for candidate in candidates {
        if capacity.fits(size) {
            break;
        }
        capacity.release(candidate.size);
        chosen.push(*candidate);
    }

    if !capacity.fits(size) {
        return None;
    }

    // A later, larger candidate can make an earlier, small one unnecessary.
    chosen.retain(|candidate| {
        let mut without = capacity;
        without.take(candidate.size);
        let is_needed = !without.fits(size);
        if !is_needed {
            capacity = without;
        }
        is_needed
    });
    Some(chosen)
}

impl Allocator {
    /// Preempts low-priority nodes for the dedicated nodes of `pools` that do not fit. Removes the
    /// capacity reserved for these dedicated nodes from `free`.
    pub(super) fn preempt_for_dedicated(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pools: &[&PoolRecord],
        free: &mut FreeByHost,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        let growing = pools.iter().filter(|pool| pool.allocation == AllocationState::Resizing);
        let missing =
            growing.filter(|pool| self.growth_obstacle(now, cluster, pool).is_none()).map(|pool| {
                let (staying, granting) = self.count_nodes(cluster, pool.key, true);
                let missing = target(pool, true).saturating_sub(staying.saturating_add(granting));
                (*pool, missing)
            });
        let missing: Vec<(&PoolRecord, u32)> =
            missing.filter(|(_, missing)| *missing > 0).collect();
        if missing.is_empty() {
            return;
        }

        let sizes: BTreeMap<PoolKey, NodeSize> =
            cluster.all_pools().map(|pool| (pool.key, self.size_of(cluster, pool))).collect();
        // Free capacity once the nodes that are already leaving are gone.
        let mut expected_free = free.clone();
        let mut candidates: BTreeMap<HostKey, Vec<PreemptibleNode>> = BTreeMap::new();
        for node in cluster.all_nodes() {
            let Some(capacity) = expected_free.get_mut(&node.host) else { continue };
            let Some(size) = sizes.get(&node.pool) else { continue };
            let size = reserved_size(cluster, node.host, *size);
            if cluster.frees_its_host(node.key) || self.revoking.contains(&node.key) {
                capacity.release(size);
            } else if !node.dedicated && node.leaving.is_none() && !cluster.has_transition(node.key)
            {
                let order = removal_key(cluster, node);
                candidates.entry(node.host).or_default().push(PreemptibleNode {
                    order,
                    node: node.key,
                    size,
                });
            }
        }
        candidates
            .values_mut()
            .for_each(|nodes| nodes.sort_unstable_by_key(|candidate| candidate.order));

        for (pool, missing) in missing {
            let size = self.size_of(cluster, pool);
            let is_supported = |host: &HostKey| !cluster.lacks_image(*host, pool.key);
            for _ in 0..missing {
                if !self.quota_room.allows(pool.account, size.cores) {
                    break;
                }

                if let Some((_, capacity)) = expected_free
                    .iter_mut()
                    .find(|(host, capacity)| capacity.fits(size) && is_supported(host))
                {
                    capacity.take(size);
                    self.quota_room.take(pool.account, size.cores);
                    continue;
                }

                let victims_on_host = |(host, nodes): (&HostKey, &Vec<PreemptibleNode>)| {
                    Some((*host, choose_victims(nodes, *expected_free.get(host)?, size)?))
                };
                // Prefer the host with the fewest preemptions; on a tie, prefer idle nodes to busy
                // ones.
                let cost = |victims: &[PreemptibleNode]| {
                    (victims.len(), victims.iter().map(|candidate| candidate.order).max())
                };
                let cheapest = candidates
                    .iter()
                    .filter(|(host, _)| is_supported(host))
                    .filter_map(victims_on_host)
                    .min_by_key(|(host, victims)| (cost(victims), *host));
                let Some((host, victims)) = cheapest
                    .filter(|(_, victims)| allocations.len() + victims.len() <= DECISIONS_MAX)
                else {
                    break;
                };

                let Some(capacity) = expected_free.get_mut(&host) else { break };
                for candidate in &victims {
                    capacity.release(candidate.size);
                    self.revoking.insert(candidate.node);
                    allocations.push(AllocatorDecision::Preempt { node: candidate.node });
                }
                capacity.take(size);
                self.quota_room.take(pool.account, size.cores);
                if let Some(nodes) = candidates.get_mut(&host) {
                    nodes.retain(|candidate| !victims.contains(candidate));
                }
            }
        }

        for (host, free) in free {
            if let Some(expected_free) = expected_free.get(host) {
                *free = FreeCapacity {
                    cores: free.cores.min(expected_free.cores),
                    memory_mib: free.memory_mib.min(expected_free.memory_mib),
                };
            }
        }
    }

    /// Assigns hosts with free capacity to nodes that wait for a host: dedicated nodes first, then
    /// by longest wait.
    pub(super) fn return_waiting_nodes(
        &mut self,
        cluster: &Cluster,
        free: &mut FreeByHost,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        let mut waiting: Vec<_> = cluster
            .all_nodes()
            .filter(|node| cluster.waits_for_host(node.key) && !self.revoking.contains(&node.key))
            .collect();
        waiting.sort_unstable_by_key(|node| (!node.dedicated, node.state_changed, node.key));

        for node in waiting {
            let Some(pool) = cluster.pool(node.pool) else { continue };
            let size = self.size_of(cluster, pool);
            let fitting = free
                .iter_mut()
                .filter(|(host, free)| free.fits(size) && !cluster.lacks_image(**host, pool.key));
            let best = fitting.min_by_key(|(host, free)| {
                (cluster.lacks_preferred_system(**host, pool), Reverse(free.cores), **host)
            });
            let Some((host, capacity)) = best else { continue };

            if allocations.len() >= DECISIONS_MAX {
                return;
            }
            if !self.quota_room.try_take(pool.account, cores_of(cluster, node, &self.catalogue)) {
                continue;
            }

            capacity.take(size);
            self.revoking.insert(node.key);
            allocations.push(AllocatorDecision::Return { node: node.key, host: *host });
        }
    }
}
