//! Chunks that are still being downloaded, whose first units (64 KiB parts) can already be
//! forwarded.
//!
//! The receiver registers a chunk here and adds each unit once it is verified, so that senders can
//! forward it. An interrupted chunk resumes from the next source, since every source has the same
//! bytes. A chunk is abandoned if it proves wrong or no download needs it any more; forwarding it
//! then fails.
//!
//! Each download lists the chunks that it will fetch as soon as it knows them, so that a peer is
//! not kept waiting for a chunk that will never come.
//!
//! The latest chunks stay in memory after they are stored, so that a peer or file writer just
//! behind need not read and verify them again.

use super::file_trailer::Seal;
use super::wire_unit::WireUnit;
use bytes::Bytes;
use lote_types::content::hash_tree::ChunkId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum number of unfinished chunks, each up to 1 MiB. Above it, the chunk with the smallest
/// id is evicted.
const PARTIAL_MAX: usize = 64;
/// The maximum number of finished chunks to keep in memory.
const FINISHED_MAX: usize = 8;

/// The units of one chunk that have arrived so far.
#[derive(Debug)]
pub struct PartialChunk {
    pub seal: Seal,
    received: Mutex<Vec<WireUnit>>,
    /// The number of units received; `None` once the chunk is abandoned.
    units: watch::Sender<Option<usize>>,
}

impl PartialChunk {
    fn new(seal: Seal) -> PartialChunk {
        PartialChunk { seal, received: Mutex::new(Vec::new()), units: watch::Sender::new(Some(0)) }
    }

    /// Watches the number of units received, which becomes `None` if the chunk is abandoned.
    pub fn watch(&self) -> watch::Receiver<Option<usize>> {
        self.units.subscribe()
    }

    /// Adds a verified unit. Duplicate and out-of-order units are ignored.
    pub(crate) fn push_unit(&self, index: usize, unit: WireUnit) {
        let mut received = self.received.lock();
        let is_next = *self.units.borrow() == Some(index);
        if is_next && unit.bytes.len() == self.seal.unit_range(index).len() {
            received.push(unit);
            self.units.send_replace(Some(index + 1));
        }
    }

    fn abandon(&self) {
        self.units.send_replace(None);
    }

    /// Returns a unit in the form in which it came, if it has arrived.
    pub fn wire_unit(&self, index: usize) -> Option<WireUnit> {
        self.received.lock().get(index).cloned()
    }

    /// Returns the bytes of all units, or `None` if some have not arrived yet.
    pub fn whole(&self) -> Option<Vec<Bytes>> {
        let received = self.received.lock();
        let is_complete = received.len() == self.seal.units.len();
        is_complete.then(|| received.iter().map(|unit| unit.bytes.clone()).collect())
    }
}

#[derive(Debug, Default)]
struct InFlightState {
    chunks: BTreeMap<ChunkId, Arc<PartialChunk>>,
    /// The latest chunks, which are already in the store.
    finished: VecDeque<(ChunkId, Arc<PartialChunk>)>,
    /// The chunks that each running transfer may deliver; `None` while it does not know them.
    transfers: BTreeMap<u64, Option<BTreeSet<ChunkId>>>,
    next_transfer: u64,
}

/// All chunks in transit. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct InFlightChunks {
    state: Arc<Mutex<InFlightState>>,
    changed: Arc<watch::Sender<u64>>,
}

/// While this guard exists, missing chunks may still arrive.
#[derive(Debug)]
pub struct TransferGuard {
    in_flight: InFlightChunks,
    number: u64,
}

impl TransferGuard {
    /// Declares that the transfer delivers no other chunks than these.
    pub fn expect_only(&self, ids: impl IntoIterator<Item = ChunkId>) {
        let ids = ids.into_iter().collect();
        self.in_flight.state.lock().transfers.insert(self.number, Some(ids));
        self.in_flight.notify();
    }

