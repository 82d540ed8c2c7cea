//! The allocator: creates and removes nodes to meet pools' targets within hosts' capacity
//! (`pools-and-nodes.md` §1, §5.2, §6.3, §6.4).
//!
//! Each run examines all pools, nodes and hosts. The allocator runs when any of these changed or a
//! resize timed out, never per task. Its only state is its unanswered proposals.

pub mod core_quota;
pub mod idle_capacity;
pub mod machine_pools;
mod node_preemption;
mod personal_machine;

use crate::state::{Action, Cluster, HostRecord, HostState, NodeRecord, PoolRecord};
use core_quota::{QUOTA_REACHED, QuotaRoom};
use lote_types::model::pools::size_catalogue::{Catalogue, FALLBACK_NAME, NodeSize};
use lote_types::model::{
    AllocationState, DeallocationOption, HostKey, Mib, NodeKey, NodeState, PoolKey, PoolState,
    ResizeError, Resources, Timestamp,
};
use personal_machine::reserved_size;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of allocations decided in one step.
const DECISIONS_MAX: usize = 1_000;
/// How long a host must be lost before its nodes are replaced (`pools-and-nodes.md` §9.5).
const GONE_AFTER_MS: u64 = 60 * 60 * 1_000;

/// A decision of the allocator. The caller proposes [`AllocatorDecision::action`], then calls
/// [`Allocator::on_answer`] whatever the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllocatorDecision {
    Grant {
        pool: PoolKey,
        host: HostKey,
        node_id: String,
        dedicated: bool,
    },
    Revoke {
        node: NodeKey,
        option: DeallocationOption,
    },
    /// Replace a node whose host is not coming back.
    Replace {
        node: NodeKey,
    },
    /// Preempt a low-priority node.
    Preempt {
        node: NodeKey,
    },
    /// Put a node that has no host (it was preempted or deallocated) on this host.
    Return {
        node: NodeKey,
        host: HostKey,
    },
    Settle {
        pool: PoolKey,
        errors: Vec<ResizeError>,
    },
    /// Resize a pool that has one node per machine, after machines joined or left.
    Follow {
        pool: PoolKey,
    },
}

impl AllocatorDecision {
    /// The command that carries out this allocation.
    pub fn action(&self) -> Action {
        match self.clone() {
            AllocatorDecision::Grant { pool, host, node_id, dedicated } => {
                Action::NodeGrant { pool, host, node_id, dedicated }
            }
            AllocatorDecision::Revoke { node, option } => Action::NodeRevoke { node, option },
            AllocatorDecision::Replace { node } => Action::NodeGone { node },
            AllocatorDecision::Preempt { node } => Action::NodePreempt { node },
            AllocatorDecision::Return { node, host } => Action::NodeReturn { node, host },
            AllocatorDecision::Settle { pool, errors } => Action::PoolSettled { pool, errors },
            AllocatorDecision::Follow { pool } => Action::PoolMachines { pool },
        }
    }
}

#[derive(Debug, Default)]
pub struct Allocator {
    pub catalogue: Catalogue,
    granting: BTreeMap<(PoolKey, HostKey, bool), u32>,
    revoking: BTreeSet<NodeKey>,
    settling: BTreeSet<PoolKey>,
    /// Measured again at the start of each run.
    quota_room: QuotaRoom,
}

/// A host's unallocated cores and memory; negative if the host is overcommitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FreeCapacity {
    cores: i64,
    memory_mib: i64,
}

impl FreeCapacity {
    fn of_empty_host(host: &HostRecord) -> FreeCapacity {
        let memory_mib = i64::try_from(host.capacity.memory_mib).unwrap_or(i64::MAX);
        FreeCapacity { cores: host.capacity.cores.into(), memory_mib }
    }

    fn unused(self) -> Resources {
        let cores = u32::try_from(self.cores).unwrap_or(0);
        let memory_mib = u64::try_from(self.memory_mib).unwrap_or(0);
        Resources { cores, memory_mib, gpus: 0 }
    }

