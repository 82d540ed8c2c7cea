//! Content addressing: the hashes that identify a file's bytes. Does no I/O; `lote_shared::chunks`
//! stores the bytes on disk.

pub mod hash_tree;
pub mod manifest;
mod md5_hasher;

pub use hash_tree::{CHUNK, ChunkId, ChunkPosition, UNIT};
pub use manifest::{ChunkLayout, Manifest};
pub use md5_hasher::Md5Hasher;
