//! Computes and combines the hashes of units (64 KiB) and chunks (1 MiB), which are subtrees of
//! BLAKE3's hash tree. Does no I/O.
//!
//! BLAKE3 hashes a file as a binary tree whose left side is always a full power of two. Both sizes
//! are powers of two, so every unit and every chunk is one subtree, and the hash of a larger part
//! is computed (folded) from the hashes of its parts. BLAKE3 flags the topmost node as the root, so
//! a chunk that is a whole file hashes differently from the same bytes inside a longer file.

use blake3::hazmat::{HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The size of a unit, the smallest part of a file that can be verified, in bytes.
pub const UNIT: usize = 64 * 1024;
/// The size of a full chunk, which is stored as one file, in bytes.
pub const CHUNK: usize = 1024 * 1024;

/// A hash in the tree: a chunk's id, a file's content id, or an inner node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkId(pub [u8; 32]);

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from_bytes(self.0).to_hex())
    }
}

impl fmt::Debug for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The text is not 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a chunk id must have 64 lower-case hexadecimal digits")]
pub struct InvalidChunkId;

impl FromStr for ChunkId {
    type Err = InvalidChunkId;

    fn from_str(text: &str) -> Result<ChunkId, InvalidChunkId> {
        if text.bytes().any(|b| b.is_ascii_uppercase()) {
            return Err(InvalidChunkId);
        }
        blake3::Hash::from_hex(text)
            .map(|hash| ChunkId(*hash.as_bytes()))
            .map_err(|_| InvalidChunkId)
    }
}

/// The position of a chunk in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkPosition {
    /// The chunk is the whole file.
    Whole,
    /// The chunk starts at this offset, a multiple of [`CHUNK`], of a longer file.
    Part { offset: u64 },
}

/// Largest offset of a chunk; far above any file, and far below BLAKE3's limit.
pub const OFFSET_MAX: u64 = 1 << 52;

impl ChunkPosition {
    /// Whether a chunk can start at this position.
    pub fn is_valid(self) -> bool {
        match self {
            ChunkPosition::Whole => true,
            ChunkPosition::Part { offset } => offset % CHUNK as u64 == 0 && offset <= OFFSET_MAX,
        }
    }
}

/// Hashes unit `index` of the chunk at `position`. `is_only_unit` means that the chunk has no other
/// unit.
pub fn unit_value(
    unit: &[u8],
    position: ChunkPosition,
    index: usize,
    is_only_unit: bool,
) -> ChunkId {
    debug_assert!(unit.len() <= UNIT && position.is_valid());
    let start = (index * UNIT) as u64;
    let offset = match position {
        // A file's only unit is the root of the tree. The same holds for an empty file.
        ChunkPosition::Whole if is_only_unit || unit.is_empty() => {
            return ChunkId(*blake3::hash(unit).as_bytes());
        }
        ChunkPosition::Whole => start,
        ChunkPosition::Part { offset } => offset + start,
    };

    if unit.is_empty() {
        // A part of a file is never empty. Return a hash that matches nothing, instead of
        // panicking.
        return ChunkId([0; 32]);
    }

    let mut hasher = blake3::Hasher::new();
    hasher.set_input_offset(offset).update(unit);
    ChunkId(hasher.finalize_non_root())
}

/// The hashes of a chunk's units; never empty.
pub fn unit_values(chunk: &[u8], position: ChunkPosition) -> Vec<ChunkId> {
    let is_only_unit = chunk.len() <= UNIT;
    if chunk.is_empty() {
        return vec![unit_value(chunk, position, 0, true)];
    }
    let units = chunk.chunks(UNIT).enumerate();
    units.map(|(index, unit)| unit_value(unit, position, index, is_only_unit)).collect()
}

/// Combines the hashes of a chunk's units into the chunk's id.
pub fn fold_units(values: &[ChunkId], position: ChunkPosition) -> Option<ChunkId> {
    let mut hash_fold = HashFold::default();
    values.iter().for_each(|value| hash_fold.push(*value));
    match position {
        ChunkPosition::Whole => hash_fold.root(),
        ChunkPosition::Part { .. } => hash_fold.inner(),
    }
}

