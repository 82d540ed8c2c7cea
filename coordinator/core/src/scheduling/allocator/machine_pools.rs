//! Pools with one node per machine (`pools-and-nodes.md` §13). Their nodes use no host capacity,
//! and are placed on the machines where the pool has no node yet.

use super::{Allocator, AllocatorDecision, DECISIONS_MAX};
use crate::scheduling::size_catalogue::{Catalogue, NodeSize};
use crate::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::{HostKey, Timestamp};
use std::collections::BTreeSet;

/// The host capacity that a node of a one-node-per-machine pool uses: none.
pub(super) const ZERO_SIZE: NodeSize = NodeSize { cores: 0, memory_mib: 0 };

/// Returns a node's number of cores, as used for its tasks and for billing.
pub fn cores_of(cluster: &Cluster, node: &NodeRecord, catalogue: &Catalogue) -> u32 {
    if cluster.is_per_machine_pool(node.pool) {
        node.slots.into()
    } else {
        cluster.pool(node.pool).map_or(1, |pool| catalogue.size(&pool.spec.vm_size).cores)
    }
}

impl Allocator {
    /// Returns the host capacity that each node of the pool uses.
    pub(super) fn size_of(&self, cluster: &Cluster, pool: &PoolRecord) -> NodeSize {
        if cluster.is_per_machine_pool(pool.key) {
            ZERO_SIZE
        } else {
            self.catalogue.size(&pool.spec.vm_size)
        }
    }

    /// Resizes one-node-per-machine pools after machines joined or left.
    pub(super) fn follow_machines(
        &mut self,
        cluster: &Cluster,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        for pool in cluster.all_pools().filter(|pool| cluster.needs_per_machine_resize(pool.key)) {
            if self.settling.insert(pool.key) {
                allocations.push(AllocatorDecision::Follow { pool: pool.key });
            }
        }
    }

    /// Grants the pool a node on each machine where it has none yet.
    pub(super) fn grow_on_machines(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pool: &PoolRecord,
        missing: u32,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        let mut taken: BTreeSet<HostKey> =
            cluster.nodes_of(pool.key, None).map(|node| node.host).collect();
        let pool_range = (pool.key, HostKey(0), false)..=(pool.key, HostKey(u32::MAX), true);
        taken.extend(self.granting.range(pool_range).map(|((_, host, _), _)| *host));

        let hosts = cluster.hosts_for(pool.key);
        for host in hosts.difference(&taken).take(missing as usize) {
            if allocations.len() >= DECISIONS_MAX {
                return;
            }

            allocations.push(self.grant_node(now, pool, *host, true));
        }
    }
}
