//! Keeps the ends of attempts on the disk while no leader acknowledges them, so that a finished
//! task does not run again after its machine restarts.
//!
//! Each boot has one file. It is written only if an acknowledgement is overdue, so a healthy
//! cluster pays for no sync. The next boot sends the file before its `Hello`, and deletes it.

use super::outbox::Acknowledged;
use super::unacknowledged_ends::UnacknowledgedEnds;
use crate::spans::blocking;
use lote_shared::atomic_file;
use lote_types::model::{AttemptRef, BootId, NodeKey};
use lote_types::protocol::codec;
use lote_types::protocol::host::{HostMessage, SavedEnds};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The folder of the files, below the worker's data folder.
const FOLDER: &str = "ends";
const FILE_VERSION: u8 = 1;
/// How long an end may wait for its acknowledgement before it is saved.
const SAVE_AFTER: Duration = Duration::from_secs(1);

/// Deletes the saved ends of a worker that joins another cluster, where the same keys may name
/// other tasks.
pub fn forget_all(data_dir: &Path) -> io::Result<()> {
    lote_keeper::remove_tree::remove_tree(&data_dir.join(FOLDER))
}

#[derive(Debug)]
pub(crate) struct EndStore {
    folder: PathBuf,
    own_file: PathBuf,
    ends: Mutex<UnacknowledgedEnds>,
    changed: Notify,
    /// Held while `own_file` changes, so that an older content never replaces a newer one.
    writing: Mutex<()>,
}

impl EndStore {
    pub fn new(data_dir: &Path, boot: BootId) -> Arc<EndStore> {
        let folder = data_dir.join(FOLDER);
        Arc::new(EndStore {
            own_file: folder.join(boot.0.to_string()),
            folder,
            ends: Mutex::default(),
            changed: Notify::new(),
            writing: Mutex::default(),
        })
    }

    pub fn record(&self, message: &HostMessage) {
        if self.ends.lock().record(message) {
            self.changed.notify_one();
        }
    }

    pub fn acknowledge(&self, acknowledged: &Acknowledged) {
        for (node, attempts) in acknowledged {
            self.ends.lock().acknowledge(*node, attempts);
            self.changed.notify_one();
        }
    }

    /// Drops the ends that a new session's leader does not await.
    pub fn retain(&self, awaited: &BTreeSet<AttemptRef>) {
        self.ends.lock().retain(awaited);
        self.changed.notify_one();
    }

    /// Whether each of these attempts has an unacknowledged end.
    pub fn has_all(&self, attempts: &[(NodeKey, AttemptRef)]) -> bool {
        let ends = self.ends.lock();
        attempts.iter().all(|(node, attempt)| ends.contains(*node, *attempt))
    }

    pub fn unacknowledged(&self) -> SavedEnds {
        self.ends.lock().messages()
    }

    /// Keeps the file up to date, until it is dropped.
    pub(crate) async fn keep_saving(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            let overdue_count = self.ends.lock().recorded_count();
            tokio::time::sleep(SAVE_AFTER).await;
            self.save_if_any_of_first(overdue_count).await;
        }
    }

    /// Saves all unacknowledged ends at once, because this boot is about to end.
    pub async fn save(self: &Arc<Self>) {
        self.save_if_any_of_first(u64::MAX).await;
    }

    async fn save_if_any_of_first(self: &Arc<Self>, count: u64) {
        let this = Arc::clone(self);
        let saved = blocking(move || {
            let _writing = this.writing.lock();
            let ends = this.ends.lock();
            let overdue = ends.has_any_of_first(count).then(|| ends.messages());
            drop(ends);

            match overdue {
                Some(ends) => this.write(&ends),
                None => remove_if_present(&this.own_file),
            }
        });

        if let Err(error) = saved.await {
            tracing::warn!(
                %error,
                folder = %self.folder.display(),
                "could not save the results of finished tasks; they will run again if this machine \
                 restarts before they are reported"
            );
        }
    }

    fn write(&self, ends: &SavedEnds) -> io::Result<()> {
        let bytes = encode(ends)?;

        // The details contain lines of the tasks' logs.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        atomic_file::replace(&self.own_file, &bytes, atomic_file::OWNER_ONLY)?;

        // The folder may be new too.
        self.folder.parent().map_or(Ok(()), atomic_file::sync_folder)
    }

    /// The files of earlier boots with their contents. A file that cannot be read is logged and
    /// left out, because the worker must still connect.
    pub(crate) async fn of_earlier_boots(self: &Arc<Self>) -> Vec<(PathBuf, SavedEnds)> {
        let this = Arc::clone(self);
        blocking(move || this.read_earlier_boots()).await.unwrap_or_else(|error| {
            warn_of_unreadable(&self.folder, &error);
            Vec::new()
        })
    }

    fn read_earlier_boots(&self) -> io::Result<Vec<(PathBuf, SavedEnds)>> {
        let _writing = self.writing.lock();
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };

        let mut found = Vec::new();
        for entry in entries {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == atomic_file::UNFINISHED_EXTENSION)
            {
                remove_if_present(&path)?;
            } else if path != self.own_file {
                match read(&path) {
                    Ok(ends) => found.push((path, ends)),
                    Err(error) => {
                        warn_of_unreadable(&path, &error);
                        remove_if_present(&path)?;
                    }
                }
            }
        }
        Ok(found)
    }

    /// Deletes the file of an earlier boot, once it has been sent.
    pub async fn remove(path: PathBuf) {
        // The leader ignores ends that are sent twice.
        if let Err(error) = blocking(move || remove_if_present(&path)).await {
            tracing::warn!(%error, "could not delete the task results of an earlier boot");
        }
    }
}

/// The content of a file of ends.
pub(crate) fn encode(ends: &SavedEnds) -> io::Result<Vec<u8>> {
    codec::encode(FILE_VERSION, ends).map_err(io::Error::other)
}

pub(crate) fn read(path: &Path) -> io::Result<SavedEnds> {
    let mut bytes = Vec::new();
    File::open(path)?.take(codec::LIMIT_DEFAULT).read_to_end(&mut bytes)?;
    codec::decode(FILE_VERSION, &bytes, codec::LIMIT_DEFAULT).map_err(io::Error::other)
}

fn warn_of_unreadable(path: &Path, error: &io::Error) {
    tracing::warn!(
        %error,
        path = %path.display(),
        "could not read which tasks ended before this machine restarted; they will run again"
    );
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
