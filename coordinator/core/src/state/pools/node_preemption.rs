//! Preemption of low-priority nodes in favour of dedicated ones, and their return
//! (`pools-and-nodes.md` §10).
//!
//! The allocator chooses the nodes. A chosen node ends its tasks, which return to the queue without
//! counting as a requeue or retry, and its host wipes it. A node of the same name then replaces it
//! in the state *preempted*: it counts for its pool but has no host until the allocator finds one.
//! Deallocated nodes that are started again return in the same way.

use super::nodes::wants_revoke;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::records::HostState;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::subjects::operations::cursors::AttemptEndCause;
use crate::state::subjects::pools::indexed_node::{IndexedNode, NodeTransition};
use lote_types::model::{DeallocationOption, HostKey, NodeKey, PoolState};

fn waits_for_host(node: &IndexedNode) -> bool {
    matches!(node.transition, Some(NodeTransition::Preempted | NodeTransition::Allocating))
}

impl Cluster {
    /// Whether the node currently has no host, regardless of the host named in its record.
    pub fn has_no_host(&self, key: NodeKey) -> bool {
        self.pools.node(key).is_some_and(IndexedNode::has_no_host)
    }

    /// Whether the node should get a host as soon as one has free capacity.
    pub fn waits_for_host(&self, key: NodeKey) -> bool {
        self.pools.node(key).is_some_and(waits_for_host)
    }

    /// Whether the node is about to release its capacity on its host.
    pub fn frees_its_host(&self, key: NodeKey) -> bool {
        let may_release_host = |node: &IndexedNode| {
            matches!(
                node.transition,
                None | Some(NodeTransition::Preempting | NodeTransition::Deallocating)
            )
        };
        self.pools
            .node(key)
            .is_some_and(|node| may_release_host(node) && wants_revoke(&node.record, node.load))
    }

    /// Starts to preempt a node. Returns `Fenced` (outdated) if the node is dedicated, leaving, or
    /// already in a transition.
    pub(in crate::state) fn preempt_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
    ) -> Reply {
        let fenced = || Refusal::new(RefusalCode::Fenced);
        let node = self.pools.node(key).ok_or_else(fenced)?;
        if node.record.dedicated || node.record.leaving.is_some() || node.transition.is_some() {
            return Err(fenced());
        }

        self.pools
            .change_node(context, key, |node| node.leaving = Some(DeallocationOption::Requeue));
        self.pools.set_transition(context, key, NodeTransition::Preempting);
        // Treat the tasks as on an unusable node: no user asked for this, so it does not count as a
        // requeue.
        self.end_node_attempts(context, key, AttemptEndCause::Unusable);
        Ok(CommandOutcome::Done)
    }

    /// Places a waiting node on a host. Returns `Fenced` (outdated) if the node no longer waits,
    /// its pool is being deleted, or the host is not joined, is draining or lacks the image.
    pub(in crate::state) fn return_node(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        host_key: HostKey,
    ) -> Reply {
        let fenced = || Refusal::new(RefusalCode::Fenced);
        let is_draining = self.is_draining(host_key);
        let is_unsuited = self.node(key).is_some_and(|node| {
            self.lacks_image(host_key, node.pool) || !self.serves_account(host_key, node.account)
        });
        let node = self.pools.node(key).filter(|node| waits_for_host(node)).ok_or_else(fenced)?;
        let pool = self.pools.get(&node.record.pool);
        let is_joined =
            self.hosts.get(&host_key).is_some_and(|host| host.record.state == HostState::Joined);
        let is_active = pool.is_some_and(|pool| pool.record.state == PoolState::Active);
        if !is_joined || !is_active || is_draining || is_unsuited {
            return Err(fenced());
        }

        let was_deallocated = node.transition == Some(NodeTransition::Allocating);
        self.pools.place_node(context, key, host_key, &mut self.hosts);
        if was_deallocated {
            self.pools.set_transition(context, key, NodeTransition::Starting)
        } else {
            self.pools.clear_transition(context, key)
        }
        self.choose_system(context, key, None);
        self.record_start_packages(context, key);
        context.event(StateEvent::NodeGranted(key));
        Ok(CommandOutcome::Done)
    }
}
