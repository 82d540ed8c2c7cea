//! Lets a pool without nodes start its first node on a machine that is filled by another account's
//! idle nodes (`pools-and-nodes.md` §18).
//!
//! The idle nodes stay in place, with their tasks' files. If both accounts have tasks to run, they
//! share the machine.

use super::{Allocator, AllocatorDecision, DECISIONS_MAX, node_name, supports_pool, target};
use crate::scheduling::size_catalogue::NodeSize;
use crate::state::{Cluster, HostState, NodeRecord, PoolRecord};
use lote_types::model::{
    AccountId, AllocationState, HostKey, MetadataItem, NodeState, PoolState, Timestamp,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub use lote_types::model::pool::GIVES_WAY_METADATA;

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

/// Free cores and MiB of a host; negative if the host is overcommitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct CapacityBalance(i64, i64);

impl CapacityBalance {
    fn add(&mut self, size: NodeSize, count: i64) {
        self.0 += i64::from(size.cores) * count;
        self.1 += i64::try_from(size.memory_mib).unwrap_or(i64::MAX / 2) * count;
    }

    fn fits(self, size: NodeSize) -> bool {
        self.0 >= size.cores.into() && self.1 >= i64::try_from(size.memory_mib).unwrap_or(i64::MAX)
    }
}

impl Allocator {
    /// Returns each host's capacity available to `account`. Other accounts' idle nodes count as
    /// free if their pool sets `lote-gives-way`.
    fn available_capacity(
        &self,
        cluster: &Cluster,
        account: AccountId,
    ) -> BTreeMap<HostKey, CapacityBalance> {
        let usable_hosts = cluster.hosts().filter(|host| host.state == HostState::Joined);
        let usable_hosts = usable_hosts
            .filter(|host| !cluster.is_draining(host.key) && cluster.is_ordinary_host(host.key));
        let mut available: BTreeMap<HostKey, CapacityBalance> = usable_hosts
            .map(|host| {
                let memory_mib = i64::try_from(host.capacity.memory_mib).unwrap_or(i64::MAX / 2);
                (host.key, CapacityBalance(host.capacity.cores.into(), memory_mib))
            })
            .collect();

        let is_idle = |node: &NodeRecord, pool: &PoolRecord| {
            node.state == NodeState::Idle && pool.account != account && gives_way(pool)
        };
        for node in cluster.all_nodes().filter(|node| !cluster.has_no_host(node.key)) {
            let Some(available) = available.get_mut(&node.host) else { continue };
            let Some(pool) = cluster.pool(node.pool) else { continue };
            if !is_idle(node, pool) {
                available.add(self.size_of(cluster, pool), -1);
            }
        }

        for ((pool, host, _), count) in &self.granting {
            if let (Some(available), Some(pool)) = (available.get_mut(host), cluster.pool(*pool)) {
                available.add(self.size_of(cluster, pool), -i64::from(*count));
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
                available.fits(size) && supports_pool(cluster, *host, pool)
            });
            let best = fitting.min_by_key(|(host, available)| {
                (cluster.lacks_preferred_system(*host, pool), Reverse(*available), *host)
            });
            let Some((host, _)) = best else { continue };

            *self.granting.entry((pool.key, host, true)).or_default() += 1;
            let node_id = node_name(pool, pool.next_node_number, now);
            allocations.push(AllocatorDecision::Grant {
                pool: pool.key,
                host,
                node_id,
                dedicated: true,
            });
        }
    }
}
