//! Borrowed chunks: chunks that the cache reads from a task's file until it has its own copy.
//!
//! If the file system has no reflinks, a download is written only once, into the task's file. The
//! cache reads the chunks from that file until there is time to copy them ([`ChunkStore::settle`]).
//! The task may change its file, so each read is verified, and a modified chunk is dropped from the
//! cache. Borrowed chunks are forgotten after a crash.

use super::file_trailer::Seal;
use super::store::read_units;
use super::{ChunkSpan, ChunkStore, Error};
use bytes::Bytes;
use lote_types::content::hash_tree::ChunkId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

/// The limit on borrowed chunks, which concurrent downloads may exceed slightly. Further chunks go
/// into the store's folder.
const BORROWED_MAX: usize = 4096;

/// The location of a borrowed chunk.
#[derive(Debug, Clone)]
struct BorrowedChunk {
    /// The task's file that holds the chunk. Opened read-only, because a file that is open for
    /// writing cannot be executed.
    file: Arc<File>,
    start: u64,
    seal: Arc<Seal>,
}

/// A store's borrowed chunks.
#[derive(Debug, Default)]
pub(super) struct BorrowedChunks(Mutex<BTreeMap<ChunkId, BorrowedChunk>>);

impl BorrowedChunks {
    pub(super) fn contains(&self, id: ChunkId) -> bool {
        self.0.lock().contains_key(&id)
    }

    pub(super) fn seal(&self, id: ChunkId) -> Option<Seal> {
        self.0.lock().get(&id).map(|chunk| Seal::clone(&chunk.seal))
    }

    /// Reads and verifies a range, or the whole chunk. `None` if the chunk is not borrowed or was
    /// modified.
    pub(super) fn read(
        &self,
        id: ChunkId,
        range: Option<Range<usize>>,
    ) -> Result<Option<(Vec<u8>, Seal)>, Error> {
        let Some(chunk) = self.0.lock().get(&id).cloned() else { return Ok(None) };
        match read_units(
            &chunk.file,
            chunk.start,
            &chunk.seal,
            range.unwrap_or(0..chunk.seal.length),
        ) {
            Ok(Some(bytes)) => Ok(Some((bytes, Seal::clone(&chunk.seal)))),
            Err(error @ Error::OutOfRange { .. }) => Err(error),
            // Forget all chunks of this file: the task has modified it, so the other chunks are
            // probably invalid too.
            Ok(None) | Err(_) => {
                self.0.lock().retain(|_, other| !Arc::ptr_eq(&other.file, &chunk.file));
                Ok(None)
            }
        }
    }

    fn forget(&self, id: ChunkId) {
        self.0.lock().remove(&id);
    }
}

/// A task's file into which chunks are written as they arrive.
#[derive(Debug)]
pub struct TargetFile {
    writer: File,
    reader: Arc<File>,
    /// The positions of the expected chunks. A chunk that occurs several times has only one of its
    /// positions.
    expected: Mutex<BTreeMap<ChunkId, ChunkSpan>>,
    /// The offsets of chunks that were written and not yet claimed by `take`.
    written: Mutex<BTreeSet<u64>>,
}

impl TargetFile {
    /// `writer` and `reader` must refer to the same file.
    pub fn new(writer: File, reader: File) -> TargetFile {
        let expected = Mutex::default();
        let written = Mutex::default();
        TargetFile { writer, reader: Arc::new(reader), expected, written }
    }

    /// Replaces the set of expected chunks.
    pub fn expect(&self, pieces: &[ChunkSpan]) {
        *self.expected.lock() = pieces.iter().map(|piece| (piece.id, *piece)).collect();
    }

    /// Writes a verified chunk into the task's file, and lets the store read it from there. Returns
    /// false if the chunk is not expected or the store is at its limit of borrowed chunks.
    pub(super) fn write_chunk(
        &self,
        store: &ChunkStore,
        id: ChunkId,
        seal: &Seal,
        units: &[Bytes],
    ) -> Result<bool, Error> {
        let length = seal.length as u64;
        let expected =
            self.expected.lock().get(&id).copied().filter(|piece| piece.length == length);
        let Some(ChunkSpan { start, .. }) = expected else { return Ok(false) };
        let borrowed = &store.inner().borrowed;
        if borrowed.0.lock().len() >= BORROWED_MAX {
            return Ok(false);
        }

        let mut offset = start;
        for unit in units {
            self.writer.write_all_at(unit, offset).map_err(Error::io("writing a file"))?;
            offset += unit.len() as u64;
        }

        self.written.lock().insert(start);
        let chunk =
            BorrowedChunk { file: Arc::clone(&self.reader), start, seal: Arc::new(seal.clone()) };
        borrowed.0.lock().insert(id, chunk);
        Ok(true)
    }

    /// Whether the chunk at this offset was written. Returns true only once per chunk.
    pub fn take(&self, start: u64) -> bool {
        self.written.lock().remove(&start)
    }
}

impl ChunkStore {
    /// Whether any borrowed chunks remain to be copied.
    pub fn borrows(&self) -> bool {
        !self.inner().borrowed.0.lock().is_empty()
    }

