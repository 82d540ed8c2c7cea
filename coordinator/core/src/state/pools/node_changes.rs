//! Operations on single nodes (`pools-and-nodes.md` §8): disable or enable scheduling, reimage,
//! reboot, deallocate and start.
//!
//! A reimage works like a removal: the node's tasks end as the option says, then its host wipes it
//! and reports that. A node with the same name and a new key then replaces it on the same host. So
//! no state of the old node, least of all files and preparations, is mistaken for that of the new
//! node, and hosts need not know about reimaging.
//!
//! A rebooted node keeps its identity and its files. When its tasks have ended, its host receives
//! the order, ends any remaining processes, takes the pool's current start task, and reports that
//! the reboot has begun.
//!
//! A deallocated node is wiped as for a reimage. Its replacement has no host until a user starts
//! it.

use super::nodes::{deallocation_precedence, wants_revoke};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::long_operations::AttemptEndCause;
use crate::state::cluster::{Cluster, StateEvent};
use crate::state::command::{CursorKey, NodeChange};
use crate::state::index::IndexedNode;
use crate::state::persistence::keys;
use crate::state::records::{HostState, NodeRecord};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{
    DeallocationOption, NodeKey, NodeState, PoolId, PoolState, SchedulingState, Timestamp,
};
use lote_types::protocol::host::NodePhase;
use serde::{Deserialize, Serialize};

/// A node's progress in a reimage, reboot, preemption or deallocation. Add new variants only at the
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) enum NodeTransition {
    /// Reimage requested: the node's tasks end, then its host wipes it.
    Wiping,
    /// The node replaces a reimaged node, and its host has not reported on it yet.
    Returning,
    /// Reboot requested: the node's tasks end, then its host reboots it. The request time `asked`
    /// identifies the request.
    Rebooting { asked: Timestamp },
    /// The node is being preempted to make room for a dedicated node: its tasks end, then its host
    /// wipes it.
    Preempting,
    /// The node was preempted and waits for a host.
    Preempted,
    /// Deallocation requested: the node's tasks end, then its host wipes it.
    Deallocating,
    /// The node is deallocated: it has no host until a user starts it.
    Deallocated,
    /// A user started the deallocated node, which now waits for a host.
    Allocating,
    /// The node has a host again, but the host has not reported on it yet.
    Starting,
}

impl NodeTransition {
    /// Whether the node has no host in this state. Its record may still name the previous host.
    pub fn has_no_host(self) -> bool {
        matches!(
            self,
            NodeTransition::Preempted | NodeTransition::Deallocated | NodeTransition::Allocating
        )
    }

    /// Precedence of this request. If a node that still waits for its tasks gets two requests, the
    /// higher value wins.
    fn precedence(self) -> u8 {
        match self {
            NodeTransition::Rebooting { .. } => 0,
            NodeTransition::Wiping => 1,
            _ => 2,
        }
    }
}

/// An order for a host about one of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeOrder {
    /// Wipe the node and report back.
    Revoke,
    /// Reboot the node and report back.
    Reboot { asked: Timestamp },
}

impl Cluster {
    pub(in crate::state) fn change_node(
        &mut self,
        context: &mut ApplyContext,
        pool: &PoolId,
        name: &str,
        change: NodeChange,
    ) -> Reply {
        let pool = self.pool_by_id(context.account, pool).ok_or(RefusalCode::PoolNotFound)?;
        let node = self.node_by_id(pool.key, name).ok_or(RefusalCode::NodeNotFound)?;
        if pool.state == PoolState::Deleting {
            return Err(RefusalCode::PoolBeingDeleted.into());
        }

        let key = node.key;
        match change {
            NodeChange::DisableScheduling(option) => self.disable_scheduling(context, key, option),
            NodeChange::EnableScheduling => self.enable_scheduling(context, key),
            NodeChange::Reimage(option) => {
                self.begin_transition(context, key, option, NodeTransition::Wiping)
            }
            NodeChange::Reboot(option) => self.begin_transition(
                context,
                key,
                option,
                NodeTransition::Rebooting { asked: context.now },
            ),
            NodeChange::Deallocate(option) => {
                self.begin_transition(context, key, option, NodeTransition::Deallocating)
            }
            NodeChange::Start => self.start_node(context, key),
        }
    }

