//! Walking a manifest and reading verified ranges of a file.

use super::chunk_lists::ChunkListNode;
use super::{ChunkStore, Error};
use bytes::Bytes;
use futures::Stream;
use lote_types::content::hash_tree::ChunkId;
use lote_types::content::manifest::Manifest;
use lote_types::protocol::storage::ExpectedChunk;
use std::io::{self, SeekFrom};
use std::ops::Range;

/// A chunk and its position in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkSpan {
    pub id: ChunkId,
    /// The offset of the chunk's first byte in the file.
    pub start: u64,
    /// The chunk's length in bytes.
    pub length: u64,
}

impl ChunkSpan {
    /// Whether the chunk has bytes of this range of its file.
    pub fn overlaps(&self, range: &Range<u64>) -> bool {
        self.start.max(range.start) < self.start.saturating_add(self.length).min(range.end)
    }
}

/// Iterates in order over the chunks that overlap a byte range. Holds one list node per depth.
#[derive(Debug)]
pub struct ChunkWalk {
    store: ChunkStore,
    range: Range<u64>,
    /// The list nodes from the top down, each with the index of its next entry and that entry's
    /// offset in the file.
    path: Vec<WalkFrame>,
    /// The only chunk of a file without a list.
    single: Option<ChunkSpan>,
}

#[derive(Debug)]
struct WalkFrame {
    node: ChunkListNode,
    next: usize,
    offset: u64,
}

impl ChunkWalk {
    /// `range` must lie in the file. Reads the top node of the list.
    pub fn new(
        store: &ChunkStore,
        manifest: &Manifest,
        range: Range<u64>,
    ) -> Result<ChunkWalk, Error> {
        if range.start > range.end || range.end > manifest.length {
            return Err(Error::OutOfRange {
                start: range.start,
                end: range.end,
                length: manifest.length,
            });
        }

        let mut walk = ChunkWalk { store: store.clone(), range, path: Vec::new(), single: None };
        if walk.range.is_empty() {
            return Ok(walk);
        }

        match manifest.list() {
            None => {
                walk.single =
                    Some(ChunkSpan { id: manifest.root, start: 0, length: manifest.length })
            }
            Some((top, depth)) => walk.descend(top, depth, manifest.length, 0)?,
        }
        Ok(walk)
    }

    fn descend(&mut self, id: ChunkId, depth: u8, length: u64, offset: u64) -> Result<(), Error> {
        let (bytes, _) = self.store.read(id)?;
        let node = ChunkListNode::decode(&bytes, depth, length)
            .map_err(|why| Error::BadList { id, why })?;
        self.path.push(WalkFrame { node, next: 0, offset });
        Ok(())
    }

    /// The next chunk that the range touches.
    pub fn next_piece(&mut self) -> Result<Option<ChunkSpan>, Error> {
        if let Some(piece) = self.single.take() {
            return Ok(Some(piece));
        }

        while let Some(frame) = self.path.last_mut() {
            let Some(entry) = frame.node.entries.get(frame.next).copied() else {
                self.path.pop();
                continue;
            };

            let start = frame.offset;
            let depth = frame.node.depth;
            frame.next += 1;
            frame.offset += entry.length;

            if start >= self.range.end {
                self.path.clear();
            } else if start + entry.length <= self.range.start {
                // Skip an entry that ends before the range, without reading it.
            } else if depth == 1 {
                return Ok(Some(ChunkSpan { id: entry.id, start, length: entry.length }));
            } else {
                self.descend(entry.id, depth - 1, entry.length, start)?;
            }
        }
        Ok(None)
    }

    /// Reads and verifies the part of the next chunk that overlaps the range.
    pub fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(piece) = self.next_piece()? else { return Ok(None) };
        let start = self.range.start.max(piece.start) - piece.start;
        let end = self.range.end.min(piece.start + piece.length) - piece.start;
        let bytes = self.store.read_range(piece.id, start as usize..end as usize)?;
        Ok(Some(Bytes::from(bytes)))
    }
}

/// A seekable reader of a stored file. It keeps one chunk in memory, so consecutive short reads are
/// cheap.
pub struct StoredFileReader {
    store: ChunkStore,
    manifest: Manifest,
    position: u64,
    /// The bytes from `position` to the end of its chunk.
    buffered: Bytes,
}

impl StoredFileReader {
    pub fn new(store: &ChunkStore, manifest: Manifest) -> StoredFileReader {
        StoredFileReader { store: store.clone(), manifest, position: 0, buffered: Bytes::new() }
    }
}

