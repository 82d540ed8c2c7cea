//! The cluster's members and their addresses. The list serves the network's allow-list, hosts that
//! look for the leader, and coordinators that keep chunks for one another.
//!
//! Each change replaces the whole list, and every [`MemberDirectory`] sees the newest list.

use lote_shared::network::{Network, PeerId, PeerRole};
use lote_shared::protocol_io::members::{self, Member};
use std::sync::Arc;
use tokio::sync::watch;

/// The newest list of members; clone freely.
#[derive(Debug, Clone)]
pub struct MemberDirectory(watch::Receiver<Arc<Vec<Member>>>);

/// The handle that publishes a new member list.
#[derive(Debug)]
pub struct DirectoryPublisher(watch::Sender<Arc<Vec<Member>>>);

impl MemberDirectory {
    pub fn new(members: Vec<Member>) -> (DirectoryPublisher, MemberDirectory) {
        let (sender, receiver) = watch::channel(Arc::new(members));
        (DirectoryPublisher(sender), MemberDirectory(receiver))
    }

    pub fn members(&self) -> Arc<Vec<Member>> {
        self.0.borrow().clone()
    }

    pub fn coordinators(&self) -> Vec<Member> {
        let members = self.0.borrow();
        members.iter().filter(|member| member.role == PeerRole::Coordinator).cloned().collect()
    }

    /// All coordinators except `own`, in the order of the list.
    pub fn other_coordinators(&self, own: PeerId) -> Vec<PeerId> {
        let others = members::read(&self.coordinators());
        others.into_iter().map(|member| member.peer).filter(|peer| *peer != own).collect()
    }

    /// Waits for a list that this handle has not seen. Returns false if the publisher is gone.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }

    /// Returns the list, and marks it as seen.
    pub(crate) fn read_and_mark_seen(&mut self) -> Arc<Vec<Member>> {
        self.0.borrow_and_update().clone()
    }
}

impl DirectoryPublisher {
    pub fn publish(&self, members: Vec<Member>) {
        self.0.send_if_modified(|current| {
            let differs = **current != members;
            if differs {
                *current = Arc::new(members);
            }
            differs
        });
    }

    /// Wakes the readers although the list is unchanged.
    pub(crate) fn repeat(&self) {
        self.0.send_modify(|_| {});
    }
}

/// Keeps the network's allow-list and addresses in sync with the directory, until the publisher is
/// dropped.
pub(crate) async fn sync_network(network: Network, mut directory: MemberDirectory) {
    loop {
        apply(&network, &directory.read_and_mark_seen());
        if !directory.changed().await {
            // The publisher is gone, so the list is final.
            std::future::pending::<()>().await;
        }
    }
}

/// Sets the network's allow-list and addresses from `list`.
pub fn apply(network: &Network, list: &[Member]) {
    let peers = members::read(list).into_iter().filter(|member| member.peer != network.peer());
    let peers: Vec<_> = peers.collect();
    network.set_allowed(peers.iter().map(|member| (member.peer, member.role)).collect());
    for member in peers {
        for address in member.addresses {
            network.add_address(member.peer, address);
        }
    }
}
