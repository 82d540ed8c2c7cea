//! Decides which low-priority nodes are preempted for dedicated ones, and to which hosts they
//! return (`pools-and-nodes.md` §10).
//!
//! Capacity that dedicated nodes wait for is reserved for them. Returning nodes and new
//! low-priority nodes get the rest.

use super::{
    Allocation, Allocator, DECISIONS_MAX, FreeCapacity, LeaveOrder, leaves_before, target,
};
use crate::scheduling::catalogue::Size;
use crate::state::{Cluster, PoolRecord};
use lote_types::model::{AllocationState, HostKey, NodeKey, NodeState, PoolKey, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Free capacity per host, current or expected.
type FreeByHost = BTreeMap<HostKey, FreeCapacity>;

/// A node that could be preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Candidate {
    /// Sort key: the node with the smallest key is preempted first.
    order: LeaveOrder,
    node: NodeKey,
    size: Size,
}

/// Whether any node might be waiting for a host. A cheap check by node counts, so it can give false
/// positives.
pub(super) fn may_anyone_wait(cluster: &Cluster) -> bool {
    cluster.all_pools().any(|pool| {
        let counts = cluster.node_counts(pool.key);
        let of = |state| counts.of(true, state) + counts.of(false, state);
        of(NodeState::Preempted) + of(NodeState::Starting) > 0
    })
}

/// Picks candidates in order until `size` fits, then drops the unneeded ones. `None` if all of them
/// together free too little.
fn enough(candidates: &[Candidate], mut room: FreeCapacity, size: Size) -> Option<Vec<Candidate>> {
    let mut chosen = Vec::new();
    for candidate in candidates {
        if room.fits(size) {
            break;
        }
        room.give(candidate.size);
        chosen.push(*candidate);
    }

    if !room.fits(size) {
        return None;
    }

    // A later, larger candidate can make an earlier, small one unnecessary.
    chosen.retain(|candidate| {
        let mut without = room;
        without.take(candidate.size);
        let is_needed = !without.fits(size);
        if !is_needed {
            room = without;
        }
        is_needed
    });
    Some(chosen)
}

impl Allocator {
    /// Preempts low-priority nodes for the dedicated nodes of `pools` that do not fit. Removes the
    /// capacity reserved for these dedicated nodes from `free`.
    pub(super) fn make_room(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pools: &[&PoolRecord],
        free: &mut FreeByHost,
        out: &mut Vec<Allocation>,
    ) {
        let growing = pools.iter().filter(|pool| pool.allocation == AllocationState::Resizing);
        let missing =
            growing.filter(|pool| self.obstacle(now, cluster, pool).is_none()).map(|pool| {
                let (staying, granting) = self.have(cluster, pool.key, true);
                let missing = target(pool, true).saturating_sub(staying.saturating_add(granting));
                (self.size_of(cluster, pool), missing)
            });
        let missing: Vec<(Size, u32)> = missing.filter(|(_, missing)| *missing > 0).collect();
        if missing.is_empty() {
            return;
        }

        let sizes: BTreeMap<PoolKey, Size> =
            cluster.all_pools().map(|pool| (pool.key, self.size_of(cluster, pool))).collect();
        // Free capacity once the nodes that are already leaving are gone.
        let mut later = free.clone();
        let mut candidates: BTreeMap<HostKey, Vec<Candidate>> = BTreeMap::new();
        for node in cluster.all_nodes() {
            let (Some(room), Some(size)) = (later.get_mut(&node.host), sizes.get(&node.pool))
            else {
                continue;
            };
            if cluster.frees_its_host(node.key) || self.revoking.contains(&node.key) {
                room.give(*size);
            } else if !node.dedicated && node.leaving.is_none() && !cluster.is_renewed(node.key) {
                let order = leaves_before(cluster, node);
                candidates.entry(node.host).or_default().push(Candidate {
                    order,
                    node: node.key,
                    size: *size,
                });
            }
        }
        candidates.values_mut().for_each(|nodes| nodes.sort_unstable_by_key(|one| one.order));

        for (size, missing) in missing {
            for _ in 0..missing {
                if let Some(room) = later.values_mut().find(|room| room.fits(size)) {
                    room.take(size);
                    continue;
                }

                let of_host = |(host, nodes): (&HostKey, &Vec<Candidate>)| {
                    Some((*host, enough(nodes, *later.get(host)?, size)?))
                };
                // Prefer the host with the fewest preemptions; on a tie, prefer idle nodes to busy
                // ones.
                let cost = |go: &[Candidate]| (go.len(), go.iter().map(|one| one.order).max());
                let cheapest = candidates
                    .iter()
                    .filter_map(of_host)
                    .min_by_key(|(host, go)| (cost(go), *host));
                let Some((host, go)) =
                    cheapest.filter(|(_, go)| out.len() + go.len() <= DECISIONS_MAX)
                else {
                    break;
                };

                let Some(room) = later.get_mut(&host) else { break };
                for one in &go {
                    room.give(one.size);
                    self.revoking.insert(one.node);
                    out.push(Allocation::Preempt { node: one.node });
                }
                room.take(size);
                if let Some(nodes) = candidates.get_mut(&host) {
                    nodes.retain(|one| !go.contains(one));
                }
            }
        }

        for (host, free) in free {
            if let Some(later) = later.get(host) {
                *free = FreeCapacity {
                    cores: free.cores.min(later.cores),
                    memory_mib: free.memory_mib.min(later.memory_mib),
                };
            }
        }
    }

    /// Assigns hosts with free capacity to nodes that wait for a host: dedicated nodes first, then
    /// by longest wait.
    pub(super) fn bring_back(
        &mut self,
        cluster: &Cluster,
        free: &mut FreeByHost,
        out: &mut Vec<Allocation>,
    ) {
        let mut waiting: Vec<_> = cluster
            .all_nodes()
            .filter(|node| cluster.waits_for_host(node.key) && !self.revoking.contains(&node.key))
            .collect();
        waiting.sort_unstable_by_key(|node| (!node.dedicated, node.state_changed, node.key));

        for node in waiting {
            let Some(pool) = cluster.pool(node.pool) else { continue };
            let size = self.size_of(cluster, pool);
            let fitting = free.iter_mut().filter(|(_, free)| free.fits(size));
            let Some((host, room)) =
                fitting.min_by_key(|(host, free)| (Reverse(free.cores), **host))
            else {
                continue;
            };

            if out.len() >= DECISIONS_MAX {
                return;
            }
            room.take(size);
            self.revoking.insert(node.key);
            out.push(Allocation::Return { node: node.key, host: *host });
        }
    }
}
