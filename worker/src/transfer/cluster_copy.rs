//! A task's file of which the cluster's storage has a copy, and the observer of such files.

use super::cluster_store::TransferTracker;
use futures::future::BoxFuture;
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::{self, CHUNK, ChunkId, ChunkPosition, ChunkStore, ChunkWalk, Manifest};
use lote_types::content::hash_tree::OFFSET_MAX;
use serde::{Deserialize, Serialize};
use std::io::{self, Read};
use std::path::PathBuf;

/// Follows the transfers of one attempt.
pub(crate) trait TransferObserver: Send + Sync {
    /// Tries to free so much space that `bytes` more leave the disk in a good state. Returns
    /// whether it has removed anything.
    fn make_room(&self, bytes: u64) -> BoxFuture<'_, bool>;

    /// The space that a copy in the cache has to leave free.
    fn reserved_bytes(&self) -> u64;

    fn tracker(&self) -> &TransferTracker;

    /// The file at `path` has been downloaded from the cluster's storage, or uploaded to it.
    fn on_transferred(&self, path: PathBuf, copy: ClusterCopy);

    /// No coordinator has accepted an upload, which will be tried again.
    fn on_upload_put_off(&self);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FileRole {
    Input,
    Output,
}

/// The blob that a file came from or went to, and what is needed to recognise its bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterCopy {
    pub role: FileRole,
    /// The blob's URL, without a signature.
    pub url: String,
    /// The blob's name, as `container/name`.
    pub blob: String,
    pub content: Manifest,
    /// The chunks of a composed blob, whose manifest has no hash of the whole file.
    pub pieces: Vec<ContentPiece>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContentPiece {
    id: ChunkId,
    length: usize,
    /// The offset with which the chunk was hashed; `None` if it was hashed as a whole file.
    offset: Option<u64>,
}

/// Lists the chunks of a composed content that is in the cache; none for other content. Blocking.
pub(crate) fn pieces_of(
    cache: &ChunkStore,
    content: &Manifest,
) -> Result<Vec<ContentPiece>, chunks::Error> {
    let mut pieces = Vec::new();
    if content.content_id().is_some() {
        return Ok(pieces);
    }

    let mut walk = ChunkWalk::new(cache, content, 0..content.length)?;
    while let Some(span) = walk.next_piece()? {
        let offset = match cache.seal(span.id)?.position {
            ChunkPosition::Whole => None,
            ChunkPosition::Part { offset } => Some(offset),
        };
        pieces.push(ContentPiece { id: span.id, length: span.length as usize, offset });
    }
    Ok(pieces)
}

impl ClusterCopy {
    /// Whether `file` has exactly the bytes of the blob. Blocking.
    pub fn matches(&self, mut file: impl Read) -> io::Result<bool> {
        if let Some(root) = self.content.content_id() {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(file)?;
            return Ok(hasher.finalize() == root.0);
        }

        let mut bytes = Vec::new();
        let mut length = 0;
        for piece in &self.pieces {
            let Some(position) = piece.position() else { return Ok(false) };
            bytes.clear();
            length += file.by_ref().take(piece.length as u64).read_to_end(&mut bytes)? as u64;
            if bytes.len() != piece.length || Seal::of(&bytes, position).0 != piece.id {
                return Ok(false);
            }
        }
        Ok(length == self.content.length && file.read(&mut [0])? == 0)
    }
}

impl ContentPiece {
    /// `None` if no chunk can be like this, because the piece was read from a damaged file.
    fn position(&self) -> Option<ChunkPosition> {
        let position = match self.offset {
            None => ChunkPosition::Whole,
            Some(offset) if offset <= OFFSET_MAX && offset.is_multiple_of(CHUNK as u64) => {
                ChunkPosition::Part { offset }
            }
            Some(_) => return None,
        };
        (1..=CHUNK).contains(&self.length).then_some(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::FileWriter;
    use lote_shared::chunks::concatenate::{FilePart, compose};

    #[test]
    fn a_blob_of_several_blocks_is_recognised_by_every_byte() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(folder.path()).unwrap();
        let blocks = [vec![1; 4 * CHUNK + 7], vec![2; 5_000]];
        let parts = blocks.each_ref().map(|block| {
            let (manifest, ()) = FileWriter::cached(&cache, ()).copy_from(&block[..]).unwrap();
            FilePart { manifest, range: 0..manifest.length }
        });
        let content = compose(&cache, &parts).unwrap();
        assert_eq!(content.content_id(), None);

        let pieces = pieces_of(&cache, &content).unwrap();
        let [url, blob] = [String::new(), String::new()];
        let copy = ClusterCopy { role: FileRole::Input, url, blob, content, pieces };
        let whole = blocks.concat();
        assert!(copy.matches(&whole[..]).unwrap());

        assert!(!copy.matches(&whole[..whole.len() - 1]).unwrap());
        assert!(!copy.matches(&[&whole[..], &[2]].concat()[..]).unwrap());
        for index in [0, CHUNK, whole.len() - 1] {
            let mut changed = whole.clone();
            changed[index] = 9;
            assert!(!copy.matches(&changed[..]).unwrap(), "byte {index}");
        }
        assert!(!ClusterCopy { pieces: Vec::new(), ..copy }.matches(io::empty()).unwrap());
    }
}