    fn fits(self, size: NodeSize) -> bool {
        let unused = self.unused();
        unused.cores >= size.cores && unused.memory_mib >= size.memory_mib
    }

    fn release(&mut self, size: NodeSize) {
        self.cores = self.cores.saturating_add(size.cores.into());
        self.memory_mib = self.memory_mib.saturating_add_unsigned(size.memory_mib);
    }

    fn take(&mut self, size: NodeSize) {
        self.cores = self.cores.saturating_sub(size.cores.into());
        self.memory_mib = self.memory_mib.saturating_sub_unsigned(size.memory_mib);
    }
}

/// Returns the name of a pool's `number`th node: `tvm-<pool hash>_<number>-<utc compact>`. Pool
/// keys are never reused, so neither are names.
pub fn node_name(pool: &PoolRecord, number: u32, now: Timestamp) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&pool.account.0.to_be_bytes());
    hasher.update(&pool.key.0.to_be_bytes());
    hasher.update(pool.id.folded().as_bytes());
    let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
    let hash = u32::from_be_bytes([a, b, c, d]);

    let time = now.to_string();
    let seconds = time.split(['.', 'Z']).next().unwrap_or_default();
    let compact: String = seconds.chars().filter(|c| !matches!(c, '-' | ':')).collect();
    format!("tvm-{hash}_{number}-{}z", compact.to_ascii_lowercase())
}

/// Returns "dedicated" or "low priority", for messages.
fn kind_name(dedicated: bool) -> &'static str {
    if dedicated { "dedicated" } else { "low priority" }
}

fn target(pool: &PoolRecord, dedicated: bool) -> u32 {
    if dedicated { pool.spec.target_dedicated } else { pool.spec.target_low_priority }
}

/// Whether the host's worker serves the pool's account, and has the image that its nodes need.
fn supports_pool(cluster: &Cluster, host: HostKey, pool: &PoolRecord) -> bool {
    cluster.serves_pool(host, pool) && !cluster.lacks_image(host, pool.key)
}

fn explain_other_owners(cluster: &Cluster, pool: &PoolRecord) -> String {
    let remedy = cluster.remedy_for_account(pool.account);
    format!("the workers that have room run only the jobs of other owners; {remedy}")
}

fn explain_missing_image(cluster: &Cluster, pool: &PoolRecord) -> Option<String> {
    let system = cluster.unoffered_system(pool)?;
    Some(format!(
        "no worker offers the system `{system}`; start `lote up` or `lote worker` with \
         `--node-image '{system}=IMAGE'` (see `lote docs node-systems`)"
    ))
}

/// Returns each worker's free capacity for more nodes; zero if not even the smallest node fits.
/// Omits workers that accept no nodes now.
pub fn free_capacity_by_host(cluster: &Cluster) -> BTreeMap<HostKey, Resources> {
    let allocator = Allocator::default();
    let smallest = allocator.catalogue.size(FALLBACK_NAME);
    let usable = |free: FreeCapacity| {
        if free.fits(smallest) { free.unused() } else { Resources::default() }
    };

    allocator.free_capacity(cluster).into_iter().map(|(host, free)| (host, usable(free))).collect()
}

/// Returns the time at which the pool's resize times out, so that the caller can run the allocator
/// again then.
pub fn resize_deadline(pool: &PoolRecord) -> Option<Timestamp> {
    pool.spec.resize_timeout.as_limit_ms().map(|ms| pool.allocation_changed.plus_ms(ms))
}

