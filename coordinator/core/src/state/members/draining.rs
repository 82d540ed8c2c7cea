//! How a worker goes, so that nothing it runs is ever run twice at once.
//!
//! A host that is *draining* gets no node any more and is to give up those it has: their tasks are ended and go back to
//! the queue, as with any node that is taken away with `requeue` (`pools-and-nodes.md` §6.3), and the pools fill up
//! elsewhere. Each node that its host has wiped is its word that nothing runs there. After the last one the member is
//! gone, decided here and by nobody who would have to live so long. A host that does not answer gives its nodes up when
//! its lease is over, as any lost one.
//!
//! *Forced*, the member is gone and cut off at once. Its tasks wait for the end of the lease all the same: until then
//! they may still run there.
//!
//! In *maintenance* it gets no node either, but stays a member and keeps those it has: they are offline once their tasks have
//! ended, and take tasks again afterwards.

use super::refuse;
use crate::state::cluster::{Cluster, Event};
use crate::state::keys;
use crate::state::records::MemberRecord;
use crate::state::reply::{MembershipCode as Code, Outcome, Refusal, Reply};
use crate::state::step::Step;
use lote_types::model::{DeallocationOption, HostKey, MemberRole, Timestamp};
use serde::{Deserialize, Serialize};

/// What is to become of a host that gets no nodes. The first two were once a truth value, and are stored as it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Aim {
    Leaves,
    /// It is no member any more.
    IsOut,
    Stays,
}

/// A host that gets no nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct Draining {
    since: Timestamp,
    aim: Aim,
}

impl Cluster {
    /// Whether this host gets no nodes: it is on its way out, or in maintenance.
    pub fn is_draining(&self, host: HostKey) -> bool {
        self.membership.draining.contains_key(&host)
    }

    /// Whether it gets no nodes, but stays a member.
    pub fn is_in_maintenance(&self, host: HostKey) -> bool {
        self.membership.draining.get(&host).is_some_and(|draining| draining.aim == Aim::Stays)
    }

    /// The worker of that peer id.
    fn worker(&self, peer: &str) -> Result<&MemberRecord, Refusal> {
        let unknown = || refuse(Code::MemberNotFound, format!("no member has the peer id `{peer}`"));
        let member = self.member(peer).ok_or_else(unknown)?;
        if member.role != MemberRole::Worker {
            let detail =
                format!("`{}` is a coordinator; it carries no nodes that could be drained", member.name);
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }
        Ok(member)
    }

    /// Begins or ends maintenance. Its nodes stay, with the files of their tasks.
    pub(in crate::state) fn maintain_host(&mut self, step: &mut Step, peer: &str, begins: bool) -> Reply {
        let name = self.worker(peer)?.name.clone();
        let host = self.peers.get(peer).and_then(|key| Some((*key, self.hosts.get(key)?.nodes.clone())));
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
            // One that leaves, or is as it should be, is left alone.
            let _ = match begins {
                true => self.disable_scheduling(step, node, DeallocationOption::TaskCompletion),
                false => self.enable_scheduling(step, node),
            };
        }
        Ok(Outcome::Done)
    }

    /// Takes all nodes from a host, whose pools fill up elsewhere.
    fn drain(&mut self, step: &mut Step, key: HostKey, aim: Aim) {
        let draining = Draining { since: step.now, aim };
        step.put(keys::draining(key), &draining);
        self.membership.draining.insert(key, draining);
        step.event(Event::HostsChanged);
        let Some(host) = self.hosts.get(&key) else { return };
        let (peer, nodes) = (host.record.peer.clone(), host.nodes.clone());
        if aim == Aim::IsOut {
            self.forget_member(step, &peer);
        }
        for node in nodes {
            if let Some(pool) = self.nodes.get(node).map(|node| node.record.pool) {
                self.refill_pool(step, pool);
            }
            // The node is there.
            let _ = self.revoke_node(step, node, DeallocationOption::Requeue);
        }
    }

    pub(in crate::state) fn drain_host(&mut self, step: &mut Step, peer: &str, forced: bool) -> Reply {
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

    /// A node of this host is gone: after its last one a host that is draining is no member any more.
    pub(in crate::state) fn after_node(&mut self, step: &mut Step, host: HostKey) {
        let Some(draining) = self.membership.draining.get(&host).copied().filter(|it| it.aim != Aim::Stays)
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
        // One that was forced out may have been admitted anew by now.
        if draining.aim != Aim::IsOut {
            self.drop_member(step, &peer);
        }
        step.event(Event::HostsChanged);
    }

    pub(in crate::state) fn forget_draining(&mut self, step: &mut Step, host: HostKey) {
        if self.membership.draining.remove(&host).is_some() {
            step.delete(keys::draining(host));
        }
    }
}
