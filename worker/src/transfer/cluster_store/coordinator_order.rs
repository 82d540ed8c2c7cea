//! Chooses the order in which a worker asks the coordinators. Pure.
//!
//! A large blob goes to the coordinators that its name ranks first, and is read there, so that both
//! the disks and the links of all coordinators are used. Everything else begins at the leader.

use lote_shared::chunks::placement;
use lote_shared::network::PeerId;
use lote_types::protocol::swarm::SWARM_BYTES_MIN;
use std::collections::BTreeMap;

/// For how long a large blob avoids a coordinator that could not be reached.
const UNREACHABLE_MS: u64 = 2 * 60_000;
/// For how long a refusal is remembered. This is longer than the pause between two tries.
const BUSY_MS: u64 = 60_000;

/// What a worker has recently learnt about the coordinators. Times are of the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct CoordinatorOrder {
    /// Whether even large blobs begin at the leader.
    pub prefers_leader: bool,
    unreachable_until_ms: BTreeMap<PeerId, u64>,
    busy_until_ms: BTreeMap<PeerId, u64>,
}

impl CoordinatorOrder {
    pub fn note_unreachable(&mut self, now_ms: u64, peer: PeerId) {
        self.unreachable_until_ms.insert(peer, now_ms + UNREACHABLE_MS);
    }

    pub fn note_busy(&mut self, now_ms: u64, peer: PeerId) {
        self.busy_until_ms.insert(peer, now_ms + BUSY_MS);
    }

    /// Whether an upload should ask for room before it sends its bytes.
    pub fn was_refused_lately(&self, now_ms: u64) -> bool {
        self.busy_until_ms.values().any(|until_ms| now_ms < *until_ms)
    }

    /// Sorts `peers`, which begin with the leader, for the blob `container/name`.
    pub fn sort_for_blob(&self, now_ms: u64, peers: &mut [PeerId], blob: &str, length: u64) {
        if length >= SWARM_BYTES_MIN && !self.prefers_leader {
            placement::sort_for_blob(peers, blob);
            put_last(peers, &self.unreachable_until_ms, now_ms);
        }
    }

    /// Sorts `peers` for an upload whose size is not known in advance.
    pub fn sort_for_stream(&self, now_ms: u64, peers: &mut [PeerId]) {
        put_last(peers, &self.busy_until_ms, now_ms);
    }
}

fn put_last(peers: &mut [PeerId], until_ms: &BTreeMap<PeerId, u64>, now_ms: u64) {
    peers.sort_by_key(|peer| until_ms.get(peer).is_some_and(|until_ms| now_ms < *until_ms));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_blobs_leave_the_leader_and_they_avoid_a_silent_coordinator_for_a_while() {
        let mut ranked = [(); 3].map(|()| PeerId::random());
        placement::sort_for_blob(&mut ranked, "c/b");
        let [first, second, leader] = ranked;
        let sorted = |order: &CoordinatorOrder, now_ms, length| {
            let mut peers = [leader, second, first];
            order.sort_for_blob(now_ms, &mut peers, "c/b", length);
            peers
        };

        let mut order = CoordinatorOrder::default();
        assert_eq!(sorted(&order, 0, SWARM_BYTES_MIN - 1), [leader, second, first]);
        assert_eq!(sorted(&order, 0, SWARM_BYTES_MIN), ranked);

        order.note_unreachable(0, first);
        assert_eq!(sorted(&order, 1, SWARM_BYTES_MIN), [second, leader, first]);
        assert_eq!(sorted(&order, UNREACHABLE_MS, SWARM_BYTES_MIN), ranked);

        order.prefers_leader = true;
        assert_eq!(sorted(&order, 0, SWARM_BYTES_MIN), [leader, second, first]);
    }
}
