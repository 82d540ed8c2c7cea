//! The client and server of `/lote/swarm/1`, which forwards chunks while they are still arriving.

use super::ChunkStore;
use super::fetch::{Error, decode_announced_seal};
use super::hash_tree::ChunkId;
use super::in_flight::{InFlightChunks, PartialChunk};
use super::read_from_task_files::TargetFile;
use crate::network::rate_limit::RateLimiter;
use crate::protocol_io::data::{self, DataStreamError};
use bytes::{Bytes, BytesMut};
use lote_types::protocol::codec;
use lote_types::protocol::swarm::{
    KEEP_ALIVE, KEEP_ALIVE_INTERVAL, SwarmRequest, SwarmResponse, UNIT_FOLLOWS,
};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinHandle;

#[doc(hidden)]
pub use crate::released_paths::chunks_swarm::*;

/// The number of pipelined chunk requests.
const PIPELINE_WINDOW: usize = 4;
/// A source that sends only keep-alives for this long is reported as slow.
const SLOW_SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a source waits for a requested chunk that it may still receive.
const CHUNK_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a download stops using a source.
#[derive(Debug, thiserror::Error)]
pub enum SourceFailure {
    #[error(transparent)]
    Broken(#[from] Error),
    #[error("it has had nothing to pass on for {} s", SLOW_SOURCE_TIMEOUT.as_secs())]
    Slow,
    #[error("it does not hold the content")]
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
}

impl<S: AsyncRead + AsyncWrite + Unpin> ChunkPuller<S> {
    pub fn new(stream: S, target: Option<Arc<TargetFile>>) -> ChunkPuller<S> {
        ChunkPuller { stream, target, pending_write: None }
    }

    /// Tells the source that no more requests follow, and returns the stream.
    pub async fn end(mut self) -> S {
        let _ = self.stream.write_all(&codec::END_MARK).await;
        let _ = self.stream.flush().await;
        self.stream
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
        match self.pending_write.take() {
            Some(write) => write.await.unwrap_or(Err(super::Error::Stopped.into())),
            None => Ok(()),
        }
    }

