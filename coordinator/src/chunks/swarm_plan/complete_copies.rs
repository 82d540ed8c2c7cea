//! Remembers which hosts have which files completely.
//!
//! A stage of a pipeline may write a hundred thousand files before the next one reads the first. So
//! a file takes about 250 bytes here, and a copy four: a host is stored as a number, because a peer
//! id has 80 bytes.

use super::{CONTENTS_MAX, HOSTS_MAX};
use lote_shared::chunks::ChunkId;
use lote_shared::network::PeerId;
use std::collections::BTreeMap;

/// Maximum number of copies of all files together.
const COPIES_MAX: usize = 500_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HostNumber(u32);

#[derive(Debug)]
struct HeldContent {
    length: u64,
    /// The content's key in [`CompleteCopies::by_last_use`].
    last_use: u64,
    /// In the order in which the hosts finished. Never empty.
    holders: Vec<HostNumber>,
}

/// The holders of each file. Beyond the bounds, the file that was fetched longest ago is forgotten.
#[derive(Debug, Default)]
pub(super) struct CompleteCopies {
    contents: BTreeMap<ChunkId, HeldContent>,
    by_last_use: BTreeMap<u64, ChunkId>,
    next_use: u64,
    copy_count: usize,
    numbers: BTreeMap<PeerId, HostNumber>,
    peers: BTreeMap<HostNumber, PeerId>,
    next_number: u32,
}

impl CompleteCopies {
    pub fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    /// The hosts that have a content, each with the content's length.
    pub fn holders(&self, content: ChunkId) -> impl Iterator<Item = (PeerId, u64)> {
        self.contents.get(&content).into_iter().flat_map(move |held| {
            let peers = held.holders.iter().filter_map(move |number| self.peers.get(number));
            peers.map(move |peer| (*peer, held.length))
        })
    }

    /// The content's length, if the host has it.
    pub fn held(&self, content: ChunkId, host: PeerId) -> Option<u64> {
        let held = self.contents.get(&content)?;
        held.holders.contains(self.numbers.get(&host)?).then_some(held.length)
    }

    pub fn add(&mut self, content: ChunkId, length: u64, host: PeerId) {
        let number = self.number_of(host);
        let last_use = self.next_use;
        self.next_use += 1;

        let create = || HeldContent { length, last_use, holders: Vec::new() };
        let held = self.contents.entry(content).or_insert_with(create);
        self.by_last_use.remove(&held.last_use);
        self.by_last_use.insert(last_use, content);
        held.last_use = last_use;
        if held.holders.len() < HOSTS_MAX && !held.holders.contains(&number) {
            held.holders.push(number);
            self.copy_count += 1;
        }

        while (self.contents.len() > CONTENTS_MAX || self.copy_count > COPIES_MAX)
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.copy_count -= self.contents.remove(&oldest).map_or(0, |held| held.holders.len());
        }
    }

    pub fn remove(&mut self, content: ChunkId, host: PeerId) {
        let Some(number) = self.numbers.get(&host) else { return };
        let Some(held) = self.contents.get_mut(&content) else { return };

        self.copy_count -= held.remove_holder(*number);
        if held.holders.is_empty() {
            self.by_last_use.remove(&held.last_use);
            self.contents.remove(&content);
        }
    }

    pub fn remove_host(&mut self, host: PeerId) {
        let Some(number) = self.numbers.remove(&host) else { return };
        self.peers.remove(&number);

        self.contents.retain(|_, held| {
            self.copy_count -= held.remove_holder(number);
            if held.holders.is_empty() {
                self.by_last_use.remove(&held.last_use);
            }
            !held.holders.is_empty()
        });
    }

    fn number_of(&mut self, host: PeerId) -> HostNumber {
        *self.numbers.entry(host).or_insert_with(|| {
            let number = HostNumber(self.next_number);
            self.next_number = self.next_number.wrapping_add(1);
            self.peers.insert(number, host);
            number
        })
    }
}

impl HeldContent {
    /// Returns the number of copies that were removed.
    fn remove_holder(&mut self, host: HostNumber) -> usize {
        let count = self.holders.len();
        self.holders.retain(|holder| *holder != host);
        if self.holders.capacity() > 2 * self.holders.len() {
            self.holders.shrink_to_fit();
        }
        count - self.holders.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(number: usize) -> ChunkId {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&(number as u64).to_le_bytes());
        ChunkId(id)
    }

    /// An upper estimate, for trees whose nodes are half full.
    fn memory_bytes(copies: &CompleteCopies) -> usize {
        const ALLOCATION_OVERHEAD: usize = 16;
        let entry = size_of::<(ChunkId, HeldContent)>() + size_of::<(u64, ChunkId)>();
        let list = |held: &HeldContent| held.holders.capacity() * size_of::<HostNumber>();
        copies.contents.values().map(|held| 2 * entry + ALLOCATION_OVERHEAD + list(held)).sum()
    }

    #[test]
    fn the_file_that_was_fetched_longest_ago_is_forgotten_first() {
        let [first, second] = [(); 2].map(|()| PeerId::random());
        let mut copies = CompleteCopies::default();
        for number in 0..CONTENTS_MAX {
            copies.add(content(number), 7, first);
        }
        assert_eq!(copies.held(content(0), first), Some(7));

        copies.add(content(0), 7, second);
        copies.add(content(CONTENTS_MAX), 7, first);
        assert_eq!(copies.holders(content(0)).collect::<Vec<_>>(), [(first, 7), (second, 7)]);
        assert_eq!(copies.held(content(1), first), None);
        assert_eq!(copies.contents.len(), CONTENTS_MAX);

        copies.remove_host(first);
        assert_eq!((copies.contents.len(), copies.by_last_use.len(), copies.copy_count), (1, 1, 1));
        copies.remove(content(0), second);
        assert!(copies.is_empty() && copies.by_last_use.is_empty() && copies.copy_count == 0);
    }

    #[test]
    fn the_memory_is_bounded_however_many_hosts_have_each_file() {
        let hosts = [(); 5].map(|()| PeerId::random());
        let mut copies = CompleteCopies::default();
        for number in 0..CONTENTS_MAX {
            hosts.iter().for_each(|host| copies.add(content(number), 7, *host));
        }
        assert_eq!((copies.contents.len(), copies.copy_count), (CONTENTS_MAX, COPIES_MAX));
        assert!(memory_bytes(&copies) < 32 << 20, "{}", memory_bytes(&copies));

        copies.add(content(9), 7, PeerId::random());
        assert_eq!(copies.holders(content(0)).count(), 0);
        assert!(copies.copy_count <= COPIES_MAX);
    }
}