    /// Declares that the transfer may deliver any chunk, as it does at its start.
    pub(crate) fn expect_any(&self) {
        self.in_flight.state.lock().transfers.insert(self.number, None);
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let mut state = self.in_flight.state.lock();
        state.transfers.remove(&self.number);
        if state.transfers.is_empty() {
            std::mem::take(&mut state.chunks).values().for_each(|chunk| chunk.abandon());
            state.finished.clear();
        }

        drop(state);
        self.in_flight.notify();
    }
}

impl InFlightChunks {
    pub fn transfer(&self) -> TransferGuard {
        let mut state = self.state.lock();
        let number = state.next_transfer;
        state.next_transfer += 1;
        state.transfers.insert(number, None);
        TransferGuard { in_flight: self.clone(), number }
    }

    /// Whether a transfer is running.
    #[cfg(test)]
    fn is_expecting(&self) -> bool {
        !self.state.lock().transfers.is_empty()
    }

    /// Whether a running transfer lists this chunk, or does not know its chunks yet.
    pub(super) fn may_arrive(&self, id: ChunkId) -> bool {
        let state = self.state.lock();
        state.transfers.values().any(|listed| listed.as_ref().is_none_or(|ids| ids.contains(&id)))
    }

    /// Returns the received part of a chunk that is in transit or has just arrived.
    pub fn get(&self, id: ChunkId) -> Option<Arc<PartialChunk>> {
        let state = self.state.lock();
        let finished =
            || state.finished.iter().find(|(finished, _)| *finished == id).map(|(_, chunk)| chunk);
        state.chunks.get(&id).or_else(finished).cloned()
    }

    /// Starts or resumes a chunk. The caller must have verified a unit against `seal`, because only
    /// that reveals a wrong offset or length. An earlier entry with a different seal is replaced.
    pub fn begin(&self, id: ChunkId, seal: &Seal) -> Arc<PartialChunk> {
        let mut state = self.state.lock();
        if let Some(chunk) = state.chunks.get(&id)
            && chunk.seal == *seal
        {
            return Arc::clone(chunk);
        }

        let chunk = Arc::new(PartialChunk::new(seal.clone()));
        if let Some(replaced) = state.chunks.insert(id, Arc::clone(&chunk)) {
            replaced.abandon();
        }

        if state.chunks.len() > PARTIAL_MAX {
            let evicted = state.chunks.keys().copied().find(|evicted| *evicted != id);
            evicted
                .and_then(|evicted| state.chunks.remove(&evicted))
                .inspect(|chunk| chunk.abandon());
        }

        drop(state);
        self.notify();
        chunk
    }

    /// Records that the chunk is in the store.
    pub fn end(&self, id: ChunkId) {
        let mut state = self.state.lock();
        if let Some(chunk) = state.chunks.remove(&id)
            && !state.transfers.is_empty()
        {
            state.finished.push_back((id, chunk));
            if state.finished.len() > FINISHED_MAX {
                state.finished.pop_front();
            }
        }

        drop(state);
        self.notify();
    }

    /// Abandons a chunk that failed verification.
    pub fn give_up(&self, id: ChunkId, chunk: &Arc<PartialChunk>) {
        chunk.abandon();
        let mut state = self.state.lock();
        if state.chunks.get(&id).is_some_and(|current| Arc::ptr_eq(current, chunk)) {
            state.chunks.remove(&id);
        }

        drop(state);
        self.notify();
    }

