//! The allow-list: the members, their roles, and their open inbound streams.
//!
//! Written by [`super::Network::set_allowed`], read by every connection before it hands out a
//! stream. Replacing the list acts at once: streams of a member that left, or whose role changed,
//! fail from that moment, whether or not the connection below them can still be closed cleanly.

use super::stream_protocols::{PeerRole, Protocol};
use libp2p::PeerId;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

/// The maximum number of streams to one peer that await its answer. Further calls to open a stream
/// wait.
const OPENING_MAX: usize = 32;

/// The current allow-list.
#[derive(Default)]
pub(super) struct AllowList {
    current: RwLock<BTreeMap<PeerId, Arc<AllowedPeer>>>,
    /// Former members. They may connect, and every stream that they open is answered with a notice
    /// that they were removed.
    removed: RwLock<BTreeMap<PeerId, Arc<AllowedPeer>>>,
    /// Tells the swarm's task to close connections of former members.
    pub(super) changed: Notify,
}

/// One period of a peer's membership, which ends when the peer leaves the list or changes its role.
pub(super) struct AllowedPeer {
    pub(super) role: PeerRole,
    /// The permits for this peer's inbound streams, indexed by [`Protocol::index`].
    slots: [Arc<Semaphore>; Protocol::ALL.len()],
    /// Bounds the streams to this peer that wait for its answer.
    opening: Semaphore,
    /// Fires when the membership ends; parent of the tokens of this peer's connections.
    ended: CancellationToken,
}

impl AllowedPeer {
    fn new(role: PeerRole) -> Self {
        let slots =
            Protocol::ALL.map(|protocol| Arc::new(Semaphore::new(protocol.streams_per_peer_max())));
        Self { role, slots, opening: Semaphore::new(OPENING_MAX), ended: CancellationToken::new() }
    }

    /// Takes a permit for one inbound stream; `None` if the peer is at its limit. Dropping the
    /// permit releases it.
    pub(super) fn take_slot(&self, protocol: Protocol) -> Option<OwnedSemaphorePermit> {
        self.slots[protocol.index()].clone().try_acquire_owned().ok()
    }

    /// Waits for a permit to open a stream to this peer. Never returns `None`, because the
    /// semaphore is never closed.
    pub(super) async fn acquire_open_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.opening.acquire().await.ok()
    }

    pub(super) fn ended(&self) -> &CancellationToken {
        &self.ended
    }
}

impl AllowList {
    pub(super) fn get(&self, peer: &PeerId) -> Option<Arc<AllowedPeer>> {
        self.current.read().get(peer).cloned()
    }

    pub(super) fn has_role(&self, peer: &PeerId, role: PeerRole) -> bool {
        self.get(peer).is_some_and(|member| member.role == role)
    }

    pub(super) fn get_removed(&self, peer: &PeerId) -> Option<Arc<AllowedPeer>> {
        self.removed.read().get(peer).cloned()
    }

    /// Replaces the list and returns the removed peers.
    pub(super) fn replace(&self, peers: BTreeMap<PeerId, PeerRole>) -> Vec<PeerId> {
        self.replace_in(&self.current, peers)
    }

    pub(super) fn replace_removed(&self, workers: impl Iterator<Item = PeerId>) {
        self.replace_in(&self.removed, workers.map(|peer| (peer, PeerRole::Worker)).collect());
    }

    fn replace_in(
        &self,
        list: &RwLock<BTreeMap<PeerId, Arc<AllowedPeer>>>,
        peers: BTreeMap<PeerId, PeerRole>,
    ) -> Vec<PeerId> {
        let mut current = list.write();
        let mut previous = std::mem::take(&mut *current);
        for (peer, role) in peers {
            let member = match previous.remove(&peer) {
                Some(member) if member.role == role => member,
                Some(member) => {
                    member.ended.cancel();
                    Arc::new(AllowedPeer::new(role))
                }
                None => Arc::new(AllowedPeer::new(role)),
            };
            current.insert(peer, member);
        }
        drop(current);

        for member in previous.values() {
            member.ended.cancel();
        }
        self.changed.notify_one();
        previous.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaving_and_changing_role_end_the_old_stay() {
        let members = AllowList::default();
        let [a, b, c] = [(); 3].map(|()| PeerId::random());
        members
            .replace([(a, PeerRole::Worker), (b, PeerRole::Worker), (c, PeerRole::Worker)].into());
        let [old_a, old_b, old_c] = [a, b, c].map(|peer| members.get(&peer).unwrap());

        let left = members.replace([(a, PeerRole::Worker), (b, PeerRole::Coordinator)].into());

        assert_eq!(left, [c]);
        let has_ended = [old_a.clone(), old_b, old_c].map(|stay| stay.ended().is_cancelled());
        assert_eq!(has_ended, [false, true, true]);
        assert!(
            Arc::ptr_eq(&old_a, &members.get(&a).unwrap()),
            "an unchanged member keeps its counts"
        );
        assert_eq!(members.get(&b).unwrap().role, PeerRole::Coordinator);
        assert!(members.get(&c).is_none());
    }

    #[test]
    fn slots_are_counted_per_protocol_and_given_back() {
        let member = AllowedPeer::new(PeerRole::Worker);
        let held: Vec<_> = (0..4).map(|_| member.take_slot(Protocol::Session).unwrap()).collect();
        assert!(member.take_slot(Protocol::Session).is_none());
        assert!(member.take_slot(Protocol::Data).is_some());
        drop(held);
        assert!(member.take_slot(Protocol::Session).is_some());
    }
}