    /// Sets a node's scheduling state. Refuses if the node is already in that state or is leaving
    /// its pool.
    fn set_scheduling(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        target: SchedulingState,
    ) -> Reply {
        let node = self.nodes.get_mut(key).ok_or(RefusalCode::NodeNotFound)?;
        if node.is_leaving() {
            return Err(RefusalCode::OperationNotValidOnNode.into());
        }
        if node.record.scheduling == target {
            return Err(RefusalCode::NodeAlreadyInTargetSchedulingState.into());
        }

        node.record.scheduling = target;
        context.node_rows.insert(key);
        context.nodes.insert(key);
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn disable_scheduling(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        option: DeallocationOption,
    ) -> Reply {
        self.set_scheduling(context, key, SchedulingState::Disabled)?;
        self.end_node_attempts(context, key, AttemptEndCause::Unscheduled(option));
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn enable_scheduling(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
    ) -> Reply {
        self.set_scheduling(context, key, SchedulingState::Enabled)?;

        // Cancel the background operation that ends the node's attempts. Attempts that it has not
        // reached keep running.
        let cursor_key = CursorKey::Node(key);
        if self.cursors.get(&cursor_key).is_some_and(|cursor| cursor.is_unscheduling()) {
            self.drop_cursor(context, cursor_key);
        }

        if let Some(node) = self.nodes.get(key) {
            context.freed.insert((key, node.record.pool));
        }
        Ok(CommandOutcome::Done)
    }

    fn begin_transition(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        mut option: DeallocationOption,
        mut transition: NodeTransition,
    ) -> Reply {
        let node = self.nodes.get_mut(key).ok_or(RefusalCode::NodeNotFound)?;
        let is_rebooting = matches!(transition, NodeTransition::Rebooting { .. });

        let waits_for_tasks = !wants_revoke(&node.record, node.load);
        match node.transition {
            None => {}
            // The node still waits for its tasks: the stronger of the two requests wins.
            Some(
                earlier @ (NodeTransition::Wiping
                | NodeTransition::Rebooting { .. }
                | NodeTransition::Deallocating),
            ) if waits_for_tasks => {
                if earlier.precedence() >= transition.precedence() {
                    transition = earlier;
                }
                option = node
                    .record
                    .leaving
                    .filter(|old| deallocation_precedence(*old) >= deallocation_precedence(option))
                    .unwrap_or(option);
            }
            Some(NodeTransition::Rebooting { .. }) => {
                return Err(RefusalCode::NodeBeingRebooted.into());
            }
            Some(NodeTransition::Allocating | NodeTransition::Starting) => {
                return Err(RefusalCode::NodeBeingStarted.into());
            }
            Some(
                NodeTransition::Preempting
                | NodeTransition::Preempted
                | NodeTransition::Deallocating
                | NodeTransition::Deallocated,
            ) => {
                return Err(RefusalCode::OperationNotValidOnNode.into());
            }
            Some(_) => return Err(RefusalCode::NodeBeingReimaged.into()),
        }

        let host = self.hosts.get(&node.record.host);
        let is_reachable = host.is_some_and(|host| host.record.state == HostState::Joined);
        let refusal = match node.record.state {
            _ if node.is_leaving() => Some(RefusalCode::OperationNotValidOnNode),
            NodeState::Idle
            | NodeState::Running
            | NodeState::Offline
            | NodeState::StartTaskFailed => None,
            NodeState::Unusable if is_reachable => None,
            NodeState::Unusable => Some(RefusalCode::NodeStateUnusable),
            NodeState::Creating => Some(RefusalCode::NodeBeingCreated),
            NodeState::Starting | NodeState::WaitingForStartTask => {
                Some(RefusalCode::NodeBeingStarted)
            }
            NodeState::Rebooting => Some(RefusalCode::NodeBeingRebooted),
            NodeState::Reimaging => Some(RefusalCode::NodeBeingReimaged),
            NodeState::Unknown
            | NodeState::LeavingPool
            | NodeState::Preempted
            | NodeState::Deallocating
            | NodeState::Deallocated => Some(RefusalCode::OperationNotValidOnNode),
        };
        if let Some(refusal) = refusal {
            return Err(refusal.into());
        }

        node.record.leaving = Some(option);
        if !is_rebooting {
            // The old node's scheduling state does not carry over to its replacement.
            node.record.scheduling = SchedulingState::Enabled;
        }

        self.set_transition(context, key, transition);
        self.end_node_attempts(context, key, AttemptEndCause::Leaving);
        Ok(CommandOutcome::Done)
    }

    /// Starts a deallocated node: the allocator will look for a host for it.
    fn start_node(&mut self, context: &mut ApplyContext, key: NodeKey) -> Reply {
        let node = self.nodes.get(key).ok_or(RefusalCode::NodeNotFound)?;
        if node.transition != Some(NodeTransition::Deallocated) {
            let reason = "only a node that was deallocated can be started";
            return Err(Refusal::new(RefusalCode::OperationNotValidOnNode).because(reason));
        }

        self.set_transition(context, key, NodeTransition::Allocating);
        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn set_transition(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        transition: NodeTransition,
    ) {
        if let Some(node) = self.nodes.get_mut(key) {
            node.transition = Some(transition);
        }
        if matches!(transition, NodeTransition::Rebooting { .. }) {
            self.record_start_packages(context, key);
        }

        context.put(keys::renewal(key), &transition);
        context.node_rows.insert(key);
        context.nodes.insert(key);
    }

    /// Handles a host's report that it has begun to reboot the node. `requested_at` identifies the
    /// reboot request.
    pub(in crate::state) fn node_rebooted(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        requested_at: Timestamp,
    ) -> Reply {
        let node = self.nodes.get_mut(key).ok_or(RefusalCode::NodeNotFound)?;
        if node.transition != Some(NodeTransition::Rebooting { asked: requested_at }) {
            return Ok(CommandOutcome::Done);
        }

        node.record = NodeRecord {
            phase: Some(NodePhase::Starting),
            leaving: None,
            booted: Some(context.now),
            start_task: None,
            errors: Vec::new(),
            ..node.record.clone()
        };

        // Notify the pool, which may have been waiting for this node.
        context.event(StateEvent::PoolChanged(node.record.pool));
        context.node_rows.insert(key);
        context.nodes.insert(key);

        self.clear_transition(context, key);
        self.end_node_attempts(context, key, AttemptEndCause::Rebooted);
        Ok(CommandOutcome::Done)
    }

    /// Whether a reboot of the node is pending.
    pub fn is_rebooting(&self, key: NodeKey) -> bool {
        self.nodes
            .get(key)
            .is_some_and(|node| matches!(node.transition, Some(NodeTransition::Rebooting { .. })))
    }

    /// The order to send to the node's host, once the node has no tasks left to wait for.
    pub fn node_order(&self, key: NodeKey) -> Option<NodeOrder> {
        let node = self.nodes.get(key).filter(|node| wants_revoke(&node.record, node.load))?;
        match node.transition {
            Some(NodeTransition::Rebooting { asked: requested_at }) => {
                Some(NodeOrder::Reboot { asked: requested_at })
            }
            _ => Some(NodeOrder::Revoke),
        }
    }

    /// Whether the host should be ordered to wipe this node.
    pub fn node_wants_revoke(&self, key: NodeKey) -> bool {
        self.node_order(key) == Some(NodeOrder::Revoke)
    }

    /// Clears a node's pending reimage, reboot or similar operation, because it has finished or the
    /// node will not return.
    pub(in crate::state) fn clear_transition(&mut self, context: &mut ApplyContext, key: NodeKey) {
        let transition = self.nodes.get_mut(key).and_then(|node| node.transition.take());
        if transition.is_some() {
            context.delete(keys::renewal(key));
        }
    }

    /// Creates the replacement for a wiped node, if it needs one. The replacement of a preempted
    /// node has no host, although its record names the old node's host.
    pub(in crate::state) fn replace_node(&mut self, context: &mut ApplyContext, old: &IndexedNode) {
        let (transition, state) = match old.transition {
            Some(NodeTransition::Wiping) => (NodeTransition::Returning, NodeState::Reimaging),
            Some(NodeTransition::Preempting) => (NodeTransition::Preempted, NodeState::Preempted),
            Some(NodeTransition::Deallocating) => {
                (NodeTransition::Deallocated, NodeState::Deallocated)
            }
            _ => return,
        };

        let host = old.record.host;
        let needs_replacement = (!self.is_draining(host) || self.is_in_maintenance(host))
            && self
                .pools
                .get(&old.record.pool)
                .is_some_and(|pool| pool.record.state == PoolState::Active);
        if !needs_replacement {
            return;
        }

        self.meta.last_node = self.meta.last_node.next();
        let stays_disabled = self.version() >= since::HOST_MAINTENANCE
            && transition == NodeTransition::Returning
            && self.is_in_maintenance(host);
        let record = NodeRecord {
            key: self.meta.last_node,
            scheduling: if stays_disabled {
                SchedulingState::Disabled
            } else {
                old.record.scheduling
            },
            state,
            state_changed: context.now,
            phase: None,
            leaving: None,
            booted: None,
            start_task: None,
            errors: Vec::new(),
            ..old.record.clone()
        };

        let key = record.key;
        self.nodes.insert(key, IndexedNode::new(record));
        self.set_transition(context, key, transition);
        // Cannot fail: the new node has the same host and pool as the old node.
        let _ = self.index_node(key);
        if transition == NodeTransition::Returning {
            self.choose_system(context, key, old.system.as_deref());
            self.record_start_packages(context, key);
            context.event(StateEvent::NodeGranted(key));
        }
    }

    pub(in crate::state) fn allow_reimage(
        &mut self,
        context: &mut ApplyContext,
        is_allowed: bool,
    ) -> Reply {
        self.reimage_allowed = is_allowed;
        context.put(keys::reimage_allowed(), &is_allowed);
        Ok(CommandOutcome::Done)
    }

    /// Whether users may reimage nodes; operators always may.
    pub fn is_reimage_allowed(&self) -> bool {
        self.reimage_allowed
    }

    /// Whether a reimage, reboot, preemption or deallocation of the node is pending or in effect.
    pub fn has_transition(&self, key: NodeKey) -> bool {
        self.nodes.get(key).is_some_and(|node| node.transition.is_some())
    }
}
