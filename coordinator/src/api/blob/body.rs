//! A streamed body: either of a request, or of the source of a blob copy.

use super::checksums::{BlobChecksums, ChecksumKinds};
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::structured_body::Decoder;
use super::{BlobApi, BlobTarget};
use crate::clock::monotonic;
use actix_web::web::Payload;
use bytes::Bytes;
use futures::stream::LocalBoxStream;
use futures::{Stream, StreamExt};
use lote_shared::chunks::{AsyncFileWriter, CHUNK, Manifest};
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
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Total timeout for draining a refused body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Idle timeout for receiving an accepted body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Idle timeout while other uploads wait for the memory that this body holds.
const CONTENDED_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of seconds before an upload can count as too slow.
const SLOW_AFTER_S: u64 = 10;
/// Minimum average bytes per second while other uploads wait for memory.
const BYTES_PER_SECOND_MIN: u64 = 16 * 1024;

/// How long an upload waits for a share of the memory budget.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(20);
/// Chunks that a long upload holds in memory: one being filled, one being written, and one in
/// transit.
const CHUNKS_HELD: u64 = 3;

pub struct BodyStream {
    bytes: LocalBoxStream<'static, Result<Bytes, String>>,
    ended: bool,
    /// The decoder, if the body is structured (sent in segments with checksums).
    decoder: Option<Decoder>,
    /// The decoder's output that has not been read yet.
    decoded: VecDeque<Bytes>,
}

/// A stored body and its checksums.
pub struct StoredBody {
    pub content: Manifest,
    pub checksums: BlobChecksums,
}

impl BodyStream {
    pub fn new(payload: Payload) -> BodyStream {
        BodyStream::from_stream(payload)
    }

    /// Wraps any stream of bytes.
    pub fn from_stream<E: Display>(
        stream: impl Stream<Item = Result<Bytes, E>> + 'static,
    ) -> BodyStream {
        let bytes = stream.map(|item| item.map_err(|error| error.to_string())).boxed_local();
        BodyStream { bytes, ended: false, decoder: None, decoded: VecDeque::new() }
    }

    /// Marks the body as structured, so that later reads return its decoded content.
    pub fn enable_decoding(&mut self) {
        self.decoder = Some(Decoder::default());
    }

    /// Returns the next bytes of the content. Fails if the sender is too slow while other uploads
    /// wait for memory.
    async fn next_with_permit(
        &mut self,
        permit: &UploadMemoryPermit<'_>,
        length: u64,
    ) -> Result<Option<Bytes>, Error> {
        let too_slow = || {
            Error::new(Code::ServerBusy).because(
                "The upload was aborted, because it was too slow and other requests were waiting \
                 for the memory that it used.",
            )
        };

        if permit.is_contended() && permit.is_slow(length) {
            return Err(too_slow());
        }
        if !permit.is_contended() {
            return self.next().await;
        }
        tokio::time::timeout(CONTENDED_IDLE_TIMEOUT, self.next())
            .await
            .unwrap_or_else(|_| Err(too_slow()))
    }

