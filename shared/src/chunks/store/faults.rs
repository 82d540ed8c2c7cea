//! What a store does with chunks that are damaged or cannot be read.
//!
//! Only bytes that were read and are wrong move a chunk to `damaged/`. A read error may pass, so
//! that chunk stays in place. It counts as lacking until it is read whole, or overwritten.

use super::{ChunkStore, read_at};
use crate::chunks::file_trailer::{self, Seal};
use crate::chunks::{CHUNK, ChunkId, Error};
use lote_types::protocol::storage::ExpectedChunk;
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// Further unreadable chunks are not remembered, and so still count as stored.
const UNREADABLE_MAX: usize = 1 << 20;

/// The cause inside an [`Error::Io`] that makes a chunk count as lacking.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
struct UnreadableChunk {
    id: ChunkId,
    cause: io::Error,
}

impl Error {
    /// The chunk that is missing, damaged or unreadable, so that another copy of it would help.
    pub fn lacking_chunk(&self) -> Option<ChunkId> {
        match self {
            Error::Missing(id) | Error::Damaged { id, .. } => Some(*id),
            Error::Io { source, .. } => {
                Some(source.get_ref()?.downcast_ref::<UnreadableChunk>()?.id)
            }
            _ => None,
        }
    }
}

impl ChunkStore {
    /// Whether the chunk's file is in place, but could not be used when it was last read.
    pub fn is_unreadable(&self, id: ChunkId) -> bool {
        self.inner.unreadable.lock().contains(&id)
    }

    pub fn unreadable_chunks(&self) -> Vec<ChunkId> {
        self.inner.unreadable.lock().iter().copied().collect()
    }

    /// Whether each chunk has a whole file that is not known to be unreadable. Unlike
    /// [`ChunkStore::contains`], this fails on a bad disk, whose chunks may well return.
    pub fn holds_each(&self, chunks: &[ExpectedChunk]) -> Result<Vec<bool>, Error> {
        self.check_readable()?;

        let holds = |chunk: &ExpectedChunk| match self
            .read_locally(chunk.id, || self.has_whole_file(*chunk))
        {
            Ok(has_file) => Ok(has_file && !self.is_unreadable(chunk.id)),
            Err(error) if error.lacking_chunk().is_some() => Ok(false),
            Err(error) => Err(error),
        };
        chunks.iter().map(holds).collect()
    }

    /// Reading a cold trailer takes forty times as long as looking up a length, so a file with the
    /// expected length is not opened.
    fn has_whole_file(&self, ExpectedChunk { id, length }: ExpectedChunk) -> Result<bool, Error> {
        let metadata = fs::metadata(self.path(id)).map_err(Error::io("looking for a chunk"))?;
        if !metadata.is_file() {
            return Ok(false);
        }

        let expected_bytes = length.map(|length| file_trailer::file_length(length as usize));
        if expected_bytes != Some(metadata.len()) {
            self.read_seal(id, &self.open_chunk(id)?)?;
        }
        Ok(true)
    }

    /// Runs `read`, and blames its I/O error on the chunk only if the disk as a whole works.
    pub(super) fn read_locally<T>(
        &self,
        id: ChunkId,
        read: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let _slot = self.gate.enter()?;
        let (what, cause) = match read() {
            Err(Error::Io { what, source }) => (what, source),
            result => return result,
        };

        let is_absent = cause.kind() == ErrorKind::NotFound && self.folder(id.0[0]).is_dir();
        if is_absent {
            self.gate.check_readable()?;
        } else {
            self.gate.confirm_readable()?;
        }
        Err(self.on_read_error(id, what, cause))
    }

