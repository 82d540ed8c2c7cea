//! The data folder of a coordinator.
//!
//! ```text
//! lock             held while a process uses the folder
//! format-version   the cluster version of what is below; a build that does not know it
//!                  touches nothing
//! raft/member      this member's number and a checksum; written once its log exists
//! raft/log/        segments            raft/snapshots/   the newest snapshot
//! state/current    name of the folder that holds the state: state/0000000000000001/ …
//! ```
//! The log and the vote are the source of truth. A state folder that cannot be trusted, or ends
//! before the log's first entry, is moved aside and rebuilt from snapshot and log.

pub(super) mod blocking_thread;
pub(super) mod bootstrap;
pub(super) mod compaction;
pub(super) mod disk_space;
pub(super) mod disk_trait;
pub mod log;
pub(super) mod log_store;
pub mod opening;
pub mod recover;

use self::disk_trait::Disks;
use self::log::EntryId;
use self::log::disk::create_folder;
use super::apply::applied_position::Applied;
use super::apply::applier::{self, StoreFactory};
use super::apply::snapshot::{self, Snapshots};
use super::openraft_types::MemberId;
use super::{Error, format_index};
use crate::sled_store::{self, RowStore};
use lote_core::state::cluster_version;
use lote_core::state::cluster_version::ClusterVersion;
use lote_shared::atomic_file;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The version of a new folder; [`record_version`] raises it.
pub const FORMAT_VERSION: u32 = cluster_version::OLDEST.0;
const CURRENT_STATE_FILE: &str = "current";

/// An opened folder; it is locked until this is dropped.
#[derive(Debug)]
pub struct CoordinatorDataDir {
    root: PathBuf,
    /// Closing the file releases the lock.
    _lock: File,
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::Io { path, source }
}

impl CoordinatorDataDir {
    /// Creates the folder if it is missing, locks it, and checks its version.
    pub fn open(root: &Path) -> Result<CoordinatorDataDir, Error> {
        create_folder(root).map_err(io_error(root))?;
        let data_dir = CoordinatorDataDir::lock(root)?;
        data_dir.check_version()?;

        if bootstrap::is_unfinished(root) {
            return Err(Error::Unfinished { path: root.to_owned() });
        }
        Ok(data_dir)
    }

    /// Like [`CoordinatorDataDir::open`], for a folder that may be damaged. An unreadable version
    /// counts as the current one. Also returns the flaws found.
    pub(super) fn open_damaged(root: &Path) -> Result<(CoordinatorDataDir, Vec<String>), Error> {
        let data_dir = CoordinatorDataDir::lock(root)?;
        match data_dir.check_version() {
            Ok(()) => Ok((data_dir, Vec::new())),
            Err(error @ Error::Unversioned { .. }) => Ok((data_dir, vec![error.to_string()])),
            Err(error) => Err(error),
        }
    }

    /// Opens a folder that holds no coordinator's data yet.
    pub(super) fn open_new(root: &Path) -> Result<CoordinatorDataDir, Error> {
        if root.join("raft").exists()
            || root.join("state").exists()
            || root.join("format-version").exists()
        {
            return Err(Error::Exists { path: root.to_owned() });
        }

        CoordinatorDataDir::open(root)
    }

