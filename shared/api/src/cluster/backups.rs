//! The reports from which the cluster knows whether a scheduled backup has failed or is late.

use serde::{Deserialize, Serialize};

/// The error code for a chunk that the cluster has found on none of its coordinators.
pub const CHUNK_LOST_CODE: &str = "ChunkLost";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupScheduleReport {
    /// The peer id of the coordinator on whose machine the backup runs.
    pub coordinator: String,
    #[serde(flatten)]
    pub event: BackupEvent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum BackupEvent {
    Started {
        period_seconds: u64,
    },
    Succeeded,
    Failed {
        reason: String,
    },
    /// The coordinator has no schedule any more.
    Forget,
}