/// Explains to the user why a growing pool gets no node; `None` if the pool is not growing or some
/// worker has room.
pub fn explain_no_capacity(cluster: &Cluster, pool: &PoolRecord) -> Option<String> {
    let allocator = Allocator::default();
    let size = allocator.size_of(cluster, pool);
    let node_count = u32::try_from(cluster.nodes_of(pool.key, None).count()).unwrap_or(u32::MAX);
    let is_growing = pool.state == PoolState::Active
        && pool.allocation == AllocationState::Resizing
        && node_count < pool.spec.target_dedicated.saturating_add(pool.spec.target_low_priority);
    if is_growing && let Some(reason) = allocator.explain_quota(cluster, pool) {
        return Some(reason);
    }
    if !is_growing || personal_machine::takes_first_node(cluster, pool).is_some() {
        return None;
    }
    if let Some(reason) = explain_missing_image(cluster, pool) {
        return Some(reason);
    }

    let mut with_room = allocator.free_capacity(cluster);
    with_room.retain(|_, free| free.fits(size));
    if with_room.keys().any(|host| supports_pool(cluster, *host, pool)) {
        return None;
    }
    if !with_room.is_empty() && !with_room.keys().any(|host| cluster.serves_pool(*host, pool)) {
        return Some(explain_other_owners(cluster, pool));
    }
    if !with_room.is_empty()
        && let Some(system) = pool.spec.required_system()
    {
        return Some(format!("the workers that have room offer no image for `{system}`"));
    }

    let node = format!("a {}-core node with {} of memory", size.cores, Mib(size.memory_mib));
    let is_large_enough = |host: &HostRecord| {
        host.state == HostState::Joined && FreeCapacity::of_empty_host(host).fits(size)
    };

    let mut hosts = cluster.hosts().filter(|host| cluster.is_ordinary_host(host.key));
    let remedy = personal_machine::remedy(cluster, size);
    Some(if hosts.any(is_large_enough) {
        format!(
            "no worker has room for {node}, because existing nodes (including those of other \
             accounts) use up the capacity{remedy}"
        )
    } else {
        format!("no worker is large enough for {node}{remedy}")
    })
}

/// Whether a new resize would give the pool a node that its last resize did not get. A pool does
/// not ask again by itself, unless it has a formula (`pools-and-nodes.md` §6.4).
pub fn can_resize_again(cluster: &Cluster, pool: &PoolRecord) -> bool {
    let has_formula =
        cluster.pool_scaling(pool.key).is_some_and(|scaling| scaling.settings.is_some());
    let counts = cluster.node_counts(pool.key);
    let has_given_up = pool.state == PoolState::Active
        && pool.allocation == AllocationState::Steady
        && [true, false].into_iter().any(|kind| counts.total(kind) < target(pool, kind));
    if !has_given_up || has_formula || pool.spec.follows_machines || !pool.spec.image_servable {
        return false;
    }

    let allocator = Allocator::default();
    if allocator.explain_quota(cluster, pool).is_some() {
        return false;
    }

    let size = allocator.size_of(cluster, pool);
    let mut hosts = allocator.free_capacity(cluster).into_iter();
    hosts.any(|(host, free)| free.fits(size) && supports_pool(cluster, host, pool))
        || personal_machine::takes_first_node(cluster, pool).is_some()
}

/// Sort key that decides which nodes a shrinking pool removes first.
type RemovalKey = (u8, bool, u32, Reverse<Timestamp>, Reverse<NodeKey>);

/// Returns the node's sort key for removal (spec §6.3): unusable nodes go first, then idle ones,
/// then the least loaded, and last nodes that run a job manager.
fn removal_key(cluster: &Cluster, node: &NodeRecord) -> RemovalKey {
    let rank = match node.state {
        NodeState::Preempted | NodeState::Deallocating | NodeState::Deallocated => 0,
        NodeState::Unusable => 1,
        NodeState::Unknown => 2,
        NodeState::StartTaskFailed => 3,
        NodeState::Creating
        | NodeState::Starting
        | NodeState::WaitingForStartTask
        | NodeState::Rebooting
        | NodeState::Reimaging => 4,
        NodeState::Offline => 5,
        NodeState::Idle => 6,
        NodeState::Running | NodeState::LeavingPool => 7,
    };

    let slots = cluster.node_load(node.key).slots();
    (rank, cluster.has_manager(node.key), slots, Reverse(node.allocated), Reverse(node.key))
}

