//! Manages the folder of snapshots, and tracks the current snapshot.

use super::{Error, SnapshotWriter, verify};
use crate::replication::apply::applied_position::Applied;
use crate::replication::data_dir::disk_space::DiskSpaceCheck;
use crate::replication::data_dir::log::EntryId;
use crate::replication::data_dir::log::disk::{create_folder, sync_folder};
use crate::sled_store::{self, RowStore};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".snapshot";
const TEMPORARY_SUFFIX: &str = ".new";
/// The number of rows per write when a snapshot is built without concurrent log entries.
const ROWS_PER_WRITE: usize = 1_024;

/// openraft's handle to a snapshot: the path of its file, which may not be written yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotFile {
    pub path: PathBuf,
}

impl SnapshotFile {
    /// Syncs the file's content to the disk.
    pub fn sync(&self) -> Result<(), Error> {
        File::open(&self.path)
            .and_then(|file| file.sync_all())
            .map_err(|error| Error::io(&self.path, error))
    }
}

/// The folder of snapshots.
#[derive(Debug)]
pub struct Snapshots {
    folder: PathBuf,
    current: Option<(Applied, PathBuf)>,
    received: u64,
    disk_space: DiskSpaceCheck,
}

impl Snapshots {
    /// Finds the newest snapshot, and removes older and unfinished ones.
    pub fn open(folder: &Path) -> Result<Snapshots, Error> {
        let io_error = |source| Error::Io { path: folder.to_owned(), source };
        create_folder(folder).map_err(io_error)?;

        let mut current: Option<(Applied, PathBuf)> = None;
        for entry in fs::read_dir(folder).map_err(io_error)? {
            let path = entry.map_err(io_error)?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if name.ends_with(TEMPORARY_SUFFIX) {
                fs::remove_file(&path).map_err(io_error)?;
            } else if name.ends_with(SUFFIX) {
                // Verify the whole file, because the header alone could name a position that the
                // file does not hold.
                let position = match verify(&SnapshotFile { path: path.clone() }) {
                    Ok(position) => position,
                    Err(Error::Damaged { path, why }) => {
                        tracing::warn!(
                            path = %path.display(),
                            why,
                            "a snapshot of the cluster's state is damaged; renaming the file so \
                             that it is not used"
                        );
                        fs::rename(&path, path.with_extension("damaged")).map_err(io_error)?;
                        continue;
                    }
                    Err(error) => return Err(error),
                };

                let is_newer = current.as_ref().is_none_or(|(newest, _)| newest.id < position.id);
                let old = if is_newer {
                    current.replace((position, path)).map(|(_, old)| old)
                } else {
                    Some(path)
                };
                // Remove the older snapshot, which a crash left behind after the newer snapshot was
                // renamed.
                old.map_or(Ok(()), fs::remove_file).map_err(io_error)?;
            }
        }

        Ok(Snapshots {
            folder: folder.to_owned(),
            current,
            received: 0,
            disk_space: DiskSpaceCheck::unlimited(),
        })
    }

    /// Sets the check for free disk space.
    #[must_use]
    pub fn with_room(self, disk_space: DiskSpaceCheck) -> Snapshots {
        Snapshots { disk_space, ..self }
    }

    /// Returns the check for disk space that precedes large writes.
    pub fn room(&self) -> DiskSpaceCheck {
        self.disk_space.clone()
    }

    /// The position and file of the newest snapshot.
    pub fn current(&self) -> Option<(&Applied, SnapshotFile)> {
        self.current.as_ref().map(|(applied, path)| (applied, SnapshotFile { path: path.clone() }))
    }

    /// Removes the snapshot if it ends before `purged`. The log cannot continue such a snapshot,
    /// and openraft assumes that this never happens. The stored state is complete, and openraft
    /// builds a new snapshot when it finds none.
    pub fn drop_before(&mut self, purged: Option<EntryId>) -> Result<(), Error> {
        let Some((_, path)) = self.current.take_if(|(applied, _)| applied.id < purged) else {
            return Ok(());
        };
        tracing::warn!(
            snapshot = %path.display(),
            "removing an outdated snapshot of the cluster's state, which is older than the start \
             of the log"
        );
        fs::remove_file(&path).map_err(|source| Error::io(&path, source))
    }

    /// Returns a temporary file for an incoming snapshot.
    pub fn receiving(&mut self) -> SnapshotFile {
        self.received += 1;
        SnapshotFile {
            path: self.folder.join(format!("received-{}{TEMPORARY_SUFFIX}", self.received)),
        }
    }

    /// Returns a function that opens the writer for `position`. Opening may be slow, so the caller
    /// chooses the thread.
    pub fn writer(
        &self,
        position: &Applied,
    ) -> impl FnOnce() -> Result<SnapshotWriter, Error> + Send + use<> {
        let folder = self.folder.clone();
        let disk_space = self.disk_space.clone();
        let position = position.clone();
        let temporary = folder.join(format!("{}{TEMPORARY_SUFFIX}", position.name()));
        let path = self.path(&position);
        move || SnapshotWriter::create(&folder, temporary, path, &position, disk_space)
    }

    fn path(&self, position: &Applied) -> PathBuf {
        self.folder.join(format!("{}{SUFFIX}", position.name()))
    }

    /// Writes all rows as the snapshot at `position`. The store must not change during the call.
    pub fn build(&mut self, position: &Applied, store: &dyn RowStore) -> Result<(), Error> {
        let mut writer = self.writer(position)()?;
        let mut rows = Vec::with_capacity(ROWS_PER_WRITE);
        for row in sled_store::rows(store) {
            rows.push(row?);
            if rows.len() == ROWS_PER_WRITE {
                writer.write(&rows)?;
                rows.clear();
            }
        }

        writer.write(&rows)?;
        let path = writer.finish()?;
        if let Some(old) = self.keep(position.clone(), path) {
            // Ignore a failed removal: it only wastes space until the next start removes the file.
            let _ = fs::remove_file(old);
        }
        Ok(())
    }

    /// Makes a finished file the current snapshot, unless a newer snapshot exists by now. Returns
    /// the obsolete file.
    #[must_use]
    pub fn keep(&mut self, position: Applied, path: PathBuf) -> Option<PathBuf> {
        let is_newer = self.current.as_ref().is_none_or(|(current, _)| current.id <= position.id);
        let old = if is_newer {
            self.current.replace((position, path)).map(|(_, old)| old)
        } else {
            Some(path)
        };
        old.filter(|old| self.current.as_ref().is_none_or(|(_, current)| current != old))
    }

    /// Makes a received, verified file the current snapshot.
    pub fn adopt(&mut self, position: Applied, file: &SnapshotFile) -> Result<(), Error> {
        let temporary = if file.path.parent() == Some(&self.folder) {
            file.path.clone()
        } else {
            let temporary = self.receiving().path;
            fs::copy(&file.path, &temporary).map_err(|error| Error::io(&temporary, error))?;
            temporary
        };

        let path = self.path(&position);
        let io_error = |source| Error::Io { path: path.clone(), source };
        File::open(&temporary).and_then(|file| file.sync_all()).map_err(io_error)?;
        if temporary != path {
            fs::rename(&temporary, &path).map_err(io_error)?;
        }
        sync_folder(&self.folder).map_err(io_error)?;

        // The state moves to this position, so this snapshot replaces any locally built one.
        if let Some((_, old)) = self.current.replace((position, path.clone()))
            && old != path
        {
            let _ = fs::remove_file(&old);
        }
        Ok(())
    }
}
