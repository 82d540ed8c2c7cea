//! Preemption of low-priority nodes in favour of dedicated ones, and their return
//! (`pools-and-nodes.md` §10).
//!
//! The allocator chooses the nodes. A chosen node ends its tasks, which return to the queue without
//! counting as a requeue or retry, and its host wipes it. A node of the same name then replaces it
//! in the state *preempted*: it counts for its pool but has no host until the allocator finds one.
//! Deallocated nodes that are started again return in the same way.

use super::node_changes::NodeTransition;
use super::nodes::wants_revoke;
use crate::state::cluster::{Cluster, Event};
use crate::state::cursors::NodeWork;
use crate::state::index::Node;
use crate::state::records::HostState;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use lote_types::model::{DeallocationOption, HostKey, NodeKey, PoolState};

fn waits_for_host(node: &Node) -> bool {
    matches!(node.renewal, Some(NodeTransition::Preempted | NodeTransition::Allocating))
}

impl Cluster {
    /// Whether the node currently has no host, regardless of the host named in its record.
    pub fn has_no_host(&self, key: NodeKey) -> bool {
        self.nodes.get(key).is_some_and(Node::has_no_host)
    }

    /// Whether the node should get a host as soon as one has free capacity.
    pub fn waits_for_host(&self, key: NodeKey) -> bool {
        self.nodes.get(key).is_some_and(waits_for_host)
    }

    /// Whether the node is about to release its capacity on its host.
    pub fn frees_its_host(&self, key: NodeKey) -> bool {
        let goes = |node: &Node| {
            matches!(
                node.renewal,
                None | Some(NodeTransition::Preempting | NodeTransition::Deallocating)
            )
        };
        self.nodes.get(key).is_some_and(|node| goes(node) && wants_revoke(&node.record, node.load))
    }

    /// Starts to preempt a node. Returns `Fenced` (outdated) if the node is dedicated, leaving, or
    /// already in a transition.
    pub(in crate::state) fn preempt_node(&mut self, step: &mut Step, key: NodeKey) -> Reply {
        let fenced = || Refusal::new(RefusalCode::Fenced);
        let node = self.nodes.get_mut(key).ok_or_else(fenced)?;
        if node.record.dedicated || node.record.leaving.is_some() || node.renewal.is_some() {
            return Err(fenced());
        }

        node.record.leaving = Some(DeallocationOption::Requeue);
        self.set_renewal(step, key, NodeTransition::Preempting);
        // Treat the tasks as on an unusable node: no user asked for this, so it does not count as a
        // requeue.
        self.end_attempts_of(step, key, NodeWork::Unusable);
        Ok(Outcome::Done)
    }

    /// Places a waiting node on the host `to`. Returns `Fenced` (outdated) if the node no longer
    /// waits, its pool is being deleted, or the host is not joined or is draining.
    pub(in crate::state) fn return_node(
        &mut self,
        step: &mut Step,
        key: NodeKey,
        to: HostKey,
    ) -> Reply {
        let fenced = || Refusal::new(RefusalCode::Fenced);
        let is_draining = self.is_draining(to);
        let node =
            self.nodes.get_mut(key).filter(|node| waits_for_host(node)).ok_or_else(fenced)?;
        let pool = self.pools.get(&node.record.pool);
        let is_there =
            self.hosts.get(&to).is_some_and(|host| host.record.state == HostState::Joined);
        let is_active = pool.is_some_and(|pool| pool.record.state == PoolState::Active);
        if !is_there || !is_active || is_draining {
            return Err(fenced());
        }

        node.record.host = to;
        let was_deallocated = node.renewal == Some(NodeTransition::Allocating);
        if let Some(host) = self.hosts.get_mut(&to) {
            host.nodes.insert(key);
        }

        step.node_rows.insert(key);
        step.nodes.insert(key);
        if was_deallocated {
            self.set_renewal(step, key, NodeTransition::Starting)
        } else {
            self.forget_renewal(step, key)
        }
        step.event(Event::NodeGranted(key));
        Ok(Outcome::Done)
    }
}
