//! Reads the requests of one stream, and writes their answers.
//!
//! The reads of small files arrive together: a listing with a read, or several reads. They get
//! their answers together, which wakes the peer only once. A batch never waits for further
//! requests.

use super::{ChunkServer, ResponseAndBytes, StreamPeer};
use crate::api::blob::BlobApi;
use futures::FutureExt;
use lote_shared::chunks::fetch;
use lote_shared::chunks::fetch::small_file::SmallRead;
use lote_shared::network::Protocol;
use lote_shared::protocol_io::data::{self, BATCH_FILES_MAX, DataRequest, DataResponse, Error};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The maximum number of transfers of each kind; each holds about one chunk in memory.
const TRANSFERS_MAX: usize = 256;
/// A transfer that has waited this long for its turn is refused, so that it tries elsewhere.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);
/// A stream for short exchanges is closed after this time without a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Room for the frames of a small file, without its content.
const BUFFER_BYTES: usize = 1024;

/// The limits that the streams of one protocol share.
pub(crate) struct StreamLimits {
    /// For transfers that move chunk after chunk.
    pub(super) long_transfers: Semaphore,
    /// For all others, so that a small file never waits behind large ones.
    pub(super) short_transfers: Semaphore,
    request_timeout: Duration,
}

impl StreamLimits {
    pub fn of(protocol: Protocol) -> StreamLimits {
        // An upload may be silent for hours, while it reads a sparse file.
        let is_short = protocol == Protocol::ReusableData;
        StreamLimits {
            long_transfers: Semaphore::new(TRANSFERS_MAX),
            short_transfers: Semaphore::new(TRANSFERS_MAX),
            request_timeout: if is_short { REQUEST_TIMEOUT } else { Duration::MAX },
        }
    }

    /// Waits for the turn of the transfer that begins with this request.
    async fn turn_of(&self, request: &DataRequest) -> Option<SemaphorePermit<'_>> {
        let permits = match request {
            DataRequest::Chunk { .. } | DataRequest::Have { .. } | DataRequest::Put { .. } => {
                &self.long_transfers
            }
            _ => &self.short_transfers,
        };
        timeout(TURN_TIMEOUT, permits.acquire()).await.ok()?.ok()
    }
}

/// Answers requests until the peer ends the conversation. The stream counts towards `limits` only
/// during a transfer, so an idle stream does not block other transfers.
pub(crate) async fn serve_stream<S>(
    stream: &mut S,
    api: &BlobApi,
    caller: StreamPeer,
    limits: &StreamLimits,
) -> Result<(), fetch::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    let mut requests = Requests { stream, put_back: None, timeout: limits.request_timeout };
    let mut server = ChunkServer::new(api, caller);
    let mut unsent = Vec::new();
    let mut turn = None;

    while let Some(request) = requests.next().await? {
        // An upload waits for its second copy. If that needed a turn too, two busy coordinators
        // could block each other.
        if turn.is_none() && !caller.is_coordinator {
            turn = limits.turn_of(&request).await;
            if turn.is_none() {
                let refusal = Error::Busy("too many files are being transferred".to_owned());
                data::send(&mut unsent, &DataResponse::Error(refusal)).await?;
                break;
            }
        }

        // A listing asks the other coordinators whether this one is up to date. Their answer also
        // holds for a request that arrived before the question.
        let is_listing = matches!(request, DataRequest::List { .. });
        let is_next_covered = is_listing && !server.is_state_current && requests.has_more()?;
        let answers = server.handle_batch(&mut requests, request).await?;
        server.is_state_current =
            is_next_covered && matches!(answers[..], [(DataResponse::Entries { .. }, _)]);

        for (response, bytes) in answers {
            data::send(&mut unsent, &response).await?;
            unsent.extend(bytes.unwrap_or_default());
        }
        if is_listing && unsent.len() < BUFFER_BYTES && requests.has_more()? {
            continue;
        }

        requests.stream.write_all(&std::mem::take(&mut unsent)).await?;
        requests.stream.flush().await?;
        if server.hold.is_none() {
            turn = None;
        }
    }

    requests.stream.write_all(&unsent).await?;
    Ok(requests.stream.flush().await?)
}

impl ChunkServer<'_> {
    /// Handles a request; a read together with the reads that have arrived behind it.
    async fn handle_batch<S: AsyncRead + Unpin>(
        &mut self,
        requests: &mut Requests<S>,
        first: DataRequest,
    ) -> Result<Vec<ResponseAndBytes>, fetch::Error> {
        // After a listing, only the first read is known to have arrived before its question.
        if matches!(first, DataRequest::Read { .. }) && !self.is_state_current {
            requests.put_back = Some(first);
            return Ok(self.read_files(requests.take_reads().await?).await);
        }
        Ok(vec![self.handle_request(&mut requests.stream, first).await?])
    }
}

struct Requests<S> {
    stream: BufReader<S>,
    /// A request that has been read, and comes next. Its raw bytes are still in the stream.
    put_back: Option<DataRequest>,
    timeout: Duration,
}

impl<S: AsyncRead + Unpin> Requests<S> {
    /// Returns `None` if the peer has closed the stream, or has been silent for too long.
    async fn next(&mut self) -> Result<Option<DataRequest>, fetch::Error> {
        if self.put_back.is_some() {
            return Ok(self.put_back.take());
        }
        Ok(timeout(self.timeout, data::receive(&mut self.stream)).await.unwrap_or(Ok(None))?)
    }

    /// Whether a further request has begun to arrive.
    fn has_more(&mut self) -> io::Result<bool> {
        if self.put_back.is_some() {
            return Ok(true);
        }
        let unread = self.stream.fill_buf().now_or_never().transpose()?;
        Ok(unread.is_some_and(|bytes| !bytes.is_empty()))
    }

    async fn take_reads(&mut self) -> Result<Vec<SmallRead>, fetch::Error> {
        let mut reads = Vec::new();
        while reads.len() < BATCH_FILES_MAX && self.has_more()? {
            // The stream is of no use after a timeout in the middle of a request.
            match self.next().await?.ok_or(fetch::Error::Protocol)? {
                DataRequest::Read { url, known } => reads.push(SmallRead { url, known }),
                other => {
                    self.put_back = Some(other);
                    break;
                }
            }
        }
        Ok(reads)
    }
}
