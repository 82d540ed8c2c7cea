//! List nodes: a file's chunk list cut into chunks of at most [`FAN_OUT`] entries. Pure.
//!
//! ```text
//! node = [magic "LLN1"][depth u8][count u32][entries: id 32, length u64]    integers little-endian
//! ```
//! At depth 1 entries name data chunks, above they name nodes of the depth below. Lengths are bytes
//! of the file under the entry, so a range is found by skipping entries. A node is stored as a
//! whole file of its own, so its name alone verifies it.

use lote_types::content::hash_tree::{CHUNK, ChunkId};
use lote_types::content::manifest::DEPTH_MAX;

/// The maximum number of entries in a node.
pub(crate) const FAN_OUT: usize = 4096;

const MAGIC: [u8; 4] = *b"LLN1";
const HEADER_BYTES: usize = 9;
const ENTRY_BYTES: usize = 40;

/// One chunk or node, and how many bytes of the file are under it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkListEntry {
    pub id: ChunkId,
    pub length: u64,
}

/// A decoded list node. The module comment describes its format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkListNode {
    pub depth: u8,
    pub entries: Vec<ChunkListEntry>,
}

impl ChunkListNode {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + ENTRY_BYTES * self.entries.len());
        out.extend_from_slice(&MAGIC);
        out.push(self.depth);
        out.extend_from_slice(&(self.entries.len() as u32).to_le_bytes());
        for entry in &self.entries {
            out.extend_from_slice(&entry.id.0);
            out.extend_from_slice(&entry.length.to_le_bytes());
        }
        out
    }

    /// Decodes a node, and checks that it has this depth and covers `length` bytes of the file.
    pub fn decode(bytes: &[u8], depth: u8, length: u64) -> Result<ChunkListNode, &'static str> {
        let (header, body) =
            bytes.split_first_chunk::<HEADER_BYTES>().ok_or("the list is truncated")?;
        let [m0, m1, m2, m3, found_depth, c0, c1, c2, c3] = *header;
        if [m0, m1, m2, m3] != MAGIC {
            return Err("the list has an invalid header");
        }
        if found_depth != depth || depth == 0 || depth > DEPTH_MAX {
            return Err("the list has the wrong nesting depth");
        }

        let count = u32::from_le_bytes([c0, c1, c2, c3]) as usize;
        let (encoded_entries, rest) = body.as_chunks::<ENTRY_BYTES>();
        if encoded_entries.len() != count || !rest.is_empty() || count == 0 || count > FAN_OUT {
            return Err("the list has the wrong number of entries");
        }

        let mut entries = Vec::with_capacity(count);
        let mut total: u64 = 0;
        for encoded in encoded_entries {
            let (id, length) = encoded.split_at(32);
            let id = ChunkId(id.try_into().map_err(|_| "the list is truncated")?);
            let length =
                u64::from_le_bytes(length.try_into().map_err(|_| "the list is truncated")?);
            if length == 0 || (depth == 1 && length > CHUNK as u64) {
                return Err("an entry has an invalid length");
            }
            total =
                total.checked_add(length).ok_or("the total length of the chunks is too large")?;
            entries.push(ChunkListEntry { id, length });
        }

        if total != length {
            return Err("the lengths of the chunks do not add up to the expected size");
        }
        Ok(ChunkListNode { depth, entries })
    }
}

/// Builds a chunk list from entries, and emits each node once it is full.
#[derive(Debug, Default)]
pub struct ChunkListBuilder {
    /// Entries of the unfinished node of each depth, depth 1 first.
    levels: Vec<Vec<ChunkListEntry>>,
    entries: u64,
    length: u64,
}

impl ChunkListBuilder {
    /// Adds a data chunk. `store_node` stores a finished node and returns its id.
    pub fn push<E>(
        &mut self,
        entry: ChunkListEntry,
        store_node: &mut impl FnMut(Vec<u8>) -> Result<ChunkId, E>,
    ) -> Result<(), E> {
        self.entries += 1;
        self.length += entry.length;
        self.push_at(0, entry, store_node)
    }

    fn push_at<E>(
        &mut self,
        level: usize,
        entry: ChunkListEntry,
        store_node: &mut impl FnMut(Vec<u8>) -> Result<ChunkId, E>,
    ) -> Result<(), E> {
        if self.levels.len() <= level {
            self.levels.push(Vec::new());
        }

        // Store a full node only when another entry arrives, so that the last node can become the
        // root.
        if self.levels[level].len() == FAN_OUT {
            let node = self.store_level(level, store_node)?;
            self.push_at(level + 1, node, store_node)?;
        }

        self.levels[level].push(entry);
        Ok(())
    }

    fn store_level<E>(
        &mut self,
        level: usize,
        store_node: &mut impl FnMut(Vec<u8>) -> Result<ChunkId, E>,
    ) -> Result<ChunkListEntry, E> {
        let entries = std::mem::take(&mut self.levels[level]);
        let length = entries.iter().map(|entry| entry.length).sum();
        let id = store_node(ChunkListNode { depth: level as u8 + 1, entries }.encode())?;
        Ok(ChunkListEntry { id, length })
    }