    fn lock(root: &Path) -> Result<CoordinatorDataDir, Error> {
        let lock_path = root.join("lock");
        let lock = File::create(&lock_path).map_err(io_error(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => Ok(CoordinatorDataDir { root: root.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Error::Locked { path: root.to_owned() }),
            Err(TryLockError::Error(source)) => Err(Error::Io { path: lock_path, source }),
        }
    }

    fn check_version(&self) -> Result<(), Error> {
        let path = self.root.join("format-version");
        let Some(text) = read_small_file(&path)? else {
            if self.root.join("raft").exists() || self.root.join("state").exists() {
                return Err(Error::Unversioned { path: self.root.clone() });
            }
            return write_small_file(&path, &format!("{FORMAT_VERSION}\n"));
        };

        match text.trim().parse::<u32>() {
            Ok(0) | Err(_) => Err(Error::Unversioned { path: self.root.clone() }),
            // The file may lag behind the state's version, so only a number that is too new is an
            // error.
            Ok(found) if found <= cluster_version::supported().newest.0 => Ok(()),
            Ok(found) => {
                let checked = cluster_version::supported()
                    .check(cluster_version::software(), ClusterVersion(found));
                checked.map_err(|unsupported| Error::NewerFormat {
                    path: self.root.clone(),
                    why: unsupported,
                })
            }
        }
    }

    /// This member's number, if the member has run before. A corrupt number is an error, because
    /// under a wrong number the member could vote twice.
    pub fn member(&self) -> Result<Option<MemberId>, Error> {
        let path = self.root.join("raft/member");
        let Some(text) = read_small_file(&path)? else {
            // A state without a member number means that the number's file was lost, because that
            // file is written first.
            if self.root.join("state").join(CURRENT_STATE_FILE).exists() {
                return Err(Error::MemberUnknown { path });
            }
            return Ok(None);
        };

        match text.strip_suffix('\n').map(|line| line.split_once(' ')) {
            Some(Some((number, crc))) if crc == checksum(number) => {
                number.parse().map(Some).map_err(|_| Error::MemberUnknown { path })
            }
            // Accept a number without a checksum, as the earliest builds wrote it.
            Some(None) => {
                let line = text.trim_end_matches('\n');
                let member = line.parse().map_err(|_| Error::MemberUnknown { path })?;
                self.set_member(member)?;
                Ok(Some(member))
            }
            _ => Err(Error::MemberUnknown { path }),
        }
    }

    /// Records the member's number. From then on, a missing log is an error.
    pub(crate) fn set_member(&self, member: MemberId) -> Result<(), Error> {
        write_member(&self.root.join("raft/member"), member)
    }

    pub fn log_disk(&self) -> Result<log::FolderDisk, Error> {
        let path = self.root.join("raft/log");
        let disk = log::FolderDisk::open(&path).map_err(io_error(&path))?;
        Ok(disk.with_ballast(self::disk_space::ballast_path(&self.root)))
    }

    pub fn snapshots(&self) -> Result<Snapshots, Error> {
        Ok(Snapshots::open(&self.root.join("raft/snapshots"))?)
    }

    pub fn states(&self, disks: Arc<dyn Disks>) -> Result<StateFolders, Error> {
        StateFolders::open(&self.root.join("state"), disks)
    }
}

/// Manages the folders that hold the stored state, and tracks which folder is current.
#[derive(Debug)]
pub struct StateFolders {
    folder: PathBuf,
    disks: Arc<dyn Disks>,
    current: Option<String>,
    /// The folder that [`StoreFactory::fresh`] created and that is not current yet.
    fresh: Option<String>,
    /// The previous state folder, which this process may still have open.
    replaced: Option<String>,
    next: u64,
}

impl StateFolders {
    /// Finds the current state folder and removes leftovers. Damaged folders stay for inspection.
    fn open(folder: &Path, disks: Arc<dyn Disks>) -> Result<StateFolders, Error> {
        create_folder(folder).map_err(io_error(folder))?;

        // Accept only names of 16 hex digits, to prevent path traversal. Without a valid name, the
        // state is rebuilt.
        let is_valid_name =
            |name: &String| name.len() == 16 && u64::from_str_radix(name, 16).is_ok();
        let current = read_small_file(&folder.join(CURRENT_STATE_FILE))?
            .map(|text| text.trim().to_owned())
            .filter(is_valid_name);

        let mut next = 1;
        for entry in fs::read_dir(folder).map_err(io_error(folder))? {
            let path = entry.map_err(io_error(folder))?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if let Ok(number) = u64::from_str_radix(name, 16) {
                next = next.max(number + 1);
                if current.as_deref() != Some(name) {
                    fs::remove_dir_all(&path).map_err(io_error(&path))?;
                }
            }
        }

        Ok(StateFolders {
            folder: folder.to_owned(),
            disks,
            current,
            fresh: None,
            replaced: None,
            next,
        })
    }

    /// Opens the store that holds the current state, and validates it with `validate`. The store is
    /// rebuilt from the snapshot if it is damaged, or ends before `purged`, where the log begins.
    pub fn open_state(
        &mut self,
        purged: Option<EntryId>,
        snapshots: &Snapshots,
        validate: impl Fn(Arc<dyn RowStore>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if let Some(name) = self.current.clone() {
            let why = match self.try_current(&name, purged).map(&validate) {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => {
                    self.refuse_unsupported(&error)?;
                    error.to_string()
                }
                Err(why) => why,
            };
            tracing::warn!(
                state = name,
                why,
                "the state database cannot be used; rebuilding the state from the snapshot and the \
                 log"
            );
            self.move_aside(&name)?;
        }

        let store = self.fresh()?;
        let position = match snapshots.current() {
            Some((_, file)) => {
                let position = snapshot::load(&file, &*store)?;
                applier::check_position(&*store, &position)?;
                position
            }
            None => Applied::default(),
        };

        if position.index() < purged.map(|id| id.index) {
            return Err(Error::StateLost {
                snapshot: position.index(),
                purged: purged.map_or(0, |id| id.index),
            });
        }

        if let Err(error) = validate(store) {
            self.refuse_unsupported(&error)?;
            return Err(error);
        }

        self.adopt()?;
        Ok(())
    }

    /// Fails if `error` means that the state needs another build, so that the state is not treated
    /// as damaged.
    fn refuse_unsupported(&self, error: &Error) -> Result<(), Error> {
        match error.unsupported() {
            Some(unsupported) => {
                Err(Error::NewerFormat { path: self.folder.clone(), why: unsupported.clone() })
            }
            None => Ok(()),
        }
    }

    fn try_current(
        &self,
        name: &str,
        purged: Option<EntryId>,
    ) -> Result<Arc<dyn RowStore>, String> {
        let store =
            self.disks.open_store(&self.folder.join(name)).map_err(|error| error.to_string())?;
        let applied = applier::read_applied(&*store).map_err(|error| error.to_string())?;
        if applied.index() < purged.map(|id| id.index) {
            return Err(format!(
                "the database is older than the start of the log (last entry in the database: {}; \
                 last entry removed from the log: {})",
                format_index(applied.index()),
                format_index(purged.map(|id| id.index))
            ));
        }

        Ok(store)
    }

    fn move_aside(&mut self, name: &str) -> Result<(), Error> {
        let from = self.folder.join(name);
        if !from.exists() {
            return Ok(());
        }

        let damaged = self.folder.join("damaged");
        // Only the latest damaged folder is kept.
        if damaged.exists() {
            fs::remove_dir_all(&damaged).map_err(io_error(&damaged))?;
        }

        fs::rename(&from, &damaged).map_err(io_error(&from))
    }
}

impl StoreFactory for StateFolders {
    fn fresh(&mut self) -> Result<Arc<dyn RowStore>, applier::Error> {
        let name = format!("{:016x}", self.next);
        self.next += 1;

        let path = self.folder.join(&name);
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|error| applier::Error::Home(error.to_string()))?;
        }

        let store = self.disks.open_store(&path)?;
        self.fresh = Some(name);
        Ok(store)
    }

    fn adopt(&mut self) -> Result<(), applier::Error> {
        let Some(name) = self.fresh.take() else {
            return Err(applier::Error::Home(
                "internal error: the new state database was not opened".to_owned(),
            ));
        };

        write_small_file(&self.folder.join(CURRENT_STATE_FILE), &format!("{name}\n"))
            .map_err(|error| applier::Error::Home(error.to_string()))?;

        // The old folder may still be open, so it is deleted at the next replacement or the next
        // start.
        if let Some(older) = std::mem::replace(&mut self.replaced, self.current.replace(name)) {
            let _ = fs::remove_dir_all(self.folder.join(older));
        }
        Ok(())
    }

    fn discard(&mut self) {
        if let Some(name) = self.fresh.take() {
            // Ignore a failure: sled's threads may still be writing there, and the next start
            // removes the leftovers.
            let _ = fs::remove_dir_all(self.folder.join(name));
        }
    }
}

/// Records the folder's cluster version, so that an older build refuses the folder before reading
/// it. Builds from before cluster versions read the number as the folder's format, and refuse too.
pub(crate) fn record_version(root: &Path, version: ClusterVersion) -> Result<(), Error> {
    let path = root.join("format-version");
    let recorded = read_small_file(&path)?.and_then(|text| text.trim().parse::<u32>().ok());
    if recorded.is_none_or(|recorded| recorded < version.0) {
        write_small_file(&path, &format!("{version}\n"))?;
    }
    Ok(())
}

/// Writes `number checksum`. The checksum keeps a flipped bit from producing another member's
/// number.
pub(super) fn write_member(path: &Path, member: MemberId) -> Result<(), Error> {
    let number = member.to_string();
    write_small_file(path, &format!("{number} {}\n", checksum(&number)))
}

fn checksum(number: &str) -> String {
    format!("{:08x}", crc32c::crc32c(number.as_bytes()))
}

/// The text of a small file, if it exists.
fn read_small_file(path: &Path) -> Result<Option<String>, Error> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes[..bytes.len().min(256)]).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::Io { path: path.to_owned(), source }),
    }
}

/// Replaces a small file atomically: a crash leaves either the old or the new text.
pub(crate) fn write_small_file(path: &Path, text: &str) -> Result<(), Error> {
    atomic_file::replace(path, text.as_bytes(), atomic_file::OWNER_ONLY).map_err(io_error(path))
}

impl From<sled_store::Error> for Error {
    fn from(error: sled_store::Error) -> Error {
        Error::Apply(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::data_dir::disk_trait::MachineDisks;

    #[test]
    fn of_replaced_states_one_is_left_at_most() {
        let folder = tempfile::tempdir().unwrap();
        let disks = Arc::new(MachineDisks { store_cache_bytes: 1 << 20 });
        let mut states = StateFolders::open(folder.path(), disks).unwrap();
        for _ in 0..4 {
            drop(states.fresh().unwrap());
            states.adopt().unwrap();
        }
        let left = fs::read_dir(folder.path())
            .unwrap()
            .filter(|entry| entry.as_ref().unwrap().path().is_dir());
        assert_eq!(left.count(), 2);
    }
}
