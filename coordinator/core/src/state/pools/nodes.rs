//! The node life cycle: creation on a host, status reports and removal
//! (`pools-and-nodes.md` §6.2, §7).

use super::node_changes::NodeTransition;
use crate::scheduling::Catalogue;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::long_operations::AttemptEndCause;
use crate::state::cluster::{Cluster, DepartedNode, LoadError, StateEvent};
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::CursorKey;
use crate::state::index::{IndexedNode, NodeLoad};
use crate::state::persistence::keys;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::records::{HostState, NodeRecord};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{
    AllocationState, DeallocationOption, HostKey, NodeError, NodeKey, NodeState, PoolKey,
    PoolState, SchedulingState, StartTaskInfo,
};
use lote_types::protocol::host::NodePhase;
use std::collections::VecDeque;

/// Maximum number of removed nodes whose names are remembered.
pub const DEPARTED_MAX: usize = 10_000;

/// A node as a dispatcher sees it.
#[derive(Debug, Clone, Copy)]
pub struct DispatchNode<'a> {
    pub record: &'a NodeRecord,
    pub load: NodeLoad,
    /// Whether the node accepts new tasks.
    pub accepts: bool,
    /// Whether the node still holds a subtask of a multi-node task.
    pub has_subtasks: bool,
}

/// Whether this deallocation option lets running tasks finish before the node is removed.
fn waits_for_tasks(option: DeallocationOption) -> bool {
    matches!(option, DeallocationOption::TaskCompletion | DeallocationOption::RetainedData)
}

pub(in crate::state) fn deallocation_precedence(option: DeallocationOption) -> u8 {
    match option {
        DeallocationOption::RetainedData => 0,
        DeallocationOption::TaskCompletion => 1,
        DeallocationOption::Requeue => 2,
        DeallocationOption::Terminate => 3,
    }
}

/// Computes the node state that the API shows.
pub(in crate::state) fn derive_state(node: &IndexedNode, host: HostState) -> NodeState {
    let transition = node.transition;
    let load = node.load;
    let node = &node.record;

    match transition {
        Some(NodeTransition::Preempting | NodeTransition::Preempted) => {
            return NodeState::Preempted;
        }
        Some(NodeTransition::Deallocated) => return NodeState::Deallocated,
        Some(NodeTransition::Allocating) => return NodeState::Starting,
        _ => {}
    }

    if wants_revoke(node, load) {
        match transition {
            Some(NodeTransition::Deallocating) => return NodeState::Deallocating,
            Some(NodeTransition::Rebooting { .. }) if host == HostState::Joined => {
                return NodeState::Rebooting;
            }
            Some(NodeTransition::Rebooting { .. }) => {}
            Some(_) => return NodeState::Reimaging,
            None => return NodeState::LeavingPool,
        }
    }

    match (host, node.phase) {
        (HostState::Lost, _) => NodeState::Unusable,
        (HostState::Unknown, _) => NodeState::Unknown,
        (HostState::Joined, None) if transition == Some(NodeTransition::Starting) => {
            NodeState::Starting
        }
        (HostState::Joined, None) if transition.is_some() => NodeState::Reimaging,
        (HostState::Joined, None) => NodeState::Creating,
        (HostState::Joined, Some(NodePhase::Starting)) => NodeState::Starting,
        (HostState::Joined, Some(NodePhase::WaitingForStartTask)) => NodeState::WaitingForStartTask,
        (HostState::Joined, Some(NodePhase::StartTaskFailed)) => NodeState::StartTaskFailed,
        (HostState::Joined, Some(NodePhase::Unusable)) => NodeState::Unusable,
        (HostState::Joined, Some(NodePhase::Ready)) if load.tasks() > 0 => NodeState::Running,
        (HostState::Joined, Some(NodePhase::Ready))
            if node.scheduling == SchedulingState::Disabled =>
        {
            NodeState::Offline
        }
        (HostState::Joined, Some(NodePhase::Ready)) => NodeState::Idle,
    }
}

/// Whether the host should give up the node now: the node is leaving and has no running tasks to
/// wait for.
pub(in crate::state) fn wants_revoke(node: &NodeRecord, load: NodeLoad) -> bool {
    node.leaving.is_some_and(|option| !waits_for_tasks(option) || load.tasks() == 0)
}

