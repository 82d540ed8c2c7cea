//! [`RowStore`]: ordered keys, atomic batches, range scans. It holds the materialised job state;
//! the source of truth is the Raft log. The two implementations, sled and memory, share one
//! conformance suite.

mod memory;
mod read_view;
mod reopening;
mod replaceable;
mod row_page;
mod rows;
mod sled;
mod write_behind;

#[cfg(test)]
mod tests;

pub use memory::MemoryStore;
pub use read_view::{ReadView, Row, RowSliceLimits};
pub use reopening::ReopeningStore;
pub use replaceable::SwitchStore;
pub use rows::{StoreRows, rows};
pub use sled::SledStore;
pub use write_behind::WriteBehindStore;

use std::fmt::Debug;

/// One write in a batch: the key, and its new value or `None` to delete the key.
pub type RowWrite = (Vec<u8>, Option<Vec<u8>>);

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The store's directory is corrupt and must be rebuilt from the snapshot and the log.
    #[error("the stored state is damaged: {0}")]
    Damaged(String),
    #[error("the state database failed: {0}")]
    Io(String),
    /// The store's disk is full; the caller should retry later.
    #[error("the state database is out of space: {0}")]
    Full(String),
    /// The data to be stored belongs to a cluster version that this build does not know.
    #[error(transparent)]
    Version(#[from] lote_core::state::cluster_version::Unsupported),
}

impl From<lote_types::protocol::codec::Error> for Error {
    fn from(error: lote_types::protocol::codec::Error) -> Error {
        Error::Damaged(format!("a row cannot be decoded: {error}"))
    }
}

/// A key-value store with ordered byte keys. Methods may be called from several threads; batches
/// are atomic.
pub trait RowStore: Debug + Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;

    /// Calls `each` for rows with `start <= key < end`, in order, until it returns false. The scan
    /// is not a consistent snapshot if batches are written concurrently.
    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error>;

    /// Applies the writes atomically and in order; they are visible when this returns, and durable
    /// after [`RowStore::flush`].
    fn write(&self, batch: &[RowWrite]) -> Result<(), Error>;

    /// Makes all earlier writes durable, so that they survive if the process is killed.
    fn flush(&self) -> Result<(), Error>;

    /// Number of rows accepted but not yet written, for stores that write in the background.
    fn backlog(&self) -> usize {
        0
    }
}
