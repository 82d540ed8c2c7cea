//! Serves a stream of `/lote/data/2`, which stays open between transfers.
//!
//! The requests for a small file come in pairs: a listing with a read, or a chunk with its commit.
//! A pair gets its answers together, which wakes the peer only once.

use super::{ChunkServer, StreamPeer, write_answer};
use crate::api::blob::BlobApi;
use futures::FutureExt;
use lote_shared::chunks::fetch;
use lote_shared::protocol_io::data::{self, DataRequest, DataResponse, SMALL_FILE_BYTES_MAX};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A stream is closed after this time without a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Room for the frames of a pair, without their content.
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
    let stream = &mut BufReader::with_capacity(BUFFER_BYTES, stream);
    let mut server = ChunkServer::new(api, caller);
    let mut unsent = Vec::new();
    let mut permit = None;

    while let Ok(received) = timeout(REQUEST_TIMEOUT, data::receive::<DataRequest>(stream)).await {
        let Some(request) = received? else { break };

        // An upload waits for its second copy. If that needed a permit too, two busy coordinators
        // could block each other.
        if permit.is_none() && !caller.is_coordinator {
            permit = permits.acquire().await.ok();
        }

        let may_start_pair = may_start_pair(&request);
        // A listing asks the other coordinators whether this one is up to date. Their answer also
        // holds for a request that arrived before the question.
        let is_next_covered = !server.is_state_current && has_unread_bytes(stream)?;
        let answer = server.handle_request(stream, request).await?;
        write_answer(&mut unsent, &answer).await?;
        server.is_state_current =
            is_next_covered && matches!(answer, (DataResponse::Entries { .. }, _));

        if may_start_pair && unsent.len() < BUFFER_BYTES && has_unread_bytes(stream)? {
            continue;
        }
        stream.write_all(&std::mem::take(&mut unsent)).await?;
        stream.flush().await?;
        if server.hold.is_none() {
            permit = None;
        }
    }

    stream.write_all(&unsent).await?;
    Ok(stream.flush().await?)
}

fn may_start_pair(request: &DataRequest) -> bool {
    match request {
        DataRequest::List { .. } => true,
        DataRequest::Put { length, .. } => u64::from(*length) <= SMALL_FILE_BYTES_MAX,
        _ => false,
    }
}

fn has_unread_bytes(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<bool> {
    let unread = stream.fill_buf().now_or_never().transpose()?;
    Ok(unread.is_some_and(|bytes| !bytes.is_empty()))
}
