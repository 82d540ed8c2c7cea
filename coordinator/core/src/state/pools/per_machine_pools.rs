//! Per-machine pools: pools that keep one node on every machine as machines join and leave
//! (`pools-and-nodes.md` §13).
//!
//! These nodes take no capacity from the nodes of other pools. Each has one slot per core of its
//! machine, and each task on it claims at least one core of the machine, so that several
//! per-machine pools never promise a core twice.

pub use super::rules::FIRST_POOL;
use crate::autoscale::Targets;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::command::Precondition;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::records::{HostRecord, HostState, NodeRecord, PoolRecord};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::operations::cursors::CursorOperation;
use lote_types::model::{
    AllocationState, DeallocationOption, HostKey, IfCutOff, Machine, NodeKey, PoolId, PoolKey,
    PoolState,
};
use std::collections::BTreeSet;

pub use lote_types::model::pools::pool::WHOLE_MACHINE;

/// Maximum slots per node in a per-machine pool.
pub const SLOTS_MAX: u16 = 256;

impl Cluster {
    /// Whether a pool has one node on each machine.
    pub fn is_per_machine_pool(&self, pool: PoolKey) -> bool {
        self.pools.get(&pool).is_some_and(|pool| pool.record.spec.follows_machines)
    }

    /// The hosts that should carry a node of a per-machine pool: one host per machine, preferring
    /// the host with the oldest node.
    pub fn hosts_for(&self, pool: PoolKey) -> BTreeSet<HostKey> {
        let stays = |node: &&NodeRecord| node.leaving.is_none() || self.has_transition(node.key);
        let by_age = || self.nodes_of(pool, None).filter(stays).map(|node| node.host);
        let current_hosts: BTreeSet<HostKey> = by_age().collect();
        let takes_nodes = |host: &&HostRecord| {
            host.state == HostState::Joined
                && !self.is_draining(host.key)
                && !current_hosts.contains(&host.key)
                && self.takes_nodes_of(host.key, pool)
        };

        let mut machines = BTreeSet::new();
        let mut is_first_on_machine = |host: &&HostRecord| {
            let machine = Machine::of(&host.capacity).map(|machine| machine.id);
            machines.insert(machine.unwrap_or_else(|| host.peer.clone()))
        };

        let current_hosts = by_age().filter_map(|host| self.host(host));
        current_hosts
            .chain(self.hosts().filter(takes_nodes))
            .filter(&mut is_first_on_machine)
            .map(|host| host.key)
            .collect()
    }

    /// The number of nodes that a per-machine pool should have.
    pub(crate) fn target_node_count(&self, pool: PoolKey) -> u32 {
        u32::try_from(self.hosts_for(pool).len()).unwrap_or(u32::MAX)
    }

    /// Whether a per-machine pool needs a resize: machines were added or removed, or its last
    /// resize ended below the target.
    pub(crate) fn needs_per_machine_resize(&self, key: PoolKey) -> bool {
        let Some(pool) = self.pools.get(&key) else { return false };
        let is_below_target = pool.record.allocation == AllocationState::Steady
            && pool.current(true) < pool.record.spec.target_dedicated;
        pool.record.state == PoolState::Active
            && pool.record.spec.follows_machines
            && (is_below_target || pool.record.spec.target_dedicated != self.target_node_count(key))
    }

    /// Resizes a per-machine pool to the number of machines. Refused as `Fenced` if it needs no
    /// resize.
    pub(in crate::state) fn resize_per_machine_pool(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
    ) -> Reply {
        if !self.needs_per_machine_resize(key) {
            return Err(RefusalCode::Fenced.into());
        }

        let targets = Targets { dedicated: self.target_node_count(key), low_priority: 0 };
        let was_steady =
            self.pool(key).ok_or(RefusalCode::Fenced)?.allocation == AllocationState::Steady;

        let version = self.next_version(context);
        self.pools.change(context, key, PoolRowChange::Status, |pool| {
            pool.begin_resize(version, targets, DeallocationOption::Requeue);
        });

        if !was_steady {
            // The new target may need nodes that are still draining: cancel their removal.
            self.start_pool_cursor(context, key, CursorOperation::PoolKeepNodes);
        }
        context.pools.insert(key);

        Ok(CommandOutcome::Done)
    }

