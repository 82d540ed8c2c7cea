//! Keeps the nodes of each account within its core quota (`pools-and-nodes.md` §6.5).
//!
//! Every decision that gives a node a host, or that frees room for one, first takes the node's
//! cores from [`QuotaRoom`].

use super::machine_pools::cores_of;
use super::{Allocator, resize_deadline};
use crate::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::pools::size_catalogue::Catalogue;
use lote_types::model::{AccountId, HostKey, PoolState, ResizeError, Timestamp};
use std::collections::BTreeMap;

/// Azure's code for a resize that ends at the quota.
pub(super) const QUOTA_REACHED: &str = "AccountCoreQuotaReached";

/// The message of an error that a resize has saved, corrected if the quota has room by now.
pub fn explain_resize_error<'a>(
    cluster: &Cluster,
    pool: &PoolRecord,
    error: &'a ResizeError,
) -> &'a str {
    if error.code == QUOTA_REACHED && Allocator::default().explain_quota(cluster, pool).is_none() {
        return "The pool's last resize ended at the account's core quota, which allows another \
                node by now";
    }
    &error.message
}

/// The cores that each account with a quota may still get; negative if it is above its quota.
#[derive(Debug, Default)]
pub(super) struct QuotaRoom(BTreeMap<AccountId, i64>);

impl QuotaRoom {
    pub(super) fn allows(&self, account: AccountId, cores: u32) -> bool {
        self.0.get(&account).is_none_or(|room| *room >= i64::from(cores))
    }

    /// A replacement gets the cores of the node that it replaces, so it needs no further room.
    pub(super) fn allows_replacement(&self, account: AccountId) -> bool {
        self.allows(account, 0)
    }

    pub(super) fn take(&mut self, account: AccountId, cores: u32) {
        if let Some(room) = self.0.get_mut(&account) {
            *room -= i64::from(cores);
        }
    }

    /// Takes the cores if the quota allows it, and returns whether it does.
    pub(super) fn try_take(&mut self, account: AccountId, cores: u32) -> bool {
        let is_allowed = self.allows(account, cores);
        if is_allowed {
            self.take(account, cores);
        }
        is_allowed
    }
}

/// Some nodes, counted as the quota counts them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeTotals {
    pub nodes: usize,
    pub cores: u32,
}

impl NodeTotals {
    /// The totals of the nodes that count towards the account's quota.
    pub fn of_account(cluster: &Cluster, account: AccountId) -> NodeTotals {
        NodeTotals::sum(cluster, Catalogue::common(), placed_nodes(cluster, account))
    }

    /// The room that each account has reserved on a host. Pools of machines reserve none.
    pub fn on_host(cluster: &Cluster, host: HostKey) -> BTreeMap<AccountId, NodeTotals> {
        let mut by_account: BTreeMap<AccountId, NodeTotals> = BTreeMap::new();
        for node in cluster.nodes_on_host(host) {
            if !cluster.is_per_machine_pool(node.pool) {
                let cores = cores_of(cluster, node, Catalogue::common());
                by_account.entry(node.account).or_default().add_node(cores);
            }
        }
        by_account
    }

    fn sum<'a>(
        cluster: &Cluster,
        catalogue: &Catalogue,
        nodes: impl Iterator<Item = &'a NodeRecord>,
    ) -> NodeTotals {
        let mut totals = NodeTotals::default();
        nodes.for_each(|node| totals.add_node(cores_of(cluster, node, catalogue)));
        totals
    }

    fn add_node(&mut self, cores: u32) {
        self.nodes += 1;
        self.cores = self.cores.saturating_add(cores);
    }
}

fn placed_nodes(cluster: &Cluster, account: AccountId) -> impl Iterator<Item = &NodeRecord> {
    cluster
        .pools(account, None)
        .flat_map(|pool| cluster.nodes_of(pool.key, None))
        .filter(|node| !cluster.has_no_host(node.key))
}

impl Allocator {
    /// Subtracts the placed nodes and the unanswered proposals from each quota.
    pub(super) fn measure_quota_room(&self, cluster: &Cluster) -> QuotaRoom {
        let mut room = QuotaRoom::default();
        for (account, _) in cluster.accounts() {
            let Some(quota) = cluster.core_quota(account) else { continue };
            let held = NodeTotals::sum(cluster, &self.catalogue, placed_nodes(cluster, account));
            room.0.insert(account, i64::from(quota) - i64::from(held.cores));
        }

        for ((pool, host, _), count) in &self.granting {
            let Some(pool) = cluster.pool(*pool) else { continue };
            room.take(pool.account, self.cores_on(cluster, pool, *host).saturating_mul(*count));
        }

        let returning = self.revoking.iter().filter(|node| cluster.waits_for_host(**node));
        for node in returning.filter_map(|node| cluster.node(*node)) {
            room.take(node.account, cores_of(cluster, node, &self.catalogue));
        }
        room
    }

    /// Explains why the quota has no room for another node of the pool now; `None` if it has.
    pub(super) fn explain_quota(&self, cluster: &Cluster, pool: &PoolRecord) -> Option<String> {
        self.explain_quota_with(cluster, pool, placed_nodes(cluster, pool.account))
    }

    /// Explains why the quota ends the pool's resize. Until its timeout, a resize waits for nodes
    /// that are about to go, because programs create a pool right after they delete one.
    pub(super) fn quota_obstacle(
        &self,
        now: Timestamp,
        cluster: &Cluster,
        pool: &PoolRecord,
    ) -> Option<String> {
        let is_timed_out = resize_deadline(pool).is_some_and(|at| at <= now);
        let counted = placed_nodes(cluster, pool.account)
            .filter(|node| is_timed_out || !self.is_about_to_go(cluster, node));
        self.explain_quota_with(cluster, pool, counted)
    }

    fn is_about_to_go(&self, cluster: &Cluster, node: &NodeRecord) -> bool {
        let is_leaving = node.leaving.is_some() && !cluster.has_transition(node.key);
        is_leaving
            || cluster.frees_its_host(node.key)
            || self.revoking.contains(&node.key)
            || cluster.pool(node.pool).is_some_and(|pool| pool.state == PoolState::Deleting)
    }

    fn explain_quota_with<'a>(
        &self,
        cluster: &Cluster,
        pool: &PoolRecord,
        counted: impl Iterator<Item = &'a NodeRecord>,
    ) -> Option<String> {
        let quota = cluster.core_quota(pool.account)?;
        let needed = self.cores_of_next_node(cluster, pool)?;
        let held = NodeTotals::sum(cluster, &self.catalogue, counted).cores;

        (held.saturating_add(needed) > quota).then(|| {
            format!(
                "the account's core quota is {quota}, its nodes have {held}, and another node \
                 needs {needed}; an operator can raise the quota"
            )
        })
    }

    /// The cores of the smallest node that the pool could get; `None` if it has every machine.
    fn cores_of_next_node(&self, cluster: &Cluster, pool: &PoolRecord) -> Option<u32> {
        if !pool.spec.follows_machines {
            return Some(self.size_of(cluster, pool).cores);
        }

        let hosts = self.machines_without_node(cluster, pool);
        hosts.into_iter().map(|host| self.cores_on(cluster, pool, host)).min()
    }
}
