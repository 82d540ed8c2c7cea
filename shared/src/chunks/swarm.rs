//! The client and server of `/lote/swarm/1`, which forwards chunks while they are still arriving.

use super::ChunkStore;
use super::arriving::{Arriving, Partial};
use super::borrowed::Target;
use super::fetch::{Error, announced};
use super::tree::ChunkId;
use crate::network::rate::Rate;
use crate::protocol::data::{self, StreamError};
use bytes::{Bytes, BytesMut};
use lote_types::protocol::codec;
use lote_types::protocol::swarm::{MARK_EVERY, Request, Response, UNIT_FOLLOWS, WAIT};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinHandle;

/// The number of pipelined chunk requests.
const WINDOW: usize = 4;
/// A source that sends only keep-alives for this long is reported as slow.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a source waits for a requested chunk that it may still receive.
const COMES_WITHIN: Duration = Duration::from_secs(30);

/// Why a download stops using a source.
#[derive(Debug, thiserror::Error)]
pub enum Leave {
    #[error(transparent)]
    Broken(#[from] Error),
    #[error("it has had nothing to pass on for {} s", PATIENCE.as_secs())]
    Slow,
    #[error("it does not hold the content")]
    Missing,
}

impl From<StreamError> for Leave {
    fn from(error: StreamError) -> Leave {
        Leave::Broken(error.into())
    }
}

impl From<io::Error> for Leave {
    fn from(error: io::Error) -> Leave {
        Leave::Broken(error.into())
    }
}

/// Downloads chunks from one source.
#[derive(Debug)]
pub struct Puller<S> {
    stream: S,
    /// The task's file. Chunks that this file expects are written into it instead of into the
    /// store's folder.
    target: Option<Arc<Target>>,
    /// The write of the previous chunk, which runs while the next chunk arrives.
    keeping: Option<JoinHandle<Result<(), Error>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Puller<S> {
    pub fn new(stream: S, target: Option<Arc<Target>>) -> Puller<S> {
        Puller { stream, target, keeping: None }
    }

    /// Tells the source that no more requests follow, and returns the stream.
    pub async fn end(mut self) -> S {
        let _ = self.stream.write_all(&codec::END_MARK).await;
        let _ = self.stream.flush().await;
        self.stream
    }

    /// Pulls the missing chunks into the cache, in order, and calls `arrived` with the length of
    /// each. After an error the received chunks are kept, but the stream is unusable.
    pub async fn pull(
        &mut self,
        store: &ChunkStore,
        arriving: &Arriving,
        limit: &Rate,
        ids: &[ChunkId],
        arrived: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), Leave> {
        let pulled = self.pull_all(store, arriving, limit, ids, arrived).await;
        let kept = self.kept().await;
        pulled.and(kept.map_err(Leave::from))
    }

    /// Waits until the received chunks are in the store.
    async fn kept(&mut self) -> Result<(), Error> {
        match self.keeping.take() {
            Some(keeping) => keeping.await.unwrap_or(Err(super::Error::Stopped.into())),
            None => Ok(()),
        }
    }

    async fn pull_all(
        &mut self,
        store: &ChunkStore,
        arriving: &Arriving,
        limit: &Rate,
        ids: &[ChunkId],
        arrived: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), Leave> {
        let mut missing = ids.iter().copied().filter(|id| !store.contains(*id));
        let mut asked: VecDeque<ChunkId> = VecDeque::new();
        loop {
            while asked.len() < WINDOW
                && let Some(id) = missing.next()
            {
                if !asked.contains(&id) {
                    data::send(&mut self.stream, &Request::Pull { id }).await?;
                    asked.push_back(id);
                }
            }

            let Some(id) = asked.front().copied() else { return Ok(()) };
            self.stream.flush().await?;
            let length = self.receive(store, arriving, limit, id).await?;
            asked.pop_front();
            arrived(length);
        }
    }

    async fn receive(
        &mut self,
        store: &ChunkStore,
        arriving: &Arriving,
        limit: &Rate,
        id: ChunkId,
    ) -> Result<u64, Leave> {
        let mut marks = Marks::default();
        let (length, trailer) = loop {
            match data::receive(&mut self.stream).await?.ok_or(Error::Protocol)? {
                Response::Chunk { length, trailer } => break (length, trailer),
                Response::Waiting => marks.another()?,
                Response::Missing => return Err(Leave::Missing),
                Response::Sources(_) | Response::Invalid(_) => return Err(Error::Protocol.into()),
            }
        };

        let seal = announced(id, length, &trailer)?;
        let mut chunk: Option<Arc<Partial>> = None;
        for index in 0..seal.units.len() {
            let mut marks = Marks::default();
            while self.stream.read_u8().await? != UNIT_FOLLOWS {
                marks.another()?;
            }

            let unit = self.unit(seal.unit_range(index).len(), limit).await?;
            if !seal.check_unit(index, &unit) {
                chunk.inspect(|chunk| arriving.give_up(id, chunk));
                return Err(Error::WrongChunk { id, why: "a unit does not have its value" }.into());
            }
            chunk.get_or_insert_with(|| arriving.begin(id, &seal)).push(index, unit);
        }

        if let Some(chunk) = chunk {
            self.kept().await?;
            let store = store.clone();
            let arriving = arriving.clone();
            let target = self.target.clone();
            self.keeping = Some(tokio::task::spawn_blocking(move || {
                let kept = keep(&store, target.as_deref(), id, &chunk);
                arriving.end(id);
                kept
            }));
        }

        Ok(seal.length as u64)
    }

    /// Reads the bytes of one unit, without verifying them.
    async fn unit(&mut self, length: usize, limit: &Rate) -> io::Result<Bytes> {
        limit.take(length).await;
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
struct Marks(u32);

impl Marks {
    fn another(&mut self) -> Result<(), Leave> {
        self.0 += 1;
        if MARK_EVERY * self.0 > PATIENCE { Err(Leave::Slow) } else { Ok(()) }
    }
}

fn keep(
    store: &ChunkStore,
    target: Option<&Target>,
    id: ChunkId,
    chunk: &Partial,
) -> Result<(), Error> {
    let units = chunk.whole().ok_or(Error::Protocol)?;
    if let Some(target) = target
        && target.place(store, id, &chunk.seal, &units)?
    {
        return Ok(());
    }

    let mut group = store.cache_group();
    group.add_units(id, &chunk.seal, &units)?;
    Ok(group.commit()?)
}

/// Serves chunk requests until the peer ends the conversation. `first` is a request that was read
/// already. While `gives` returns false, no chunk is served.
pub async fn serve_pulls<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    store: &ChunkStore,
    arriving: &Arriving,
    limit: &Rate,
    gives: impl Fn() -> bool,
    first: Request,
) -> Result<(), StreamError> {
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
            Request::Pull { .. } if !gives() => data::send(stream, &Response::Missing).await?,
            Request::Pull { id } => send_chunk(stream, store, arriving, limit, id).await?,
            _ => {
                data::send(
                    stream,
                    &Response::Invalid("only chunks can be asked for here".to_owned()),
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
    arriving: &Arriving,
    limit: &Rate,
    id: ChunkId,
) -> Result<(), StreamError> {
    let mut waited = Duration::ZERO;
    let mut changes = arriving.watch();
    loop {
        if let Some(chunk) = arriving.get(id) {
            return pass_on(stream, limit, &chunk).await;
        }

        let reading = store.clone();
        let mut reading = tokio::task::spawn_blocking(move || reading.read(id));
        let read = loop {
            tokio::select! {
                read = &mut reading => break read,
                () = tokio::time::sleep(MARK_EVERY) => mark(stream).await?,
            }
        };

        if let Ok(Ok((bytes, seal))) = read {
            let header = Response::Chunk { length: seal.length as u32, trailer: seal.encode() };
            data::send(stream, &header).await?;

            let mut frame = Vec::new();
            for index in 0..seal.units.len() {
                let range = seal.unit_range(index);
                limit.take(range.len()).await;
                send_unit(stream, &bytes[range], &mut frame).await?;
            }
            return Ok(());
        }

        if !arriving.is_expecting() || waited >= COMES_WITHIN {
            return data::send(stream, &Response::Missing).await;
        }

        if tokio::time::timeout(MARK_EVERY, changes.changed()).await.is_err() {
            waited += MARK_EVERY;
            mark(stream).await?;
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

async fn mark<S: AsyncWrite + Unpin>(stream: &mut S) -> Result<(), StreamError> {
    data::send(stream, &Response::Waiting).await?;
    Ok(stream.flush().await?)
}

/// Forwards the units of a chunk as they arrive.
async fn pass_on<S: AsyncWrite + Unpin>(
    stream: &mut S,
    limit: &Rate,
    chunk: &Partial,
) -> Result<(), StreamError> {
    let seal = &chunk.seal;
    data::send(stream, &Response::Chunk { length: seal.length as u32, trailer: seal.encode() })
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
            if tokio::time::timeout(MARK_EVERY, units.changed()).await.is_err() {
                stream.write_u8(WAIT).await?;
                stream.flush().await?;
            }
        }

        let unit = chunk.unit(index).unwrap_or_default();
        limit.take(unit.len()).await;
        send_unit(stream, &unit, &mut frame).await?;
    }
    Ok(())
}
