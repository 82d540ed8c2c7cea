//! Abstracts the disk that holds a member's folder, so that the simulator can supply disks that are
//! slow, fill up and lose unsynced writes.

use super::Folder;
use super::log::{self, Log};
use super::room::Room;
use crate::replication::Error;
use crate::store::{self, BehindStore, ReopeningStore, SledStore, Store};
use lote_shared::chunks::ChunkStore;
use lote_shared::large_files;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub trait Disks: Debug + Send + Sync + 'static {
    fn open_log(&self, folder: &Folder, options: &log::Options) -> Result<Log, Error>;
    /// Opens the store in the folder `path`, or creates an empty store.
    fn open_store(&self, path: &Path) -> Result<Arc<dyn Store>, store::Error>;
    /// Returns the free and total bytes of the disk that holds `folder`.
    fn measure(&self, folder: &Path) -> io::Result<(u64, u64)>;
    /// Finds the largest file near a member's folder, apart from the cluster's own data. Blocks
    /// during the search.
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
    fn open_log(&self, folder: &Folder, options: &log::Options) -> Result<Log, Error> {
        Ok(Log::open(Arc::new(folder.log_disk()?), options)?)
    }

    fn open_store(&self, path: &Path) -> Result<Arc<dyn Store>, store::Error> {
        let folder = path.to_owned();
        let cache_bytes = self.store_cache_bytes;
        let room = Room::below(Arc::new(*self), path);
        let open = move || -> Result<Arc<dyn Store>, store::Error> {
            Ok(Arc::new(SledStore::open(&folder, cache_bytes)?))
        };

        let store = ReopeningStore::new(Box::new(open), Box::new(move || room.has(0)))?;
        Ok(Arc::new(BehindStore::new(Arc::new(store))?))
    }

    fn measure(&self, folder: &Path) -> io::Result<(u64, u64)> {
        measure(folder)
    }

    fn largest(&self, folder: &Path) -> Option<String> {
        let beside = folder.parent().unwrap_or(folder);
        // Skip the log and the chunks, because operators must not delete them by hand.
        let is_ours = |path: &Path| path == folder || ChunkStore::is_at(path);
        large_files::below_but(beside, 1, &is_ours).first().map(ToString::to_string)
    }
}

/// Implements [`Disks::measure`] for this machine's real disks.
pub fn measure(folder: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}
