//! The hash into which each subject writes its records and indexes (see `digest`).

use crate::state::applying::apply_context::ROW_VERSION;
use lote_types::protocol::codec;
use serde::Serialize;
use std::fmt::Debug;
use std::io::{BufWriter, Write};

/// Size of the write buffer. Formatted text arrives a few bytes at a time, and the hash is many
/// times faster on long pieces.
const BUFFER_BYTES: usize = 64 * 1024;

pub struct DigestWriter(BufWriter<blake3::Hasher>);

impl DigestWriter {
    pub fn new() -> DigestWriter {
        DigestWriter(BufWriter::with_capacity(BUFFER_BYTES, blake3::Hasher::new()))
    }

    pub fn add(&mut self, part: impl Debug) {
        // Writing to a hasher does not fail.
        let _ = writeln!(self.0, "{part:?}");
    }

    /// Hashes a record in its row encoding. Some records are numerous, and encoding takes a tenth
    /// of the time of `Debug` formatting.
    pub fn add_row(&mut self, record: &(impl Serialize + Debug)) {
        match codec::encode(ROW_VERSION, record) {
            Ok(row) => {
                let _ = self.0.write_all(&(row.len() as u64).to_le_bytes());
                let _ = self.0.write_all(&row);
            }
            Err(_) => self.add(record),
        }
    }

    pub fn finish(mut self) -> [u8; 32] {
        let _ = self.0.flush();
        *self.0.get_ref().finalize().as_bytes()
    }
}
