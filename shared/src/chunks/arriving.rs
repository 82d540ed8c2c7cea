//! Chunks that are still being downloaded, whose first units (64 KiB parts) can already be
//! forwarded.
//!
//! The receiver registers a chunk here and adds each unit once it is verified, so that senders can
//! forward it. An interrupted chunk resumes from the next source, since every source has the same
//! bytes. A chunk is abandoned if it proves wrong or no download needs it any more; forwarding it
//! then fails.
//!
//! The latest chunks stay in memory after they are stored, so that a peer or file writer just
//! behind need not read and verify them again.

use super::seal::Seal;
use super::tree::ChunkId;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum number of unfinished chunks, each up to 1 MiB. Above it, the chunk with the smallest
/// id is evicted.
const PARTIAL_MAX: usize = 64;
/// The maximum number of finished chunks to keep in memory.
const FINISHED_MAX: usize = 8;

/// The units of one chunk that have arrived so far.
#[derive(Debug)]
pub struct Partial {
    pub seal: Seal,
    bytes: Mutex<Vec<Bytes>>,
    /// The number of units received; `None` once the chunk is abandoned.
    units: watch::Sender<Option<usize>>,
}

impl Partial {
    fn new(seal: Seal) -> Partial {
        Partial { seal, bytes: Mutex::new(Vec::new()), units: watch::Sender::new(Some(0)) }
    }

    /// Watches the number of units received, which becomes `None` if the chunk is abandoned.
    pub fn watch(&self) -> watch::Receiver<Option<usize>> {
        self.units.subscribe()
    }

    /// Adds a verified unit. Duplicate and out-of-order units are ignored.
    pub fn push(&self, index: usize, unit: Bytes) {
        let mut bytes = self.bytes.lock();
        let is_next = *self.units.borrow() == Some(index);
        if is_next && unit.len() == self.seal.unit_range(index).len() {
            bytes.push(unit);
            self.units.send_replace(Some(index + 1));
        }
    }

    fn give_up(&self) {
        self.units.send_replace(None);
    }

    /// Returns a unit, if it has arrived.
    pub fn unit(&self, index: usize) -> Option<Bytes> {
        self.bytes.lock().get(index).cloned()
    }

    /// Returns all units, or `None` if some have not arrived yet.
    pub fn whole(&self) -> Option<Vec<Bytes>> {
        let units = self.bytes.lock();
        (units.len() == self.seal.units.len()).then(|| units.clone())
    }
}

#[derive(Debug, Default)]
struct State {
    chunks: BTreeMap<ChunkId, Arc<Partial>>,
    /// The latest chunks, which are already in the store.
    finished: VecDeque<(ChunkId, Arc<Partial>)>,
    /// The number of running transfers, each of which may still deliver any chunk.
    transfers: usize,
}

/// All chunks in transit. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Arriving {
    state: Arc<Mutex<State>>,
    changed: Arc<watch::Sender<u64>>,
}

/// While this guard exists, missing chunks may still arrive.
#[derive(Debug)]
pub struct Transfer(Arriving);

impl Drop for Transfer {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.transfers -= 1;
        if state.transfers == 0 {
            std::mem::take(&mut state.chunks).values().for_each(|chunk| chunk.give_up());
            state.finished.clear();
        }

        drop(state);
        self.0.tell();
    }
}

impl Arriving {
    pub fn transfer(&self) -> Transfer {
        self.state.lock().transfers += 1;
        Transfer(self.clone())
    }

    /// Whether missing chunks may still arrive.
    pub fn is_expecting(&self) -> bool {
        self.state.lock().transfers > 0
    }

    /// Returns the received part of a chunk that is in transit or has just arrived.
    pub fn get(&self, id: ChunkId) -> Option<Arc<Partial>> {
        let state = self.state.lock();
        let finished =
            || state.finished.iter().find(|(finished, _)| *finished == id).map(|(_, chunk)| chunk);
        state.chunks.get(&id).or_else(finished).cloned()
    }

