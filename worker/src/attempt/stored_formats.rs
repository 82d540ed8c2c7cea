//! The forms in which keepers and workers of the releases need an attempt.

use lote_keeper::protocol::other_builds::KeeperFeatures;
use lote_types::protocol::codec;
use lote_types::protocol::host::{AttemptRole, SharedJobData};
use lote_types::spec::TaskSpec;
use lote_types::stored_formats::host::TaskLaunch;
use lote_types::stored_formats::process_settings_as_shell::to_shell_line;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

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

/// The task as this keeper can start it: before release 7732dae, a shell line has to set the
/// process up.
pub fn task_for_keeper(task: &TaskSpec, keeper: KeeperFeatures) -> Cow<'_, TaskSpec> {
    if keeper.has_user_setup() {
        return Cow::Borrowed(task);
    }

    let mut task = task.clone();
    if let Some(process) = &mut task.process {
        // The worker has checked the files, and removed their list.
        process.sums = None;
    }
    to_shell_line(&mut task);
    Cow::Owned(task)
}