    /// Notifies the receiver when a chunk begins or ends, and when a transfer lists its chunks or
    /// ends.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn notify(&self) {
        self.changed.send_modify(|version| *version = version.wrapping_add(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::content::hash_tree::{ChunkPosition, UNIT};

    fn sealed(byte: u8) -> (ChunkId, Seal, Vec<u8>) {
        let bytes = vec![byte; 2 * UNIT + 77];
        let (id, seal) = Seal::of(&bytes, ChunkPosition::Part { offset: 0 });
        (id, seal, bytes)
    }

    fn unit(bytes: &[u8]) -> WireUnit {
        WireUnit::plain(Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn the_last_that_came_are_kept_until_the_last_transfer_ends() {
        let arriving = InFlightChunks::default();
        let transfer = arriving.transfer();
        let came: Vec<_> = (0..=FINISHED_MAX).map(|byte| sealed(byte as u8)).collect();
        for (id, seal, bytes) in &came {
            let chunk = arriving.begin(*id, seal);
            assert!(chunk.whole().is_none());
            bytes
                .chunks(UNIT)
                .enumerate()
                .for_each(|(index, part)| chunk.push_unit(index, unit(part)));
            arriving.end(*id);
        }
        let (last, _, bytes) = &came[FINISHED_MAX];
        assert!(arriving.get(came[0].0).is_none(), "there are never more than the bound");
        assert_eq!(arriving.get(*last).unwrap().whole().unwrap().concat(), *bytes);
        drop(transfer);
        assert!(arriving.get(*last).is_none());
    }

    #[test]
    fn what_was_begun_goes_on_and_another_seal_takes_its_place() {
        let (id, seal, bytes) = sealed(1);
        let arriving = InFlightChunks::default();
        let _transfer = arriving.transfer();
        let wrong = arriving.begin(id, &Seal { length: seal.length - 1, ..seal.clone() });
        let right = arriving.begin(id, &seal);
        assert_eq!(*wrong.watch().borrow(), None, "whoever passes it on is told");
        right.push_unit(0, unit(&bytes[..UNIT]));
        right.push_unit(2, unit(&bytes[2 * UNIT..]));
        let again = arriving.begin(id, &seal);
        assert_eq!(*again.watch().borrow(), Some(1));
        assert_eq!(again.wire_unit(0), Some(unit(&bytes[..UNIT])));
        // The wrong chunk was already replaced, so abandoning it has no effect.
        arriving.give_up(id, &wrong);
        assert!(arriving.get(id).is_some());
        arriving.give_up(id, &right);
        assert!(arriving.get(id).is_none());
    }

    #[test]
    fn with_the_last_transfer_what_is_left_is_given_up() {
        let (id, seal, _) = sealed(1);
        let arriving = InFlightChunks::default();
        let transfers = [arriving.transfer(), arriving.transfer()];
        let chunk = arriving.begin(id, &seal);
        let [one, two] = transfers;
        drop(one);
        assert!(arriving.get(id).is_some() && arriving.is_expecting());
        drop(two);
        assert!(arriving.get(id).is_none() && !arriving.is_expecting());
        assert_eq!(*chunk.watch().borrow(), None);
    }

    #[test]
    fn a_chunk_may_arrive_only_if_a_transfer_lists_it_or_has_no_list() {
        let [listed, other] = [1, 2].map(|byte| ChunkId([byte; 32]));
        let arriving = InFlightChunks::default();
        assert!(!arriving.may_arrive(listed));

        let transfer = arriving.transfer();
        assert!(arriving.may_arrive(other));

        let changes = arriving.watch();
        transfer.expect_only([listed]);
        assert!(arriving.may_arrive(listed) && !arriving.may_arrive(other));
        assert!(changes.has_changed().unwrap(), "a waiting request is answered at once");

        let second = arriving.transfer();
        assert!(arriving.may_arrive(other));
        drop(second);
        assert!(!arriving.may_arrive(other));

        transfer.expect_any();
        assert!(arriving.may_arrive(other));
    }

    #[test]
    fn there_are_never_more_than_the_bound() {
        let arriving = InFlightChunks::default();
        let _transfer = arriving.transfer();
        let all: Vec<_> = (0..=PARTIAL_MAX).map(|byte| sealed(byte as u8)).collect();
        let begun: Vec<_> = all.iter().map(|(id, seal, _)| arriving.begin(*id, seal)).collect();
        let kept = all.iter().filter(|(id, ..)| arriving.get(*id).is_some()).count();
        assert_eq!(kept, PARTIAL_MAX);
        assert_eq!(begun.iter().filter(|chunk| chunk.watch().borrow().is_none()).count(), 1);
        assert!(arriving.get(all[PARTIAL_MAX].0).is_some(), "the last one is not what gives way");
    }
}
