//! Reports a coordinator's health: the coordinator answers each stream of `Protocol::Condition`
//! with one frame.
//!
//! A build without this protocol reports nothing, which does not count as a fault. The message
//! format must not change.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorCondition {
    /// Details of the coordinator's disk, if it is full. The coordinator then writes nothing, and
    /// takes no part in decisions that need a write.
    pub full: Option<FullDisk>,
    /// Whether the coordinator refuses uploads because its disk has no room for content.
    pub refuses_content: bool,
    /// A lower bound on how far the coordinator's clock is ahead of the voters' median, in
    /// milliseconds; negative if it is behind.
    pub clock_off_ms: i64,
    pub copies: CopiesHealth,
}

/// A disk without room for the log. Only operators may see the path and the file name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullDisk {
    pub folder: String,
    pub free_mib: u64,
    /// The largest file on the disk that does not belong to the cluster, and its size.
    pub largest: Option<String>,
}

impl FullDisk {
    /// The full description, for operators.
    pub fn details(&self) -> String {
        let largest = self.largest.as_ref().map(|file| {
            format!("; the largest file that does not belong to the cluster is {file}")
        });
        format!(
            "{} MiB are free in {}{}. Run `lote disk show` on that machine to see what uses the \
             space, and `lote disk remove` to free up space",
            self.free_mib,
            self.folder,
            largest.unwrap_or_default()
        )
    }
}

/// The description for all users, which names no file.
impl fmt::Display for FullDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the disk of this coordinator is full ({} MiB are free). Run `lote disk show` on its \
             machine to see what uses the space, and `lote disk remove` to free up space",
            self.free_mib
        )
    }
}

/// The state of file replication, as found by a coordinator's repair scans of all chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesHealth {
    /// A fingerprint of the coordinators that stored chunks during the repair scan. The findings
    /// are valid only for that set.
    pub keepers: u64,
    /// Whether a complete repair scan with this set of coordinators found no copy missing.
    pub are_whole: bool,
    /// The number of under-replicated chunks.
    pub missing: u64,
    /// The number of chunks that no coordinator stores.
    pub lost: u64,
}