    /// Records that the chunk's file could not be read, and returns the error for the reader.
    pub(super) fn on_read_error(&self, id: ChunkId, what: &'static str, cause: io::Error) -> Error {
        if cause.kind() == ErrorKind::NotFound {
            self.forget_unreadable(id);
            return Error::Missing(id);
        }
        // These errors say nothing about the chunk.
        if matches!(Errno::from_io_error(&cause), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
        {
            return Error::io(what)(cause);
        }

        if self.mark_unreadable(id) {
            tracing::error!(chunk = %id, error = %cause, "could not read a chunk of a stored file");
        }
        Error::io(what)(io::Error::new(cause.kind(), UnreadableChunk { id, cause }))
    }

    /// Returns whether this is news.
    fn mark_unreadable(&self, id: ChunkId) -> bool {
        let mut unreadable = self.inner.unreadable.lock();
        let is_new = unreadable.len() < UNREADABLE_MAX && unreadable.insert(id);
        if is_new {
            self.inner.chunk_faults.fetch_add(1, Ordering::Relaxed);
            self.inner.faults_changed.notify_one();
        }
        is_new
    }

    pub(super) fn forget_unreadable(&self, id: ChunkId) {
        if self.inner.unreadable.lock().remove(&id) {
            self.inner.faults_changed.notify_one();
        }
    }

    /// Moves a chunk that failed verification to `damaged/`, so that a later write can store a good
    /// copy.
    pub(super) fn quarantine(&self, id: ChunkId, why: &'static str) -> Error {
        let _guard = self.inner.rename_lock.lock();

        // Check again, because a writer may have just replaced the chunk with a good copy.
        match read_if_intact(id, &self.path(id)) {
            Ok(Some(_)) => {}
            Ok(None) => self.move_aside(id),
            Err(error) => _ = self.on_read_error(id, "reading a chunk", error),
        }

        tracing::error!(chunk = %id, why, "found a damaged chunk of a stored file");
        Error::Damaged { id, why }
    }

    fn move_aside(&self, id: ChunkId) {
        if let Err(error) = fs::rename(self.path(id), self.damaged_folder().join(id.to_string())) {
            tracing::error!(
                chunk = %id,
                %error,
                "could not move a damaged chunk file out of the chunk store"
            );
            self.mark_unreadable(id);
            return;
        }

        self.inner.chunk_faults.fetch_add(1, Ordering::Relaxed);
        self.forget_unreadable(id);
        self.inner.faults_changed.notify_one();
    }

    /// Stores the intact chunks in `damaged/` again. Earlier releases moved chunks there after a
    /// read error, and a faulty cable can deliver wrong bytes of a good file.
    pub fn restore_intact_chunks(&self) -> Result<(), Error> {
        let listing_failed = || Error::io("listing damaged chunks");
        for entry in fs::read_dir(self.damaged_folder()).map_err(listing_failed())? {
            let entry = entry.map_err(listing_failed())?;
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            let Ok(Some((bytes, seal))) = read_if_intact(id, &entry.path()) else { continue };

            self.store_verified(id, &seal, &bytes[..seal.length])?;
            fs::remove_file(entry.path()).map_err(Error::io("removing a restored chunk"))?;
            tracing::info!(chunk = %id, "restored an intact chunk that had been set aside");
            self.inner.faults_changed.notify_one();
        }
        Ok(())
    }

    /// Waits until a chunk is found to be damaged or unreadable, or has recovered. A change since
    /// the last call counts too.
    pub async fn quarantined(&self) {
        self.inner.faults_changed.notified().await;
    }

    /// How often a chunk has been found damaged or unreadable since the store was opened.
    pub fn chunk_faults(&self) -> u64 {
        self.inner.chunk_faults.load(Ordering::Relaxed)
    }

    /// How often the whole disk has become unreadable.
    pub fn disk_outages(&self) -> u64 {
        self.gate.outages()
    }

    /// Counts the chunks in `damaged/`.
    pub fn damaged_count(&self) -> u64 {
        fs::read_dir(self.damaged_folder()).map_or(0, |entries| entries.count() as u64)
    }

    fn damaged_folder(&self) -> PathBuf {
        self.inner.root.join("damaged")
    }
}

/// Returns the whole file and its trailer; `None` if it is not this chunk.
fn read_if_intact(id: ChunkId, path: &Path) -> io::Result<Option<(Vec<u8>, Seal)>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > (CHUNK + file_trailer::MAX) as u64 {
        return Ok(None);
    }

    let mut bytes = vec![0; length as usize];
    read_at(&file, &mut bytes, 0)?;
    Ok(Seal::of_intact_file(id, &bytes).map(|seal| (bytes, seal)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunks::ChunkPosition;
    use crate::chunks::store::READ_FAULT;

    /// Stores chunks with these lengths, which must differ.
    fn store_with(folder: &Path, lengths: &[u32]) -> (ChunkStore, Vec<ExpectedChunk>) {
        let store = ChunkStore::open(folder).unwrap();
        let mut group = store.group();
        let add = |length: &u32| {
            let id = group.add(&vec![7; *length as usize], ChunkPosition::Whole).unwrap();
            ExpectedChunk { id, length: Some(*length) }
        };
        let chunks = lengths.iter().map(add).collect();
        group.commit().unwrap();
        (store, chunks)
    }

    #[test]
    fn a_file_of_another_length_is_no_copy() {
        for knows_lengths in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let (store, mut chunks) = store_with(folder.path(), &[5_000, 5_001, 5_002, 5_003, 9]);
            for (chunk, bytes) in chunks.iter().zip([0, 4_096, 5_025, 5_028]) {
                let file = File::options().write(true).open(store.path(chunk.id)).unwrap();
                file.set_len(bytes).unwrap();
            }
            if !knows_lengths {
                chunks.iter_mut().for_each(|chunk| chunk.length = None);
            }

            assert_eq!(store.holds_each(&chunks).unwrap(), [false, false, false, false, true]);
            assert_eq!(store.damaged_count(), 4);
        }
    }

    #[test]
    fn a_file_of_the_expected_length_is_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let (store, chunks) = store_with(folder.path(), &[1, CHUNK as u32]);

        READ_FAULT.set(Some(Errno::IO));
        let held = store.holds_each(&chunks);
        READ_FAULT.set(None);
        assert_eq!(held.unwrap(), [true, true]);
    }
}
