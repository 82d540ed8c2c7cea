//! How the actors of a leaving worker hand over what they could not send, so that it can be packed
//! into a [parcel](crate::parcels).

use crate::disk::layout::TaskLayout;
use crate::node_files::open_below;
use crate::node_files::task_history::copy_log_end;
use crate::snapshots::rescue::UnsentResult;
use crate::snapshots::staging_folder::Stage;
use lote_types::model::{AttemptRef, Producer, Timestamp};
use lote_types::protocol::host::SavedEnds;
use lote_types::protocol::log_ends::{LOG_END_BYTES_MAX, LogEnd, LogEnds};
use lote_types::protocol::snapshot_results::ResultKind;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default)]
pub(crate) struct Handover {
    uploading: Mutex<BTreeMap<AttemptRef, EndedAttempt>>,
    /// The working directories with results of `--store` that the cluster lacks, by attempt.
    unstored: Mutex<BTreeMap<String, PathBuf>>,
    is_requested: AtomicBool,
    uploads_cancelled: CancellationToken,
    /// The ends that no leader has acknowledged; `None` until the handover is complete.
    pub ends: Mutex<Option<SavedEnds>>,
}

/// An attempt whose files no longer change, and whose end is reported once they are uploaded.
#[derive(Debug, Clone)]
pub(crate) struct EndedAttempt {
    pub producer: Producer,
    pub at: Timestamp,
    pub result: Option<(Stage, ResultKind)>,
    pub logs: Option<AttemptLogs>,
}

#[derive(Debug, Clone)]
pub(crate) struct AttemptLogs {
    pub node_root: PathBuf,
    pub directories: TaskLayout,
}

impl Handover {
    /// Runs the uploads of an attempt. Returns `None` if its files are handed over instead.
    pub async fn upload<T>(
        &self,
        ended: EndedAttempt,
        uploads: impl Future<Output = T>,
    ) -> Option<T> {
        let attempt = ended.producer.attempt;
        self.uploading.lock().insert(attempt, ended);

        let outcome = tokio::select! {
            biased;
            () = self.uploads_cancelled.cancelled() => return None,
            outcome = uploads => outcome,
        };
        self.uploading.lock().remove(&attempt);
        Some(outcome)
    }

    /// The attempts whose uploads are not finished.
    pub fn attempts(&self) -> Vec<EndedAttempt> {
        self.uploading.lock().values().cloned().collect()
    }

    pub fn add_unstored(&self, attempt_key: String, working_dir: PathBuf) {
        self.unstored.lock().insert(attempt_key, working_dir);
    }

    pub fn remove_unstored(&self, attempt_key: &str) {
        self.unstored.lock().remove(attempt_key);
    }

    /// Leaves out the directories that were deleted with their job. Blocking.
    pub fn unstored_results(&self) -> Vec<UnsentResult> {
        let folders: Vec<PathBuf> = self.unstored.lock().values().cloned().collect();
        let remaining = folders.into_iter().filter(|path| path.try_exists().unwrap_or(true));
        remaining.map(|path| UnsentResult::Left { path, error: None }).collect()
    }

    /// Asks for a handover when the worker stops.
    pub fn request(&self) {
        self.is_requested.store(true, Ordering::Release);
    }

    pub fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::Acquire)
    }

    /// Lets all attempts report their ends as if their files were stored. The network must be shut
    /// down first, so that no leader hears of an end before it has the files.
    pub fn cancel_uploads(&self) {
        self.uploads_cancelled.cancel();
    }
}

impl AttemptLogs {
    /// Blocking.
    pub fn read_ends(&self) -> io::Result<(LogEnds, Vec<u8>)> {
        let mut content = Vec::new();
        let mut copy = |path: PathBuf| match open_below(&self.node_root, &path) {
            Ok(log) => copy_log_end(log, LOG_END_BYTES_MAX, &mut content),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LogEnd::default()),
            Err(error) => Err(error),
        };

        let stdout = copy(self.directories.stdout())?;
        let stderr = copy(self.directories.stderr())?;
        Ok((LogEnds { stdout, stderr }, content))
    }
}
