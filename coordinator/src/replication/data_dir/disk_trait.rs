//! Abstracts the disk that holds a member's folder, so that the simulator can supply disks that are
//! slow, fill up and lose unsynced writes.

use super::CoordinatorDataDir;
use super::disk_space::DiskSpaceCheck;
use super::log::{self, RaftLog};
use crate::replication::Error;
use crate::sled_store::{self, ReopeningStore, RowStore, SledStore, WriteBehindStore};
use lote_shared::chunks::ChunkStore;
use lote_shared::disk_monitor::MeasuredSpace;
use lote_shared::large_files;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub trait Disks: Debug + Send + Sync + 'static {
    fn open_log(
        &self,
        folder: &CoordinatorDataDir,
        options: &log::LogOptions,
    ) -> Result<RaftLog, Error>;
    /// Opens the store in the folder `path`, or creates an empty store.
    fn open_store(&self, path: &Path) -> Result<Arc<dyn RowStore>, sled_store::Error>;
    /// Returns the free and total bytes of the disk that holds `folder`.
    fn measure(&self, folder: &Path) -> io::Result<(u64, u64)>;
    /// Finds the largest file near a member's folder, apart from the cluster's own data, unless
    /// that file is small. Blocks during the search.
    fn largest(&self, _folder: &Path) -> Option<String> {
        None
    }
}

/// The real disks of this machine.
#[derive(Debug, Clone, Copy)]
pub struct MachineDisks {
    /// The size of sled's page cache.
    pub store_cache_bytes: u64,
}

impl Disks for MachineDisks {
    fn open_log(
        &self,
        folder: &CoordinatorDataDir,
        options: &log::LogOptions,
    ) -> Result<RaftLog, Error> {
        Ok(RaftLog::open(Arc::new(folder.log_disk()?), options)?)
    }

    fn open_store(&self, path: &Path) -> Result<Arc<dyn RowStore>, sled_store::Error> {
        let folder = path.to_owned();
        let cache_bytes = self.store_cache_bytes;
        let disk_space = DiskSpaceCheck::for_folder(Arc::new(*self), path);
        let open = move || -> Result<Arc<dyn RowStore>, sled_store::Error> {
            Ok(Arc::new(SledStore::open(&folder, cache_bytes)?))
        };

        let store =
            ReopeningStore::new(Box::new(open), Box::new(move || disk_space.has_space_for(0)))?;
        Ok(Arc::new(WriteBehindStore::new(Arc::new(store))?))
    }

    fn measure(&self, folder: &Path) -> io::Result<(u64, u64)> {
        measure(folder)
    }

    fn largest(&self, folder: &Path) -> Option<String> {
        let parent = folder.parent().unwrap_or(folder);
        // Skip the log and the chunks, because operators must not delete them by hand.
        let is_cluster_data = |path: &Path| path == folder || ChunkStore::is_at(path);
        let largest = large_files::largest_except(parent, 1, &is_cluster_data).pop()?;
        (largest.bytes >= large_files::NOTABLE_BYTES).then(|| largest.to_string())
    }
}

/// Implements [`Disks::measure`] for this machine's real disks.
pub fn measure(folder: &Path) -> io::Result<(u64, u64)> {
    let space = MeasuredSpace::measure_blocking(folder)?;
    Ok((space.free_bytes, space.total_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_large_file_of_others_is_named() {
        let data_dir = tempfile::tempdir().unwrap();
        let folder = data_dir.path().join("coordinator");
        let largest = || MachineDisks { store_cache_bytes: 0 }.largest(&folder);
        let large = vec![7; 5 << 20];

        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("log"), &large).unwrap();
        fs::write(data_dir.path().join("server.json"), "a key").unwrap();
        assert_eq!(largest(), None);

        fs::write(data_dir.path().join("core"), &large).unwrap();
        assert!(largest().is_some_and(|file| file.contains("/core`")));
    }
}
