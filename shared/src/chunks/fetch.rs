//! The client side of [`data`]: downloads and uploads of content.
//!
//! Works over any stream, one conversation at a time. Each received unit is verified before it is
//! stored; a mismatch is an error, and the chunk is discarded. Chunks already in the store are
//! skipped, so an interrupted fetch resumes.

pub mod commit;
pub mod small_file;
pub mod upload;

use super::chunk_lists::ChunkListNode;
use super::file_trailer::{self, Seal};
use super::in_flight::TransferGuard;
use super::store::ChunkWriteGroup;
use super::{ChunkSpan, ChunkStore, read};
use crate::network::{IdleTimeoutStream, PeerId, PeerStream, StreamPool};
use crate::protocol_io::data::{self, DataRequest, DataResponse, DataStreamError};
use lote_types::content::hash_tree::{CHUNK, ChunkId, UNIT};
use lote_types::content::manifest::Manifest;
use lote_types::protocol::codec;
use lote_types::protocol::output_archives::{MissingOutput, OutputQuery};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use upload::{ChunkUpload, SealedChunk};

/// The number of pipelined chunk requests on one stream.
const PIPELINE_WINDOW: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Stream(#[from] DataStreamError),
    #[error(transparent)]
    Store(#[from] super::Error),
    /// The peer refused.
    #[error(transparent)]
    Refused(data::Error),
    /// The peer sent bytes that do not belong to the chunk that was asked for: it is faulty or
    /// malicious.
    #[error("the peer sent a corrupt copy of chunk {id}: {why}")]
    WrongChunk { id: ChunkId, why: &'static str },
    #[error("the peer sent an unexpected response or stopped responding")]
    Protocol,
    #[error("the file's manifest is invalid")]
    BadManifest,
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Stream(DataStreamError::Io(error))
    }
}

/// A client that sends data requests to one peer over one stream.
#[derive(Debug)]
pub struct DataClient<S> {
    stream: S,
}

impl<S: AsyncRead + AsyncWrite + Unpin> DataClient<S> {
    pub fn new(stream: S) -> DataClient<S> {
        DataClient { stream }
    }

    /// Tells the peer that no more requests follow; the stream may be closed then.
    pub async fn end(&mut self) {
        let _ = self.stream.write_all(&codec::END_MARK).await;
        let _ = self.stream.flush().await;
    }

    async fn call(&mut self, request: &DataRequest) -> Result<DataResponse, Error> {
        data::send(&mut self.stream, request).await?;
        self.read_response().await
    }

    async fn read_response(&mut self) -> Result<DataResponse, Error> {
        self.stream.flush().await?;
        match data::receive(&mut self.stream).await?.ok_or(Error::Protocol)? {
            DataResponse::Error(error) => Err(Error::Refused(error)),
            response => Ok(response),
        }
    }

    /// Resolves a URL of the peer's storage to its blob.
    pub async fn resolve(&mut self, url: &str) -> Result<data::ResolvedBlob, Error> {
        match self.call(&DataRequest::Resolve { url: url.to_owned() }).await? {
            DataResponse::Resolved(blob) if blob.manifest.is_plausible() => Ok(blob),
            DataResponse::Resolved(_) => Err(Error::BadManifest),
            _ => Err(Error::Protocol),
        }
    }

    /// Returns a page of a container's blobs, and the name at which the next page starts.
    pub async fn list(
        &mut self,
        url: &str,
        prefix: &str,
        from: &str,
        max: u32,
    ) -> Result<(Vec<(String, data::ResolvedBlob)>, Option<String>), Error> {
        let url = url.to_owned();
        let prefix = prefix.to_owned();
        let from = from.to_owned();
        match self.call(&DataRequest::List { url, prefix, from, max }).await? {
            DataResponse::Entries { blobs, next } => Ok((blobs, next)),
            _ => Err(Error::Protocol),
        }
    }

    /// Requests a chunk unless it is stored or already requested. Reads earlier responses to stay
    /// within the window.
    async fn request_chunk(
        &mut self,
        pending: &mut PendingChunks,
        id: ChunkId,
    ) -> Result<(), Error> {
        if pending.requested.contains(&id) || pending.store.contains_async(id).await? {
            return Ok(());
        }

        self.drain(pending, PIPELINE_WINDOW - 1).await?;
        data::send(&mut self.stream, &DataRequest::Chunk { id }).await?;
        pending.requested.push_back(id);
        Ok(())
    }

    /// Reads responses until only `outstanding_max` are outstanding.
    async fn drain(
        &mut self,
        pending: &mut PendingChunks,
        outstanding_max: usize,
    ) -> Result<(), Error> {
        while pending.requested.len() > outstanding_max {
            let Some(id) = pending.requested.front().copied() else { break };
            let DataResponse::Chunk { length, trailer } = self.read_response().await? else {
                return Err(Error::Protocol);
            };

            let (bytes, seal) = receive_chunk(&mut self.stream, id, length, &trailer).await?;
            pending.requested.pop_front();
            pending.store(id, seal, bytes).await?;
        }
        Ok(())
    }

    /// Uploads the chunks of a manifest that the peer lacks.
    pub async fn give(&mut self, store: &ChunkStore, manifest: &Manifest) -> Result<(), Error> {
        let store_handle = store.clone();
        let manifest = *manifest;
        let list_chunks = move || {
            let mut ids = Vec::new();
            read::references(&store_handle, &manifest, &mut |id| ids.push(id)).map(|()| ids)
        };
        let ids =
            tokio::task::spawn_blocking(list_chunks).await.map_err(|_| super::Error::Stopped)??;

        for batch in ids.chunks(data::HAVE_MAX) {
            let DataResponse::Have(have) =
                self.call(&DataRequest::Have { ids: batch.to_vec() }).await?
            else {
                return Err(Error::Protocol);
            };
            if have.len() != batch.len() {
                return Err(Error::Protocol);
            }

            let missing = batch.iter().zip(have).filter(|(_, have)| !have).map(|(id, _)| *id);
            let mut upload = ChunkUpload::new(self);
            for id in missing {
                upload.put(read_chunk(store.clone(), id).await?).await?;
            }
            upload.finish().await?;
        }
        Ok(())
    }

    /// Asks the peer to make the chunks durable, both the uploaded chunks and the chunks that it
    /// already had.
    pub async fn keep(&mut self) -> Result<(), Error> {
        self.send_acknowledged(&DataRequest::Keep).await
    }

    /// Fetches and verifies one chunk.
    pub async fn chunk(&mut self, id: ChunkId) -> Result<(Vec<u8>, Seal), Error> {
        match self.call(&DataRequest::Chunk { id }).await? {
            DataResponse::Chunk { length, trailer } => {
                receive_chunk(&mut self.stream, id, length, &trailer).await
            }
            _ => Err(Error::Protocol),
        }
    }

    pub async fn missing_output(
        &mut self,
        query: OutputQuery,
    ) -> Result<Vec<MissingOutput>, Error> {
        match self.call(&DataRequest::MissingOutput(query)).await? {
            DataResponse::MissingOutput(missing) => Ok(missing),
            _ => Err(Error::Protocol),
        }
    }

    /// Sends a request whose answer is [`DataResponse::Kept`].
    pub async fn send_acknowledged(&mut self, request: &DataRequest) -> Result<(), Error> {
        match self.call(request).await? {
            DataResponse::Kept => Ok(()),
            _ => Err(Error::Protocol),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> DataClient<S> {
    /// Downloads every chunk of the manifest into the store. The chunks are not synced, so a power
    /// failure may lose them.
    pub async fn fetch(&mut self, store: &ChunkStore, manifest: &Manifest) -> Result<(), Error> {
        fetch_file(store, manifest, &mut StreamFetcher { client: self, store }).await
    }

    /// Like [`DataClient::fetch`], for single chunks.
    pub async fn fetch_chunks(&mut self, store: &ChunkStore, ids: &[ChunkId]) -> Result<(), Error> {
        let mut pending = PendingChunks::new(store, store.cache_group());
        for id in ids {
            self.request_chunk(&mut pending, *id).await?;
        }

        self.drain(&mut pending, 0).await?;
        pending.commit().await
    }
}

impl DataClient<IdleTimeoutStream> {
    pub fn over(stream: PeerStream, idle_timeout: Duration) -> DataClient<IdleTimeoutStream> {
        DataClient::new(IdleTimeoutStream::new(stream, idle_timeout))
    }

    pub fn peer(&self) -> PeerId {
        self.stream.peer()
    }

    /// Ends a successful transfer: puts the stream into its pool, or else closes it.
    pub async fn release(mut self, pool: Option<&StreamPool>) {
        if let Some(pool) = pool.filter(|pool| pool.takes(self.stream.protocol())) {
            pool.put(self.stream.into_inner());
        } else {
            self.end().await;
            self.stream.into_inner().close().await;
        }
    }
}

/// Fetches chunks over one stream.
struct StreamFetcher<'a, S> {
    client: &'a mut DataClient<S>,
    store: &'a ChunkStore,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ChunkFetcher for StreamFetcher<'_, S> {
    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), Error> {
        self.client.fetch_chunks(self.store, ids).await
    }
}

/// A source that fetches the given chunks into the store, in order. It may skip chunks that are
/// already stored.
pub trait ChunkFetcher {
    fn get(&mut self, ids: &[ChunkId]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Announces the file positions of the chunks that will be requested next.
    fn expect(&mut self, _pieces: &[ChunkSpan]) {}

    /// The transfer to tell which chunks will arrive, if peers may be waiting for them.
    fn transfer(&self) -> Option<&TransferGuard> {
        None
    }
}

/// Fetches all chunks of a file in order, in one batch per list node.
pub async fn fetch_file(
    store: &ChunkStore,
    manifest: &Manifest,
    fetcher: &mut impl ChunkFetcher,
) -> Result<(), Error> {
    fetch_range(store, manifest, 0..manifest.length, fetcher).await
}

/// Fetches the chunks that overlap a range of a file, and all of the file's list nodes.
pub async fn fetch_range(
    store: &ChunkStore,
    manifest: &Manifest,
    range: Range<u64>,
    fetcher: &mut impl ChunkFetcher,
) -> Result<(), Error> {
    if !manifest.is_plausible() {
        return Err(Error::BadManifest);
    }

    let Some((top, depth)) = manifest.list() else {
        if let Some(transfer) = fetcher.transfer() {
            transfer.expect_only([manifest.root]);
        }
        return if manifest.length == 0 { Ok(()) } else { fetcher.get(&[manifest.root]).await };
    };

    // Another range may follow a part of the file, and a peer may ask for it early.
    let is_whole_file = range == (0..manifest.length);

    let mut nodes = vec![(top, depth, manifest.length)];
    let mut start = 0;
    while let Some((id, depth, length)) = nodes.pop() {
        if let Some(transfer) = fetcher.transfer() {
            transfer.expect_any();
        }
        fetcher.get(&[id]).await?;
        let node = read_node(store.clone(), id, depth, length).await?;

        if depth == 1 {
            let pieces = node.entries.iter().map(|entry| {
                let piece = ChunkSpan { id: entry.id, start, length: entry.length };
                start += entry.length;
                piece
            });
            let pieces: Vec<ChunkSpan> = pieces.filter(|piece| piece.overlaps(&range)).collect();
            fetcher.expect(&pieces);
            let ids: Vec<ChunkId> = pieces.iter().map(|piece| piece.id).collect();
            if is_whole_file && let Some(transfer) = fetcher.transfer() {
                // A peer asks for the next list node while the last chunk is still being stored.
                let later_nodes = nodes.iter().map(|(node, ..)| *node);
                transfer.expect_only(ids.iter().copied().chain(later_nodes));
            }
            fetcher.get(&ids).await?;
        } else {
            nodes.extend(
                node.entries.into_iter().rev().map(|entry| (entry.id, depth - 1, entry.length)),
            );
        }
    }
    Ok(())
}

/// The state of a download: the outstanding requests, and the write group for received chunks.
struct PendingChunks {
    store: ChunkStore,
    requested: VecDeque<ChunkId>,
    group: Option<ChunkWriteGroup>,
}

impl PendingChunks {
    fn new(store: &ChunkStore, group: ChunkWriteGroup) -> PendingChunks {
        PendingChunks { store: store.clone(), requested: VecDeque::new(), group: Some(group) }
    }

    async fn with_group(
        &mut self,
        work: impl FnOnce(&mut ChunkWriteGroup) -> Result<(), super::Error> + Send + 'static,
    ) -> Result<(), Error> {
        let mut group = self.group.take().ok_or(super::Error::Stopped)?;
        let task = tokio::task::spawn_blocking(move || work(&mut group).map(|()| group));
        self.group = Some(task.await.map_err(|_| super::Error::Stopped)??);
        Ok(())
    }

    async fn store(&mut self, id: ChunkId, seal: Seal, bytes: Vec<u8>) -> Result<(), Error> {
        self.with_group(move |group| group.add_sealed(id, &seal, &bytes)).await
    }

    async fn commit(&mut self) -> Result<(), Error> {
        self.with_group(ChunkWriteGroup::commit).await
    }
}

pub async fn read_chunk(store: ChunkStore, id: ChunkId) -> Result<SealedChunk, Error> {
    let read = tokio::task::spawn_blocking(move || store.read(id));
    let (bytes, seal) = read.await.map_err(|_| super::Error::Stopped)??;
    Ok(SealedChunk { id, bytes, seal })
}

async fn read_node(
    store: ChunkStore,
    id: ChunkId,
    depth: u8,
    length: u64,
) -> Result<ChunkListNode, Error> {
    let work = move || {
        let (bytes, _) = store.read(id)?;
        ChunkListNode::decode(&bytes, depth, length)
            .map_err(|why| super::Error::BadList { id, why })
    };
    Ok(tokio::task::spawn_blocking(work).await.map_err(|_| super::Error::Stopped)??)
}

/// Reads the bytes of a chunk from a stream, verifying each unit as it arrives. Used by both sides.
pub async fn receive_chunk(
    stream: &mut (impl AsyncRead + Unpin),
    id: ChunkId,
    length: u32,
    trailer: &[u8],
) -> Result<(Vec<u8>, Seal), Error> {
    let seal = decode_announced_seal(id, length, trailer)?;

    let mut bytes = Vec::with_capacity(seal.length.min(UNIT));
    for index in 0..seal.units.len() {
        let range = seal.unit_range(index);
        bytes.resize(range.end, 0);
        stream.read_exact(&mut bytes[range.clone()]).await?;
        if !seal.check_unit(index, &bytes[range]) {
            return Err(Error::WrongChunk { id, why: "a block's checksum does not match" });
        }
    }

    Ok((bytes, seal))
}

/// Decodes the trailer (`Seal`) that a peer announces for a chunk. The units still have to be
/// checked.
pub(super) fn decode_announced_seal(
    id: ChunkId,
    length: u32,
    trailer: &[u8],
) -> Result<Seal, Error> {
    let wrong_chunk = |why| Error::WrongChunk { id, why };
    let length = length as usize;
    if length > CHUNK || trailer.len() > file_trailer::MAX {
        return Err(wrong_chunk("the data exceeds the maximum chunk size"));
    }

    let seal = Seal::decode(id, trailer, (length + trailer.len()) as u64).map_err(wrong_chunk)?;
    if seal.length == length {
        Ok(seal)
    } else {
        Err(wrong_chunk("the data does not have the expected length"))
    }
}
