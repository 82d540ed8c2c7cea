//! A model of the replicated log, and of the changes of its members. An ideal leader sends each
//! entry over the link of each machine, and commits it once a majority of the voters has it.

use super::machine::Machine;
use super::simulation::{Event, Simulation};
use crate::world::{TraceSource, peer};
use lote_coordinator::chunks::peer_coordinators::PeerCoordinators;
use lote_coordinator::replication::MemberId;
use lote_core::state::cluster_version;
use std::rc::Rc;

pub const SMALL_ENTRY_BYTES: u64 = 300;
/// The size of the largest entries, and of the largest request that carries entries.
pub const LARGE_ENTRY_BYTES: u64 = 250_000;
const REPLACEMENT_INTERVAL_MS: u64 = 500;

#[derive(Debug, Clone)]
pub struct Membership {
    pub staying: Vec<MemberId>,
    pub leaving: Option<MemberId>,
    /// A leaving coordinator votes until its successor has caught up.
    pub voters: Vec<MemberId>,
}

impl Membership {
    pub fn holders_hash(&self) -> u64 {
        self.staying.iter().map(|member| 1_u64 << member).sum()
    }

    pub fn holders(&self) -> impl Iterator<Item = MemberId> {
        self.staying.iter().copied().chain(self.leaving)
    }

    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

struct Entry {
    bytes: u64,
    /// The membership after this entry.
    membership: Rc<Membership>,
}

/// The first entry has the index 1, and every machine has it.
pub struct Log {
    entries: Vec<Entry>,
    pub committed: u64,
}

impl Log {
    pub fn new(membership: Membership) -> Log {
        let first = Entry { bytes: SMALL_ENTRY_BYTES, membership: Rc::new(membership) };
        Log { entries: vec![first], committed: 1 }
    }

    pub fn last_index(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn membership_at(&self, index: u64) -> Rc<Membership> {
        Rc::clone(&self.entries[index as usize - 1].membership)
    }

    pub fn newest_membership(&self) -> &Membership {
        &self.entries[self.entries.len() - 1].membership
    }

    /// The size of each entry after `index`.
    pub fn sizes_after(&self, index: u64) -> impl Iterator<Item = u64> {
        self.entries[index as usize..].iter().map(|entry| entry.bytes)
    }

    pub fn append(&mut self, bytes: u64) {
        let membership = self.membership_at(self.last_index());
        self.entries.push(Entry { bytes, membership });
    }

    fn change_membership(&mut self, membership: Membership) {
        self.entries.push(Entry { bytes: SMALL_ENTRY_BYTES, membership: Rc::new(membership) });
    }
}

impl Simulation {
    pub fn applied(&self, member: MemberId) -> u64 {
        self.machines[&member].received.min(self.log.committed)
    }

    /// The membership as far as this coordinator has applied the log.
    pub fn known_membership(&self, member: MemberId) -> Rc<Membership> {
        self.log.membership_at(self.applied(member))
    }

    pub fn known_peers(&self, member: MemberId) -> PeerCoordinators {
        let membership = self.known_membership(member);
        let is_other = |other: &MemberId| *other != member;
        PeerCoordinators {
            staying: membership.staying.iter().copied().filter(is_other).map(peer).collect(),
            leaving: membership.leaving.into_iter().filter(is_other).map(peer).collect(),
            own_leaves: membership.leaving == Some(member),
            keepers: membership.holders_hash(),
            version: Some(cluster_version::NEWEST),
        }
    }

    fn has_leader(&self) -> bool {
        let membership = self.log.newest_membership();
        let online = membership.voters.iter().filter(|voter| self.is_online(**voter));
        online.count() >= membership.majority()
    }

    pub fn reaches_leader(&self, member: MemberId) -> bool {
        self.is_online(member) && self.has_leader()
    }

    /// Whether a read that began when `read_index` was committed can be answered now.
    pub fn is_current(&self, member: MemberId, read_index: u64) -> bool {
        self.reaches_leader(member) && self.applied(member) >= read_index
    }

    /// Sends the next entries to every machine that lacks some, and has none on their way.
    pub fn send_entries(&mut self) {
        for member in self.online_members() {
            let machine = self.machines.get_mut(&member).expect("an online machine");
            if machine.is_receiving || machine.received == self.log.last_index() {
                continue;
            }

            let mut last_index = machine.received;
            let mut bytes = 0;
            for size in self.log.sizes_after(machine.received) {
                if bytes + size > LARGE_ENTRY_BYTES {
                    break;
                }
                last_index += 1;
                bytes += size;
            }

            machine.is_receiving = true;
            let delay_ms = machine.transfer_ms(bytes);
            self.schedule(delay_ms, Event::EntriesArrive { member, last_index });
        }
    }

    pub fn receive_entries(&mut self, member: MemberId, last_index: u64) {
        let Some(machine) = self.machines.get_mut(&member) else { return };
        machine.is_receiving = false;
        if machine.is_online() {
            machine.received = machine.received.max(last_index);
        }

        self.commit();
        self.send_entries();
    }

    pub fn commit(&mut self) {
        let membership = self.log.newest_membership();
        let received =
            |voter: &MemberId| self.machines.get(voter).map_or(0, |machine| machine.received);
        let mut positions: Vec<u64> = membership.voters.iter().map(received).collect();
        positions.sort_unstable();

        let on_majority = positions[positions.len() - membership.majority()];
        self.log.committed = self.log.committed.max(on_majority);
    }

    /// Adds a new coordinator, and lets `old` leave.
    pub fn begin_replacement(&mut self, old: MemberId) {
        let mut membership = self.log.newest_membership().clone();
        let new = membership.holders().max().unwrap_or(0) + 1;
        membership.staying.retain(|member| *member != old);
        membership.staying.push(new);
        membership.leaving = Some(old);
        self.log.change_membership(membership);

        self.machines.insert(new, Machine::new(None));
        self.start(new);
        self.schedule(REPLACEMENT_INTERVAL_MS, Event::AdvanceReplacement);
    }

    /// Gives the new coordinator the vote once it has caught up. Then removes the old one, once the
    /// leader's repair has found that no chunk depends on it.
    pub fn advance_replacement(&mut self) {
        let membership = self.log.newest_membership().clone();
        let Some(old) = membership.leaving else { return };
        self.schedule(REPLACEMENT_INTERVAL_MS, Event::AdvanceReplacement);

        let is_current = |member: &MemberId| self.is_current(*member, self.log.last_index());
        if membership.voters.contains(&old) {
            if membership.staying.last().is_some_and(is_current) {
                let voters = membership.staying.clone();
                self.log.change_membership(Membership { voters, ..membership });
                self.send_entries();
            }
            return;
        }

        let Some(leader) = membership.voters.iter().copied().find(is_current) else { return };
        if self.processes[&leader].leaving.may_all_leave(&[peer(old)]) {
            self.trace(TraceSource::Member(old), "has left", String::new);
            self.counts.members_replaced += 1;
            self.log.change_membership(Membership { leaving: None, ..membership });
            self.destroy(old);
            self.send_entries();
        }
    }
}
