//! The part of a stored content that a host needs, and the chunks that it can get without the
//! network.

use super::cache;
use super::chunk_folder::ChunkFolder;
use lote_shared::chunks::fetch::{ChunkFetcher, Error, fetch_file, fetch_range};
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest};
use lote_shared::snapshots::archive;

/// The number of chunks that one blocking call copies from the chunk folder. A call cannot be
/// cancelled.
const RESTORE_BATCH_CHUNKS: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ContentPart {
    Whole,
    /// The index of a tree, and the list of the tree's chunks.
    TreeIndex,
    Chunks(Vec<ChunkId>),
}

impl ContentPart {
    /// Fetches this part of `content` into the cache.
    pub(super) async fn fetch(
        &self,
        cache: &ChunkStore,
        content: &Manifest,
        fetcher: &mut impl ChunkFetcher,
    ) -> Result<(), Error> {
        match self {
            ContentPart::Whole => fetch_file(cache, content, fetcher).await,
            ContentPart::TreeIndex => fetch_tree_index(cache, content, fetcher).await,
            ContentPart::Chunks(ids) => fetcher.get(ids).await,
        }
    }
}

async fn fetch_tree_index(
    cache: &ChunkStore,
    tree: &Manifest,
    fetcher: &mut impl ChunkFetcher,
) -> Result<(), Error> {
    let length_field = tree.length.saturating_sub(archive::INDEX_LENGTH_BYTES)..tree.length;
    fetch_range(cache, tree, length_field, fetcher).await?;

    let mut reader = StoredFileReader::new(cache, *tree);
    match cache.run_blocking(move |_| Ok(archive::locate_index(&mut reader))).await? {
        Ok(index) => fetch_range(cache, tree, index, fetcher).await,
        // The reader of the index reports a blob that is no tree, and replaces a damaged chunk.
        Err(_) => Ok(()),
    }
}

/// A host's cache, and its chunk folder if it has one. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct LocalChunks {
    pub cache: ChunkStore,
    pub folder: Option<ChunkFolder>,
}

impl LocalChunks {
    /// Copies those of the chunks into the cache that are only in the chunk folder.
    pub async fn restore(&self, ids: &[ChunkId]) -> Result<(), Error> {
        let Some(folder) = &self.folder else { return Ok(()) };

        for batch in ids.chunks(RESTORE_BATCH_CHUNKS) {
            let folder = folder.clone();
            let batch = batch.to_vec();
            self.cache.run_blocking(move |cache| folder.restore(cache, &batch)).await?;
        }
        Ok(())
    }

    /// Has these cached chunks added to the chunk folder, as far as its queue has room.
    pub fn keep(&self, ids: &[ChunkId]) {
        let Some(folder) = &self.folder else { return };
        let _ = ids.iter().try_for_each(|id| folder.additions().try_send(*id));
    }
}

impl ChunkFetcher for LocalChunks {
    /// Restores all that it can, and marks it as used, even if a chunk is missing.
    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), Error> {
        self.restore(ids).await?;

        let ids = ids.to_vec();
        Ok(self.cache.run_blocking(move |cache| cache::touch_chunks(cache, &ids)).await?)
    }
}