/// Hashes a chunk to get its id.
pub fn chunk_id(chunk: &[u8], position: ChunkPosition) -> ChunkId {
    let values = unit_values(chunk, position);
    // The fallback is never used, because `unit_values` returns at least one hash.
    fold_units(&values, position).unwrap_or(ChunkId([0; 32]))
}

/// Combines the hashes of adjacent subtrees, given from left to right, in O(log n) memory. All but
/// the last must have the same power-of-two size.
#[derive(Debug, Default, Clone)]
pub struct HashFold {
    /// Hashes of finished subtrees, largest first.
    stack: Vec<ChunkId>,
    count: u64,
}

impl HashFold {
    pub fn push(&mut self, value: ChunkId) {
        // Merge only when the next hash arrives, because the final merge needs the root flag.
        while self.stack.len() as u32 > self.count.count_ones() {
            self.merge(false);
        }

        self.stack.push(value);
        self.count += 1;
    }

    fn merge(&mut self, is_root: bool) {
        let Some(right) = self.stack.pop() else { return };
        let Some(left) = self.stack.pop() else { return };
        self.stack.push(ChunkId(if is_root {
            *merge_subtrees_root(&left.0, &right.0, Mode::Hash).as_bytes()
        } else {
            merge_subtrees_non_root(&left.0, &right.0, Mode::Hash)
        }));
    }

    /// The hash of all pushed subtrees as a whole file. If only one was pushed, it must already be
    /// a root hash.
    pub fn root(mut self) -> Option<ChunkId> {
        while self.stack.len() > 1 {
            self.merge(self.stack.len() == 2);
        }
        self.stack.pop()
    }

    /// The hash of all pushed subtrees as a part of a longer file.
    pub fn inner(mut self) -> Option<ChunkId> {
        while self.stack.len() > 1 {
            self.merge(false);
        }
        self.stack.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(length: usize) -> Vec<u8> {
        (0..length).map(|i| (i % 251) as u8 ^ (i / 4096) as u8).collect()
    }

    #[test]
    fn folding_gives_the_plain_hash() {
        let lengths = [
            0,
            1,
            1023,
            1024,
            1025,
            UNIT - 1,
            UNIT,
            UNIT + 1,
            3 * UNIT,
            CHUNK - 1,
            CHUNK,
            CHUNK + 1,
            2 * CHUNK,
            3 * CHUNK,
            5 * CHUNK + 3,
            7 * CHUNK + UNIT,
            8 * CHUNK,
            9 * CHUNK + 1,
        ];
        for length in lengths {
            let data = bytes(length);
            let expected = ChunkId(*blake3::hash(&data).as_bytes());
            let found = if length <= CHUNK {
                chunk_id(&data, ChunkPosition::Whole)
            } else {
                let mut folder = HashFold::default();
                for (index, chunk) in data.chunks(CHUNK).enumerate() {
                    folder.push(chunk_id(
                        chunk,
                        ChunkPosition::Part { offset: (index * CHUNK) as u64 },
                    ));
                }
                folder.root().unwrap()
            };
            assert_eq!(found, expected, "length {length}");
        }
    }

    #[test]
    fn place_is_part_of_the_name() {
        let data = bytes(CHUNK);
        let at_0 = chunk_id(&data, ChunkPosition::Part { offset: 0 });
        assert_ne!(at_0, chunk_id(&data, ChunkPosition::Part { offset: CHUNK as u64 }));
        assert_ne!(at_0, chunk_id(&data, ChunkPosition::Whole));
    }

    #[test]
    fn names_read_and_write() {
        let id = chunk_id(b"lote", ChunkPosition::Whole);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("00".parse::<ChunkId>(), Err(InvalidChunkId));
        assert_eq!(id.to_string().to_uppercase().parse::<ChunkId>(), Err(InvalidChunkId));
        assert!(!ChunkPosition::Part { offset: 5 }.is_valid());
    }
}
