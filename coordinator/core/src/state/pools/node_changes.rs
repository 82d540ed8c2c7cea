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
use crate::state::cluster::Cluster;
use crate::state::command::{CursorKey, NodeChange};
use crate::state::events::StateEvent;
use crate::state::records::{HostState, NodeRecord};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::operations::cursors::AttemptEndCause;
use crate::state::subjects::pools::indexed_node::{IndexedNode, NodeTransition};
use lote_types::model::{
    DeallocationOption, NodeKey, NodeState, PoolId, PoolState, SchedulingState, Timestamp,
};
use lote_types::protocol::host::NodePhase;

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
        let node = self.pools.node(key).ok_or(RefusalCode::NodeNotFound)?;
        if node.is_leaving() {
            return Err(RefusalCode::OperationNotValidOnNode.into());
        }
        if node.record.scheduling == target {
            return Err(RefusalCode::NodeAlreadyInTargetSchedulingState.into());
        }

        self.pools.change_node(context, key, |node| node.scheduling = target);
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
        if self.operations.cursor(cursor_key).is_some_and(|cursor| cursor.is_unscheduling()) {
            self.operations.drop_cursor(context, cursor_key);
        }

        if let Some(node) = self.pools.node(key) {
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
        let node = self.pools.node(key).ok_or(RefusalCode::NodeNotFound)?;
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

        self.pools.change_node(context, key, |node| {
            node.leaving = Some(option);
            if !is_rebooting {
                // The old node's scheduling state does not carry over to its replacement.
                node.scheduling = SchedulingState::Enabled;
            }
        });

        if matches!(transition, NodeTransition::Rebooting { .. }) {
            self.record_start_packages(context, key);
        }
        self.pools.set_transition(context, key, transition);
        self.end_node_attempts(context, key, AttemptEndCause::Leaving);
        Ok(CommandOutcome::Done)
    }

    /// Starts a deallocated node: the allocator will look for a host for it.
    fn start_node(&mut self, context: &mut ApplyContext, key: NodeKey) -> Reply {
        let node = self.pools.node(key).ok_or(RefusalCode::NodeNotFound)?;
        if node.transition != Some(NodeTransition::Deallocated) {
            let reason = "only a node that was deallocated can be started";
            return Err(Refusal::new(RefusalCode::OperationNotValidOnNode).because(reason));
        }

        self.pools.set_transition(context, key, NodeTransition::Allocating);
        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::Done)
    }

    /// Handles a host's report that it has begun to reboot the node. `requested_at` identifies the
    /// reboot request.
    pub(in crate::state) fn node_rebooted(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        requested_at: Timestamp,
    ) -> Reply {
        let node = self.pools.node(key).ok_or(RefusalCode::NodeNotFound)?;
        if node.transition != Some(NodeTransition::Rebooting { asked: requested_at }) {
            return Ok(CommandOutcome::Done);
        }

        // Notify the pool, which may have been waiting for this node.
        context.event(StateEvent::PoolChanged(node.record.pool));

        let now = context.now;
        self.pools.change_node(context, key, |node| {
            node.phase = Some(NodePhase::Starting);
            node.leaving = None;
            node.booted = Some(now);
            node.start_task = None;
            node.errors.clear();
        });
        context.nodes.insert(key);

        self.pools.clear_transition(context, key);
        self.end_node_attempts(context, key, AttemptEndCause::Rebooted);
        Ok(CommandOutcome::Done)
    }

    /// Whether a reboot of the node is pending.
    pub fn is_rebooting(&self, key: NodeKey) -> bool {
        self.pools
            .node(key)
            .is_some_and(|node| matches!(node.transition, Some(NodeTransition::Rebooting { .. })))
    }

    /// The order to send to the node's host, once the node has no tasks left to wait for.
    pub fn node_order(&self, key: NodeKey) -> Option<NodeOrder> {
        let node = self.pools.node(key).filter(|node| wants_revoke(&node.record, node.load))?;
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

        let key = self.counters.issue_node();
        let stays_disabled = self.version() >= since::HOST_MAINTENANCE
            && transition == NodeTransition::Returning
            && self.is_in_maintenance(host);
        let record = NodeRecord {
            key,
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

        self.pools.add_replacement(context, record, transition, &mut self.hosts);
        if transition == NodeTransition::Returning {
            self.choose_system(context, key, old.system.as_deref());
            self.record_start_packages(context, key);
            context.event(StateEvent::NodeGranted(key));
        }
    }

    /// Whether users may reimage nodes; operators always may.
    pub fn is_reimage_allowed(&self) -> bool {
        self.pools.is_reimage_allowed()
    }

    /// Whether a reimage, reboot, preemption or deallocation of the node is pending or in effect.
    pub fn has_transition(&self, key: NodeKey) -> bool {
        self.pools.node(key).is_some_and(|node| node.transition.is_some())
    }
}