    /// Starts or resumes a chunk. The caller must have verified a unit against `seal`, because only
    /// that reveals a wrong offset or length. An earlier entry with a different seal is replaced.
    pub fn begin(&self, id: ChunkId, seal: &Seal) -> Arc<Partial> {
        let mut state = self.state.lock();
        if let Some(chunk) = state.chunks.get(&id)
            && chunk.seal == *seal
        {
            return Arc::clone(chunk);
        }

        let chunk = Arc::new(Partial::new(seal.clone()));
        if let Some(earlier) = state.chunks.insert(id, Arc::clone(&chunk)) {
            earlier.give_up();
        }

        if state.chunks.len() > PARTIAL_MAX {
            let least = state.chunks.keys().copied().find(|least| *least != id);
            least.and_then(|least| state.chunks.remove(&least)).inspect(|chunk| chunk.give_up());
        }

        drop(state);
        self.tell();
        chunk
    }

    /// Records that the chunk is in the store.
    pub fn end(&self, id: ChunkId) {
        let mut state = self.state.lock();
        if let Some(chunk) = state.chunks.remove(&id)
            && state.transfers > 0
        {
            state.finished.push_back((id, chunk));
            if state.finished.len() > FINISHED_MAX {
                state.finished.pop_front();
            }
        }

        drop(state);
        self.tell();
    }

    /// Abandons a chunk that failed verification.
    pub fn give_up(&self, id: ChunkId, chunk: &Arc<Partial>) {
        chunk.give_up();
        let mut state = self.state.lock();
        if state.chunks.get(&id).is_some_and(|current| Arc::ptr_eq(current, chunk)) {
            state.chunks.remove(&id);
        }

        drop(state);
        self.tell();
    }

    /// Notifies the receiver when a chunk begins or ends, and when a transfer ends.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn tell(&self) {
        self.changed.send_modify(|version| *version = version.wrapping_add(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunks::tree::{Position, UNIT};

    fn sealed(byte: u8) -> (ChunkId, Seal, Vec<u8>) {
        let bytes = vec![byte; 2 * UNIT + 77];
        let (id, seal) = Seal::of(&bytes, Position::Part { offset: 0 });
        (id, seal, bytes)
    }

    fn unit(bytes: &[u8]) -> Bytes {
        Bytes::copy_from_slice(bytes)
    }

    #[test]
    fn the_last_that_came_are_kept_until_the_last_transfer_ends() {
        let arriving = Arriving::default();
        let transfer = arriving.transfer();
        let came: Vec<_> = (0..=FINISHED_MAX).map(|byte| sealed(byte as u8)).collect();
        for (id, seal, bytes) in &came {
            let chunk = arriving.begin(*id, seal);
            assert!(chunk.whole().is_none());
            bytes.chunks(UNIT).enumerate().for_each(|(index, part)| chunk.push(index, unit(part)));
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
        let arriving = Arriving::default();
        let _transfer = arriving.transfer();
        let wrong = arriving.begin(id, &Seal { length: seal.length - 1, ..seal.clone() });
        let right = arriving.begin(id, &seal);
        assert_eq!(*wrong.watch().borrow(), None, "whoever passes it on is told");
        right.push(0, unit(&bytes[..UNIT]));
        right.push(2, unit(&bytes[2 * UNIT..]));
        let again = arriving.begin(id, &seal);
        assert_eq!(*again.watch().borrow(), Some(1));
        assert_eq!(again.unit(0).as_deref(), Some(&bytes[..UNIT]));
        // The wrong chunk was already replaced, so abandoning it has no effect.
        arriving.give_up(id, &wrong);
        assert!(arriving.get(id).is_some());
        arriving.give_up(id, &right);
        assert!(arriving.get(id).is_none());
    }

    #[test]
    fn with_the_last_transfer_what_is_left_is_given_up() {
        let (id, seal, _) = sealed(1);
        let arriving = Arriving::default();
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
    fn there_are_never_more_than_the_bound() {
        let arriving = Arriving::default();
        let _transfer = arriving.transfer();
        let all: Vec<_> = (0..=PARTIAL_MAX).map(|byte| sealed(byte as u8)).collect();
        let begun: Vec<_> = all.iter().map(|(id, seal, _)| arriving.begin(*id, seal)).collect();
        let kept = all.iter().filter(|(id, ..)| arriving.get(*id).is_some()).count();
        assert_eq!(kept, PARTIAL_MAX);
        assert_eq!(begun.iter().filter(|chunk| chunk.watch().borrow().is_none()).count(), 1);
        assert!(arriving.get(all[PARTIAL_MAX].0).is_some(), "the last one is not what gives way");
    }
}
