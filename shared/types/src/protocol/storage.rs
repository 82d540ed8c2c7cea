//! `/lote/storage/1`: requests between coordinators about the chunks they keep.
//!
//! The caller writes one [`StorageRequest`] frame at a time; each is answered with one
//! [`StorageResponse`]. Asking changes nothing: unlike `data::DataRequest::Have`, it does not
//! protect a chunk from garbage collection. Message formats must not change; add enum variants only
//! at the end.

use crate::content::ChunkId;
use serde::{Deserialize, Serialize};

/// The maximum number of chunks in one [`StorageRequest::Holds`].
pub const HOLDS_MAX: usize = 4096;

/// A chunk as a file refers to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedChunk {
    pub id: ChunkId,
    /// The length of its data, which spares a holder the reading of the chunk's trailer. A file
    /// does not record that of its lists.
    pub length: Option<u32>,
}

impl From<ChunkId> for ExpectedChunk {
    fn from(id: ChunkId) -> ExpectedChunk {
        ExpectedChunk { id, length: None }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageRequest {
    /// Is no longer sent, and keeps the numbers of the later variants.
    Retired,
    /// Asks for the receiver's storage status.
    Status,
    /// Starts this maintenance work now.
    Begin(MaintenanceKind),
    /// Suspends garbage collection for ten minutes, because a backup is reading content that may
    /// have lost its references.
    Defer,
    /// Asks how long the receiver's oldest write has been open.
    OldestHold,
    /// Asks for the space on the receiver's disk.
    Space,
    /// Asks whether the receiver has room for this many bytes. A refusal counts like that of an
    /// upload.
    HasRoom { bytes: u64 },
    /// Asks which of these chunks the receiver stores.
    Holds { chunks: Vec<ExpectedChunk> },
    /// Asks how much room the receiver has for the copies of existing files.
    CopyRoom,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageResponse {
    /// Whether each chunk is stored, in the order of the request.
    Holds(Vec<bool>),
    Status(Box<CoordinatorStorageStatus>),
    Begun,
    /// The request has more ids than [`HOLDS_MAX`].
    TooMany,
    /// The age of the oldest open write in milliseconds; `None`: no write is open.
    OldestHold(Option<u64>),
    Space(StorageSpace),
    HasRoom(bool),
    CopyRoom(CopyRoom),
}

/// How much room a coordinator's disk has for the copies of existing files, from most to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyRoom {
    Ample,
    /// The rest of the disk is kept for uploads, and for chunks that have only one copy.
    Scarce,
    /// The disk may not take another chunk.
    Full,
}

/// The space on the disk that holds a coordinator's chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageSpace {
    /// The total size of the chunks.
    pub stored_bytes: u64,
    /// How much more may be written before uploads are refused.
    pub spare_bytes: u64,
    /// When an upload was last refused for lack of space, in wall-clock milliseconds since 1970.
    pub refused_ms: Option<u64>,
}

/// Maintenance work that an operator can start on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceKind {
    Verify,
    Repair,
    /// Remove unreferenced chunks, without the grace period.
    Free,
}

/// The progress of a recurring scan of all chunks. Times are wall-clock milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanProgress {
    pub running: bool,
    /// When the current or the last scan started.
    pub started_ms: Option<u64>,
    /// When the last complete scan ended.
    pub finished_ms: Option<u64>,
    /// The number of chunks that the current or the last scan has examined.
    pub done: u64,
    /// The number of chunks that the scan will examine, as far as is known.
    pub total: u64,
    /// Why the last scan was incomplete.
    pub trouble: Option<String>,
}

/// The storage of one coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorStorageStatus {
    /// The number of chunks on this disk.
    pub chunks: u64,
    /// The total size of the chunks on this disk.
    pub bytes: u64,
    /// The number of unreferenced chunks that wait for the end of the grace period.
    pub unreferenced: u64,
    /// The total size of the `unreferenced` chunks.
    pub unreferenced_bytes: u64,
    /// The number of chunks that garbage collection has removed since the process started.
    pub collected: u64,
    /// The total size of the `collected` chunks.
    pub collected_bytes: u64,
    /// The number of references from files to chunks in the last repair scan. A shared chunk counts
    /// once per reference.
    pub references: u64,
    /// The number of sampled references to chunks.
    pub sampled: u64,
    /// The number of distinct chunks in the sample. `sampled` divided by this number is the
    /// deduplication ratio.
    pub sampled_distinct: u64,
    /// The number of under-replicated chunks in the last repair scan.
    pub under_replicated: u64,
    /// The number of chunks that no coordinator stored in the last repair scan.
    pub lost: u64,
    /// The number of chunks that repair has copied to this coordinator since the process started.
    pub repaired: u64,
    /// Chunks set aside as damaged.
    pub damaged: u64,
    pub collection: ScanProgress,
    pub repair: ScanProgress,
    pub verification: ScanProgress,
}
