//! Streams the results of tasks that run in a snapshot to and from a coordinator. No copy of a
//! result touches this machine's disk.

use super::{Conversation, OwnStore, failed};
use crate::transfer::{Error, Retries, retrying};
use lote_shared::chunks::read::Reader;
use lote_shared::chunks::seal::Seal;
use lote_shared::chunks::store::Elsewhere;
use lote_shared::chunks::write::{ChunkSink, ChunkWriter};
use lote_shared::chunks::{self, ChunkId, Manifest, Position};
use lote_shared::network::Protocol;
use lote_shared::protocol::data::Request;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

const CHUNKS_AHEAD: usize = 2;
/// A reader needs the list nodes above each chunk again and again.
const CHUNKS_REMEMBERED: usize = 6;
const READ_PATIENCE: Duration = Duration::from_secs(30);

type SealedChunk = (ChunkId, Vec<u8>, Seal);

impl OwnStore {
    /// Uploads what `pack` writes on a blocking thread, and then sends the request that `commit`
    /// makes of the content.
    pub async fn stream_result(
        &self,
        pack: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static,
        commit: impl FnOnce(Manifest) -> Request,
    ) -> Result<Manifest, Error> {
        let send = async move |client: &mut Conversation| {
            let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
            let packing = tokio::task::spawn_blocking(move || {
                let mut writer = ChunkWriter::new(ChunkSender(sender));
                pack(&mut writer)?;
                writer.finish().map_err(io::Error::other)
            });

            while let Some((id, bytes, seal)) = chunks.recv().await {
                client.offer(id, &bytes, &seal).await.map_err(failed)?;
            }

            let content = packing.await.map_err(io::Error::from).flatten().map_err(Error::Read)?;
            client.tell(&commit(content)).await.map_err(failed)?;
            Ok(content)
        };

        self.converse(&self.home.peers(), send).await
    }

    /// Sends a request about a result that needs no content.
    pub async fn tell_about_result(&self, request: Request) -> Result<(), Error> {
        let tell =
            async move |client: &mut Conversation| client.tell(&request).await.map_err(failed);
        self.converse(&self.home.peers(), tell).await
    }

    /// Returns a blocking reader that fetches the chunks which the cache lacks, and does not store
    /// them. Call it on a runtime.
    pub fn remote_reader(&self, content: Manifest) -> Reader {
        let source = RemoteChunks {
            store: self.clone(),
            runtime: Handle::current(),
            recent: Mutex::default(),
        };
        Reader::new(&self.cache.with_elsewhere(Arc::new(source)).without_keeping(), content)
    }

    async fn fetch_chunk(self, id: ChunkId) -> Result<(Vec<u8>, Seal), Error> {
        let fetch = async move |client: &mut Conversation| client.chunk(id).await.map_err(failed);
        // Take no place among the conversations: an upload that holds one may be waiting for this
        // chunk.
        self.talk(self.open(&self.home.peers(), Protocol::Data).await, fetch).await
    }
}

struct ChunkSender(mpsc::Sender<SealedChunk>);

impl ChunkSink for ChunkSender {
    fn add(&mut self, chunk: &[u8], position: Position) -> Result<ChunkId, chunks::Error> {
        let (id, seal) = Seal::of(chunk, position);
        self.0.blocking_send((id, chunk.to_vec(), seal)).map_err(|_| chunks::Error::Stopped)?;
        Ok(id)
    }

    fn commit(&mut self) -> Result<(), chunks::Error> {
        Ok(())
    }
}

struct RemoteChunks {
    store: OwnStore,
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
        let retries = Retries { patience: READ_PATIENCE, ..Retries::default() };
        let fetching = self.runtime.spawn(retrying(retries, move || store.clone().fetch_chunk(id)));

        let fetched = futures::executor::block_on(fetching).ok()?;
        let (bytes, seal) = fetched
            .inspect_err(|error| tracing::info!(%error, "could not fetch a part of a stored tree"))
            .ok()?;
        Some((id, bytes, seal))
    }
}

impl Elsewhere for RemoteChunks {
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let mut recent = self.recent.lock();
        let known =
            recent.iter().position(|(known, ..)| *known == id).and_then(|at| recent.remove(at));
        let (id, bytes, seal) = known.or_else(|| self.download(id))?;

        recent.push_front((id, bytes.clone(), seal.clone()));
        recent.truncate(CHUNKS_REMEMBERED);
        Some((bytes, seal))
    }
}
