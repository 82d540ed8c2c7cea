//! The form in which the keeper stores an attempt.

use lote_types::protocol::codec;
use lote_types::protocol::host::{AttemptRole, SharedJobData};
use lote_types::stored_formats::host::TaskLaunch;
use serde::{Deserialize, Serialize};

/// The data that a restarted worker needs to adopt an attempt; the keeper stores it. It uses the
/// format of the older releases, because the worker may be downgraded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SavedAttempt {
    Task { started_ms: u64, job: SharedJobData, launch: Box<TaskLaunch> },
    Start { started_ms: u64 },
    Part { started_ms: u64, job: SharedJobData, launch: Box<TaskLaunch>, part: AttemptRole },
}

const SAVED_VERSION: u8 = 1;

impl SavedAttempt {
    pub fn encode(&self) -> Result<Vec<u8>, codec::Error> {
        codec::encode(SAVED_VERSION, self)
    }

    pub fn decode(bytes: &[u8]) -> Option<SavedAttempt> {
        codec::decode(SAVED_VERSION, bytes, codec::LIMIT_DEFAULT).ok()
    }
}