    /// Number of data chunks so far.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Bytes of all data chunks so far.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The only entry, if there is exactly one.
    pub fn single(&self) -> Option<ChunkListEntry> {
        match (self.entries, self.levels.first().map(Vec::as_slice)) {
            (1, Some([entry])) => Some(*entry),
            _ => None,
        }
    }

    /// Stores the unfinished nodes and returns the top node and its depth; `None` if nothing was
    /// pushed.
    pub fn finish<E>(
        mut self,
        store_node: &mut impl FnMut(Vec<u8>) -> Result<ChunkId, E>,
    ) -> Result<Option<(ChunkId, u8)>, E> {
        let mut level = 0;
        while level < self.levels.len() {
            let node = self.store_level(level, store_node)?;
            if level + 1 == self.levels.len() {
                return Ok(Some((node.id, level as u8 + 1)));
            }

            self.push_at(level + 1, node, store_node)?;
            level += 1;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::content::hash_tree::{ChunkPosition, chunk_id};
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    fn entry(n: u64) -> ChunkListEntry {
        ChunkListEntry { id: chunk_id(&n.to_le_bytes(), ChunkPosition::Whole), length: 1 + n % 3 }
    }

    fn walk(
        nodes: &BTreeMap<ChunkId, Vec<u8>>,
        id: ChunkId,
        depth: u8,
        length: u64,
        out: &mut Vec<ChunkListEntry>,
    ) {
        let node = ChunkListNode::decode(&nodes[&id], depth, length).unwrap();
        for entry in node.entries {
            match depth {
                1 => out.push(entry),
                _ => walk(nodes, entry.id, depth - 1, entry.length, out),
            }
        }
    }

    #[test]
    fn lists_of_any_length_come_back() {
        let fan = FAN_OUT as u64;
        for (count, expected_depth) in [
            (1, 1),
            (fan - 1, 1),
            (fan, 1),
            (fan + 1, 2),
            (3 * fan, 2),
            (3 * fan + 7, 2),
            (fan * fan + 1, 3),
        ] {
            let mut nodes = BTreeMap::new();
            let mut store_node = |bytes: Vec<u8>| {
                let id = chunk_id(&bytes, ChunkPosition::Whole);
                nodes.insert(id, bytes);
                Ok::<_, Infallible>(id)
            };
            let mut builder = ChunkListBuilder::default();
            // Reuse one entry in the largest case, to keep the test fast.
            let shared = entry(1);
            let make = |n| if count > fan * 4 { shared } else { entry(n) };
            for n in 0..count {
                builder.push(make(n), &mut store_node).unwrap();
            }
            let length = builder.length();
            let (top, depth) = builder.finish(&mut store_node).unwrap().unwrap();
            assert_eq!(depth, expected_depth, "{count} entries");
            if depth == 3 {
                continue;
            }
            let mut found = Vec::new();
            walk(&nodes, top, depth, length, &mut found);
            assert_eq!(found.len() as u64, count);
            assert!(found.iter().enumerate().all(|(n, entry)| *entry == make(n as u64)));
        }
        let nothing =
            ChunkListBuilder::default().finish(&mut |_| Ok::<_, Infallible>(entry(0).id)).unwrap();
        assert_eq!(nothing, None);
    }

    #[test]
    fn nonsense_is_refused() {
        let good = ChunkListNode { depth: 1, entries: vec![entry(0), entry(1)] };
        let bytes = good.encode();
        assert_eq!(ChunkListNode::decode(&bytes, 1, 3), Ok(good));
        assert_eq!(
            ChunkListNode::decode(&bytes, 1, 4),
            Err("the lengths of the chunks do not add up to the expected size")
        );
        assert_eq!(
            ChunkListNode::decode(&bytes, 2, 3),
            Err("the list has the wrong nesting depth")
        );
        assert_eq!(
            ChunkListNode::decode(&bytes[..bytes.len() - 1], 1, 3),
            Err("the list has the wrong number of entries")
        );
        assert_eq!(ChunkListNode::decode(&[0; 9], 1, 0), Err("the list has an invalid header"));
        assert_eq!(ChunkListNode::decode(&[], 1, 0), Err("the list is truncated"));
        let huge = ChunkListNode {
            depth: 2,
            entries: vec![ChunkListEntry { length: u64::MAX, ..entry(0) }; 2],
        };
        assert_eq!(
            ChunkListNode::decode(&huge.encode(), 2, 5),
            Err("the total length of the chunks is too large")
        );
        let empty =
            ChunkListNode { depth: 1, entries: vec![ChunkListEntry { length: 0, ..entry(0) }] };
        assert_eq!(
            ChunkListNode::decode(&empty.encode(), 1, 0),
            Err("an entry has an invalid length")
        );
    }
}
