//! A folder of chunks that outlives a worker, and that several workers share.

use std::path::PathBuf;

/// The default size limit of a chunk folder.
pub const DEFAULT_BYTES_MAX: u64 = 10_000_000_000;

/// Where a chunk folder is, and how large it may grow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkFolderConfig {
    /// The folder, which is created if it is missing. Nothing else may be stored in it.
    pub path: PathBuf,
    pub bytes_max: u64,
}
