//! A streamed body: either of a request, or of the source of a blob copy.

use super::BlobApi;
use super::call::Call;
use super::error::{Code, Error};
use super::structured::Decoder;
use super::sums::{SumKinds, Sums};
use crate::clock::monotonic;
use actix_web::web::Payload;
use bytes::Bytes;
use futures::stream::LocalBoxStream;
use futures::{Stream, StreamExt};
use lote_shared::chunks::{CHUNK, Manifest, Upload};
use lote_types::model::AccountId;
use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// A body up to this length meets the storage limit only once it is stored: a block of a snapshot
/// may turn out to take no room.
const UNRESERVED_MAX: u64 = 8 << 20;
/// Maximum number of bytes read from a refused body, so that the client still receives the
/// response.
const DRAIN_MAX: u64 = 64 * 1024 * 1024;
/// Idle timeout for draining a refused body.
const DRAIN_PAUSE: Duration = Duration::from_secs(2);
/// Total timeout for draining a refused body.
const DRAIN_TIME: Duration = Duration::from_secs(20);
/// Idle timeout for receiving an accepted body.
const PAUSE: Duration = Duration::from_secs(120);

/// Idle timeout while other uploads wait for the memory that this body holds.
const CROWDED_PAUSE: Duration = Duration::from_secs(5);
/// Number of seconds before an upload can count as too slow.
const SLOW_AFTER_S: u64 = 10;
/// Minimum average bytes per second while other uploads wait for memory.
const SLOW_BYTES: u64 = 16 * 1024;

/// How long an upload waits for a share of the memory budget.
const ROOM_WAIT: Duration = Duration::from_secs(20);
/// Chunks that a long upload holds in memory: one being filled, one being written, and one in
/// transit.
const CHUNKS_HELD: u64 = 3;

pub struct Body {
    bytes: LocalBoxStream<'static, Result<Bytes, String>>,
    ended: bool,
    /// The decoder, if the body is structured (sent in segments with checksums).
    decoder: Option<Decoder>,
    /// The decoder's output that has not been read yet.
    decoded: VecDeque<Bytes>,
}

/// A stored body and its checksums.
pub struct Stored {
    pub content: Manifest,
    pub sums: Sums,
}

impl Body {
    pub fn new(payload: Payload) -> Body {
        Body::of(payload)
    }

    /// Wraps any stream of bytes.
    pub fn of<E: Display>(stream: impl Stream<Item = Result<Bytes, E>> + 'static) -> Body {
        let bytes = stream.map(|item| item.map_err(|error| error.to_string())).boxed_local();
        Body { bytes, ended: false, decoder: None, decoded: VecDeque::new() }
    }

    /// Marks the body as structured, so that later reads return its decoded content.
    pub fn decode(&mut self) {
        self.decoder = Some(Decoder::default());
    }

    /// Returns the next bytes of the content. Fails if the sender is too slow while other uploads
    /// wait for memory.
    async fn next_in(&mut self, room: &Room<'_>, length: u64) -> Result<Option<Bytes>, Error> {
        let slow = || {
            Error::new(Code::ServerBusy)
                .because("It came too slowly while others waited for memory.")
        };

        if room.is_wanted() && room.is_slow(length) {
            return Err(slow());
        }
        if !room.is_wanted() {
            return self.next().await;
        }
        tokio::time::timeout(CROWDED_PAUSE, self.next()).await.unwrap_or_else(|_| Err(slow()))
    }