    /// Forgets the chunks that are borrowed from this file, and so closes it. Blocks.
    pub fn stop_borrowing_from(&self, file: &Metadata) {
        let is_same = |other: Metadata| (other.dev(), other.ino()) == (file.dev(), file.ino());
        let mut borrowed = self.inner().borrowed.0.lock();

        let mut verdicts = BTreeMap::new();
        borrowed.retain(|_, chunk| {
            let verdict = verdicts.entry(Arc::as_ptr(&chunk.file));
            !*verdict.or_insert_with(|| chunk.file.metadata().is_ok_and(is_same))
        });
    }

    /// Copies one borrowed chunk into the store's folder. Returns false if no chunk is borrowed.
    /// Blocks.
    pub fn settle(&self) -> Result<bool, Error> {
        let borrowed = &self.inner().borrowed;
        let Some(id) = borrowed.0.lock().first_key_value().map(|(id, _)| *id) else {
            return Ok(false);
        };

        if let Some((bytes, seal)) = borrowed.read(id, None)? {
            let mut group = self.cache_group();
            let stored = group.write(id, &seal, &[bytes]).and_then(|()| group.commit());
            if stored.is_err() {
                // Drop all borrowed chunks: the disk may be full of deleted files that only these
                // chunks keep open.
                borrowed.0.lock().clear();
            }
            borrowed.forget(id);
            stored?;
        }

        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunks::{CHUNK, ChunkPosition, UNIT};
    use std::path::Path;

    /// Creates a store that borrows one chunk from the middle of a file.
    fn placed(folder: &Path) -> (ChunkStore, TargetFile, ChunkId, Vec<u8>) {
        let store = ChunkStore::open(&folder.join("cache")).unwrap();
        let path = folder.join("file");
        let writer = File::create_new(&path).unwrap();
        let reader = File::open(&path).unwrap();
        let target = TargetFile::new(writer, reader);
        let bytes: Vec<u8> = (0..CHUNK).map(|n| (n / 7) as u8).collect();
        // As in a composed file, the chunk's offset differs from the offset that its id was hashed
        // with.
        let (id, seal) = Seal::of(&bytes, ChunkPosition::Part { offset: 0 });
        target.expect(&[ChunkSpan { id, start: CHUNK as u64, length: CHUNK as u64 }]);
        let units: Vec<Bytes> = bytes.chunks(UNIT).map(Bytes::copy_from_slice).collect();
        assert!(target.write_chunk(&store, id, &seal, &units).unwrap());
        (store, target, id, bytes)
    }

    #[test]
    fn what_lies_in_a_file_is_read_there_until_it_is_copied() {
        let folder = tempfile::tempdir().unwrap();
        let (store, target, id, bytes) = placed(folder.path());
        let file = folder.path().join("file");
        assert!(std::fs::read(&file).unwrap()[CHUNK..] == bytes);
        assert!(!target.take(0) && target.take(CHUNK as u64) && !target.take(CHUNK as u64));
        assert!(store.contains(id) && !store.path(id).exists());
        assert!(store.cache_group().adopt(id).is_ok(), "whoever needs it may rely on it");
        assert!(store.read(id).unwrap().0 == bytes);
        assert!(store.read_range(id, 77..UNIT + 99).unwrap() == bytes[77..UNIT + 99]);
        assert!(matches!(store.read_range(id, 0..CHUNK + 1), Err(Error::OutOfRange { .. })));
        // Copying must work even after the task's file has been deleted.
        std::fs::remove_file(file).unwrap();
        assert!(store.settle().unwrap() && !store.settle().unwrap() && !store.borrows());
        assert!(store.path(id).exists() && store.read(id).unwrap().0 == bytes);
    }

    #[test]
    fn what_a_task_has_changed_was_never_here() {
        for is_cut in [false, true] {
            for settles in [false, true] {
                let folder = tempfile::tempdir().unwrap();
                let (store, _target, id, _) = placed(folder.path());
                let file = File::options().write(true).open(folder.path().join("file")).unwrap();
                if is_cut {
                    file.set_len(CHUNK as u64 + 9).unwrap()
                } else {
                    file.write_all_at(&[0xff], CHUNK as u64 + 5).unwrap()
                }
                if settles {
                    assert!(store.settle().unwrap());
                } else {
                    assert!(matches!(store.read(id), Err(Error::Missing(_))));
                }
                assert!(!store.contains(id) && store.damaged_count() == 0);
            }
        }
    }

    #[test]
    fn what_is_not_expected_has_no_place() {
        let folder = tempfile::tempdir().unwrap();
        let (store, target, ..) = placed(folder.path());
        let (id, seal) = Seal::of(&[7; 100], ChunkPosition::Whole);
        let place =
            || target.write_chunk(&store, id, &seal, &[Bytes::from_static(&[7; 100])]).unwrap();
        assert!(!place());
        target.expect(&[ChunkSpan { id, start: 0, length: 99 }]);
        assert!(!place() && !store.contains(id), "the list says something else than the chunk");
        target.expect(&[ChunkSpan { id, start: 0, length: 100 }]);
        assert!(place() && store.contains(id));
    }
}
