//! A folder of chunks that outlives a worker, so that a snapshot crosses a slow connection once.
//!
//! ```text
//!   <folder>/ab/abcdef…       a chunk file, as in a chunk store; its timestamp is its last use
//!   <folder>/ab/.0123…        being written
//!   <folder>/write-failed     why no chunks are added for a day
//! ```
//!
//! A worker copies chunks from the folder into its own cache before it asks the cluster for them,
//! and a thread adds the chunks that it has fetched ([`adding`]).
//!
//! Several workers may use the folder at once, over a network file system. They take no locks: a
//! file gets its name by a rename once it is complete, every read is verified, and a file that is
//! missing or damaged is fetched from the cluster. So no fault of the folder fails a task.

mod adding;
#[cfg(test)]
mod tests;

use lote_shared::chunks::file_trailer::{self, Seal};
use lote_shared::chunks::{self, CHUNK, ChunkId, ChunkStore};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

pub use adding::write_failure;

/// The default size limit of a chunk folder.
pub const DEFAULT_BYTES_MAX: u64 = 10 << 30;
/// The number of chunks that may wait to be added. Further chunks are left out.
const QUEUE_MAX: usize = 32 * 1024;
const FILE_BYTES_MAX: u64 = (CHUNK + file_trailer::MAX) as u64;

/// Where a chunk folder is, and how large it may grow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkFolderConfig {
    /// The folder, which is created if it is missing. Nothing else may be stored in it.
    pub path: PathBuf,
    pub bytes_max: u64,
}

/// A worker's handle to a chunk folder. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ChunkFolder {
    path: PathBuf,
    additions: SyncSender<ChunkId>,
}

impl ChunkFolder {
    /// Starts the thread that adds chunks from `cache`. It ends with the last handle, and a worker
    /// that stops does not wait for it.
    pub fn open(config: ChunkFolderConfig, cache: ChunkStore) -> io::Result<ChunkFolder> {
        let path = config.path.clone();
        let (additions, queue) = sync_channel(QUEUE_MAX);

        let adder = adding::ChunkAdder::new(config, cache);
        std::thread::Builder::new()
            .name("lote-chunk-folder".to_owned())
            .spawn(move || adder.add_all(queue))?;
        Ok(ChunkFolder { path, additions })
    }

    /// The queue of the cached chunks that are to be added to the folder.
    pub(super) fn additions(&self) -> &SyncSender<ChunkId> {
        &self.additions
    }

    /// Copies those of the chunks into the cache that the cache lacks and the folder has. Blocking.
    pub(super) fn restore(&self, cache: &ChunkStore, ids: &[ChunkId]) -> Result<(), chunks::Error> {
        let mut group = cache.cache_group();
        for id in ids.iter().filter(|id| !cache.contains(**id)) {
            if let Some((bytes, seal)) = self.read(*id) {
                group.add_sealed(*id, &seal, &bytes)?;
            }
        }
        group.commit()
    }

    /// Reads and verifies a chunk, and marks it as used. Blocking.
    pub(super) fn read(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let path = chunk_path(&self.path, id);
        let mut bytes = match read_and_touch(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                tracing::info!(
                    %error,
                    path = %path.display(),
                    "could not read a cached file in the chunk folder; fetching it from the cluster"
                );
                return None;
            }
        };

        let Some(seal) = Seal::of_intact_file(id, &bytes) else {
            tracing::warn!(
                path = %path.display(),
                "a cached file in the chunk folder is damaged; fetching it from the cluster"
            );
            // Remove it, because only chunks that the folder lacks are added.
            let _ = fs::remove_file(&path);
            return None;
        };

        bytes.truncate(seal.length);
        Some((bytes, seal))
    }
}

fn subfolder(folder: &Path, id: ChunkId) -> PathBuf {
    folder.join(format!("{:02x}", id.0[0]))
}

fn chunk_path(folder: &Path, id: ChunkId) -> PathBuf {
    subfolder(folder, id).join(id.to_string())
}

fn read_and_touch(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len().min(FILE_BYTES_MAX);

    // One more byte than any chunk file has makes a longer file fail its verification.
    let mut bytes = Vec::with_capacity(length as usize + 1);
    (&file).take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;

    // A folder that is read-only is still worth reading.
    let _ = super::cache::mark_used(&file);
    Ok(bytes)
}
