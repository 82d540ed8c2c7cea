//! Removes a worker from the cluster without ever running one of its tasks twice at the same time.
//!
//! A *draining* host gets no new nodes and gives up its current nodes. Their tasks are ended and
//! requeued, as for any node removed with `requeue` (`pools-and-nodes.md` §6.3), and the pools
//! refill on other hosts. By wiping a node, the host confirms that nothing runs there. After the
//! last node the state machine itself removes the member, so no caller has to stay alive until
//! then. A host that does not answer is treated like any lost host: it loses its nodes when its
//! lease expires, unless its tasks may still be writing in real folders.
//!
//! A *forced* removal disconnects the member at once. Its tasks still wait for the lease to expire,
//! as they may be running until then.
//!
//! A host in *maintenance* gets no new nodes either, but stays a member and keeps its nodes: they
//! are offline once their tasks have ended, and take tasks again afterwards.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::records::MemberRecord;
use crate::state::reply::{CommandOutcome, MembershipCode as Code, Refusal, Reply};
use crate::state::subjects::hosts::drains::DrainGoal;
use crate::state::subjects::members::refuse;
use lote_types::model::{DeallocationOption, HostKey, MemberRole};

impl Cluster {
    /// Whether this host gets no new nodes, because it is being removed or is in maintenance.
    pub fn is_draining(&self, host: HostKey) -> bool {
        self.hosts.drain_goal(host).is_some()
    }

    /// Whether the host gets no nodes, but stays a member.
    pub fn is_in_maintenance(&self, host: HostKey) -> bool {
        self.hosts.drain_goal(host) == Some(DrainGoal::Stays)
    }

    pub(in crate::state) fn leaves_on_return(&self, host: HostKey) -> bool {
        self.hosts.drain_goal(host) == Some(DrainGoal::LeavesOnReturn)
    }

    /// Has the nodes of delayed removals looked at again when the command ends. They are already
    /// leaving, so nothing else would notice that they need not wait any longer.
    pub(in crate::state) fn review_delayed_removals(&self, context: &mut ApplyContext) {
        let hosts = self.hosts.values().filter(|host| self.leaves_on_return(host.record.key));
        context.nodes.extend(hosts.flat_map(|host| &host.nodes).copied());
    }

    /// Looks up a worker by peer id.
    pub(super) fn find_worker(&self, peer: &str) -> Result<&MemberRecord, Refusal> {
        let unknown =
            || refuse(Code::MemberNotFound, format!("no member has the peer id `{peer}`"));
        let member = self.member(peer).ok_or_else(unknown)?;
        if member.role != MemberRole::Worker {
            let detail =
                StoredMessage::CoordinatorNotDrainable { name: &member.name }.text(self.version());
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }
        Ok(member)
    }

    /// Begins or ends maintenance. The host's nodes stay, with the files of their tasks.
    pub(in crate::state) fn set_maintenance(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        begins: bool,
    ) -> Reply {
        let name = self.find_worker(peer)?.name.clone();
        let host = self
            .hosts
            .key_of(peer)
            .and_then(|key| Some((key, self.hosts.get(&key)?.nodes.clone())));
        let not_joined = || refuse(Code::MemberNotFound, format!("`{name}` has not joined yet"));
        let (key, nodes) = host.ok_or_else(not_joined)?;

        if !begins {
            self.set_drain(context, key, None);
        }

        match (self.hosts.drain_goal(key), begins) {
            (Some(DrainGoal::Leaves | DrainGoal::LeavesOnReturn | DrainGoal::IsOut), _) => {
                return Err(refuse(Code::MemberLeaving, format!("`{name}` is being removed")));
            }
            (Some(DrainGoal::Stays), true) | (None, false) => return Ok(CommandOutcome::Done),
            (None, true) => self.hosts.begin_draining(context, key, DrainGoal::Stays),
            (Some(DrainGoal::Stays), false) => self.hosts.clear_draining(context, key),
        }

        context.event(StateEvent::HostsChanged);
        for node in nodes {
            // Ignore the refusal for a node that is leaving or is already in the requested state.
            let _ = if begins {
                self.disable_scheduling(context, node, DeallocationOption::TaskCompletion)
            } else {
                self.enable_scheduling(context, node)
            };
        }

        Ok(CommandOutcome::Done)
    }

    /// Removes all nodes from a host. Their pools create replacements on other hosts.
    fn drain_nodes(&mut self, context: &mut ApplyContext, key: HostKey, goal: DrainGoal) {
        self.hosts.take_reboot(context, key);
        self.clear_hook_faults(context, key);
        self.review_delayed_removals(context);

        self.hosts.begin_draining(context, key, goal);
        context.event(StateEvent::HostsChanged);

        let Some(host) = self.hosts.get(&key) else { return };
        let peer = host.record.peer.clone();
        let nodes = host.nodes.clone();
        if goal == DrainGoal::IsOut {
            self.members.remove(context, &peer, &mut self.hosts);
        }

        for node in nodes {
            if let Some(pool) = self.pools.node(node).map(|node| node.record.pool) {
                self.refill_pool(context, pool);
            }
            // Cannot fail: the node exists.
            let _ = self.revoke_node(context, node, DeallocationOption::Requeue);
        }
    }

    pub(in crate::state) fn drain_host(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        forced: bool,
    ) -> Reply {
        self.find_worker(peer)?;
        let host = self.hosts.key_of(peer).and_then(|key| Some((key, self.hosts.get(&key)?)));
        let nodes: Vec<_> = host.iter().flat_map(|(_, host)| host.nodes.iter().copied()).collect();
        let Some((key, _)) = host.filter(|_| !nodes.is_empty()) else {
            self.drop_member(context, peer);
            return Ok(CommandOutcome::Done);
        };

        let goal = if forced { DrainGoal::IsOut } else { DrainGoal::Leaves };
        self.drain_nodes(context, key, goal);
        Ok(CommandOutcome::Done)
    }

    /// Called after a host's node was removed. Removes a draining host from the cluster once its
    /// last node is gone.
    pub(in crate::state) fn on_node_removed(&mut self, context: &mut ApplyContext, host: HostKey) {
        let Some(goal) = self.hosts.drain_goal(host).filter(|goal| *goal != DrainGoal::Stays)
        else {
            return;
        };
        let Some(record) =
            self.hosts.get(&host).filter(|host| host.nodes.is_empty()).map(|host| &host.record)
        else {
            return;
        };

        let peer = record.peer.clone();
        self.hosts.clear_draining(context, host);
        // Do not remove a force-removed worker a second time: it may have rejoined by now.
        if goal != DrainGoal::IsOut {
            self.drop_member(context, &peer);
        }
        context.event(StateEvent::HostsChanged);
    }
}
