//! The client and server of `/lote/swarm/1` and `/lote/swarm/2`, which forward chunks while they
//! are still arriving.

use super::ChunkStore;
use super::fetch::{Error, decode_announced_seal};
use super::file_trailer::Seal;
use super::in_flight::{InFlightChunks, PartialChunk};
use super::read_from_task_files::TargetFile;
use super::wire_unit::{self, UnitEncoding, UnitReader, WireUnit};
use crate::network::Protocol;
use crate::network::rate_limit::RateLimiter;
use crate::protocol_io::data::{self, DataStreamError};
use bytes::Bytes;
use lote_types::content::hash_tree::ChunkId;
use lote_types::protocol::codec;
use lote_types::protocol::swarm::{KEEP_ALIVE, KEEP_ALIVE_INTERVAL, SwarmRequest, SwarmResponse};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The protocols on which chunks are pulled, the preferred one first.
pub const PULL_PROTOCOLS: [Protocol; 2] = [Protocol::CompressedSwarm, Protocol::Swarm];

/// The number of pipelined chunk requests. The chunks of a snapshot may compress to a few kilobytes
/// each, so it takes many to fill a link with a long delay. The source reads one at a time.
const PIPELINE_WINDOW: usize = 32;
/// A source that sends only keep-alives for this long is reported as slow.
const SLOW_SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a source waits for a requested chunk that it may still receive.
const CHUNK_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a download stops using a source.
#[derive(Debug, thiserror::Error)]
pub enum SourceFailure {
    #[error(transparent)]
    Broken(#[from] Error),
    #[error("the source has had no data to send for {} s", SLOW_SOURCE_TIMEOUT.as_secs())]
    Slow,
    #[error("the source does not have the requested data")]
    Missing,
}

impl From<DataStreamError> for SourceFailure {
    fn from(error: DataStreamError) -> SourceFailure {
        SourceFailure::Broken(error.into())
    }
}

impl From<io::Error> for SourceFailure {
    fn from(error: io::Error) -> SourceFailure {
        SourceFailure::Broken(error.into())
    }
}

/// Downloads chunks from one source.
#[derive(Debug)]
pub struct ChunkPuller<S> {
    stream: S,
    /// The task's file. Chunks that this file expects are written into it instead of into the
    /// store's folder.
    target: Option<Arc<TargetFile>>,
    /// The write of the previous chunk, which runs while the next chunk arrives.
    pending_write: Option<JoinHandle<Result<(), Error>>>,
    units: UnitReader,
    /// See [`ChunkPuller::reporting_to`].
    stored_chunks: Option<SyncSender<ChunkId>>,
    /// See [`ChunkPuller::counting_into`].
    received_bytes: Arc<AtomicU64>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ChunkPuller<S> {
    pub fn new(stream: S, target: Option<Arc<TargetFile>>) -> ChunkPuller<S> {
        ChunkPuller {
            stream,
            target,
            pending_write: None,
            units: UnitReader::default(),
            stored_chunks: None,
            received_bytes: Arc::default(),
        }
    }

    /// Adds the length of each verified unit to a counter. On a slow link, whole chunks are too
    /// rare to measure the speed.
    #[must_use]
    pub fn counting_into(self, received_bytes: Arc<AtomicU64>) -> ChunkPuller<S> {
        ChunkPuller { received_bytes, ..self }
    }

    /// Sends the id of each chunk to a queue once the chunk is in the store, unless the queue is
    /// full.
    #[must_use]
    pub fn reporting_to(self, stored_chunks: Option<SyncSender<ChunkId>>) -> ChunkPuller<S> {
        ChunkPuller { stored_chunks, ..self }
    }

    /// Tells the source that no more requests follow, and returns the stream.
    pub async fn end(mut self) -> S {
        let _ = self.stream.write_all(&codec::END_MARK).await;
        let _ = self.stream.flush().await;
        self.stream
    }

    /// Leaves the source after a cancelled [`ChunkPuller::pull`], and waits until the received
    /// chunks are in the store.
    pub async fn abandon(mut self) -> Result<(), Error> {
        self.finish_write().await
    }

    /// Pulls the missing chunks into the cache, in order, and calls `on_chunk` with the length of
    /// each. After an error the received chunks are kept, but the stream is unusable.
    pub async fn pull(
        &mut self,
        store: &ChunkStore,
        in_flight: &InFlightChunks,
        rate_limit: &RateLimiter,
        ids: &[ChunkId],
        on_chunk: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), SourceFailure> {
        let pulled = self.pull_all(store, in_flight, rate_limit, ids, on_chunk).await;
        let stored = self.finish_write().await;
        pulled.and(stored.map_err(SourceFailure::from))
    }

    /// Waits until the received chunks are in the store.
    async fn finish_write(&mut self) -> Result<(), Error> {
        // The handle stays in place during the wait, which may be cancelled.
        let Some(write) = &mut self.pending_write else { return Ok(()) };
        let written = write.await;
        self.pending_write = None;
        written.unwrap_or(Err(super::Error::Stopped.into()))
    }

    async fn pull_all(
        &mut self,
        store: &ChunkStore,
        in_flight: &InFlightChunks,
        rate_limit: &RateLimiter,
        ids: &[ChunkId],
        on_chunk: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), SourceFailure> {
        let mut remaining = ids.iter().copied();
        let mut requested: VecDeque<ChunkId> = VecDeque::new();
        loop {
            while requested.len() < PIPELINE_WINDOW
                && let Some(id) = remaining.next()
            {
                let is_stored = store.contains_async(id).await.map_err(Error::from)?;
                if !is_stored && !requested.contains(&id) {
                    data::send(&mut self.stream, &SwarmRequest::Pull { id }).await?;
                    requested.push_back(id);
                }
            }

            let Some(id) = requested.front().copied() else { return Ok(()) };
            self.stream.flush().await?;
            let length = self.receive(store, in_flight, rate_limit, id).await?;
            requested.pop_front();
            on_chunk(length);
        }
    }

    async fn receive(
        &mut self,
        store: &ChunkStore,
        in_flight: &InFlightChunks,
        rate_limit: &RateLimiter,
        id: ChunkId,
    ) -> Result<u64, SourceFailure> {
        let mut keep_alives = KeepAliveCounter::default();
        let (length, trailer) = loop {
            match data::receive(&mut self.stream).await?.ok_or(Error::Protocol)? {
                SwarmResponse::Chunk { length, trailer } => break (length, trailer),
                SwarmResponse::Waiting => keep_alives.record()?,
                SwarmResponse::Missing => return Err(SourceFailure::Missing),
                SwarmResponse::Sources(_) | SwarmResponse::Invalid(_) => {
                    return Err(Error::Protocol.into());
                }
            }
        };

        let seal = decode_announced_seal(id, length, &trailer)?;
        let mut chunk: Option<Arc<PartialChunk>> = None;
        for index in 0..seal.units.len() {
            let unit = match self.read_unit(id, &seal, index).await {
                Ok(unit) => unit,
                Err(failure @ SourceFailure::Broken(Error::WrongChunk { .. })) => {
                    chunk.inspect(|chunk| in_flight.give_up(id, chunk));
                    return Err(failure);
                }
                Err(failure) => return Err(failure),
            };

            rate_limit.take(unit.wire_length()).await;
            self.received_bytes.fetch_add(unit.bytes.len() as u64, Ordering::Relaxed);
            chunk.get_or_insert_with(|| in_flight.begin(id, &seal)).push_unit(index, unit);
        }

        if let Some(chunk) = chunk {
            self.finish_write().await?;
            let store = store.clone();
            let in_flight = in_flight.clone();
            let target = self.target.clone();
            let stored_chunks = self.stored_chunks.clone();
            self.pending_write = Some(tokio::task::spawn_blocking(move || {
                let stored = store_chunk(&store, target.as_deref(), id, &chunk);
                in_flight.end(id);
                if let (Ok(()), Some(queue)) = (&stored, stored_chunks) {
                    let _ = queue.try_send(id);
                }
                stored
            }));
        }

        Ok(seal.length as u64)
    }

    /// Reads and verifies one unit of a chunk.
    async fn read_unit(
        &mut self,
        id: ChunkId,
        seal: &Seal,
        index: usize,
    ) -> Result<WireUnit, SourceFailure> {
        let wrong_chunk = |why| SourceFailure::Broken(Error::WrongChunk { id, why });
        let mut keep_alives = KeepAliveCounter::default();
        loop {
            match self.units.read(&mut self.stream, seal.unit_range(index).len()).await {
                Ok(Some(unit)) if seal.check_unit(index, &unit.bytes) => return Ok(unit),
                Ok(Some(_)) => return Err(wrong_chunk("a block's checksum does not match")),
                Ok(None) => keep_alives.record()?,
                Err(wire_unit::Error::Malformed(why)) => return Err(wrong_chunk(why)),
                Err(wire_unit::Error::Io(error)) => return Err(error.into()),
            }
        }
    }
}

/// Counts a waiting source's keep-alives.
#[derive(Default)]
struct KeepAliveCounter(u32);

impl KeepAliveCounter {
    fn record(&mut self) -> Result<(), SourceFailure> {
        self.0 += 1;
        if KEEP_ALIVE_INTERVAL * self.0 > SLOW_SOURCE_TIMEOUT {
            Err(SourceFailure::Slow)
        } else {
            Ok(())
        }
    }
}

fn store_chunk(
    store: &ChunkStore,
    target: Option<&TargetFile>,
    id: ChunkId,
    chunk: &PartialChunk,
) -> Result<(), Error> {
    let units = chunk.whole().ok_or(Error::Protocol)?;
    if let Some(target) = target
        && target.write_chunk(store, id, &chunk.seal, &units)?
    {
        return Ok(());
    }

    let mut group = store.cache_group();
    group.add_units(id, &chunk.seal, &units)?;
    Ok(group.commit()?)
}

/// Answers the chunk requests of one stream.
#[derive(Debug)]
pub struct PullServer<'a> {
    pub store: &'a ChunkStore,
    pub in_flight: &'a InFlightChunks,
    pub rate_limit: &'a RateLimiter,
    /// The stream's protocol, one of [`PULL_PROTOCOLS`].
    pub protocol: Protocol,
}

impl PullServer<'_> {
    /// Serves chunk requests until the peer ends the conversation. `first` is a request that was
    /// read already. While `is_serving` returns false, no chunk is served.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        is_serving: impl Fn() -> bool,
        first: SwarmRequest,
    ) -> Result<(), DataStreamError> {
        let mut next = Some(first);
        while let Some(request) = next {
            match request {
                SwarmRequest::Pull { id } if is_serving() => self.send_chunk(stream, id).await?,
                SwarmRequest::Pull { .. } => data::send(stream, &SwarmResponse::Missing).await?,
                _ => {
                    let why = "only chunks can be requested from this peer".to_owned();
                    data::send(stream, &SwarmResponse::Invalid(why)).await?;
                }
            }

            stream.flush().await?;
            next = data::receive(stream).await?;
        }
        Ok(())
    }

    fn encoding(&self) -> UnitEncoding {
        match self.protocol {
            Protocol::CompressedSwarm => UnitEncoding::Compressed,
            _ => UnitEncoding::Plain,
        }
    }

    async fn send_chunk<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        id: ChunkId,
    ) -> Result<(), DataStreamError> {
        let asked_at = Instant::now();
        let mut next_keep_alive = asked_at + KEEP_ALIVE_INTERVAL;
        let mut changes = self.in_flight.watch();
        loop {
            // Check this first, because the chunk may be stored and its transfer end at any time.
            let may_arrive = self.in_flight.may_arrive(id);
            if let Some(chunk) = self.in_flight.get(id) {
                return self.forward_chunk(stream, &chunk).await;
            }

            let store = self.store.clone();
            let encoding = self.encoding();
            let mut reading = tokio::task::spawn_blocking(move || read_units(&store, id, encoding));
            let read = loop {
                tokio::select! {
                    read = &mut reading => break read,
                    () = tokio::time::sleep(KEEP_ALIVE_INTERVAL) => send_keep_alive(stream).await?,
                }
            };

            if let Ok(Ok((seal, units))) = read {
                send_header(stream, &seal).await?;

                let mut buffer = Vec::new();
                for unit in &units {
                    self.send_unit(stream, unit, &mut buffer).await?;
                }
                return Ok(());
            }

            if !may_arrive || asked_at.elapsed() >= CHUNK_WAIT_TIMEOUT {
                return data::send(stream, &SwarmResponse::Missing).await;
            }

            // The chunks of other downloads end this wait too, and must not delay the keep-alive.
            let _ = tokio::time::timeout_at(next_keep_alive, changes.changed()).await;
            if Instant::now() >= next_keep_alive {
                send_keep_alive(stream).await?;
                next_keep_alive = Instant::now() + KEEP_ALIVE_INTERVAL;
            }
        }
    }

    /// Forwards the units of a chunk as they arrive. They are not compressed again.
    async fn forward_chunk<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        chunk: &PartialChunk,
    ) -> Result<(), DataStreamError> {
        send_header(stream, &chunk.seal).await?;

        let mut units = chunk.watch();
        let mut buffer = Vec::new();
        for index in 0..chunk.seal.units.len() {
            loop {
                match *units.borrow_and_update() {
                    Some(units) if units > index => break,
                    Some(_) => {}
                    None => {
                        let why = "the download of the forwarded chunk did not finish";
                        return Err(io::Error::other(why).into());
                    }
                }

                // Flush, so that the peer gets each unit as soon as it arrives here.
                stream.flush().await?;
                if tokio::time::timeout(KEEP_ALIVE_INTERVAL, units.changed()).await.is_err() {
                    stream.write_u8(KEEP_ALIVE).await?;
                    stream.flush().await?;
                }
            }

            let unit = chunk.wire_unit(index).unwrap_or_default();
            self.send_unit(stream, &unit, &mut buffer).await?;
        }
        Ok(())
    }

    /// Sends a unit in one write. Each write becomes a multiplexer frame, which costs more than the
    /// copy into `buffer`.
    async fn send_unit<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        unit: &WireUnit,
        buffer: &mut Vec<u8>,
    ) -> io::Result<()> {
        buffer.clear();
        unit.encode(self.encoding(), buffer);
        if cfg!(feature = "planted-lies") {
            // Leave the header of either form intact, so that the peer reads the whole unit.
            buffer.iter_mut().skip(3).for_each(|byte| *byte = !*byte);
        }

        self.rate_limit.take(buffer.len()).await;
        stream.write_all(buffer).await
    }
}

/// Reads a stored chunk, and prepares its units for a stream. Blocking.
fn read_units(
    store: &ChunkStore,
    id: ChunkId,
    encoding: UnitEncoding,
) -> Result<(Seal, Vec<WireUnit>), super::Error> {
    let (bytes, seal) = store.read(id)?;
    let bytes = Bytes::from(bytes);

    let unit = |index| WireUnit::plain(bytes.slice(seal.unit_range(index)));
    let mut units: Vec<WireUnit> = (0..seal.units.len()).map(unit).collect();
    if encoding == UnitEncoding::Compressed {
        wire_unit::compress(&mut units);
    }
    Ok((seal, units))
}

async fn send_header<S: AsyncWrite + Unpin>(
    stream: &mut S,
    seal: &Seal,
) -> Result<(), DataStreamError> {
    let header = SwarmResponse::Chunk { length: seal.length as u32, trailer: seal.encode() };
    data::send(stream, &header).await
}

async fn send_keep_alive<S: AsyncWrite + Unpin>(stream: &mut S) -> Result<(), DataStreamError> {
    data::send(stream, &SwarmResponse::Waiting).await?;
    Ok(stream.flush().await?)
}