    /// Turns a pool of one node into a per-machine pool. Refuses a pool that its owner has sized in
    /// another way.
    pub(in crate::state) fn convert_to_per_machine(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
    ) -> Reply {
        let pool = self.pool_to_change(context, id, &Precondition::default())?;
        let key = pool.record.key;
        let spec = &pool.record.spec;
        if spec.follows_machines {
            return Ok(CommandOutcome::Done);
        }

        let has_one_node = (spec.target_dedicated, spec.target_low_priority) == (1, 0);
        if !has_one_node || pool.scaling.is_enabled() || spec.inter_node_communication {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because(StoredMessage::PoolNotConvertible.text(context.version)));
        }

        let nodes: Vec<_> = pool.nodes.iter().copied().collect();
        let version = self.next_version(context);
        let convert = |pool: &mut PoolRecord| {
            let spec = pool.spec_mut();
            spec.follows_machines = true;
            WHOLE_MACHINE.clone_into(&mut spec.vm_size);
            spec.task_slots_per_node = SLOTS_MAX;
            spec.rules.if_cut_off.get_or_insert(IfCutOff::Run);
            pool.version = version;
        };

        let rows = PoolRowChange::Spec { has_packages: false };
        self.recount_claims(
            &nodes,
            |_, _| true,
            |cluster| cluster.pools.change(context, key, rows, convert),
        );
        context.dispatch.insert(key);
        Ok(CommandOutcome::Done)
    }

    /// Gives a node of a per-machine pool a slot for each core that its machine has gained. Slots
    /// never shrink: tasks may occupy them, and the tasks' claims already keep to the machine's
    /// cores.
    pub(super) fn grow_to_machine(&mut self, context: &mut ApplyContext, key: NodeKey) {
        let Some(node) = self.node(key).filter(|node| self.is_per_machine_pool(node.pool)) else {
            return;
        };
        // Only the allocator gives out cores under a quota.
        if self.core_quota(node.account).is_some() {
            return;
        }

        let slots = self.slots_on(node.host);
        if slots > node.slots && self.version() >= since::GROWING_NODES {
            context.freed.insert((key, node.pool));
            self.pools.change_node(context, key, |node| node.slots = slots);
        }
    }

    /// Number of slots (one per core) that a node gets on this host, in a pool with one node per
    /// machine.
    pub(crate) fn slots_on(&self, host: HostKey) -> u16 {
        let offered = || self.host(host).map_or(1, |host| host.capacity.cores);
        let cores = self.machine_of(host).map_or_else(offered, |(total, _)| total.cores);
        u16::try_from(cores).unwrap_or(SLOTS_MAX).clamp(1, SLOTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::invariants::InvariantChecker;
    use crate::state::testing::*;
    use lote_types::model::*;
    use lote_types::spec::PoolSpec;

    fn machines(w: &mut World, id: &str) -> PoolKey {
        let spec = Box::new(pool_spec(id, 0, SLOTS_MAX));
        w.ok(Action::PoolAdd { spec: Box::new(PoolSpec { follows_machines: true, ..*spec }) });
        w.pool_key(id)
    }

    #[test]
    fn it_follows_the_machines_and_is_sized_by_nothing_else() {
        let mut w = World::new();
        let host = w.host("a", 4);
        let pool = machines(&mut w, "main");
        assert_eq!(w.cluster.pool(pool).unwrap().spec.target_dedicated, 1);
        let node = w.grant(pool, host, true);
        w.ready(node);
        assert_eq!(w.node(node).slots, 4);
        assert!(!w.cluster.needs_per_machine_resize(pool));
        assert_eq!(code(w.act(Action::PoolMachines { pool })), RefusalCode::Fenced);
        w.host("b", 2);
        assert!(w.cluster.needs_per_machine_resize(pool));
        w.ok(Action::PoolMachines { pool });
        assert_eq!(w.cluster.pool(pool).unwrap().spec.target_dedicated, 2);
        let refused = w.resize("main", 5, DeallocationOption::Requeue);
        assert_eq!(code(refused), RefusalCode::OperationInvalidForCurrentState);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn a_node_grows_with_its_machine_unless_it_has_a_quota() {
        let mut w = World::new();
        let host = w.host("a", 2);
        let pool = machines(&mut w, "main");
        let node = w.grant(pool, host, true);
        w.ready(node);
        w.machine("a", Resources { cores: 12, memory_mib: 8_192, gpus: 0 });
        assert_eq!(w.node(node).slots, 12);
        assert_eq!(w.reload().digest(), w.cluster.digest());

        w.ok(Action::CoreQuotaSet { cores: Some(12) });
        w.machine("a", Resources { cores: 16, memory_mib: 8_192, gpus: 0 });
        assert_eq!(w.node(node).slots, 12);
    }

    #[test]
    fn a_pool_of_one_node_spreads_while_a_task_runs() {
        let mut w = World::new();
        let host = w.host("a", 4);
        w.machine("a", Resources { cores: 4, memory_mib: 8_192, gpus: 0 });
        w.ok(Action::PoolAdd { spec: Box::new(pool_spec("one", 1, 4)) });
        let pool = w.pool_key("one");
        let node = w.grant(pool, host, true);
        w.ready(node);
        w.job("j", "one");
        let task = w.task("j", "t");
        let attempt = w.run(node, task);
        let free_cores = |cluster: &Cluster| cluster.machine_of(host).unwrap().1.cores;
        let mut watch = InvariantChecker::every_step();
        for _ in 0..2 {
            w.ok(Action::PoolSpread { pool: pool_id("one") });
            assert_eq!((free_cores(&w.cluster), free_cores(&w.reload())), (3, 3));
            assert_eq!(w.reload().digest(), w.cluster.digest());
            watch.check(&w.cluster).unwrap();
        }
        w.exit(node, attempt, 0);
        assert_eq!(free_cores(&w.cluster), 4);
        w.host("b", 2);
        assert!(w.cluster.needs_per_machine_resize(pool));
        w.ok(Action::PoolAdd { spec: Box::new(pool_spec("two", 2, 4)) });
        let refused = w.act(Action::PoolSpread { pool: pool_id("two") });
        assert_eq!(code(refused), RefusalCode::OperationInvalidForCurrentState);
    }

    #[test]
    fn two_such_pools_promise_no_core_twice() {
        let mut w = World::new();
        let host = w.host("a", 4);
        w.machine("a", Resources { cores: 4, memory_mib: 8_192, gpus: 1 });
        let node = |w: &mut World, id: &str| {
            let pool = machines(w, id);
            let node = w.grant(pool, host, true);
            w.ready(node);
            node
        };
        let one = node(&mut w, "one");
        let other = node(&mut w, "other");
        w.job("j", "one");
        w.asking_job("k", "other", TaskResources::default());
        let first = w.tasks("j", 3);
        let second = w.tasks("k", 3);
        assert_eq!((w.assign(one, &first).len(), w.assign(other, &second).len()), (3, 1));
        let mut watch = InvariantChecker::every_step();
        watch.check(&w.cluster).unwrap();
        assert_eq!(
            w.cluster.explain_task(second[1]).unwrap().to_string(),
            "needs 1 core; no suitable machine has any free cores"
        );
        assert_eq!(
            w.cluster.grant_of(first[0], None),
            Default::default(),
            "a job that asks for no core is held to none"
        );
        assert_eq!(w.reload().machine_of(host), w.cluster.machine_of(host));
        let attempt = w.record(first[0]).attempt_ref();
        w.exit(one, attempt, 0);
        watch.check(&w.cluster).unwrap();
        assert_eq!(w.assign(other, &second[1..]).len(), 1);
        watch.check(&w.cluster).unwrap();
    }
}
