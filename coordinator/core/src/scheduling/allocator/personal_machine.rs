//! A personal queue's own machine takes the first node of every pool, whatever the node's size and
//! the free room (`pools-and-nodes.md` §1). Programs ask for VM sizes that no laptop has, and most
//! of them finish on one node.
//!
//! Such a node preempts nothing, because a preempted node loses its files.

use super::machine_pools::ZERO_SIZE;
use super::{Allocator, AllocatorDecision, DECISIONS_MAX, FreeCapacity, target};
use crate::state::{Cluster, HostRecord, HostState, NodeRecord, PoolRecord};
use lote_types::model::pools::size_catalogue::NodeSize;
use lote_types::model::{HostCapacity, HostKey, Timestamp};
use std::collections::BTreeMap;

fn find(cluster: &Cluster) -> Option<&HostRecord> {
    let mut hosts = cluster.present_hosts();
    hosts.find(|host| host.capacity.is_personal_machine() && cluster.is_ordinary_host(host.key))
}

fn lacks_first_node(cluster: &Cluster, pool: &PoolRecord) -> bool {
    !cluster.is_per_machine_pool(pool.key)
        && cluster.nodes_of(pool.key, None).all(|node| cluster.has_no_host(node.key))
}

/// Whether the host will take a node of the pool regardless of its size, now or later.
pub(super) fn owes_first_node(cluster: &Cluster, host: &HostRecord, pool: &PoolRecord) -> bool {
    host.capacity.is_personal_machine() && lacks_first_node(cluster, pool)
}

/// The personal machine, if it takes the pool's first node now.
pub(super) fn takes_first_node(cluster: &Cluster, pool: &PoolRecord) -> Option<HostKey> {
    if !lacks_first_node(cluster, pool) {
        return None;
    }

    let host = find(cluster)?;
    let is_ready = host.state == HostState::Joined && !cluster.is_draining(host.key);
    (is_ready && !cluster.lacks_image(host.key, pool.key)).then_some(host.key)
}

/// The room that a node takes on its host. A node that is larger than the whole personal machine
/// takes none, or it would keep every other pool at one node.
pub(super) fn reserved_size(cluster: &Cluster, host: HostKey, size: NodeSize) -> NodeSize {
    let is_exempt = cluster.host(host).is_some_and(|host| {
        !FreeCapacity::of_empty_host(host).fits(size) && host.capacity.is_personal_machine()
    });
    if is_exempt { ZERO_SIZE } else { size }
}

/// The end of a message about missing room; empty unless the cluster is a personal queue.
pub(super) fn remedy(cluster: &Cluster, size: NodeSize) -> String {
    if find(cluster).is_none() {
        return String::new();
    }

    let cores_for_memory = size.memory_mib.div_ceil(HostCapacity::MEMORY_MIB_PER_OFFERED_CORE);
    format!(
        "; a personal queue still starts one node of each pool. If you need all nodes, run `lote \
         down` and `lote up --detach --cores N`, and count {} for each node of this size",
        cores_for_memory.max(size.cores.into())
    )
}

impl Allocator {
    /// Grants the first node of a growing pool for which no host had room.
    pub(super) fn grant_first_node(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pool: &PoolRecord,
        dedicated: bool,
        free: &mut BTreeMap<HostKey, FreeCapacity>,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        let (staying, _) = self.count_nodes(cluster, pool.key, dedicated);
        if staying < target(pool, dedicated)
            && allocations.len() < DECISIONS_MAX
            && self.growth_obstacle(now, cluster, pool).is_none()
            && let Some(host) = self.place_first_node(cluster, pool, free)
        {
            allocations.push(self.grant_node(now, pool, host, dedicated));
        }
    }

    /// Brings back one node of each pool whose nodes were all preempted or deallocated.
    pub(super) fn return_first_nodes(
        &mut self,
        cluster: &Cluster,
        free: &mut BTreeMap<HostKey, FreeCapacity>,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        // A node that returned while a dedicated node waits for its room would be preempted again.
        let is_making_room = |node: &NodeRecord| {
            cluster.frees_its_host(node.key) || self.revoking.contains(&node.key)
        };
        if find(cluster).is_none_or(|host| cluster.nodes_on_host(host.key).any(is_making_room)) {
            return;
        }

        for node in cluster.all_nodes().filter(|node| cluster.waits_for_host(node.key)) {
            if allocations.len() < DECISIONS_MAX
                && let Some(pool) = cluster.pool(node.pool)
                && let Some(host) = self.place_first_node(cluster, pool, free)
            {
                self.revoking.insert(node.key);
                allocations.push(AllocatorDecision::Return { node: node.key, host });
            }
        }
    }

    /// Takes the room for the pool's first node, unless such a node is already proposed or would
    /// exceed the quota.
    fn place_first_node(
        &mut self,
        cluster: &Cluster,
        pool: &PoolRecord,
        free: &mut BTreeMap<HostKey, FreeCapacity>,
    ) -> Option<HostKey> {
        let host = takes_first_node(cluster, pool)?;
        let is_proposed = self.granting_to(pool.key) > 0
            || cluster.nodes_of(pool.key, None).any(|node| self.revoking.contains(&node.key));
        let size = self.size_of(cluster, pool);
        if is_proposed || !self.quota_room.try_take(pool.account, size.cores) {
            return None;
        }

        free.get_mut(&host)?.take(reserved_size(cluster, host, size));
        Some(host)
    }
}
