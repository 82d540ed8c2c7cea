//! Streams the results of tasks that run in a snapshot to and from a coordinator. No copy of a
//! result touches this machine's disk.

use super::{ClusterStore, StorageClient, convert_error};
use crate::transfer::{Error, Retries, retrying};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::chunks::store::RemoteChunkSource;
use lote_shared::chunks::write::{ChunkSink, ChunkWriter};
use lote_shared::chunks::{self, ChunkId, ChunkPosition, Manifest};
use lote_shared::network::Protocol;
use lote_shared::protocol_io::data::DataRequest;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

const CHUNKS_AHEAD: usize = 2;
/// A reader needs the list nodes above each chunk again and again.
const RECENT_CHUNKS_MAX: usize = 6;
const READ_OUTAGE_MAX: Duration = Duration::from_secs(30);

type SealedChunk = (ChunkId, Vec<u8>, Seal);

impl ClusterStore {
    /// Uploads what `pack` writes on a blocking thread, and then sends the request that `commit`
    /// makes of the content. Returns the content, and the value that `pack` returned.
    pub async fn stream_result<T: Send + 'static>(
        &self,
        pack: impl FnOnce(&mut dyn io::Write) -> io::Result<T> + Send + 'static,
        commit: impl FnOnce(Manifest) -> DataRequest,
    ) -> Result<(Manifest, T), Error> {
        let send = async move |client: &mut StorageClient| {
            let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
            let packing = tokio::task::spawn_blocking(move || {
                let mut writer = ChunkWriter::new(ChunkSender(sender));
                let packed = pack(&mut writer)?;
                writer.finish().map(|content| (content, packed)).map_err(io::Error::other)
            });

            while let Some((id, bytes, seal)) = chunks.recv().await {
                client.offer(id, &bytes, &seal).await.map_err(convert_error)?;
            }

            let (content, packed) =
                packing.await.map_err(io::Error::from).flatten().map_err(Error::Read)?;
            client.send_acknowledged(&commit(content)).await.map_err(convert_error)?;
            Ok((content, packed))
        };

        self.with_client(&self.endpoints.peers(), send).await
    }

    /// Sends a request about a result that needs no content.
    pub async fn tell_about_result(&self, request: DataRequest) -> Result<(), Error> {
        let send = async move |client: &mut StorageClient| {
            client.send_acknowledged(&request).await.map_err(convert_error)
        };
        self.with_client(&self.endpoints.peers(), send).await
    }

    /// Returns a blocking reader that fetches the chunks which the cache lacks, and does not store
    /// them. Call it on a runtime.
    pub fn remote_reader(&self, content: Manifest) -> StoredFileReader {
        let source = RemoteChunks {
            store: self.clone(),
            runtime: Handle::current(),
            recent: Mutex::default(),
        };
        StoredFileReader::new(
            &self.cache.with_remote_source(Arc::new(source)).without_keeping(),
            content,
        )
    }

    async fn fetch_chunk(self, id: ChunkId) -> Result<(Vec<u8>, Seal), Error> {
        let fetch =
            async move |client: &mut StorageClient| client.chunk(id).await.map_err(convert_error);
        // Take no stream permit: an upload that holds one may be waiting for this chunk.
        self.with_client_on(self.open(&self.endpoints.peers(), Protocol::Data).await, fetch).await
    }
}

struct ChunkSender(mpsc::Sender<SealedChunk>);

impl ChunkSink for ChunkSender {
    fn add(&mut self, chunk: &[u8], position: ChunkPosition) -> Result<ChunkId, chunks::Error> {
        let (id, seal) = Seal::of(chunk, position);
        self.0.blocking_send((id, chunk.to_vec(), seal)).map_err(|_| chunks::Error::Stopped)?;
        Ok(id)
    }

    fn commit(&mut self) -> Result<(), chunks::Error> {
        Ok(())
    }
}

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
    fn download(&self, id: ChunkId) -> Option<SealedChunk> {
        let store = self.store.clone();
        let retries = Retries { patience: READ_OUTAGE_MAX, ..Retries::default() };
        let fetching = self.runtime.spawn(retrying(retries, move || store.clone().fetch_chunk(id)));

        let fetched = futures::executor::block_on(fetching).ok()?;
        let (bytes, seal) = fetched
            .inspect_err(|error| tracing::info!(%error, "could not fetch a part of a stored tree"))
            .ok()?;
        Some((id, bytes, seal))
    }
}

impl RemoteChunkSource for RemoteChunks {
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let mut recent = self.recent.lock();
        let cached = recent
            .iter()
            .position(|(cached, ..)| *cached == id)
            .and_then(|index| recent.remove(index));
        let (id, bytes, seal) = cached.or_else(|| self.download(id))?;

        recent.push_front((id, bytes.clone(), seal.clone()));
        recent.truncate(RECENT_CHUNKS_MAX);
        Some((bytes, seal))
    }
}
