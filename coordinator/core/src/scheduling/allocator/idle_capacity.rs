//! Lets a pool without nodes start its first node on a machine that is filled by another account's
//! idle nodes (`pools-and-nodes.md` §18).
//!
//! The idle nodes stay in place, with their tasks' files. If both accounts have tasks to run, they
//! share the machine.

use super::{Allocator, AllocatorDecision, DECISIONS_MAX, FreeCapacity, reserved_size, target};
use crate::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::{
    AccountId, AllocationState, HostKey, MetadataItem, NodeState, PoolState, Timestamp,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub use lote_types::model::pools::pool::GIVES_WAY_METADATA;

fn awaits_first_node(cluster: &Cluster, pool: &PoolRecord) -> bool {
    pool.state == PoolState::Active
        && pool.allocation == AllocationState::Resizing
        && target(pool, true) > 0
        && cluster.nodes_of(pool.key, None).next().is_none()
}

/// Whether any pool waits for its first node, so that the leader must check for idle nodes of other
/// accounts.
pub fn any_pool_awaits_first_node(cluster: &Cluster) -> bool {
    cluster.all_pools().any(|pool| awaits_first_node(cluster, pool))
}

fn gives_way(pool: &PoolRecord) -> bool {
    let allows = |item: &MetadataItem| item.name == GIVES_WAY_METADATA && item.value == "true";
    pool.spec.metadata.iter().any(allows)
}

impl Allocator {
    /// Returns each host's capacity available to `account`. Other accounts' idle nodes count as
    /// free if their pool sets `lote-gives-way`.
    fn available_capacity(
        &self,
        cluster: &Cluster,
        account: AccountId,
    ) -> BTreeMap<HostKey, FreeCapacity> {
        let mut available = self.free_capacity(cluster);
        let is_idle = |node: &NodeRecord, pool: &PoolRecord| {
            node.state == NodeState::Idle && pool.account != account && gives_way(pool)
        };
        for node in cluster.all_nodes().filter(|node| !cluster.has_no_host(node.key)) {
            let Some(available) = available.get_mut(&node.host) else { continue };
            let Some(pool) = cluster.pool(node.pool) else { continue };
            if is_idle(node, pool) {
                available.release(reserved_size(cluster, node.host, self.size_of(cluster, pool)));
            }
        }

        available
    }

    /// Grants a first node to pools that found no free capacity, on a host where another account's
    /// capacity is idle.
    pub(super) fn share(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pools: &[&PoolRecord],
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        for pool in pools.iter().filter(|pool| awaits_first_node(cluster, pool)) {
            let is_waiting = self.granting_to(pool.key) == 0
                && self.growth_obstacle(now, cluster, pool).is_none();
            if !is_waiting || allocations.len() >= DECISIONS_MAX {
                continue;
            }

            let size = self.size_of(cluster, pool);
            let available = self.available_capacity(cluster, pool.account);
            let fitting = available.into_iter().filter(|(host, available)| {
                available.fits(size) && !cluster.lacks_image(*host, pool.key)
            });
            let best = fitting.min_by_key(|(host, available)| {
                (cluster.lacks_preferred_system(*host, pool), Reverse(*available), *host)
            });
            let Some((host, _)) = best else { continue };
            if !self.quota_room.try_take(pool.account, size.cores) {
                continue;
            }

            allocations.push(self.grant_node(now, pool, host, true));
        }
    }
}
