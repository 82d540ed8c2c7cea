//! Tracks which other coordinators keep chunks, which only serve reads, and which may not leave
//! yet.
//!
//! A leaving coordinator still serves chunks, but does not count as a copy. New chunks and repairs
//! go to the coordinators that stay. It may leave once a pass of repair has found no chunk that
//! depends on it. [`LeavingCoordinators`] carries that result from [`super::maintenance`] to the
//! task that updates Raft's membership ([`crate::membership::members::CoordinatorRoster`]).

use lote_core::state::blobs::copies::{REDUNDANT_COPIES, default_copies};
use lote_core::state::{Cluster, ClusterVersion};
use lote_shared::network::PeerId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// All coordinators except this one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerCoordinators {
    pub staying: Vec<PeerId>,
    pub leaving: Vec<PeerId>,
    /// Whether this coordinator is leaving.
    pub own_leaves: bool,
    /// The hash of the set of coordinators that store chunks ([`holders_hash`]), if the cluster
    /// state is known.
    pub keepers: u64,
    /// `None` if the cluster state is not known.
    pub version: Option<ClusterVersion>,
}

/// A hash of the coordinators that keep chunks, and of how many copies each account wants; 0 if
/// there are no coordinators. The result of a pass of repair holds only while this hash is the
/// same. The hash is stored and sent to other builds, so its formula must not change.
pub fn holders_hash(cluster: &Cluster) -> u64 {
    let mut numbers: Vec<u64> = cluster.staying().filter_map(|record| record.member).collect();
    if numbers.is_empty() {
        return 0;
    }

    // Hashing member numbers is enough, because a number always identifies the same coordinator and
    // disk.
    numbers.sort_unstable();
    let mut hasher = blake3::Hasher::new();
    numbers.iter().for_each(|number| _ = hasher.update(&number.to_be_bytes()));

    let default = cluster.default_copies();
    if default != REDUNDANT_COPIES {
        hasher.update(&[default]);
    }
    let account_copies = cluster.accounts().map(|(account, _)| (account, cluster.copies(account)));
    for (account, copies) in account_copies.filter(|(_, copies)| *copies != default) {
        hasher.update(&account.0.to_be_bytes()).update(&[copies]);
    }

    hasher.finalize().as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Returns the other coordinators at the time of the call.
pub type PeerCoordinatorsFn = Arc<dyn Fn() -> PeerCoordinators + Send + Sync>;

impl PeerCoordinators {
    pub fn all(&self) -> Vec<PeerId> {
        self.staying.iter().chain(&self.leaving).copied().collect()
    }

    /// How many coordinators stay, including this one.
    pub(crate) fn staying_count(&self) -> usize {
        self.staying.len() + usize::from(!self.own_leaves)
    }

    /// The copies of an account that has not asked for a number.
    pub fn default_copies(&self) -> u8 {
        self.version
            .map_or(REDUNDANT_COPIES, |version| default_copies(self.staying_count(), version))
    }

    /// How many of an upload's `copies` belong on other coordinators.
    pub fn copies_elsewhere(&self, copies: u8) -> usize {
        let local_copies = usize::from(!self.own_leaves);
        self.staying.len().min(usize::from(copies).saturating_sub(local_copies))
    }
}

impl From<Vec<PeerId>> for PeerCoordinators {
    /// Builds a list in which no coordinator is leaving.
    fn from(staying: Vec<PeerId>) -> PeerCoordinators {
        PeerCoordinators { staying, ..PeerCoordinators::default() }
    }
}

/// How many chunks depended on each leaving coordinator in the last pass of repair. Clones share
/// the counts.
#[derive(Debug, Clone, Default)]
pub struct LeavingCoordinators(Arc<Mutex<BTreeMap<PeerId, u64>>>);

impl LeavingCoordinators {
    /// Records how many chunks depend on each leaving coordinator.
    pub fn set(&self, needed: BTreeMap<PeerId, u64>) {
        *self.0.lock() = needed;
    }

    /// Returns how many chunks still depend on the leaving coordinator `peer`; `None` if no repair
    /// pass has counted them yet.
    pub fn needed(&self, peer: PeerId) -> Option<u64> {
        self.0.lock().get(&peer).copied()
    }

    /// Whether a pass of repair has found that no chunk depends on any of these coordinators.
    pub fn may_all_leave(&self, leaving: &[PeerId]) -> bool {
        leaving.iter().all(|peer| self.needed(*peer) == Some(0))
    }
}
