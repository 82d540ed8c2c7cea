//! Concatenates parts of stored files without copying their bytes. This turns a block list into a
//! blob.
//!
//! The parts' chunks are listed one after the other
//! (`docs/development/decisions/0003-blob-extents.md`). If that would leave many small chunks, the
//! bytes are rewritten, which also gives the file its plain BLAKE3 hash.

use super::chunk_lists::{ChunkListBuilder, ChunkListEntry};
use super::read::ChunkWalk;
use super::write::FileWriter;
use super::{ChunkStore, Error};
use lote_types::content::hash_tree::{ChunkPosition, UNIT};
use lote_types::content::manifest::{ChunkLayout, Manifest};
use std::io::Read;
use std::ops::Range;

/// Results up to this length are always rewritten, which costs less than keeping a list of their
/// parts.
const ALWAYS_REWRITE_MAX: u64 = 4 * 1024 * 1024;

/// A part of a file. It should start and end at chunk boundaries, as previously composed parts do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePart {
    pub manifest: Manifest,
    pub range: Range<u64>,
}

impl FilePart {
    pub fn whole(manifest: Manifest) -> FilePart {
        FilePart { manifest, range: 0..manifest.length }
    }

    fn length(&self) -> u64 {
        self.range.end.saturating_sub(self.range.start)
    }
}

/// Concatenates the parts durably, and returns the new manifest. Reads the parts' chunk lists.
/// Copies their bytes only if the parts are mostly smaller than a unit, a part begins or ends
/// inside a chunk, or the result is short.
pub fn compose(store: &ChunkStore, parts: &[FilePart]) -> Result<Manifest, Error> {
    let length = parts.iter().map(FilePart::length).fold(0, u64::saturating_add);
    let non_empty: Vec<&FilePart> = parts.iter().filter(|part| part.length() > 0).collect();
    match non_empty.as_slice() {
        [] => return Ok(Manifest::empty()),
        [only] if only.length() == only.manifest.length => return Ok(only.manifest),
        _ => {}
    }

    let mean_length = length / non_empty.len() as u64;
    if length <= ALWAYS_REWRITE_MAX || mean_length < UNIT as u64 {
        let reader = PartsReader {
            store,
            parts: non_empty.iter(),
            walk: None,
            current: bytes::Bytes::new(),
        };
        return Ok(FileWriter::new(store, ()).copy_from(reader)?.0);
    }

    let mut group = store.group();
    let mut list = ChunkListBuilder::default();
    for part in non_empty {
        let part = if splits_a_chunk(store, part)? { &rewrite(store, part)? } else { part };
        let mut walk = ChunkWalk::new(store, &part.manifest, part.range.clone())?;
        while let Some(piece) = walk.next_piece()? {
            let entry = ChunkListEntry { id: piece.id, length: piece.length };
            list.push(entry, &mut |node: Vec<u8>| group.add(&node, ChunkPosition::Whole))?;
        }
    }

    let top = list.finish(&mut |node: Vec<u8>| group.add(&node, ChunkPosition::Whole))?;
    group.commit()?;
    match top {
        Some((root, depth)) => Ok(Manifest { length, root, tree: ChunkLayout::Composed { depth } }),
        None => Ok(Manifest::empty()),
    }
}

/// Whether the part begins or ends inside a chunk, which happens if its file was rewritten with new
/// chunk boundaries.
fn splits_a_chunk(store: &ChunkStore, part: &FilePart) -> Result<bool, Error> {
    let end = part.range.end;
    for edge in [part.range.start..part.range.start + 1, end - 1..end] {
        if let Some(piece) = ChunkWalk::new(store, &part.manifest, edge)?.next_piece()? {
            let is_split = piece.start < part.range.start || piece.start + piece.length > end;
            if is_split {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn rewrite(store: &ChunkStore, part: &FilePart) -> Result<FilePart, Error> {
    let parts = [part];
    let reader =
        PartsReader { store, parts: parts.iter(), walk: None, current: bytes::Bytes::new() };
    Ok(FilePart::whole(FileWriter::new(store, ()).copy_from(reader)?.0))
}

/// Reads the parts' bytes in order, so that they can be rewritten as new chunks.
struct PartsReader<'a, I> {
    store: &'a ChunkStore,
    parts: I,
    walk: Option<ChunkWalk>,
    current: bytes::Bytes,
}

impl<'a, I: Iterator<Item = &'a &'a FilePart>> Read for PartsReader<'a, I> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        while self.current.is_empty() {
            let next = match &mut self.walk {
                Some(walk) => walk.next_bytes().map_err(std::io::Error::other)?,
                None => None,
            };
            match next {
                Some(bytes) => self.current = bytes,
                None => {
                    let Some(part) = self.parts.next() else { return Ok(0) };
                    let walk = ChunkWalk::new(self.store, &part.manifest, part.range.clone());
                    self.walk = Some(walk.map_err(std::io::Error::other)?);
                }
            }
        }

        let taken = self.current.split_to(self.current.len().min(out.len()));
        out[..taken.len()].copy_from_slice(&taken);
        Ok(taken.len())
    }
}
