//! Adds chunks to a chunk folder, and keeps the folder within its size. Blocking.
//!
//! Listing a network folder is slow, so a worker counts what it adds, and lists the folder again
//! only after a twentieth of the limit. Workers that add different chunks at once may each exceed
//! the limit by that much.
//!
//! Home folders have quotas, and a full one would also fail the user's other work. So the first
//! worker whose write fails deletes half of the chunks, and no worker adds any for a day.

use super::{ChunkFolderConfig, chunk_path, subfolder};
use crate::transfer::cache::{
    CachedChunk, disk_usage, least_recently_used, size_after_eviction, total_bytes,
};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::{ChunkId, ChunkStore};
use std::fs::{self, DirBuilder, DirEntry, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

pub(super) const FAILURE_FILE: &str = "write-failed";
const FAILURE_TEXT_BYTES_MAX: u64 = 1024;
/// How long no chunks are added after a failed write.
const FAILURE_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);
const TEMPORARY_PREFIX: &str = ".";
/// A temporary file of this age belongs to a worker that has ended.
const TEMPORARY_AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// A worker lists the folder this often while it adds as many bytes as the limit allows.
const LISTINGS_PER_LIMIT: u64 = 20;

pub(super) struct ChunkAdder {
    config: ChunkFolderConfig,
    cache: ChunkStore,
    /// How many bytes may be added before the folder is listed again.
    allowance: u64,
}

/// Returns the error of the failed write because of which no chunks are added to this folder at
/// present. Blocking.
pub fn write_failure(folder: &Path) -> Option<String> {
    let file = File::open(folder.join(FAILURE_FILE)).ok()?;
    if is_older(&file.metadata().ok()?, FAILURE_PAUSE) {
        return None;
    }
    Some(io::read_to_string(file.take(FAILURE_TEXT_BYTES_MAX)).unwrap_or_default())
}

impl ChunkAdder {
    pub(super) fn new(config: ChunkFolderConfig, cache: ChunkStore) -> ChunkAdder {
        ChunkAdder { config, cache, allowance: 0 }
    }

    /// Adds the chunks until one cannot be written.
    pub(super) fn add_all(mut self, ids: impl IntoIterator<Item = ChunkId>) {
        if let Err(error) = ids.into_iter().try_for_each(|id| self.add(id)) {
            self.give_up(&error);
        }
    }

    fn add(&mut self, id: ChunkId) -> io::Result<()> {
        let folder = &self.config.path;
        if chunk_path(folder, id).exists() || write_failure(folder).is_some() {
            return Ok(());
        }

        // The cache may have evicted the chunk since it was queued.
        let Ok((bytes, seal)) = self.cache.read(id) else { return Ok(()) };
        let needed = disk_usage((bytes.len() + seal.encode().len()) as u64);
        if needed > self.config.bytes_max {
            return Ok(());
        }

        if needed > self.allowance {
            self.make_room(needed);
        }
        self.allowance = self.allowance.saturating_sub(needed);
        write_chunk(&self.config.path, id, &bytes, &seal)
    }

    /// Lists the folder, and evicts chunks unless `needed` more bytes fit.
    fn make_room(&mut self, needed: u64) {
        let ChunkFolderConfig { path, bytes_max } = &self.config;
        let chunks = list_chunks(path);

        let mut used = total_bytes(&chunks);
        if used.saturating_add(needed) > *bytes_max {
            used = size_after_eviction(*bytes_max).saturating_sub(needed);
            evict(path, chunks, used);
        }
        self.allowance = bytes_max.saturating_sub(used).min(bytes_max / LISTINGS_PER_LIMIT);
    }

    /// Frees half of the folder after a failed write, unless another worker has just done so.
    fn give_up(&self, error: &io::Error) {
        let folder = &self.config.path;
        let failure_file = folder.join(FAILURE_FILE);
        if fs::metadata(&failure_file).is_ok_and(|file| is_older(&file, FAILURE_PAUSE)) {
            let _ = fs::remove_file(&failure_file);
        }

        // Over a quota, even the empty file may be refused until chunks are deleted.
        let created = File::create_new(&failure_file);
        let is_first = !created.is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists);
        if is_first {
            let chunks = list_chunks(folder);
            let half = total_bytes(&chunks) / 2;
            evict(folder, chunks, half);
            let _ = fs::write(&failure_file, error.to_string());
        }

        tracing::warn!(
            %error,
            folder = %folder.display(),
            "could not write to the chunk folder; the worker has deleted half of the chunks there \
             and will not add any more. Free some disk space, or give the folder a smaller size \
             limit"
        );
    }
}

fn write_chunk(folder: &Path, id: ChunkId, bytes: &[u8], seal: &Seal) -> io::Result<()> {
    // Create no folder above, which would undo the removal of a remote.
    let subfolder = subfolder(folder, id);
    create_private_folder(folder)?;
    create_private_folder(&subfolder)?;

    let mut file =
        tempfile::Builder::new().prefix(TEMPORARY_PREFIX).rand_bytes(16).tempfile_in(&subfolder)?;
    file.as_file_mut().write_all(bytes)?;
    file.as_file_mut().write_all(&seal.encode())?;

    // A network file system reports a full quota only when the file is flushed.
    file.as_file().sync_data()?;

    // It may also report a failure for a rename that it repeated because the answer was lost.
    let path = chunk_path(folder, id);
    match file.persist(&path) {
        Err(failed) if !path.exists() => Err(failed.error),
        _ => Ok(()),
    }
}

fn create_private_folder(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

fn entries_of(folder: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// Lists the folder's chunks, and removes the temporary files of workers that have ended.
fn list_chunks(folder: &Path) -> Vec<CachedChunk> {
    let mut chunks = Vec::new();
    for entry in entries_of(folder).flat_map(|subfolder| entries_of(&subfolder.path())) {
        // Another worker may have removed the file since it was listed.
        let Ok(metadata) = entry.metadata() else { continue };
        let Ok(last_used) = metadata.modified() else { continue };

        let name = entry.file_name();
        let name = name.to_string_lossy();
        if let Ok(id) = name.parse() {
            chunks.push(CachedChunk { last_used, id, bytes: disk_usage(metadata.len()) });
        } else if name.starts_with(TEMPORARY_PREFIX) && is_older(&metadata, TEMPORARY_AGE_MAX) {
            let _ = fs::remove_file(entry.path());
        }
    }
    chunks
}

fn evict(folder: &Path, chunks: Vec<CachedChunk>, target_bytes: u64) {
    for chunk in least_recently_used(chunks, target_bytes) {
        // Another worker may be evicting the same chunks.
        let _ = fs::remove_file(chunk_path(folder, chunk.id));
    }
}

fn is_older(file: &Metadata, age: Duration) -> bool {
    let elapsed = file.modified().ok().and_then(|modified| modified.elapsed().ok());
    elapsed.is_some_and(|elapsed| elapsed > age)
}