/// The pool's nodes of one kind that are not leaving yet, in the order in which a shrinking pool
/// removes them.
pub fn removal_order<'a>(
    cluster: &'a Cluster,
    pool: &PoolRecord,
    dedicated: bool,
) -> Vec<&'a NodeRecord> {
    let stays = |node: &&NodeRecord| node.leaving.is_none() || cluster.has_transition(node.key);
    let of_kind = cluster.nodes_of(pool.key, None).filter(|node| node.dedicated == dedicated);
    let mut nodes: Vec<_> = of_kind.filter(stays).collect();

    // Remove duplicate nodes of a machine first. They arise while only one of a machine's two
    // workers has reported a new machine id.
    let needed =
        if pool.spec.follows_machines { cluster.hosts_for(pool.key) } else { BTreeSet::new() };
    nodes.sort_by_cached_key(|node| (needed.contains(&node.host), removal_key(cluster, node)));
    nodes
}

impl Allocator {
    pub fn new(catalogue: Catalogue) -> Allocator {
        Allocator { catalogue, ..Allocator::default() }
    }

    /// Marks a proposed allocation as no longer in flight, whether it succeeded or not.
    pub fn on_answer(&mut self, allocation: &AllocatorDecision) {
        match allocation {
            AllocatorDecision::Grant { pool, host, dedicated, .. } => {
                let key = (*pool, *host, *dedicated);
                if let Some(count) = self.granting.get_mut(&key) {
                    *count -= 1;
                    if *count == 0 {
                        self.granting.remove(&key);
                    }
                }
            }
            AllocatorDecision::Revoke { node, .. }
            | AllocatorDecision::Replace { node }
            | AllocatorDecision::Preempt { node }
            | AllocatorDecision::Return { node, .. } => {
                self.revoking.remove(node);
            }
            AllocatorDecision::Settle { pool, .. } | AllocatorDecision::Follow { pool } => {
                self.settling.remove(pool);
            }
        }
    }

    /// Returns the allocations to propose now: replacements for nodes of lost hosts if there are
    /// any, else resizes.
    pub fn plan(&mut self, now: Timestamp, cluster: &Cluster) -> Vec<AllocatorDecision> {
        self.quota_room = self.measure_quota_room(cluster);

        let replaced = self.replace(now, cluster);
        // Resize in a later run if nodes are being replaced: each replacement removes a node and
        // makes its pool grow again.
        if replaced.is_empty() { self.resize(now, cluster) } else { replaced }
    }

    /// Replaces nodes of permanently lost hosts, as far as other hosts have room. The other nodes
    /// stay unusable and still count towards their pool's size.
    fn replace(&mut self, now: Timestamp, cluster: &Cluster) -> Vec<AllocatorDecision> {
        let is_gone = |host: &&HostRecord| {
            host.state == HostState::Lost && host.changed.plus_ms(GONE_AFTER_MS) <= now
        };
        let gone: Vec<HostKey> = cluster.hosts().filter(is_gone).map(|host| host.key).collect();
        if gone.is_empty() {
            return Vec::new();
        }

        let mut free = self.free_capacity(cluster);
        let mut allocations = Vec::new();
        for node in gone.into_iter().flat_map(|host| cluster.nodes_on_host(host)) {
            let pool = cluster.pool(node.pool);
            let is_steady = |pool: &&PoolRecord| {
                pool.state == PoolState::Active && pool.allocation == AllocationState::Steady
            };
            let Some(pool) = pool.filter(is_steady).filter(|_| node.leaving.is_none()) else {
                continue;
            };
            if cluster.keeps_runs(node.key) || !self.quota_room.allows_replacement(pool.account) {
                continue;
            }

            let size = self.size_of(cluster, pool);
            let fitting = free
                .iter_mut()
                .find(|(host, free)| free.fits(size) && supports_pool(cluster, **host, pool));
            let Some((_, capacity)) = fitting else { continue };
            capacity.take(size);
            if allocations.len() < DECISIONS_MAX && self.revoking.insert(node.key) {
                allocations.push(AllocatorDecision::Replace { node: node.key });
            }
        }

        allocations
    }