    async fn pull_all(
        &mut self,
        store: &ChunkStore,
        in_flight: &InFlightChunks,
        rate_limit: &RateLimiter,
        ids: &[ChunkId],
        on_chunk: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), SourceFailure> {
        let mut missing = ids.iter().copied().filter(|id| !store.contains(*id));
        let mut requested: VecDeque<ChunkId> = VecDeque::new();
        loop {
            while requested.len() < PIPELINE_WINDOW
                && let Some(id) = missing.next()
            {
                if !requested.contains(&id) {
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
            let mut keep_alives = KeepAliveCounter::default();
            while self.stream.read_u8().await? != UNIT_FOLLOWS {
                keep_alives.record()?;
            }

            let unit = self.read_unit(seal.unit_range(index).len(), rate_limit).await?;
            if !seal.check_unit(index, &unit) {
                chunk.inspect(|chunk| in_flight.give_up(id, chunk));
                return Err(Error::WrongChunk { id, why: "a unit does not have its value" }.into());
            }
            chunk.get_or_insert_with(|| in_flight.begin(id, &seal)).push(index, unit);
        }

        if let Some(chunk) = chunk {
            self.finish_write().await?;
            let store = store.clone();
            let in_flight = in_flight.clone();
            let target = self.target.clone();
            self.pending_write = Some(tokio::task::spawn_blocking(move || {
                let stored = store_chunk(&store, target.as_deref(), id, &chunk);
                in_flight.end(id);
                stored
            }));
        }

        Ok(seal.length as u64)
    }

    /// Reads the bytes of one unit, without verifying them.
    async fn read_unit(&mut self, length: usize, rate_limit: &RateLimiter) -> io::Result<Bytes> {
        rate_limit.take(length).await;
        let mut unit = BytesMut::with_capacity(length);
        let mut stream = (&mut self.stream).take(length as u64);
        while unit.len() < length {
            if stream.read_buf(&mut unit).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        Ok(unit.freeze())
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

/// Serves chunk requests until the peer ends the conversation. `first` is a request that was read
/// already. While `is_serving` returns false, no chunk is served.
pub async fn serve_pulls<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    store: &ChunkStore,
    in_flight: &InFlightChunks,
    rate_limit: &RateLimiter,
    is_serving: impl Fn() -> bool,
    first: SwarmRequest,
) -> Result<(), DataStreamError> {
    let mut request = Some(first);
    loop {
        let next = match request.take() {
            Some(request) => request,
            None => match data::receive(stream).await? {
                Some(request) => request,
                None => return Ok(()),
            },
        };

        match next {
            SwarmRequest::Pull { .. } if !is_serving() => {
                data::send(stream, &SwarmResponse::Missing).await?
            }
            SwarmRequest::Pull { id } => {
                send_chunk(stream, store, in_flight, rate_limit, id).await?
            }
            _ => {
                data::send(
                    stream,
                    &SwarmResponse::Invalid("only chunks can be asked for here".to_owned()),
                )
                .await?
            }
        }
        stream.flush().await?;
    }
}

async fn send_chunk<S: AsyncWrite + Unpin>(
    stream: &mut S,
    store: &ChunkStore,
    in_flight: &InFlightChunks,
    rate_limit: &RateLimiter,
    id: ChunkId,
) -> Result<(), DataStreamError> {
    let mut waited = Duration::ZERO;
    let mut changes = in_flight.watch();
    loop {
        if let Some(chunk) = in_flight.get(id) {
            return forward_chunk(stream, rate_limit, &chunk).await;
        }

        let reading = store.clone();
        let mut reading = tokio::task::spawn_blocking(move || reading.read(id));
        let read = loop {
            tokio::select! {
                read = &mut reading => break read,
                () = tokio::time::sleep(KEEP_ALIVE_INTERVAL) => send_keep_alive(stream).await?,
            }
        };

        if let Ok(Ok((bytes, seal))) = read {
            let header =
                SwarmResponse::Chunk { length: seal.length as u32, trailer: seal.encode() };
            data::send(stream, &header).await?;

            let mut frame = Vec::new();
            for index in 0..seal.units.len() {
                let range = seal.unit_range(index);
                rate_limit.take(range.len()).await;
                send_unit(stream, &bytes[range], &mut frame).await?;
            }
            return Ok(());
        }

        if !in_flight.is_expecting() || waited >= CHUNK_WAIT_TIMEOUT {
            return data::send(stream, &SwarmResponse::Missing).await;
        }

        if tokio::time::timeout(KEEP_ALIVE_INTERVAL, changes.changed()).await.is_err() {
            waited += KEEP_ALIVE_INTERVAL;
            send_keep_alive(stream).await?;
        }
    }
}

/// Sends a unit in one write, using `frame` as the buffer. Each write becomes a multiplexer frame,
/// which costs more than the copy.
async fn send_unit<S: AsyncWrite + Unpin>(
    stream: &mut S,
    unit: &[u8],
    frame: &mut Vec<u8>,
) -> io::Result<()> {
    frame.clear();
    frame.push(UNIT_FOLLOWS);
    frame.extend_from_slice(&outgoing(unit));
    stream.write_all(frame).await
}

/// Returns the bytes to send for a unit.
#[cfg(not(feature = "planted-lies"))]
fn outgoing(unit: &[u8]) -> Cow<'_, [u8]> {
    Cow::Borrowed(unit)
}

/// Returns deliberately corrupted bytes to send for a unit.
#[cfg(feature = "planted-lies")]
fn outgoing(unit: &[u8]) -> Cow<'_, [u8]> {
    Cow::Owned(unit.iter().map(|byte| !byte).collect())
}

async fn send_keep_alive<S: AsyncWrite + Unpin>(stream: &mut S) -> Result<(), DataStreamError> {
    data::send(stream, &SwarmResponse::Waiting).await?;
    Ok(stream.flush().await?)
}

/// Forwards the units of a chunk as they arrive.
async fn forward_chunk<S: AsyncWrite + Unpin>(
    stream: &mut S,
    rate_limit: &RateLimiter,
    chunk: &PartialChunk,
) -> Result<(), DataStreamError> {
    let seal = &chunk.seal;
    data::send(
        stream,
        &SwarmResponse::Chunk { length: seal.length as u32, trailer: seal.encode() },
    )
    .await?;

    let mut units = chunk.watch();
    let mut frame = Vec::new();
    for index in 0..seal.units.len() {
        loop {
            match *units.borrow_and_update() {
                Some(units) if units > index => break,
                Some(_) => {}
                None => {
                    return Err(
                        io::Error::other("the chunk that was passed on came to nothing").into()
                    );
                }
            }
            // Flush, so that the peer gets each unit as soon as it arrives here.
            stream.flush().await?;
            if tokio::time::timeout(KEEP_ALIVE_INTERVAL, units.changed()).await.is_err() {
                stream.write_u8(KEEP_ALIVE).await?;
                stream.flush().await?;
            }
        }

        let unit = chunk.unit(index).unwrap_or_default();
        rate_limit.take(unit.len()).await;
        send_unit(stream, &unit, &mut frame).await?;
    }
    Ok(())
}