    /// The next bytes of the content.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(bytes) = self.decoded.pop_front() {
                return Ok(Some(bytes));
            }
            let bytes = self.next_sent().await?;
            match (&mut self.decoder, bytes) {
                (None, bytes) => return Ok(bytes),
                (Some(decoder), Some(bytes)) => self.decoded.extend(decoder.push(bytes)?),
                (Some(decoder), None) => return decoder.end().map(|()| None),
            }
        }
    }

    async fn next_sent(&mut self) -> Result<Option<Bytes>, Error> {
        if self.ended {
            return Ok(None);
        }

        let incomplete = |why: String| Error::new(Code::IncompleteBody).because(why);
        match tokio::time::timeout(PAUSE, self.bytes.next()).await {
            Ok(Some(Ok(bytes))) => Ok(Some(bytes)),
            Ok(None) => {
                self.ended = true;
                Ok(None)
            }
            Ok(Some(Err(error))) => {
                self.ended = true;
                Err(incomplete(error))
            }
            Err(_) => {
                self.ended = true;
                Err(incomplete(format!("nothing came for {} s", PAUSE.as_secs())))
            }
        }
    }

    /// As [`Body::store_for`], for a Blob request.
    pub async fn store(
        &mut self,
        call: &Call<'_>,
        announced: Option<u64>,
        length_max: u64,
        wanted: SumKinds,
    ) -> Result<Stored, Error> {
        self.store_for(
            call.api,
            (call.account.id, &call.container, &call.blob),
            announced,
            length_max,
            wanted,
        )
        .await
    }

    /// Writes the whole body to the chunk store, where it is durable when this returns. `announced`
    /// is the length from the request's headers, and `target` the account, container and name of
    /// the blob.
    pub async fn store_for(
        &mut self,
        api: &BlobApi,
        target: (AccountId, &str, &str),
        announced: Option<u64>,
        length_max: u64,
        wanted: SumKinds,
    ) -> Result<Stored, Error> {
        if announced.is_some_and(|length| length > length_max) {
            return Err(Code::RequestBodyTooLarge.into());
        }

        let _reservation = match (&api.storage.quota, announced) {
            (Some(quota), Some(length)) if length > UNRESERVED_MAX => {
                Some(quota.reserve_blob(target, length).await?)
            }
            _ => None,
        };

        let room = Room::of(api, announced).await?;
        let chunks = &api.storage.chunks;
        let mut upload = Upload::new(chunks, wanted.begin());
        while let Some(bytes) = self.next_in(&room, upload.length()).await? {
            if upload.length() + bytes.len() as u64 > length_max {
                return Err(Code::RequestBodyTooLarge.into());
            }
            upload.write(&bytes).await?;
        }

        let length = upload.length();
        if let Some(announced) = announced.filter(|announced| *announced != length) {
            let why = format!("{length} bytes came of the {announced} that were announced.");
            return Err(Error::new(Code::IncompleteBody).because(why));
        }

        let (content, running) = upload.finish().await?;
        Ok(Stored { content, sums: running.end() })
    }

    /// Reads a short body into memory.
    pub async fn read(&mut self, length_max: usize) -> Result<Vec<u8>, Error> {
        let mut all = Vec::new();
        while let Some(bytes) = self.next().await? {
            if all.len() + bytes.len() > length_max {
                return Err(Code::RequestBodyTooLarge.into());
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all)
    }

    /// Reads and discards the rest of the body, for a limited time.
    pub async fn drain(&mut self) {
        let _ = tokio::time::timeout(DRAIN_TIME, self.drain_slowly()).await;
    }

    async fn drain_slowly(&mut self) {
        let mut left = DRAIN_MAX;
        while !self.ended && left > 0 {
            match tokio::time::timeout(DRAIN_PAUSE, self.bytes.next()).await {
                Ok(Some(Ok(bytes))) => left = left.saturating_sub(bytes.len() as u64),
                _ => return,
            }
        }
    }
}

/// A body's share of the upload memory budget, released on drop.
struct Room<'a> {
    api: &'a BlobApi,
    since: Duration,
    _held: OwnedSemaphorePermit,
}

impl Room<'_> {
    /// Waits until enough memory is free.
    async fn of(api: &BlobApi, announced: Option<u64>) -> Result<Room<'_>, Error> {
        let length = announced.unwrap_or(u64::MAX);
        let mib = length.div_ceil(CHUNK as u64).clamp(1, CHUNKS_HELD) as u32;
        let waiting = api.room.clone().acquire_many_owned(mib);
        match tokio::time::timeout(ROOM_WAIT, waiting).await {
            Ok(Ok(held)) => Ok(Room { api, since: monotonic(), _held: held }),
            _ => Err(Error::new(Code::ServerBusy).because("Too many bodies are being stored.")),
        }
    }

    /// Whether other uploads may be waiting for memory.
    fn is_wanted(&self) -> bool {
        (self.api.room.available_permits() as u64) < CHUNKS_HELD
    }

    fn is_slow(&self, length: u64) -> bool {
        let seconds = monotonic().saturating_sub(self.since).as_secs();
        seconds >= SLOW_AFTER_S && length / seconds < SLOW_BYTES
    }
}
