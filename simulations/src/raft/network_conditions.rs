//! Network conditions between the members: delays, packet loss, low bandwidth, one-way cuts, and
//! frozen machines.

use crate::world::{Random, RandomStream, peer};
use lote_coordinator::replication::MemberId;
use lote_shared::network::PeerId;
use lote_shared::network::in_memory_network::LinkConditions;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

/// Delay before a lost packet is retransmitted.
const RETRANSMIT_DELAY_MS: u64 = 200;

/// The current network conditions. Clones share the same state.
#[derive(Clone)]
pub struct NetworkConditions(Arc<Mutex<NetworkConditionsState>>);

struct NetworkConditionsState {
    random: Random,
    delays: BTreeMap<(PeerId, PeerId), RandomStream>,
    /// Directions in which nothing gets through.
    cut: BTreeSet<(PeerId, PeerId)>,
    frozen: BTreeSet<PeerId>,
    /// The machine whose links are slow, and their bytes per second in each direction.
    throttled: Option<(PeerId, NonZeroU32)>,
    lost_per_million: u32,
    slow_ms: u64,
}

impl NetworkConditions {
    pub fn new(random: Random) -> NetworkConditions {
        let inner = NetworkConditionsState {
            random,
            delays: BTreeMap::new(),
            cut: BTreeSet::new(),
            frozen: BTreeSet::new(),
            throttled: None,
            lost_per_million: 0,
            slow_ms: 0,
        };
        NetworkConditions(Arc::new(Mutex::new(inner)))
    }

    pub fn cut(&self, from: MemberId, to: MemberId) {
        self.0.lock().cut.insert((peer(from), peer(to)));
    }

    pub fn freeze(&self, member: MemberId) {
        self.0.lock().frozen.insert(peer(member));
    }

    pub fn thaw(&self, member: MemberId) {
        self.0.lock().frozen.remove(&peer(member));
    }

    pub fn throttle(&self, member: MemberId, bytes_per_second: NonZeroU32) {
        self.0.lock().throttled = Some((peer(member), bytes_per_second));
    }

    /// Sets the packet loss rate and the maximum extra delay.
    pub fn degrade(&self, lost_per_million: u32, slow_ms: u64) {
        let mut inner = self.0.lock();
        (inner.lost_per_million, inner.slow_ms) = (lost_per_million, slow_ms);
    }

    /// Restores all links to normal.
    pub fn clear(&self) {
        self.degrade(0, 0);
        let mut inner = self.0.lock();
        inner.cut.clear();
        inner.throttled = None;
    }
}

impl LinkConditions for NetworkConditions {
    fn is_open(&self, from: PeerId, to: PeerId) -> bool {
        let inner = self.0.lock();
        !inner.cut.contains(&(from, to))
            && !inner.frozen.contains(&from)
            && !inner.frozen.contains(&to)
    }

    fn bytes_per_second(&self, from: PeerId, to: PeerId) -> Option<NonZeroU32> {
        let (throttled, rate) = self.0.lock().throttled?;
        (throttled == from || throttled == to).then_some(rate)
    }

    fn delay(&self, from: PeerId, to: PeerId) -> Duration {
        let mut inner = self.0.lock();
        let random = inner.random;
        let lost_per_million = inner.lost_per_million;
        let slow_ms = inner.slow_ms;

        let new_stream = || {
            let mut name = from.to_bytes();
            name.extend(to.to_bytes());
            let number = u64::from_le_bytes(
                *blake3::hash(&name).as_bytes().first_chunk().expect("32 bytes"),
            );
            random.stream("delay", &[number])
        };
        let stream = inner.delays.entry((from, to)).or_insert_with(new_stream);

        let mut delay_ms = stream.between(1, 3) + stream.below(slow_ms + 1);
        while stream.chance(lost_per_million) {
            delay_ms += RETRANSMIT_DELAY_MS;
        }
        Duration::from_millis(delay_ms)
    }
}