    fn resize(&mut self, now: Timestamp, cluster: &Cluster) -> Vec<AllocatorDecision> {
        let mut allocations = Vec::new();
        self.follow_machines(cluster, &mut allocations);

        let mut pools: Vec<_> = cluster
            .all_pools()
            .filter(|pool| {
                pool.state == PoolState::Active && pool.allocation != AllocationState::Steady
            })
            .filter(|pool| !self.settling.contains(&pool.key))
            .collect();
        if pools.is_empty() && !node_preemption::may_have_waiting_nodes(cluster) {
            return allocations;
        }

        pools.sort_by_key(|pool| (pool.allocation_changed, pool.key));
        let mut free = self.free_capacity(cluster);
        // Serve dedicated nodes before low-priority nodes; within each kind, serve the oldest
        // request first.
        for dedicated in [true, false] {
            for pool in &pools {
                if pool.allocation == AllocationState::Resizing {
                    self.shrink(cluster, pool, dedicated, &mut allocations);
                    self.grow(now, cluster, pool, dedicated, &mut free, &mut allocations);
                }
            }
            for pool in &pools {
                self.grant_first_node(now, cluster, pool, dedicated, &mut free, &mut allocations);
            }
            if dedicated {
                self.preempt_for_dedicated(now, cluster, &pools, &mut free, &mut allocations);
                self.share(now, cluster, &pools, &mut allocations);
                self.return_waiting_nodes(cluster, &mut free, &mut allocations);
                self.return_first_nodes(cluster, &mut free, &mut allocations);
            }
        }

        for pool in &pools {
            self.settle(now, cluster, pool, &mut allocations);
        }
        allocations
    }

    /// Returns the capacity that joined hosts have left after their nodes and the grants in flight.
    fn free_capacity(&self, cluster: &Cluster) -> BTreeMap<HostKey, FreeCapacity> {
        let joined = cluster.hosts().filter(|host| host.state == HostState::Joined);
        let joined = joined
            .filter(|host| !cluster.is_draining(host.key) && cluster.is_ordinary_host(host.key));
        let mut free: BTreeMap<_, _> =
            joined.map(|host| (host.key, FreeCapacity::of_empty_host(host))).collect();

        let size_of = |pool: &PoolRecord| (pool.key, self.size_of(cluster, pool));
        let sizes: BTreeMap<PoolKey, NodeSize> = cluster.all_pools().map(size_of).collect();
        for node in cluster.all_nodes().filter(|node| !cluster.has_no_host(node.key)) {
            if let (Some(free), Some(size)) = (free.get_mut(&node.host), sizes.get(&node.pool)) {
                free.take(reserved_size(cluster, node.host, *size));
            }
        }

        for ((pool, host, _), count) in &self.granting {
            if let (Some(free), Some(size)) = (free.get_mut(host), sizes.get(pool)) {
                (0..*count).for_each(|_| free.take(reserved_size(cluster, *host, *size)));
            }
        }

        free
    }

    /// Returns two counts for a pool's dedicated or low-priority nodes: nodes that are not leaving,
    /// and proposed grants not yet answered.
    fn count_nodes(&self, cluster: &Cluster, pool: PoolKey, dedicated: bool) -> (u32, u32) {
        let total = cluster.node_counts(pool).total(dedicated);
        let staying = total.saturating_sub(cluster.nodes_leaving(pool, dedicated));
        let pool_range = (pool, HostKey(0), false)..=(pool, HostKey(u32::MAX), true);
        let granting =
            self.granting.range(pool_range).filter(|((_, _, kind), _)| *kind == dedicated);
        (staying, granting.map(|(_, count)| *count).sum())
    }

    /// Counts a pool's proposed node grants that are not yet answered, dedicated and low priority
    /// together.
    fn granting_to(&self, pool: PoolKey) -> u32 {
        let pool_range = (pool, HostKey(0), false)..=(pool, HostKey(u32::MAX), true);
        self.granting.range(pool_range).map(|(_, count)| *count).sum()
    }

