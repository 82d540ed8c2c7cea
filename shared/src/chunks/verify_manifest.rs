//! Verifies a peer's manifest against the local chunks.

use super::chunk_lists::ChunkListNode;
use super::store::ChunkWriteGroup;
use super::{ChunkStore, Error};
use lote_types::content::hash_tree::{CHUNK, ChunkPosition, HashFold};
use lote_types::content::manifest::{ChunkLayout, Manifest};

/// The maximum number of chunks in a checked manifest: 4 TiB of full chunks. A list can name the
/// same node many times, so even a small list can describe a huge file.
const CHUNKS_MAX: u64 = 4 * 1024 * 1024;

/// Checks that every chunk of the manifest is stored, that the lengths add up, and that a plain
/// file's chunks have the right offsets and hash to its root. Adds the chunks to `group`. Reads
/// only trailers and lists, not data.
pub fn check(
    store: &ChunkStore,
    group: &mut ChunkWriteGroup,
    manifest: &Manifest,
) -> Result<(), Error> {
    let bad_list = |why| Error::BadList { id: manifest.root, why };
    if !manifest.is_plausible() {
        return Err(bad_list("the file's manifest is inconsistent"));
    }

    let Some((top, depth)) = manifest.list() else {
        if manifest.length == 0 {
            return Ok(());
        }

        let seal = group.adopt(manifest.root)?;
        let is_whole_file =
            seal.position == ChunkPosition::Whole && seal.length as u64 == manifest.length;
        return if is_whole_file {
            Ok(())
        } else {
            Err(bad_list("the file's only chunk does not contain the whole file"))
        };
    };

    let is_plain = matches!(manifest.tree, ChunkLayout::List { .. });
    let mut offset = 0;
    let mut chunks = 0;
    let mut hash_fold = HashFold::default();
    let mut nodes = vec![(top, depth, manifest.length)];
    while let Some((id, depth, length)) = nodes.pop() {
        group.adopt(id)?;
        let (bytes, _) = store.read(id)?;
        let node = ChunkListNode::decode(&bytes, depth, length)
            .map_err(|why| Error::BadList { id, why })?;
        if depth > 1 {
            let children = node.entries.into_iter().rev();
            nodes.extend(children.map(|entry| (entry.id, depth - 1, entry.length)));
            continue;
        }

        for entry in node.entries {
            chunks += 1;
            if chunks > CHUNKS_MAX {
                return Err(bad_list("the list has too many chunks"));
            }

            let seal = group.adopt(entry.id)?;
            let is_last = offset + entry.length == manifest.length;
            let is_in_place = seal.position == (ChunkPosition::Part { offset })
                && (is_last || entry.length == CHUNK as u64);
            if seal.length as u64 != entry.length || (is_plain && !is_in_place) {
                return Err(bad_list("a chunk's offset or length does not match the list"));
            }

            hash_fold.push(entry.id);
            offset += entry.length;
        }
    }

    if is_plain && hash_fold.root() != Some(manifest.root) {
        Err(bad_list("the chunks do not match the file's checksum"))
    } else {
        Ok(())
    }
}