impl Cluster {
    /// Creates a node of a pool on a host. No-op if the pool already has enough nodes of that kind
    /// or the host is unavailable.
    pub(in crate::state) fn grant_node(
        &mut self,
        context: &mut ApplyContext,
        pool_key: PoolKey,
        host_key: HostKey,
        node_id: &str,
        dedicated: bool,
    ) -> Reply {
        let fenced = || Refusal::new(RefusalCode::Fenced);
        let takes_node = !self.is_draining(host_key)
            && self.takes_nodes_of(host_key, pool_key)
            && !self.lacks_image(host_key, pool_key);
        let slots = self.is_per_machine_pool(pool_key).then(|| self.slots_on(host_key));
        let host = self.hosts.get_mut(&host_key).ok_or_else(fenced)?;
        let pool = self.pools.get_mut(&pool_key).ok_or_else(fenced)?;

        let staying = pool.current(dedicated).saturating_sub(pool.leaving(dedicated));
        let may_grant = pool.record.state == PoolState::Active
            && pool.record.allocation == AllocationState::Resizing
            && staying < pool.target(dedicated)
            && host.record.state == HostState::Joined
            && takes_node
            && !pool.by_name.contains_key(node_id);
        if !may_grant {
            return Err(fenced());
        }

        self.meta.last_node = self.meta.last_node.next();
        let key = self.meta.last_node;
        let record = NodeRecord {
            key,
            account: pool.record.account,
            id: node_id.to_owned(),
            pool: pool_key,
            host: host_key,
            dedicated,
            slots: slots.unwrap_or(pool.record.spec.task_slots_per_node),
            state: NodeState::Creating,
            state_changed: context.now,
            phase: None,
            scheduling: SchedulingState::Enabled,
            leaving: None,
            allocated: context.now,
            booted: None,
            start_task: None,
            errors: Vec::new(),
            tasks_run: 0,
            tasks_succeeded: 0,
            recent: VecDeque::new(),
        };

        pool.record.next_node_number = pool.record.next_node_number.saturating_add(1);
        pool.store(context, PoolRowChange::Status);
        context.put(keys::node(record.account, key), &record);
        self.nodes.insert(key, IndexedNode::new(record));
        // Cannot fail: the host and the pool were found above.
        let _ = self.index_node(key);
        self.choose_system(context, key, None);
        self.record_start_packages(context, key);

        context.pools.insert(pool_key);
        context.event(StateEvent::NodeGranted(key));
        Ok(CommandOutcome::NodeGranted(key))
    }

    /// Enters a node into the indexes of its pool and host.
    pub(in crate::state) fn index_node(&mut self, key: NodeKey) -> Result<(), LoadError> {
        let missing = || LoadError::Inconsistent(format!("node {key} has no pool or no host"));
        let node = self.nodes.get(key).ok_or_else(missing)?;
        let has_host = !node.has_no_host();
        let is_leaving = node.is_leaving();
        let node = &node.record;

        if has_host {
            self.hosts.get_mut(&node.host).ok_or_else(missing)?.nodes.insert(key);
        }

        let pool = self.pools.get_mut(&node.pool).ok_or_else(missing)?;
        let slots = u32::from(node.slots.max(1));
        let millicores_per_slot = if pool.record.spec.follows_machines {
            1_000
        } else {
            Catalogue::common().size(&pool.record.spec.vm_size).cores.saturating_mul(1_000) / slots
        };

        pool.nodes.insert(key);
        pool.by_name.insert(node.id.clone(), key);
        pool.in_order.insert((node.allocated, node.id.clone()), key);
        pool.counts.adjust(node.dedicated, node.state, 1);
        pool.leaving[usize::from(!node.dedicated)] += u32::from(is_leaving);
        if let Some(node) = self.nodes.get_mut(key) {
            node.millicores_per_slot = millicores_per_slot;
        }
        Ok(())
    }