    /// Decides on a new node, and counts it as in flight.
    fn grant_node(
        &mut self,
        now: Timestamp,
        pool: &PoolRecord,
        host: HostKey,
        dedicated: bool,
    ) -> AllocatorDecision {
        let number = pool.next_node_number.saturating_add(self.granting_to(pool.key));
        *self.granting.entry((pool.key, host, dedicated)).or_default() += 1;
        let node_id = node_name(pool, number, now);
        AllocatorDecision::Grant { pool: pool.key, host, node_id, dedicated }
    }

    fn grow(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pool: &PoolRecord,
        dedicated: bool,
        free: &mut BTreeMap<HostKey, FreeCapacity>,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        if !pool.spec.image_servable || resize_deadline(pool).is_some_and(|at| at <= now) {
            return;
        }

        let (staying, mut granting) = self.count_nodes(cluster, pool.key, dedicated);
        let missing = target(pool, dedicated).saturating_sub(staying.saturating_add(granting));
        if missing == 0 {
            return;
        }
        if cluster.is_per_machine_pool(pool.key) {
            return self.grow_on_machines(now, cluster, pool, missing, allocations);
        }

        let size = self.size_of(cluster, pool);
        let mut nodes_per_host: BTreeMap<HostKey, u32> = BTreeMap::new();
        for node in cluster.nodes_of(pool.key, None) {
            *nodes_per_host.entry(node.host).or_default() += 1;
        }
        for ((grant_pool, host, kind), count) in &self.granting {
            if *grant_pool == pool.key {
                *nodes_per_host.entry(*host).or_default() += count;
                granting += if *kind == dedicated { 0 } else { *count };
            }
        }

        // Spread nodes over hosts, but pack nodes that communicate with each other onto as few
        // hosts as possible.
        let rank = |host: HostKey, free: FreeCapacity, count: u32| {
            let count = i64::from(count);
            (
                cluster.lacks_preferred_system(host, pool),
                if pool.spec.inter_node_communication { -count } else { count },
                Reverse(free.cores),
                host,
            )
        };
        let fitting = free
            .iter()
            .filter(|(host, free)| free.fits(size) && supports_pool(cluster, **host, pool));
        let mut fitting: BTreeSet<_> = fitting
            .map(|(host, free)| rank(*host, *free, nodes_per_host.get(host).copied().unwrap_or(0)))
            .collect();

        for _ in 0..missing {
            if allocations.len() >= DECISIONS_MAX {
                return;
            }
            let Some((.., host)) = fitting.pop_first() else { return };
            if !self.quota_room.try_take(pool.account, size.cores) {
                return;
            }

            let count = nodes_per_host.entry(host).or_default();
            *count += 1;
            if let Some(free) = free.get_mut(&host) {
                free.take(size);
                if free.fits(size) {
                    fitting.insert(rank(host, *free, *count));
                }
            }

            *self.granting.entry((pool.key, host, dedicated)).or_default() += 1;
            let node_id = node_name(pool, pool.next_node_number.saturating_add(granting), now);
            granting += 1;
            allocations.push(AllocatorDecision::Grant { pool: pool.key, host, node_id, dedicated });
        }
    }

    fn shrink(
        &mut self,
        cluster: &Cluster,
        pool: &PoolRecord,
        dedicated: bool,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        let (staying, _) = self.count_nodes(cluster, pool.key, dedicated);
        let mut excess = staying.saturating_sub(target(pool, dedicated)) as usize;
        if excess == 0 {
            return;
        }

        let mut nodes = removal_order(cluster, pool, dedicated);
        excess -= excess.min(nodes.iter().filter(|node| self.revoking.contains(&node.key)).count());
        nodes.retain(|node| !self.revoking.contains(&node.key));

        for node in
            nodes.into_iter().take(excess.min(DECISIONS_MAX.saturating_sub(allocations.len())))
        {
            self.revoking.insert(node.key);
            allocations
                .push(AllocatorDecision::Revoke { node: node.key, option: pool.deallocation });
        }
    }

