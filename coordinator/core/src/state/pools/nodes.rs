//! The node life cycle: creation on a host, status reports and removal
//! (`pools-and-nodes.md` §6.2, §7).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::CursorKey;
use crate::state::events::StateEvent;
use crate::state::records::{HostState, NodeRecord};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::operations::cursors::AttemptEndCause;
use crate::state::subjects::pools::indexed_node::{IndexedNode, NodeLoad, NodeTransition};
use lote_types::model::{
    AllocationState, DeallocationOption, HostKey, NodeError, NodeKey, NodeState, PoolKey,
    PoolState, SchedulingState, StartTaskInfo,
};
use lote_types::protocol::host::NodePhase;
use std::collections::VecDeque;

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
        let host = self.hosts.get(&host_key).ok_or_else(fenced)?;
        let pool = self.pools.get(&pool_key).ok_or_else(fenced)?;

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

        let key = self.counters.issue_node();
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

        self.pools.grant_node(context, record, &mut self.hosts);
        self.choose_system(context, key, None);
        self.record_start_packages(context, key);

        context.pools.insert(pool_key);
        context.event(StateEvent::NodeGranted(key));
        Ok(CommandOutcome::NodeGranted(key))
    }

    pub(in crate::state) fn revoke_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        option: DeallocationOption,
    ) -> Reply {
        let node = self.pools.node(key).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
        let was_leaving = node.is_leaving();
        let is_weaker = node
            .record
            .leaving
            .is_some_and(|old| deallocation_precedence(old) >= deallocation_precedence(option));
        if was_leaving && is_weaker {
            return Ok(CommandOutcome::Done);
        }

        let leaving = if is_weaker { node.record.leaving } else { Some(option) };
        self.pools.change_node(context, key, |node| node.leaving = leaving);
        context.nodes.insert(key);

        // Removal cancels a pending reimage. A node without a host is removed immediately.
        let has_no_host = self.has_no_host(key);
        self.pools.clear_transition(context, key);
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
        let Some(node) = self.pools.node(key) else { return };
        if !node.is_leaving() || wants_revoke(&node.record, node.load) {
            return;
        }

        context.freed.insert((key, node.record.pool));
        self.pools.change_node(context, key, |node| node.leaving = None);
        self.operations.drop_cursor(context, CursorKey::Node(key));
        context.nodes.insert(key);
    }

    /// Handles a node that its host has wiped, or whose host is gone for good. All attempts that it
    /// still held have ended.
    pub(in crate::state) fn node_gone(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
    ) -> Reply {
        let node = self.pools.node(key).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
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
        self.operations.drop_cursor(context, CursorKey::Node(key));
        let Some(node) = self.pools.remove_node(context, key, &mut self.hosts) else { return };

        self.replace_node(context, &node);
        self.on_node_removed(context, node.record.host);
        self.forget_host_if_gone(context, node.record.host);
    }

    pub(in crate::state) fn report_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        phase: NodePhase,
        start_task: Option<&StartTaskInfo>,
        errors: &[NodeError],
    ) -> Reply {
        let node = self.pools.node(key).ok_or_else(|| Refusal::new(RefusalCode::NodeNotFound))?;
        let became_ready = phase == NodePhase::Ready && node.record.phase != Some(NodePhase::Ready);
        let was_broken = is_broken(node.record.phase, &node.record.errors, context.version);
        let became_broken = is_broken(Some(phase), errors, context.version) && !was_broken;

        let pool = node.record.pool;

        let is_returning =
            matches!(node.transition, Some(NodeTransition::Returning | NodeTransition::Starting));

        let now = context.now;
        self.pools.change_node(context, key, |node| {
            if node.phase.is_none() || phase == NodePhase::Starting {
                node.booted.get_or_insert(now);
            }
            node.phase = Some(phase);
            node.start_task = start_task.cloned();
            node.errors = errors.to_vec();
        });
        context.nodes.insert(key);

        if is_returning {
            self.pools.clear_transition(context, key);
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
        let node = self.pools.node(key)?;
        let accepts = self.accepts_tasks(node);
        let has_subtasks = !node.subtasks.is_empty();
        Some(DispatchNode { record: &node.record, load: node.load, accepts, has_subtasks })
    }

    /// Whether new tasks may be given to the node.
    pub(in crate::state) fn accepts_tasks(&self, node: &IndexedNode) -> bool {
        matches!(node.record.state, NodeState::Idle | NodeState::Running)
            && node.record.leaving.is_none()
            && node.record.scheduling == SchedulingState::Enabled
            && !self.operations.is_unfinished(CursorKey::Node(node.record.key))
    }

    /// Recomputes the node state that the API shows, and continues a pending removal once no tasks
    /// delay it.
    pub(in crate::state) fn settle_node(&mut self, context: &mut ApplyContext, key: NodeKey) {
        let Some(node) = self.pools.node(key) else { return };
        let host =
            self.hosts.get(&node.record.host).map_or(HostState::Lost, |host| host.record.state);
        if host == HostState::Lost
            && matches!(node.transition, Some(NodeTransition::Rebooting { .. }))
        {
            // The node's attempts have ended; cancel the reboot and treat the node like any other
            // lost node.
            self.pools.change_node(context, key, |node| node.leaving = None);
            self.pools.clear_transition(context, key);
        }

        let Some(node) = self.pools.node(key) else { return };
        let state = derive_state(node, host);
        let has_cursor = self.operations.is_unfinished(CursorKey::Node(key));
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

        let pool_key = node.record.pool;
        let is_revocable = wants_revoke(&node.record, node.load);
        let now = context.now;
        self.pools.change_node(context, key, |node| {
            node.state = state;
            node.state_changed = now;
        });

        match state {
            NodeState::LeavingPool
            | NodeState::Reimaging
            | NodeState::Rebooting
            | NodeState::Preempted
            | NodeState::Deallocating
                if is_revocable =>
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
