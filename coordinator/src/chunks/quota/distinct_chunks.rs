//! Sums the distinct chunks of a changing set of files. Blocking.

use lote_shared::chunks::read::ChunkWalk;
use lote_shared::chunks::{self, ChunkId, ChunkStore, Manifest};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The files of the last measurement, so that the next one reads only the chunk lists of files that
/// came or went.
#[derive(Debug, Default)]
pub struct DistinctChunks {
    files: HashMap<(ChunkId, u64), Manifest>,
    /// How many of the files have each chunk.
    references: HashMap<ChunkId, usize>,
    bytes: u64,
}

impl DistinctChunks {
    /// The size of the distinct chunks of these files. A file whose chunk list cannot be read
    /// counts in full.
    pub fn measure(&mut self, store: &ChunkStore, files: &[Manifest]) -> u64 {
        let files: HashMap<_, _> =
            files.iter().map(|file| ((file.root, file.length), *file)).collect();

        let removed: Vec<_> = self.files.extract_if(|key, _| !files.contains_key(key)).collect();
        if removed.iter().try_for_each(|(_, file)| self.subtract(store, file)).is_err() {
            // The chunk list of a deleted file has been collected, so start over.
            *self = DistinctChunks::default();
        }

        let mut unreadable_bytes = 0_u64;
        for (key, file) in files {
            if !self.files.contains_key(&key) && self.add(store, file).is_err() {
                unreadable_bytes = unreadable_bytes.saturating_add(file.length);
            }
        }
        self.bytes.saturating_add(unreadable_bytes)
    }

    fn add(&mut self, store: &ChunkStore, file: Manifest) -> Result<(), chunks::Error> {
        for (id, length) in chunk_lengths(store, &file)? {
            let references = self.references.entry(id).or_default();
            *references += 1;
            if *references == 1 {
                self.bytes += length;
            }
        }
        self.files.insert((file.root, file.length), file);
        Ok(())
    }

    fn subtract(&mut self, store: &ChunkStore, file: &Manifest) -> Result<(), chunks::Error> {
        for (id, length) in chunk_lengths(store, file)? {
            let Entry::Occupied(mut references) = self.references.entry(id) else { continue };
            *references.get_mut() -= 1;
            if *references.get() == 0 {
                references.remove();
                self.bytes -= length;
            }
        }
        Ok(())
    }
}

fn chunk_lengths(
    store: &ChunkStore,
    file: &Manifest,
) -> Result<HashMap<ChunkId, u64>, chunks::Error> {
    let mut lengths = HashMap::new();
    let mut walk = ChunkWalk::new(store, file, 0..file.length)?;
    while let Some(piece) = walk.next_piece()? {
        lengths.insert(piece.id, piece.length);
    }
    Ok(lengths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::blob::tests::rig::Rig;
    use lote_shared::chunks::write::FileWriter;
    use lote_types::content::hash_tree::CHUNK;

    #[actix_rt::test]
    async fn a_chunk_counts_once_while_any_file_has_it() {
        let rig = Rig::new();
        let store = &rig.api.storage.chunks;
        let [abc, abd, xy] = ["abc", "abd", "xy"].map(|letters| {
            let chunks: Vec<_> = letters.bytes().map(|letter| vec![letter; CHUNK]).collect();
            FileWriter::new(store, ()).copy_from(&chunks.concat()[..]).unwrap().0
        });
        let mut tally = DistinctChunks::default();
        let mut chunks_of = |files: &[Manifest]| tally.measure(store, files) / CHUNK as u64;

        assert_eq!(chunks_of(&[abc, abc]), 3);
        assert_eq!(chunks_of(&[abc, abd, xy]), 6);
        assert_eq!(chunks_of(&[abd]), 3);

        std::fs::remove_file(store.path(abd.list().unwrap().0)).unwrap();
        assert_eq!(chunks_of(&[abc]), 3);
        assert_eq!(chunks_of(&[abc, abd]), 6);
        assert_eq!(chunks_of(&[]), 0);
    }
}
