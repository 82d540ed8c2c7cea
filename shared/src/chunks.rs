//! The content-addressed chunk store, which keeps the bytes of blobs, resource files and output
//! files on disk.
//!
//! A file is split into **chunks** of 1 MiB. A chunk's id is the BLAKE3 subtree hash of its bytes
//! *at their offset in the file*, so combining the ids of all chunks gives the file's plain BLAKE3
//! hash. A file of at most one chunk has exactly that hash as its id. Chunks are verified in
//! **units** of 64 KiB, whose hashes combine to the chunk's id, so a short read need not read a
//! whole chunk.
//!
//! ```text
//!   Manifest { length, root, tree }          small; lives in replicated state
//!        │ tree = Chunk                      ≤ 1 MiB: `root` names the only chunk;
//!        │                                   0 bytes: no chunk at all
//!        │ tree = List { top, depth }        the list of chunks, itself stored as chunks
//!        │                                   of ≤ 4 096 entries
//!        │ tree = Composed { depth }         a list put together from several files;
//!        │                                   `root` names its top node
//!        ▼
//!   list node ──► list nodes … ──► data chunks        entries carry lengths, so a range
//!                                                     is found by skipping
//! ```
//!
//! * [`lote_types::content`]: computes and combines hashes, and has the type `Manifest`.
//! * [`file_trailer`]: the trailer that makes a chunk file verifiable alone. Pure.
//! * [`chunk_lists`]: list nodes and the builder that cuts a long list into them. Pure.
//! * [`store`]: [`ChunkStore`], the folder on disk, and the group commit of new chunks.
//! * [`mod@write`]: cutting a stream of bytes into chunks; [`read`]: verified ranges and the walk
//!   over a manifest;
//!   [`concatenate`]: one manifest from many; [`verify_manifest`]: verifies a peer's manifest.
//! * [`fetch`]: the calling side of `protocol::data`; [`swarm`]: both sides of `protocol::swarm`,
//!   over [`in_flight`], the chunks in transit, and [`wire_unit`], which compresses their units.
//! * [`placement`]: which coordinators should keep a blob. Pure.
//! * [`read_from_task_files`]: chunks that a cache reads from a task's file until it has copied them.
//!
//! **Crash safety.** A chunk is renamed into place only after its bytes are synced, and a writer's
//! `finish` returns only after the folders are synced too. Opening the store removes the files that
//! a crash left in `tmp/`. A damaged chunk is never served: reading it fails and moves it to
//! `damaged/`.

pub mod chunk_lists;
pub mod concatenate;
pub mod fetch;
pub mod file_trailer;
pub mod in_flight;
pub mod placement;
pub mod read;
pub mod read_from_task_files;
pub mod store;
pub mod swarm;
pub mod verify_manifest;
pub mod wire_unit;
pub mod write;

pub use lote_types::content::{CHUNK, ChunkId, ChunkLayout, ChunkPosition, Manifest, UNIT};
pub use read::{ChunkSpan, ChunkWalk};
pub use store::ChunkStore;
pub use write::{AsyncFileWriter, ByteObserver, FileWriter};

/// Why chunks could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("chunk {0} is not stored on this machine")]
    Missing(ChunkId),
    /// The bytes do not match the chunk's hash. Never served; the file was moved aside.
    #[error("chunk {id} is damaged: {why}")]
    Damaged { id: ChunkId, why: &'static str },
    /// A chunk list is inconsistent with its manifest.
    #[error("a file's chunk list ({id}) is corrupt: {why}")]
    BadList { id: ChunkId, why: &'static str },
    #[error("bytes {start} to {end} are out of range for a file of {length} bytes")]
    OutOfRange { start: u64, end: u64, length: u64 },
    #[error("{what} failed: {source}")]
    Io { what: &'static str, source: std::io::Error },
    /// [`store::DiskReservation`] refused the write. The text gives the reason and a remedy.
    #[error("{0}")]
    Full(String),
    /// The background thread of an asynchronous call has ended, because of a shutdown or a panic.
    #[error("the chunk store's background thread has stopped")]
    Stopped,
}

impl Error {
    pub(crate) fn io(what: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        move |source| Error::Io { what, source }
    }
}

#[cfg(test)]
mod tests;
