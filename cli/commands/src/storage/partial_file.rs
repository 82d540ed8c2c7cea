//! The file that a download fills, and that replaces its target when it is complete.
//!
//! Only one process writes such a file at a time. A download that can resume uses a fixed name and
//! locks the file. The locks of a network file system may hold only within one machine, so each
//! machine has its own name there. Without a working lock, the name is random and nothing resumes.

use lote_client::local_cluster::personal_queue::is_on_local_disk;
use lote_shared::machine_id;
use lote_terminal::note;
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempPath;

pub(super) const SUFFIX: &str = ".lote-part";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this many polls, the command says what it is waiting for.
const EXPLAIN_AFTER_POLLS: u64 = 60;

pub(super) struct PartialFile {
    pub file: File,
    /// Whether another download had the file first, and so may have completed the target.
    pub has_waited: bool,
    path: PathBuf,
    /// Removes a file with a random name after a failure, because no download would find it again.
    _cleanup: Option<TempPath>,
}

impl PartialFile {
    /// Opens the partial file of `target`, and waits while another download is writing it.
    pub async fn claim(target: &Path) -> io::Result<PartialFile> {
        let target = std::path::absolute(target)?;
        let mut path = target.clone();
        if !is_on_local_disk(&target) {
            let machine = machine_id::with_name(&machine_id::hash());
            path.as_mut_os_string().push(format!(".{machine:.8}"));
        }
        path.as_mut_os_string().push(SUFFIX);

        let mut polls = 0;
        while let Ok(locked) = try_lock(&path) {
            if let Some(file) = locked {
                return Ok(PartialFile { file, has_waited: polls > 0, path, _cleanup: None });
            }

            polls += 1;
            if polls == EXPLAIN_AFTER_POLLS {
                note!("waiting for another command that is downloading {}", target.display());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let (file, cleanup) = tempfile::Builder::new()
            .suffix(SUFFIX)
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(target.parent().unwrap_or(&target))?
            .into_parts();
        let path = cleanup.to_path_buf();
        Ok(PartialFile { file, has_waited: false, path, _cleanup: Some(cleanup) })
    }

    pub fn replace(self, target: &Path) -> io::Result<()> {
        // A network file system reports a full disk only when the data reaches its server.
        if !is_on_local_disk(&self.path) {
            self.file.sync_data()?;
        }
        if !is_same_file(&self.file.metadata()?, &fs::metadata(&self.path)?) {
            return Err(io::Error::other("another program has replaced the partial file"));
        }
        fs::rename(&self.path, target)
    }

    pub fn discard(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }
}

/// Opens and locks the file; `None` if another download has it, or has just moved it away. Fails if
/// the file cannot be used, or if the file system has no working locks.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let file = File::options().create(true).read(true).write(true).truncate(false).open(path)?;
    let is_locked = match file.try_lock() {
        Err(TryLockError::WouldBlock) => return Ok(None),
        result => result.is_ok(),
    };

    let reopened = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        reopened => reopened?,
    };
    if !is_same_file(&file.metadata()?, &reopened.metadata()?) {
        return Ok(None);
    }

    // Some file systems grant every lock.
    if is_locked && matches!(reopened.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Ok(Some(file));
    }
    if file.metadata()?.len() == 0 {
        fs::remove_file(path)?;
    }
    Err(ErrorKind::Unsupported.into())
}

fn is_same_file(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::io::Write;

    #[tokio::test]
    async fn a_second_download_waits_and_never_writes_the_finished_file() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("model");
        let mut first = PartialFile::claim(&target).await.unwrap();
        first.file.write_all(b"first").unwrap();

        let mut second = Box::pin(PartialFile::claim(&target));
        assert!((&mut second).now_or_never().is_none());
        first.replace(&target).unwrap();

        let mut second = second.await.unwrap();
        second.file.write_all(b"second").unwrap();
        assert!(second.has_waited);
        assert_eq!(fs::read(&target).unwrap(), b"first");
    }

    #[tokio::test]
    async fn only_a_file_that_could_be_locked_is_kept_for_the_next_download() {
        let longest_name = "n".repeat(255);
        for (name, kept_bytes) in [("model", 5), (longest_name.as_str(), 0)] {
            let folder = tempfile::tempdir().unwrap();
            let target = folder.path().join(name);
            PartialFile::claim(&target).await.unwrap().file.write_all(b"begin").unwrap();

            let next = PartialFile::claim(&target).await.unwrap();
            assert_eq!(next.file.metadata().unwrap().len(), kept_bytes);
            next.replace(&target).unwrap();
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        }
    }
}