    pub(in crate::state) fn revoke_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        option: DeallocationOption,
    ) -> Reply {
        let node =
            self.nodes.get_mut(key).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
        let was_leaving = node.is_leaving();
        let is_weaker = node
            .record
            .leaving
            .is_some_and(|old| deallocation_precedence(old) >= deallocation_precedence(option));
        if was_leaving && is_weaker {
            return Ok(CommandOutcome::Done);
        }

        if !is_weaker {
            node.record.leaving = Some(option);
        }
        if !was_leaving && let Some(pool) = self.pools.get_mut(&node.record.pool) {
            pool.leaving[usize::from(!node.record.dedicated)] += 1;
        }

        context.node_rows.insert(key);
        context.nodes.insert(key);

        // Removal cancels a pending reimage. A node without a host is removed immediately.
        let has_no_host = self.has_no_host(key);
        self.clear_transition(context, key);
        self.end_node_attempts(
            context,
            key,
            if has_no_host { AttemptEndCause::Gone } else { AttemptEndCause::Leaving },
        );
        Ok(CommandOutcome::Done)
    }

    /// Cancels the removal of a node that still waits for its tasks (`stopresize`).
    pub(in crate::state) fn cancel_node_removal(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
    ) {
        let Some(node) = self.nodes.get_mut(key) else { return };
        if !node.is_leaving() || wants_revoke(&node.record, node.load) {
            return;
        }

        node.record.leaving = None;
        if let Some(pool) = self.pools.get_mut(&node.record.pool) {
            let leaving = &mut pool.leaving[usize::from(!node.record.dedicated)];
            *leaving = leaving.saturating_sub(1);
            context.freed.insert((key, node.record.pool));
        }

        self.drop_cursor(context, CursorKey::Node(key));
        context.node_rows.insert(key);
        context.nodes.insert(key);
    }

    /// Handles a node that its host has wiped, or whose host is gone for good. All attempts that it
    /// still held have ended.
    pub(in crate::state) fn node_gone(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
    ) -> Reply {
        let node = self.nodes.get(key).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
        let is_unexpected = match node.transition {
            None => node.record.leaving.is_none(),
            Some(NodeTransition::Rebooting { .. }) => true,
            Some(transition) => transition.has_no_host(),
        };
        if is_unexpected {
            self.refill_pool(context, node.record.pool);
        }

        self.end_node_attempts(context, key, AttemptEndCause::Gone);
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn remove_node(&mut self, context: &mut ApplyContext, key: NodeKey) {
        self.drop_cursor(context, CursorKey::Node(key));
        let Some(node) = self.nodes.remove(key) else { return };
        let record = node.record.clone();

        if let Some(host) = self.hosts.get_mut(&record.host) {
            host.nodes.remove(&key);
        }

        if let Some(pool) = self.pools.get_mut(&record.pool) {
            pool.nodes.remove(&key);
            pool.by_name.remove(&record.id);
            pool.in_order.remove(&(record.allocated, record.id.clone()));
            pool.counts.adjust(record.dedicated, record.state, -1);
            let leaving = &mut pool.leaving[usize::from(!record.dedicated)];
            *leaving = leaving.saturating_sub(u32::from(node.is_leaving()));

            let departed = DepartedNode { pool: pool.record.id.clone(), id: record.id };
            context.put(keys::departed_node(key), &departed);
            self.departed_nodes.insert(key, departed);
            if context.version >= since::HOST_HISTORIES {
                context.put(keys::departed_host(key), &record.host);
                self.departed_hosts.insert(key, record.host);
            }
        }

        if self.departed_nodes.len() > DEPARTED_MAX
            && let Some((oldest, _)) = self.departed_nodes.pop_first()
        {
            context.delete(keys::departed_node(oldest));
            if self.departed_hosts.remove(&oldest).is_some() {
                context.delete(keys::departed_host(oldest));
            }
        }

        if node.transition.is_some() {
            context.delete(keys::renewal(key));
        }
        if node.start_packages.is_some() {
            context.delete(keys::start_packages(key));
        }
        if node.system.is_some() {
            context.delete(keys::node_system(key));
        }
        context.delete(keys::node(record.account, key));

        context.node_rows.remove(&key);
        context.nodes.remove(&key);
        context.freed.remove(&(key, record.pool));
        context.pools.insert(record.pool);

        context.event(StateEvent::NodeRemoved { pool: record.pool, node: key });
        context.event(StateEvent::HostsChanged);

        self.replace_node(context, &node);
        self.on_node_removed(context, record.host);
        self.forget_host_if_gone(context, record.host);
    }

    pub(in crate::state) fn report_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        phase: NodePhase,
        start_task: Option<&StartTaskInfo>,
        errors: &[NodeError],
    ) -> Reply {
        let node =
            self.nodes.get_mut(key).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
        let became_ready = phase == NodePhase::Ready && node.record.phase != Some(NodePhase::Ready);
        let was_broken = is_broken(node.record.phase, &node.record.errors, context.version);
        let became_broken = is_broken(Some(phase), errors, context.version) && !was_broken;

        if node.record.phase.is_none() || phase == NodePhase::Starting {
            node.record.booted.get_or_insert(context.now);
        }
        node.record.phase = Some(phase);
        node.record.start_task = start_task.cloned();
        node.record.errors = errors.to_vec();
        let pool = node.record.pool;

        let is_returning =
            matches!(node.transition, Some(NodeTransition::Returning | NodeTransition::Starting));
        context.node_rows.insert(key);
        context.nodes.insert(key);

        if is_returning {
            self.clear_transition(context, key);
        }
        if became_ready {
            context.freed.insert((key, pool));
        }
        if became_broken {
            self.end_node_attempts(context, key, AttemptEndCause::Unusable);
        }
        Ok(CommandOutcome::Done)
    }

    /// Everything that a dispatcher needs about a node, in one lookup: a dispatcher checks
    /// thousands of nodes a second.
    pub fn dispatch_node(&self, key: NodeKey) -> Option<DispatchNode<'_>> {
        let node = self.nodes.get(key)?;
        let accepts = self.accepts_tasks(node);
        let has_subtasks = !node.subtasks.is_empty();
        Some(DispatchNode { record: &node.record, load: node.load, accepts, has_subtasks })
    }

    /// Whether new tasks may be given to the node.
    pub(in crate::state) fn accepts_tasks(&self, node: &IndexedNode) -> bool {
        matches!(node.record.state, NodeState::Idle | NodeState::Running)
            && node.record.leaving.is_none()
            && node.record.scheduling == SchedulingState::Enabled
            && !self.cursors.contains_key(&CursorKey::Node(node.record.key))
    }

    /// Recomputes the node state that the API shows, and continues a pending removal once no tasks
    /// delay it.
    pub(in crate::state) fn settle_node(&mut self, context: &mut ApplyContext, key: NodeKey) {
        let Some(node) = self.nodes.get_mut(key) else { return };
        let host =
            self.hosts.get(&node.record.host).map_or(HostState::Lost, |host| host.record.state);
        if host == HostState::Lost
            && matches!(node.transition, Some(NodeTransition::Rebooting { .. }))
        {
            // The node's attempts have ended; cancel the reboot and treat the node like any other
            // lost node.
            node.record.leaving = None;
            context.node_rows.insert(key);
            self.clear_transition(context, key);
        }

        let Some(node) = self.nodes.get(key) else { return };
        let state = derive_state(node, host);
        let has_cursor = self.cursors.contains_key(&CursorKey::Node(key));
        if wants_revoke(&node.record, node.load)
            && host == HostState::Lost
            && !has_cursor
            && !self.keeps_runs(key)
        {
            // Treat the node as wiped, because a lost host cannot confirm the wipe. The host learns
            // of the removal when it returns.
            self.end_node_attempts(context, key, AttemptEndCause::Gone);
            return;
        }

        let old_state = node.record.state;
        if state == old_state {
            return;
        }

        let Some(node) = self.nodes.get_mut(key) else { return };
        node.record.state = state;
        node.record.state_changed = context.now;
        context.node_rows.insert(key);

        let record = &node.record;
        let pool_key = record.pool;
        if let Some(pool) = self.pools.get_mut(&pool_key) {
            pool.counts.adjust(record.dedicated, old_state, -1);
            pool.counts.adjust(record.dedicated, state, 1);
        }

        match state {
            NodeState::LeavingPool
            | NodeState::Reimaging
            | NodeState::Rebooting
            | NodeState::Preempted
            | NodeState::Deallocating
                if wants_revoke(record, node.load) =>
            {
                context.event(StateEvent::NodeLeaving(key));
            }
            NodeState::Idle => {
                context.freed.insert((key, pool_key));
            }
            NodeState::Running if !matches!(old_state, NodeState::Idle) => {
                context.freed.insert((key, pool_key));
            }
            _ => {}
        }
    }
}

/// Whether the node has failed so that its attempts cannot finish. A full or faulty disk alone does
/// not count (`task-execution.md` §14).
pub(in crate::state) fn is_broken(
    phase: Option<NodePhase>,
    errors: &[NodeError],
    version: ClusterVersion,
) -> bool {
    let is_about_disk = |error: &NodeError| {
        error.code == NodeError::DISK_FULL
            || (error.code == NodeError::DISK_FAULT && version >= since::SURVIVING_DISK_FAULTS)
    };

    match phase {
        Some(NodePhase::Unusable) => errors.is_empty() || !errors.iter().all(is_about_disk),
        Some(NodePhase::StartTaskFailed) => true,
        _ => false,
    }
}
