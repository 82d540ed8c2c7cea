//! [`Manifest`]: the data needed to read and verify a whole file.

use super::hash_tree::{CHUNK, ChunkId};
use serde::{Deserialize, Serialize};

/// Maximum depth of a chunk list; enough for 64 million GiB.
pub const DEPTH_MAX: u8 = 3;

/// A file's length and where its bytes are. At most 75 bytes encoded, whatever the file's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The file's length in bytes.
    pub length: u64,
    /// Plain BLAKE3 of the file, except for [`ChunkLayout::Composed`], where it names the top node
    /// of the list.
    pub root: ChunkId,
    pub tree: ChunkLayout,
}

/// How a file's chunks are found. This enum is persisted, so add variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkLayout {
    /// At most one chunk, named by the root; no chunk at all if the file is empty.
    Chunk,
    /// Chunks of 1 MiB, the last one shorter; `top` names the top node of their list.
    List { top: ChunkId, depth: u8 },
    /// Chunks of any length that belong to several files, one after the other
    /// (`docs/development/decisions/0003-blob-extents.md`).
    Composed { depth: u8 },
}

impl Manifest {
    /// The manifest of an empty file.
    pub fn empty() -> Manifest {
        Manifest {
            length: 0,
            root: ChunkId(*blake3::hash(b"").as_bytes()),
            tree: ChunkLayout::Chunk,
        }
    }

    /// The file's plain BLAKE3 hash; `None` for a composed file.
    pub fn content_id(&self) -> Option<ChunkId> {
        match self.tree {
            ChunkLayout::Chunk | ChunkLayout::List { .. } => Some(self.root),
            ChunkLayout::Composed { .. } => None,
        }
    }

    /// The top node of the list and its depth, if there is a list.
    pub fn list(&self) -> Option<(ChunkId, u8)> {
        match self.tree {
            ChunkLayout::Chunk => None,
            ChunkLayout::List { top, depth } => Some((top, depth)),
            ChunkLayout::Composed { depth } => Some((self.root, depth)),
        }
    }

    /// Checks the manifest's consistency without reading chunks. Use it for manifests received over
    /// the network.
    pub fn is_plausible(&self) -> bool {
        match self.tree {
            ChunkLayout::Chunk => {
                self.length <= CHUNK as u64 && (self.length > 0 || *self == Manifest::empty())
            }
            ChunkLayout::List { depth, .. } => {
                self.length > CHUNK as u64 && (1..=DEPTH_MAX).contains(&depth)
            }
            ChunkLayout::Composed { depth } => self.length > 0 && (1..=DEPTH_MAX).contains(&depth),
        }
    }
}