impl io::Read for StoredFileReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.buffered.is_empty() && self.position < self.manifest.length {
            let walk =
                ChunkWalk::new(&self.store, &self.manifest, self.position..self.manifest.length);
            self.buffered = walk
                .and_then(|mut walk| walk.next_bytes())
                .map_err(io::Error::other)?
                .unwrap_or_default();
        }

        let taken = self.buffered.split_to(self.buffered.len().min(out.len()));
        out[..taken.len()].copy_from_slice(&taken);
        self.position += taken.len() as u64;
        Ok(taken.len())
    }
}

/// Where a seek leads in a file of this length.
pub(crate) fn position_after(target: SeekFrom, position: u64, length: u64) -> io::Result<u64> {
    let position = match target {
        SeekFrom::Start(position) => Some(position),
        SeekFrom::End(delta) => length.checked_add_signed(delta),
        SeekFrom::Current(delta) => position.checked_add_signed(delta),
    };
    Ok(position.ok_or(io::ErrorKind::InvalidInput)?)
}

impl io::Seek for StoredFileReader {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = position_after(target, self.position, self.manifest.length)?;
        let skipped = position
            .checked_sub(self.position)
            .filter(|skipped| *skipped < self.buffered.len() as u64);
        self.buffered =
            skipped.map(|skipped| self.buffered.slice(skipped as usize..)).unwrap_or_default();
        self.position = position;
        Ok(position)
    }
}

/// Streams a byte range chunk by chunk, reading on background threads on demand. Ends after the
/// first error.
pub fn stream(
    store: ChunkStore,
    manifest: Manifest,
    range: Range<u64>,
) -> impl Stream<Item = Result<Bytes, Error>> {
    enum State {
        Start(ChunkStore, Manifest, Range<u64>),
        Going(ChunkWalk),
    }
    futures::stream::try_unfold(State::Start(store, manifest, range), |state| async move {
        let read_next = move || {
            let mut walk = match state {
                State::Start(store, manifest, range) => ChunkWalk::new(&store, &manifest, range)?,
                State::Going(walk) => walk,
            };
            let bytes = walk.next_bytes()?;
            Ok(bytes.map(|bytes| (bytes, State::Going(walk))))
        };
        tokio::task::spawn_blocking(read_next).await.map_err(|_| Error::Stopped)?
    })
}

/// All bytes of a short file, for tests and for lists that are kept as files.
pub fn read_all(
    store: &ChunkStore,
    manifest: &Manifest,
    length_max: u64,
) -> Result<Vec<u8>, Error> {
    if manifest.length > length_max {
        return Err(Error::OutOfRange { start: 0, end: manifest.length, length: length_max });
    }

    let mut walk = ChunkWalk::new(store, manifest, 0..manifest.length)?;
    let mut out = Vec::new();
    while let Some(bytes) = walk.next_bytes()? {
        out.extend_from_slice(&bytes);
    }
    Ok(out)
}

/// Calls `visit` with every chunk that the manifest needs, including list nodes. Used for garbage
/// collection and replication. Fails if a list node is missing, because its children are then
/// unknown.
pub fn references(
    store: &ChunkStore,
    manifest: &Manifest,
    visit: &mut dyn FnMut(ChunkId),
) -> Result<(), Error> {
    references_with_lengths(store, manifest, &mut |id, _| visit(id))
}

/// Like [`references`], with the lengths by which a store tells whether its copies are whole.
pub fn expected_chunks(
    store: &ChunkStore,
    manifest: &Manifest,
    visit: &mut dyn FnMut(ExpectedChunk),
) -> Result<(), Error> {
    references_with_lengths(store, manifest, &mut |id, length| {
        let length = u32::try_from(length).ok().filter(|length| *length > 0);
        visit(ExpectedChunk { id, length });
    })
}

/// Like [`references`], and also gives `visit` the number of the file's bytes in each chunk, which
/// is 0 for a list node.
pub fn references_with_lengths(
    store: &ChunkStore,
    manifest: &Manifest,
    visit: &mut dyn FnMut(ChunkId, u64),
) -> Result<(), Error> {
    fn below(
        store: &ChunkStore,
        id: ChunkId,
        depth: u8,
        length: u64,
        visit: &mut dyn FnMut(ChunkId, u64),
    ) -> Result<(), Error> {
        visit(id, 0);
        let (bytes, _) = store.read(id)?;
        let node = ChunkListNode::decode(&bytes, depth, length)
            .map_err(|why| Error::BadList { id, why })?;
        for entry in node.entries {
            match depth {
                1 => visit(entry.id, entry.length),
                _ => below(store, entry.id, depth - 1, entry.length, visit)?,
            }
        }
        Ok(())
    }

    match manifest.list() {
        Some((top, depth)) => below(store, top, depth, manifest.length, visit),
        None if manifest.length == 0 => Ok(()),
        None => {
            visit(manifest.root, manifest.length);
            Ok(())
        }
    }
}
