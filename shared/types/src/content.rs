//! Content addressing: the hashes that identify a file's bytes. Does no I/O; `lote_shared::chunks`
//! stores the bytes on disk.

pub mod manifest;
pub mod tree;

pub use manifest::{Manifest, Tree};
pub use tree::{CHUNK, ChunkId, Position, UNIT};
