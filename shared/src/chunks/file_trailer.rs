//! The trailer of a chunk file. Pure.
//!
//! ```text
//! [data: length bytes][unit values: 32 × units, only if there is more than one unit]
//! [offset u64][length u32][whole u8][version u8][0 u16][magic 8 bytes]      integers little-endian
//! ```
//!
//! The trailer lets a reader verify a chunk file from its id alone: the unit hashes must combine to
//! the id, and each unit must match its hash at the trailer's offset. A wrong offset, length or
//! hash can only cause a mismatch. The data come first, so that a file of one chunk can be created
//! as a reflink.

use lote_types::content::hash_tree;
use lote_types::content::hash_tree::{CHUNK, ChunkId, ChunkPosition, UNIT};

const MAGIC: [u8; 8] = *b"LoteChnk";
const VERSION: u8 = 1;
/// The length of the trailer's fixed part, in bytes.
pub const FIXED: usize = 24;
/// The maximum length of a trailer, in bytes.
pub const MAX: usize = FIXED + 32 * (CHUNK / UNIT);

/// The decoded trailer of a chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seal {
    pub position: ChunkPosition,
    pub length: usize,
    /// The hashes of the units, at least one.
    pub units: Vec<ChunkId>,
}

/// Number of units of a chunk of this length.
pub(crate) fn unit_count(length: usize) -> usize {
    length.div_ceil(UNIT).max(1)
}

/// Length of the trailer of a chunk of this length.
pub(crate) fn trailer_length(length: usize) -> usize {
    match unit_count(length) {
        1 => FIXED,
        units => FIXED + 32 * units,
    }
}

/// Length of the file of a chunk of this length.
pub(crate) fn file_length(length: usize) -> u64 {
    (length + trailer_length(length)) as u64
}

impl Seal {
    /// Computes the id and the trailer of a chunk.
    pub fn of(chunk: &[u8], position: ChunkPosition) -> (ChunkId, Seal) {
        let units = hash_tree::unit_values(chunk, position);
        // The fallback is never used, because a chunk has at least one unit.
        let id = hash_tree::fold_units(&units, position).unwrap_or(ChunkId([0; 32]));
        (id, Seal { position, length: chunk.len(), units })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(trailer_length(self.length));
        if self.units.len() > 1 {
            self.units.iter().for_each(|unit| out.extend_from_slice(&unit.0));
        }

        let (offset, whole) = match self.position {
            ChunkPosition::Whole => (0, 1),
            ChunkPosition::Part { offset } => (offset, 0),
        };
        out.extend_from_slice(&offset.to_le_bytes());
        out.extend_from_slice(&(self.length as u32).to_le_bytes());
        out.extend_from_slice(&[whole, VERSION, 0, 0]);
        out.extend_from_slice(&MAGIC);
        out
    }

    /// Decodes the trailer from `tail`, the end of a chunk file of `file_length` bytes, and checks
    /// that the unit hashes combine to `id`. [`Seal::check_unit`] verifies the units themselves.
    pub fn decode(id: ChunkId, tail: &[u8], file_length: u64) -> Result<Seal, &'static str> {
        let (unit_hashes, fixed) =
            tail.split_last_chunk::<FIXED>().ok_or("the chunk file is truncated")?;
        let (offset, rest) = fixed.split_first_chunk::<8>().ok_or("the chunk file is truncated")?;
        let (length, rest) = rest.split_first_chunk::<4>().ok_or("the chunk file is truncated")?;
        let (flags, magic) = rest.split_first_chunk::<4>().ok_or("the chunk file is truncated")?;
        if magic != MAGIC {
            return Err("the chunk file's footer is missing");
        }

        let position = match (*flags, u64::from_le_bytes(*offset)) {
            ([1, VERSION, 0, 0], 0) => ChunkPosition::Whole,
            ([0, VERSION, 0, 0], offset) => ChunkPosition::Part { offset },
            _ => return Err("the chunk file has an unknown format version"),
        };

        let length = u32::from_le_bytes(*length) as usize;
        if length > CHUNK || !position.is_valid() {
            return Err("the chunk file's footer has an invalid length or offset");
        }
        if file_length != self::file_length(length) {
            return Err("the chunk file's length differs from the length recorded in its footer");
        }

        let units = match unit_count(length) {
            1 => vec![id],
            count => {
                let start = unit_hashes
                    .len()
                    .checked_sub(32 * count)
                    .ok_or("the chunk file is truncated")?;
                let (values, _) = unit_hashes[start..].as_chunks::<32>();
                values.iter().map(|value| ChunkId(*value)).collect()
            }
        };

        let seal = Seal { position, length, units };
        if hash_tree::fold_units(&seal.units, position) == Some(id) {
            Ok(seal)
        } else {
            Err("the checksums of the blocks do not match the chunk's id")
        }
    }

    /// Verifies the whole content of a chunk file, and returns its trailer; `None` if the file is
    /// not the chunk `id`.
    pub fn of_intact_file(id: ChunkId, file: &[u8]) -> Option<Seal> {
        let tail = &file[file.len().saturating_sub(MAX)..];
        let seal = Seal::decode(id, tail, file.len() as u64).ok()?;

        let is_intact = (0..seal.units.len())
            .all(|index| seal.check_unit(index, &file[seal.unit_range(index)]));
        is_intact.then_some(seal)
    }

    /// Returns the byte range of unit `index` within the chunk.
    pub fn unit_range(&self, index: usize) -> std::ops::Range<usize> {
        let start = (index * UNIT).min(self.length);
        start..(start + UNIT).min(self.length)
    }

    /// Whether `unit` has the length and hash of unit `index`.
    pub fn check_unit(&self, index: usize, unit: &[u8]) -> bool {
        self.units.get(index).is_some_and(|value| {
            unit.len() == self.unit_range(index).len()
                && hash_tree::unit_value(unit, self.position, index, self.units.len() == 1)
                    == *value
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_survives_encoding_and_any_flipped_bit_is_seen() {
        for (length, position) in [
            (1, ChunkPosition::Whole),
            (UNIT, ChunkPosition::Part { offset: CHUNK as u64 }),
            (2 * UNIT + 5, ChunkPosition::Whole),
            (CHUNK, ChunkPosition::Part { offset: 7 * CHUNK as u64 }),
        ] {
            let data: Vec<u8> = (0..length).map(|i| i as u8).collect();
            let (id, seal) = Seal::of(&data, position);
            let tail = seal.encode();
            let file_length = (data.len() + tail.len()) as u64;
            assert_eq!(Seal::decode(id, &tail, file_length), Ok(seal.clone()));
            for index in 0..seal.units.len() {
                assert!(seal.check_unit(index, &data[seal.unit_range(index)]));
            }
            for bit in 0..tail.len() * 8 {
                let mut bad = tail.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                if let Ok(seal) = Seal::decode(id, &bad, file_length) {
                    // A trailer with a corrupted offset still decodes, so verifying the units must
                    // fail.
                    let fits = (0..seal.units.len())
                        .all(|i| seal.check_unit(i, &data[seal.unit_range(i)]));
                    assert!(!fits, "bit {bit} of length {length}");
                }
            }
        }
    }
}
