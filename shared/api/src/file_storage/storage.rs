//! The answers of `/lote/storage`. Times are in RFC 3339.

use lote_types::format::printable;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StorageStatus {
    pub files: u64,
    pub file_bytes: u64,
    pub copies: usize,
    pub copies_wanted: Option<u8>,
    pub chunks: u64,
    pub bytes: u64,
    pub unreferenced_chunks: u64,
    pub unreferenced_bytes: u64,
    /// Whether every chunk is known to have its copies. Early releases do not report it.
    pub are_whole: Option<bool>,
    pub under_replicated: u64,
    pub lost: u64,
    pub damaged: u64,
    pub deduplication_ratio: Option<f64>,
    pub coordinators: Vec<CoordinatorStorage>,
    /// The first 1 000 of the files that have a lost chunk.
    pub lost_files: Vec<LostFile>,
    pub lost_file_count: usize,
    /// How many more bytes of files fit with all their copies; `None` unless every coordinator has
    /// reported its space.
    pub room_bytes: Option<u64>,
    /// Sentences about storage that will soon be full.
    pub warnings: Vec<String>,
    /// The chunks of which only silent coordinators may have a copy. They are not lost.
    #[serde(skip_serializing_if = "is_zero")]
    pub unreachable: u64,
    /// The names of the coordinators that do not answer, or cannot read their storage disks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silent_coordinators: Vec<String>,
    /// Whether the coordinator that answers has tried to count all copies, and could not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_count_failed: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// With this value of the parameter `include`, List Blobs and Get Block List omit lost content. A
/// client that skips what is already stored then uploads it again.
pub const INCLUDE_ONLY_INTACT: &str = "lote-only-intact";

/// A stored file of which some data is lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LostFile {
    pub account: String,
    pub container: String,
    pub name: String,
    /// Whether the list of the file's chunks is lost. Any chunk may then belong to the file, so
    /// garbage collection removes none.
    pub blocks_collection: bool,
}

impl fmt::Display for LostFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = printable(&self.name, 1_024);
        write!(f, "{}/{name} (account {})", self.container, self.account)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CoordinatorStorage {
    pub name: Option<String>,
    pub peer: String,
    /// `None` if the coordinator does not answer.
    pub storage: Option<ChunkStoreStatus>,
    /// In the answer to a request for maintenance: whether this coordinator accepted the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub begun: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChunkStoreStatus {
    pub chunks: u64,
    pub bytes: u64,
    pub unreferenced_chunks: u64,
    pub unreferenced_bytes: u64,
    pub collected_chunks: u64,
    pub collected_bytes: u64,
    pub references: u64,
    pub under_replicated: u64,
    pub lost: u64,
    pub repaired: u64,
    pub damaged: u64,
    pub collection: MaintenancePass,
    pub repair: MaintenancePass,
    pub verification: MaintenancePass,
    /// How much more this coordinator accepts.
    pub spare_bytes: Option<u64>,
    /// When this coordinator last refused an upload for lack of space.
    pub last_refusal: Option<String>,
}

/// The current or last pass over all chunks.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MaintenancePass {
    pub running: bool,
    pub started: Option<String>,
    pub finished: Option<String>,
    pub done: u64,
    pub total: u64,
    pub trouble: Option<String>,
}

/// The answer of `POST /lote/storage/links`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SignedLink {
    pub query: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetCopiesRequest {
    pub copies: u8,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LinkRequest {
    pub container: String,
    pub blob: String,
    pub expires_in_seconds: u64,
}
