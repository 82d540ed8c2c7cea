//! Serves a stream of `/lote/data/2`, which stays open between transfers.
//!
//! The requests for small files arrive together: a listing with a read, several reads, or several
//! chunks and then their commits. Those of one kind are handled as a batch, and all get their
//! answers together, which wakes the peer only once. A batch never waits for further requests.

use super::commits::CommitRequest;
use super::{ChunkServer, ReceivedChunk, ResponseAndBytes, StreamPeer, write_answer};
use crate::api::blob::BlobApi;
use futures::FutureExt;
use lote_shared::chunks::fetch::small_file::{BATCH_FILES_MAX, SmallRead};
use lote_shared::chunks::fetch::{self, receive_chunk};
use lote_shared::protocol_io::data::{self, DataRequest, DataResponse, SMALL_FILE_BYTES_MAX};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A stream is closed after this time without a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Room for the frames of a small file, without its content.
const BUFFER_BYTES: usize = 1024;

/// Answers requests until the peer ends the conversation. The stream holds one of `permits` only
/// during a transfer, so an idle stream does not block other transfers.
pub(crate) async fn serve_reusable_stream<S>(
    stream: &mut S,
    api: &BlobApi,
    caller: StreamPeer,
    permits: &Semaphore,
) -> Result<(), fetch::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut requests =
        Requests { stream: BufReader::with_capacity(BUFFER_BYTES, stream), put_back: None };
    let mut server = ChunkServer::new(api, caller);
    let mut unsent = Vec::new();
    let mut permit = None;

    while let Some(request) = requests.next().await? {
        // An upload waits for its second copy. If that needed a permit too, two busy coordinators
        // could block each other.
        if permit.is_none() && !caller.is_coordinator {
            permit = permits.acquire().await.ok();
        }

        let expects_more = matches!(request, DataRequest::List { .. }) || is_small_put(&request);
        // A listing asks the other coordinators whether this one is up to date. Their answer also
        // holds for a request that arrived before the question.
        let is_next_covered = !server.is_state_current && requests.has_more()?;
        let answers = server.handle_batch(&mut requests, request).await?;
        for answer in &answers {
            write_answer(&mut unsent, answer).await?;
        }
        server.is_state_current =
            is_next_covered && matches!(answers[..], [(DataResponse::Entries { .. }, _)]);

        if expects_more && unsent.len() < BUFFER_BYTES && requests.has_more()? {
            continue;
        }
        requests.stream.write_all(&std::mem::take(&mut unsent)).await?;
        requests.stream.flush().await?;
        if server.hold.is_none() {
            permit = None;
        }
    }

    requests.stream.write_all(&unsent).await?;
    Ok(requests.stream.flush().await?)
}

impl ChunkServer<'_> {
    /// Handles a request together with those of its kind that have arrived behind it.
    async fn handle_batch<S: AsyncRead + Unpin>(
        &mut self,
        requests: &mut Requests<S>,
        first: DataRequest,
    ) -> Result<Vec<ResponseAndBytes>, fetch::Error> {
        let without_bytes = |response: Result<DataResponse, data::Error>| {
            (response.unwrap_or_else(DataResponse::Error), None)
        };

        let responses = match first {
            // Only this read is known to have arrived before the listing's question.
            DataRequest::Read { .. } if !self.is_state_current => {
                requests.put_back = Some(first);
                return Ok(self.read_files(requests.take_reads().await?).await);
            }
            DataRequest::Commit { .. } | DataRequest::Output { .. } => {
                requests.put_back = Some(first);
                self.commit(requests.take_commits().await?).await
            }
            _ if is_small_put(&first) => {
                requests.put_back = Some(first);
                let chunks = requests.take_small_chunks().await?;
                let count = chunks.len();
                vec![self.put(chunks).await.map(|()| DataResponse::Stored); count]
            }
            _ => return Ok(vec![self.handle_request(&mut requests.stream, first).await?]),
        };
        Ok(responses.into_iter().map(without_bytes).collect())
    }
}

fn is_small_put(request: &DataRequest) -> bool {
    matches!(request, DataRequest::Put { length, .. } if u64::from(*length) <= SMALL_FILE_BYTES_MAX)
}

struct Requests<S> {
    stream: BufReader<S>,
    /// A request that has been read, and comes next. The bytes of a `Put` are still in the stream.
    put_back: Option<DataRequest>,
}

impl<S: AsyncRead + Unpin> Requests<S> {
    /// Returns `None` if the peer has closed the stream, or has been silent for too long.
    async fn next(&mut self) -> Result<Option<DataRequest>, fetch::Error> {
        if self.put_back.is_some() {
            return Ok(self.put_back.take());
        }
        Ok(timeout(REQUEST_TIMEOUT, data::receive(&mut self.stream)).await.unwrap_or(Ok(None))?)
    }

    /// Whether a further request has begun to arrive.
    fn has_more(&mut self) -> io::Result<bool> {
        if self.put_back.is_some() {
            return Ok(true);
        }
        let unread = self.stream.fill_buf().now_or_never().transpose()?;
        Ok(unread.is_some_and(|bytes| !bytes.is_empty()))
    }

    /// The next request, if it has arrived and a batch of this size has room for it.
    async fn next_for_batch(&mut self, size: usize) -> Result<Option<DataRequest>, fetch::Error> {
        if size >= BATCH_FILES_MAX || !self.has_more()? {
            return Ok(None);
        }
        // The stream is of no use after a timeout in the middle of a request.
        self.next().await?.ok_or(fetch::Error::Protocol).map(Some)
    }

    async fn take_reads(&mut self) -> Result<Vec<SmallRead>, fetch::Error> {
        let mut reads = Vec::new();
        loop {
            match self.next_for_batch(reads.len()).await? {
                Some(DataRequest::Read { url, known }) => reads.push(SmallRead { url, known }),
                other => {
                    self.put_back = other;
                    return Ok(reads);
                }
            }
        }
    }

    async fn take_small_chunks(&mut self) -> Result<Vec<ReceivedChunk>, fetch::Error> {
        let mut chunks = Vec::new();
        loop {
            match self.next_for_batch(chunks.len()).await? {
                Some(DataRequest::Put { id, length, trailer })
                    if u64::from(length) <= SMALL_FILE_BYTES_MAX =>
                {
                    let (bytes, seal) =
                        receive_chunk(&mut self.stream, id, length, &trailer).await?;
                    chunks.push(ReceivedChunk { id, seal, bytes });
                }
                other => {
                    self.put_back = other;
                    return Ok(chunks);
                }
            }
        }
    }

    async fn take_commits(&mut self) -> Result<Vec<CommitRequest>, fetch::Error> {
        let mut commits = Vec::new();
        loop {
            let commit = match self.next_for_batch(commits.len()).await? {
                Some(DataRequest::Commit { url, manifest, headers, metadata }) => {
                    CommitRequest { url, manifest, headers, metadata, producer: None }
                }
                Some(DataRequest::Output { producer, url, manifest, headers, metadata }) => {
                    CommitRequest { url, manifest, headers, metadata, producer: Some(producer) }
                }
                other => {
                    self.put_back = other;
                    return Ok(commits);
                }
            };
            commits.push(commit);
        }
    }
}