    /// Ends a resize that cannot continue: stopped, timed out, or impossible. The state machine
    /// itself ends a resize that reaches its target.
    fn settle(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        pool: &PoolRecord,
        allocations: &mut Vec<AllocatorDecision>,
    ) {
        let is_busy = [true, false].into_iter().any(|dedicated| {
            let (staying, granting) = self.count_nodes(cluster, pool.key, dedicated);
            let leaving = cluster.nodes_leaving(pool.key, dedicated);
            let shrinking =
                pool.allocation == AllocationState::Resizing && staying > target(pool, dedicated);
            leaving > 0 || granting > 0 || shrinking
        });
        if is_busy {
            return;
        }

        let mut errors = Vec::new();
        for dedicated in [true, false] {
            let (allocated, _) = self.count_nodes(cluster, pool.key, dedicated);
            let requested = target(pool, dedicated);
            if allocated == requested {
                continue;
            }

            let Some((code, reason)) = self.growth_obstacle(now, cluster, pool) else { return };
            let message = format!(
                "The pool did not get all of its {} nodes, because {reason}",
                kind_name(dedicated)
            );
            let value = |name: &str, value: String| (name.to_owned(), value);
            errors.push(ResizeError {
                code: code.to_owned(),
                message,
                values: vec![
                    value("Reason", reason),
                    value("Requested", requested.to_string()),
                    value("Allocated", allocated.to_string()),
                ],
            });
        }

        self.settling.insert(pool.key);
        allocations.push(AllocatorDecision::Settle { pool: pool.key, errors });
    }

    /// Returns why a pool below its target can get no more nodes; `None` if it still might.
    fn growth_obstacle(
        &self,
        now: Timestamp,
        cluster: &Cluster,
        pool: &PoolRecord,
    ) -> Option<(&'static str, String)> {
        if pool.allocation == AllocationState::Stopping {
            return Some(("ResizeStopped", "a user stopped the resize".to_owned()));
        }
        if !pool.spec.image_servable {
            return Some((
                "AllocationFailed",
                "the pool's image is for Windows, but this cluster's nodes only run Linux"
                    .to_owned(),
            ));
        }

        let size = self.size_of(cluster, pool);
        let takes_nodes =
            |host: &&HostRecord| pool.spec.follows_machines || cluster.is_ordinary_host(host.key);
        let mut hosts = cluster.present_hosts().filter(takes_nodes).peekable();
        // If no host has joined yet, that does not count as a lack of capacity.
        let has_hosts = hosts.peek().is_some();
        let could_take_node = |host: &HostRecord| {
            FreeCapacity::of_empty_host(host).fits(size)
                || personal_machine::owes_first_node(cluster, host, pool)
        };
        if has_hosts && !hosts.any(could_take_node) {
            let reason = format!(
                "no host has the {} cores and {} MiB of memory that the VM size {} needs{}",
                size.cores,
                size.memory_mib,
                pool.spec.vm_size,
                personal_machine::remedy(cluster, size)
            );
            return Some(("AllocationFailed", reason));
        }

        if let Some(reason) = self.quota_obstacle(now, cluster, pool) {
            return Some((QUOTA_REACHED, reason));
        }

        let is_timed_out = resize_deadline(pool).is_some_and(|at| at <= now);
        is_timed_out.then(|| {
            let is_served = |host: &HostRecord| cluster.serves_pool(host.key, pool);
            let reason = if has_hosts && !cluster.present_hosts().any(is_served) {
                explain_other_owners(cluster, pool)
            } else {
                explain_missing_image(cluster, pool).unwrap_or_else(|| {
                    "not enough capacity became free before the resize timed out".to_owned()
                })
            };
            ("AllocationTimedout", reason)
        })
    }
}

#[cfg(test)]
mod tests;
