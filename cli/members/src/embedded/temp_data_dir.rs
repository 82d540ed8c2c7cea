//! Data folders of temporary clusters.
//!
//! A killed process leaves its folder behind, with a key in it. The user's next run recognises such
//! a folder by its unlocked marker file, and removes it.

use anyhow::{Context, anyhow, bail};
use lote_keeper::remove_tree::remove_tree;
use lote_terminal::note;
use lote_worker::node::system;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The name prefix of temporary folders.
const PREFIX: &str = "lote-";
/// The marker file that the owning process locks. A folder without this file is never removed.
const MARKER_FILE: &str = "temporary";
/// Poll interval while the keeper of a killed cluster ends its tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of polls while waiting for that process to exit.
const POLLS_MAX: u32 = 400;

/// A folder that is removed on drop.
#[derive(Debug)]
pub struct TempDataDir {
    path: PathBuf,
    _lock: File,
    /// The background thread that removes abandoned folders of earlier runs.
    sweeper: Option<JoinHandle<()>>,
}

impl TempDataDir {
    pub fn create() -> anyhow::Result<TempDataDir> {
        let temp_dir = std::env::temp_dir();
        let folder = tempfile::Builder::new().prefix(PREFIX).tempdir_in(&temp_dir);
        let folder = folder.with_context(|| {
            format!("could not create a folder for the cluster in {}", temp_dir.display())
        })?;

        // Lock the marker before giving it its final name, so that no other run mistakes this
        // folder for abandoned.
        let new_marker = folder.path().join("temporary.new");
        let marker = folder.path().join(MARKER_FILE);
        let lock = create_locked(&new_marker)
            .and_then(|lock| fs::rename(&new_marker, &marker).map(|()| lock));
        let lock = lock.with_context(|| format!("could not lock {}", marker.display()))?;

        let sweeper = thread::Builder::new()
            .name("sweeper".to_owned())
            .spawn(move || sweep_abandoned(&temp_dir));
        Ok(TempDataDir { path: folder.keep(), _lock: lock, sweeper: sweeper.ok() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempDataDir {
    fn drop(&mut self) {
        system::remove_all(&self.path);

        // Tasks may have left files that a plain recursive delete cannot remove.
        if let Err(error) = remove_tree(&self.path) {
            note!(
                "warning: could not remove the temporary folder {}: {error}; delete it manually",
                self.path.display()
            );
        }
        if let Some(sweeper) = self.sweeper.take() {
            let _ = sweeper.join();
        }
    }
}

fn create_locked(path: &Path) -> io::Result<File> {
    let lock = File::create_new(path)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
    Ok(lock)
}

/// Removes the folders in `parent` whose owning processes were killed.
fn sweep_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_ours = || {
            let metadata = fs::symlink_metadata(entry.path());
            metadata.is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user)
        };
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && is_ours()
            && let Err(error) = remove_abandoned(&entry.path())
        {
            let folder = entry.path();
            note!(
                "warning: could not remove {}, which an earlier cluster left behind: {error:#}",
                folder.display()
            );
        }
    }
}

fn remove_abandoned(folder: &Path) -> anyhow::Result<()> {
    let Ok(marker) = OpenOptions::new().write(true).open(folder.join(MARKER_FILE)) else {
        return Ok(());
    };
    if flock(&marker, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Ok(());
    }

    for worker in fs::read_dir(folder.join("workers")).into_iter().flatten().flatten() {
        stop_keeper(&worker.path())?;
    }
    system::remove_all(folder);
    Ok(remove_tree(folder)?)
}

/// Deletes the lock file of a worker's keeper, which makes the keeper end its tasks and exit. The
/// keeper holds the lock until it exits.
pub(crate) fn stop_keeper(worker_data_dir: &Path) -> anyhow::Result<()> {
    let lock = worker_data_dir.join("keeper/lock");
    let Ok(file) = OpenOptions::new().write(true).open(&lock) else { return Ok(()) };
    fs::remove_file(&lock)?;

    for _ in 0..POLLS_MAX {
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
    bail!("that cluster's tasks are still running")
}

/// Prepares the log folder: replaces the logs of an earlier run, and keeps all other files.
pub fn open_logs(folder: &Path) -> anyhow::Result<File> {
    let log = folder.join("lote.log");
    let open = || -> anyhow::Result<File> {
        fs::create_dir_all(folder)?;
        if log.exists() {
            for name in ["tasks", "nodes"] {
                remove_tree(&folder.join(name))?;
            }
        }
        Ok(File::create(&log)?)
    };

    open().map_err(|error| anyhow!("--keep-logs {}: {error:#}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_folders_that_no_process_has_locked_are_swept() {
        let place = tempfile::tempdir().unwrap();
        let make = |name: &str| {
            let folder = place.path().join(name);
            fs::create_dir_all(folder.join("workers/0/keeper")).unwrap();
            fs::write(folder.join("workers/0/keeper/lock"), "").unwrap();
            folder
        };
        let abandoned = make("lote-a");
        let running = make("lote-b");
        let foreign = make("lote-c");
        drop(create_locked(&abandoned.join(MARKER_FILE)).unwrap());
        let _lock = create_locked(&running.join(MARKER_FILE)).unwrap();
        let other = make("other");
        fs::write(other.join(MARKER_FILE), "").unwrap();
        sweep_abandoned(place.path());
        let is_there = [&abandoned, &running, &foreign, &other].map(|folder| folder.exists());
        assert_eq!(is_there, [false, true, true, true]);
        assert!(running.join("workers/0/keeper/lock").exists());
    }

    #[test]
    fn a_place_for_logs_loses_only_what_an_earlier_run_has_written() {
        let base = tempfile::tempdir().unwrap();
        let folder = base.path().join("new/logs");
        fs::create_dir_all(folder.join("tasks/mine")).unwrap();
        open_logs(&folder).unwrap();
        assert!(folder.join("tasks/mine").exists(), "there was no log beside it");
        open_logs(&folder).unwrap();
        assert!(!folder.join("tasks").exists());
        fs::write(base.path().join("file"), "").unwrap();
        let refused = open_logs(&base.path().join("file/logs")).unwrap_err().to_string();
        assert!(refused.starts_with("--keep-logs ") && refused.contains("file/logs"), "{refused}");
    }
}
