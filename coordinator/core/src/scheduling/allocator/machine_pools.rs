//! Pools with one node per machine (`pools-and-nodes.md` §13). Their nodes use no host capacity,
//! and are placed on the machines where the pool has no node yet.

use super::{Allocator, AllocatorDecision, DECISIONS_MAX};
use crate::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::pools::size_catalogue::{Catalogue, NodeSize};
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

    /// Returns the cores that a new node of the pool would have on this host.
    pub(super) fn cores_on(&self, cluster: &Cluster, pool: &PoolRecord, host: HostKey) -> u32 {
        if pool.spec.follows_machines {
            cluster.slots_on(host).into()
        } else {
            self.size_of(cluster, pool).cores
        }
    }

    /// Returns the hosts that should have a node of the pool, and were not granted one yet.
    pub(super) fn machines_without_node(
        &self,
        cluster: &Cluster,
        pool: &PoolRecord,
    ) -> BTreeSet<HostKey> {
        let mut taken: BTreeSet<HostKey> =
            cluster.nodes_of(pool.key, None).map(|node| node.host).collect();
        let pool_range = (pool.key, HostKey(0), false)..=(pool.key, HostKey(u32::MAX), true);
        taken.extend(self.granting.range(pool_range).map(|((_, host, _), _)| *host));

        &cluster.hosts_for(pool.key) - &taken
    }

    /// Resizes one-node-per-machine pools after machines joined or left.
    pub(super) fn follow_machines(
        &mut self,
        cluster: &Cluster,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        for pool in cluster.all_pools().filter(|pool| cluster.needs_per_machine_resize(pool.key)) {
            // A resize that has ended at the quota would otherwise start and end for ever.
            let rests_at_quota = pool.spec.target_dedicated == cluster.target_node_count(pool.key)
                && self.explain_quota(cluster, pool).is_some();
            if !rests_at_quota && self.settling.insert(pool.key) {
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
        mut missing: u32,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        for host in self.machines_without_node(cluster, pool) {
            if missing == 0 || allocations.len() >= DECISIONS_MAX {
                return;
            }

            let cores = self.cores_on(cluster, pool, host);
            if self.quota_room.try_take(pool.account, cores) {
                allocations.push(self.grant_node(now, pool, host, true));
                missing -= 1;
            }
        }
    }
}
