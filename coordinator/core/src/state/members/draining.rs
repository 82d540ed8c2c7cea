//! Removes a worker from the cluster without ever running one of its tasks twice at the same time.
//!
//! A *draining* host gets no new nodes and gives up its current nodes. Their tasks are ended and
//! requeued, as for any node removed with `requeue` (`pools-and-nodes.md` §6.3), and the pools
//! refill on other hosts. By wiping a node, the host confirms that nothing runs there. After the
//! last node the state machine itself removes the member, so no caller has to stay alive until
//! then. A host that does not answer loses its nodes when its lease expires, like any lost host.
//!
//! A *forced* removal disconnects the member at once. Its tasks still wait for the lease to expire,
//! as they may be running until then.
//!
//! A host in *maintenance* gets no new nodes either, but stays a member and keeps its nodes: they
//! are offline once their tasks have ended, and take tasks again afterwards.

use super::refuse;
use crate::state::cluster::{Cluster, Event};
use crate::state::keys;
use crate::state::records::MemberRecord;
use crate::state::reply::{MembershipCode as Code, Outcome, Refusal, Reply};
use crate::state::step::Step;
use lote_types::model::{DeallocationOption, HostKey, MemberRole, Timestamp};
use serde::{Deserialize, Serialize};

/// Why a host gets no new nodes. The first two variants replaced a boolean and keep its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Aim {
    Leaves,
    /// The host is no longer a member.
    IsOut,
    Stays,
}

/// A host that gets no new nodes, because it is being removed or is in maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct Draining {
    since: Timestamp,
    aim: Aim,
}

impl Cluster {
    /// Whether this host gets no new nodes, because it is being removed or is in maintenance.
    pub fn is_draining(&self, host: HostKey) -> bool {
        self.membership.draining.contains_key(&host)
    }

    /// Whether the host gets no nodes, but stays a member.
    pub fn is_in_maintenance(&self, host: HostKey) -> bool {
        self.membership.draining.get(&host).is_some_and(|draining| draining.aim == Aim::Stays)
    }

    /// Looks up a worker by peer id.
    pub(super) fn worker(&self, peer: &str) -> Result<&MemberRecord, Refusal> {
        let unknown =
            || refuse(Code::MemberNotFound, format!("no member has the peer id `{peer}`"));
        let member = self.member(peer).ok_or_else(unknown)?;
        if member.role != MemberRole::Worker {
            let detail = format!(
                "`{}` is a coordinator; it carries no nodes that could be drained",
                member.name
            );
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }
        Ok(member)
    }

    /// Begins or ends maintenance. The host's nodes stay, with the files of their tasks.
    pub(in crate::state) fn maintain_host(
        &mut self,
        step: &mut Step,
        peer: &str,
        begins: bool,
    ) -> Reply {
        let name = self.worker(peer)?.name.clone();
        let host =
            self.peers.get(peer).and_then(|key| Some((*key, self.hosts.get(key)?.nodes.clone())));
        let never = || refuse(Code::MemberNotFound, format!("`{name}` has not joined yet"));
        let (key, nodes) = host.ok_or_else(never)?;

        if !begins {
            self.set_drain(step, key, None);
        }

        match (self.membership.draining.get(&key).map(|draining| draining.aim), begins) {
            (Some(Aim::Leaves | Aim::IsOut), _) => {
                return Err(refuse(Code::MemberLeaving, format!("`{name}` is being removed")));
            }
            (Some(Aim::Stays), true) | (None, false) => return Ok(Outcome::Done),
            (None, true) => {
                let draining = Draining { since: step.now, aim: Aim::Stays };
                step.put(keys::draining(key), &draining);
                self.membership.draining.insert(key, draining);
            }
            (Some(Aim::Stays), false) => self.forget_draining(step, key),
        }

        step.event(Event::HostsChanged);
        for node in nodes {
            // Ignore the refusal for a node that is leaving or is already in the requested state.
            let _ = if begins {
                self.disable_scheduling(step, node, DeallocationOption::TaskCompletion)
            } else {
                self.enable_scheduling(step, node)
            };
        }

        Ok(Outcome::Done)
    }

    /// Removes all nodes from a host. Their pools create replacements on other hosts.
    fn drain(&mut self, step: &mut Step, key: HostKey, aim: Aim) {
        self.take_reboot(step, key);
        self.forget_hook_faults(step, key);

        let draining = Draining { since: step.now, aim };
        step.put(keys::draining(key), &draining);
        self.membership.draining.insert(key, draining);
        step.event(Event::HostsChanged);

        let Some(host) = self.hosts.get(&key) else { return };
        let peer = host.record.peer.clone();
        let nodes = host.nodes.clone();
        if aim == Aim::IsOut {
            self.forget_member(step, &peer);
        }

        for node in nodes {
            if let Some(pool) = self.nodes.get(node).map(|node| node.record.pool) {
                self.refill_pool(step, pool);
            }
            // Cannot fail: the node exists.
            let _ = self.revoke_node(step, node, DeallocationOption::Requeue);
        }
    }

    pub(in crate::state) fn drain_host(
        &mut self,
        step: &mut Step,
        peer: &str,
        forced: bool,
    ) -> Reply {
        self.worker(peer)?;
        let host = self.peers.get(peer).and_then(|key| Some((*key, self.hosts.get(key)?)));
        let nodes: Vec<_> = host.iter().flat_map(|(_, host)| host.nodes.iter().copied()).collect();
        let Some((key, _)) = host.filter(|_| !nodes.is_empty()) else {
            self.drop_member(step, peer);
            return Ok(Outcome::Done);
        };

        let aim = if forced { Aim::IsOut } else { Aim::Leaves };
        self.drain(step, key, aim);
        Ok(Outcome::Done)
    }

    /// Called after a host's node was removed. Removes a draining host from the cluster once its
    /// last node is gone.
    pub(in crate::state) fn after_node(&mut self, step: &mut Step, host: HostKey) {
        let Some(draining) =
            self.membership.draining.get(&host).copied().filter(|it| it.aim != Aim::Stays)
        else {
            return;
        };
        let Some(record) =
            self.hosts.get(&host).filter(|host| host.nodes.is_empty()).map(|host| &host.record)
        else {
            return;
        };

        let peer = record.peer.clone();
        self.forget_draining(step, host);
        // Do not remove a force-removed worker a second time: it may have rejoined by now.
        if draining.aim != Aim::IsOut {
            self.drop_member(step, &peer);
        }
        step.event(Event::HostsChanged);
    }

    pub(in crate::state) fn forget_draining(&mut self, step: &mut Step, host: HostKey) {
        self.take_reboot(step, host);
        if self.membership.draining.remove(&host).is_some() {
            step.delete(keys::draining(host));
        }
    }
}