    /// The next bytes of the content.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(bytes) = self.decoded.pop_front() {
                return Ok(Some(bytes));
            }
            let bytes = self.next_raw().await?;
            match (&mut self.decoder, bytes) {
                (None, bytes) => return Ok(bytes),
                (Some(decoder), Some(bytes)) => self.decoded.extend(decoder.push(bytes)?),
                (Some(decoder), None) => return decoder.end().map(|()| None),
            }
        }
    }

    async fn next_raw(&mut self) -> Result<Option<Bytes>, Error> {
        if self.ended {
            return Ok(None);
        }

        let incomplete = |reason: String| Error::new(Code::IncompleteBody).because(reason);
        match tokio::time::timeout(IDLE_TIMEOUT, self.bytes.next()).await {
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
                Err(incomplete(format!("no data arrived for {} s", IDLE_TIMEOUT.as_secs())))
            }
        }
    }

    /// As [`BodyStream::store_for`], for a Blob request.
    pub async fn store(
        &mut self,
        call: &BlobCall<'_>,
        announced_length: Option<u64>,
        length_max: u64,
        kinds: ChecksumKinds,
    ) -> Result<StoredBody, Error> {
        self.store_for(
            call.api,
            BlobTarget { account: call.account.id, container: &call.container, blob: &call.blob },
            announced_length,
            length_max,
            kinds,
        )
        .await
    }

    /// Writes the whole body to the chunk store, where it is durable when this returns.
    /// `announced_length` is the length from the request's headers.
    pub async fn store_for(
        &mut self,
        api: &BlobApi,
        BlobTarget { account, container, blob }: BlobTarget<'_>,
        announced_length: Option<u64>,
        length_max: u64,
        kinds: ChecksumKinds,
    ) -> Result<StoredBody, Error> {
        if announced_length.is_some_and(|length| length > length_max) {
            return Err(Code::RequestBodyTooLarge.into());
        }

        let _reservation = match (&api.storage.quota, announced_length) {
            (Some(quota), Some(length)) if length > UNRESERVED_MAX => {
                Some(quota.reserve_blob((account, container, blob), length).await?)
            }
            _ => None,
        };

        let permit = UploadMemoryPermit::acquire(api, announced_length).await?;
        let chunks = &api.storage.chunks;
        let mut upload = AsyncFileWriter::new(chunks, kinds.begin());
        while let Some(bytes) = self.next_with_permit(&permit, upload.length()).await? {
            if upload.length() + bytes.len() as u64 > length_max {
                return Err(Code::RequestBodyTooLarge.into());
            }
            upload.write(&bytes).await?;
        }

        let length = upload.length();
        if let Some(announced_length) =
            announced_length.filter(|announced_length| *announced_length != length)
        {
            let reason = format!("Expected {announced_length} bytes, but received {length}.");
            return Err(Error::new(Code::IncompleteBody).because(reason));
        }

        let (content, running) = upload.finish().await?;
        Ok(StoredBody { content, checksums: running.finish() })
    }

    /// Reads a short body into memory.
    pub async fn read(&mut self, length_max: usize) -> Result<Vec<u8>, Error> {
        let mut buffer = Vec::new();
        while let Some(bytes) = self.next().await? {
            if buffer.len() + bytes.len() > length_max {
                return Err(Code::RequestBodyTooLarge.into());
            }
            buffer.extend_from_slice(&bytes);
        }
        Ok(buffer)
    }

    /// Reads and discards the rest of the body, for a limited time.
    pub async fn drain(&mut self) {
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.drain_until_idle()).await;
    }

    async fn drain_until_idle(&mut self) {
        let mut remaining = DRAIN_MAX;
        while !self.ended && remaining > 0 {
            match tokio::time::timeout(DRAIN_IDLE_TIMEOUT, self.bytes.next()).await {
                Ok(Some(Ok(bytes))) => remaining = remaining.saturating_sub(bytes.len() as u64),
                _ => return,
            }
        }
    }
}

/// A body's share of the upload memory budget, released on drop.
struct UploadMemoryPermit<'a> {
    api: &'a BlobApi,
    acquired_at: Duration,
    _permit: OwnedSemaphorePermit,
}

impl UploadMemoryPermit<'_> {
    /// Waits until enough memory is free.
    async fn acquire(
        api: &BlobApi,
        announced_length: Option<u64>,
    ) -> Result<UploadMemoryPermit<'_>, Error> {
        let length = announced_length.unwrap_or(u64::MAX);
        let mib = length.div_ceil(CHUNK as u64).clamp(1, CHUNKS_HELD) as u32;
        let waiting = api.upload_memory.clone().acquire_many_owned(mib);
        match tokio::time::timeout(MEMORY_TIMEOUT, waiting).await {
            Ok(Ok(permit)) => {
                Ok(UploadMemoryPermit { api, acquired_at: monotonic(), _permit: permit })
            }
            _ => Err(Error::new(Code::ServerBusy).because("Too many uploads are in progress.")),
        }
    }

    /// Whether other uploads may be waiting for memory.
    fn is_contended(&self) -> bool {
        (self.api.upload_memory.available_permits() as u64) < CHUNKS_HELD
    }

    fn is_slow(&self, length: u64) -> bool {
        let seconds = monotonic().saturating_sub(self.acquired_at).as_secs();
        seconds >= SLOW_AFTER_S && length / seconds < BYTES_PER_SECOND_MIN
    }
}
