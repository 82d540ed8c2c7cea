//! Blocking readers of stored content, which get the chunks that the cache lacks as they need them.

use super::streams::Exchange;
use super::{ClusterStore, StorageClient, convert_error};
use crate::transfer::{Error, Retries, retrying};
use lote_shared::chunks::fetch::upload::SealedChunk;
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::chunks::store::RemoteChunkSource;
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// A reader needs the list nodes above each chunk again and again.
const RECENT_CHUNKS_MAX: usize = 6;
const READ_OUTAGE_MAX: Duration = Duration::from_secs(30);
/// How often a reader looks for a chunk that is being downloaded.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A download into the cache for which readers wait. If it is dropped unfinished, they fail at the
/// first chunk that is missing.
pub(crate) struct RunningDownload(watch::Sender<bool>);

/// Shows whether a [`RunningDownload`] has finished.
#[derive(Debug, Clone)]
pub(crate) struct DownloadProgress(watch::Receiver<bool>);

impl RunningDownload {
    pub(crate) fn start() -> (RunningDownload, DownloadProgress) {
        let (sender, receiver) = watch::channel(false);
        (RunningDownload(sender), DownloadProgress(receiver))
    }

    pub(crate) fn finish(self) {
        self.0.send_replace(true);
    }
}

impl ClusterStore {
    /// Returns a blocking reader that fetches the chunks which the cache lacks, and does not store
    /// them. Call it on a runtime.
    pub fn remote_reader(&self, content: Manifest) -> StoredFileReader {
        self.reader_with(content, Arc::new(RemoteChunks::new(self)))
    }

    /// Like [`ClusterStore::remote_reader`], but leaves the missing chunks to a download for as
    /// long as that runs.
    pub(crate) fn reader_during(
        &self,
        content: Manifest,
        download: DownloadProgress,
    ) -> StoredFileReader {
        let cache = self.cache.clone();
        let remote = RemoteChunks::new(self);
        self.reader_with(content, Arc::new(AwaitedChunks { cache, download, remote }))
    }

    fn reader_with(
        &self,
        content: Manifest,
        source: Arc<dyn RemoteChunkSource>,
    ) -> StoredFileReader {
        StoredFileReader::new(&self.cache.with_remote_source(source).without_keeping(), content)
    }

    async fn fetch_chunk(self, id: ChunkId) -> Result<(Vec<u8>, Seal), Error> {
        let fetch =
            async move |client: &mut StorageClient| client.chunk(id).await.map_err(convert_error);
        // Take no stream permit: an upload that holds one may be waiting for this chunk.
        self.exchange(Exchange::Query, &self.endpoints.peers(), fetch).await.1
    }
}

/// Waits for a download to put chunks into the cache.
#[derive(Debug)]
struct AwaitedChunks<R> {
    cache: ChunkStore,
    download: DownloadProgress,
    /// The source of what is still missing after the download, such as a chunk that proves damaged.
    remote: R,
}

impl<R: RemoteChunkSource> RemoteChunkSource for AwaitedChunks<R> {
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let DownloadProgress(progress) = &self.download;
        loop {
            // Look at the download before the cache, so that its last chunks are not missed.
            let has_ended = progress.has_changed().is_err();
            if let Ok(chunk) = self.cache.read(id) {
                return Some(chunk);
            }

            if has_ended {
                let has_finished = *progress.borrow();
                return if has_finished { self.remote.fetch(id) } else { None };
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Fetches single chunks from the chunk folder or a coordinator.
struct RemoteChunks {
    store: ClusterStore,
    runtime: Handle,
    /// The chunks that were read last, the newest first.
    recent: Mutex<VecDeque<SealedChunk>>,
}

impl fmt::Debug for RemoteChunks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the coordinators")
    }
}

impl RemoteChunks {
    fn new(store: &ClusterStore) -> RemoteChunks {
        RemoteChunks { store: store.clone(), runtime: Handle::current(), recent: Mutex::default() }
    }

    fn download(&self, id: ChunkId) -> Option<SealedChunk> {
        let folder = self.store.swarm.local.folder.as_ref();
        if let Some((bytes, seal)) = folder.and_then(|folder| folder.read(id)) {
            return Some(SealedChunk { id, bytes, seal });
        }

        let store = self.store.clone();
        let retries = Retries { patience: READ_OUTAGE_MAX, ..Retries::default() };
        let fetching = self.runtime.spawn(retrying(retries, move || store.clone().fetch_chunk(id)));

        let fetched = futures::executor::block_on(fetching).ok()?;
        let (bytes, seal) = fetched
            .inspect_err(|error| {
                tracing::info!(
                    %error,
                    "could not download part of a folder from the cluster's storage"
                )
            })
            .ok()?;
        Some(SealedChunk { id, bytes, seal })
    }
}

impl RemoteChunkSource for RemoteChunks {
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let mut recent = self.recent.lock();
        let cached =
            recent.iter().position(|chunk| chunk.id == id).and_then(|index| recent.remove(index));
        let chunk = cached.or_else(|| self.download(id))?;

        recent.push_front(chunk.clone());
        recent.truncate(RECENT_CHUNKS_MAX);
        Some((chunk.bytes, chunk.seal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::{ChunkPosition, FileWriter};

    /// A source that answers every request with the same chunk.
    #[derive(Debug)]
    struct Fallback;

    impl RemoteChunkSource for Fallback {
        fn fetch(&self, _: ChunkId) -> Option<(Vec<u8>, Seal)> {
            Some((b"fallback".to_vec(), Seal::of(b"fallback", ChunkPosition::Whole).1))
        }
    }

    /// What a reader gets for a missing chunk while `download` acts.
    fn read_during(download: impl FnOnce(&ChunkStore, RunningDownload)) -> Option<Vec<u8>> {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(folder.path()).unwrap();
        let (running, progress) = RunningDownload::start();
        let source = AwaitedChunks { cache: cache.clone(), download: progress, remote: Fallback };

        let (id, _) = Seal::of(b"awaited", ChunkPosition::Whole);
        let reader = std::thread::spawn(move || source.fetch(id));
        download(&cache, running);
        reader.join().unwrap().map(|(bytes, _)| bytes)
    }

    #[test]
    fn a_reader_fetches_by_itself_only_after_a_finished_download() {
        let delivering = |cache: &ChunkStore, running: RunningDownload| {
            FileWriter::cached(cache, ()).copy_from(&b"awaited"[..]).unwrap();
            running.finish();
        };
        assert_eq!(read_during(delivering).unwrap(), b"awaited");
        assert_eq!(read_during(|_, running| running.finish()).unwrap(), b"fallback");
        assert_eq!(read_during(|_, running| drop(running)), None);
    }
}
