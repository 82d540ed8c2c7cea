//! Relays between a client's WebSocket and the tunnel to a task.
//!
//! Binary messages carry the data; an empty message means that the client has finished writing. In
//! text messages the client reports its terminal size (`{"rows": 24, "columns": 80}`) and how many
//! terminal bytes it has displayed (`{"seen": 70000}`); the terminal pauses when 256 KiB are not
//! yet displayed. The server's first message is a text such as `{"from": 0}`: the offset in the
//! terminal's output of the bytes that follow. When the task's side ends, the server closes the
//! connection with code 1000.

use crate::api::error::{Code, Error};
use actix_http::ResponseBuilder;
use actix_http::ws::{self, CloseCode, Message};
use actix_web::body::{BodyStream, BoxBody};
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::{Bytes, BytesMut};
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt, TryStreamExt};
use lote_api::task_details::running_tasks::StreamStart;
use lote_api::task_details::websocket_fragments::Fragments;
use lote_shared::network::{PeerStream, ReceiveHalf, SendHalf};
use lote_types::model::TerminalSize;
use lote_types::protocol::tunnel::{BLOCK_MAX, TunnelFrame};
use serde::Deserialize;
use serde_json::json;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::codec::{Encoder, FramedRead};
use tokio_util::io::StreamReader;

/// Maximum number of messages queued for a slow client. When the queue is full, the task waits too.
const QUEUED_MESSAGES_MAX: usize = 2;
/// Keep-alive interval: both sides send a message at least this often.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A connection that is silent for this long counts as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the client to close the connection; the client may still have much output
/// to display.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A valid request for a WebSocket that has not been answered yet.
pub(super) struct Handshake {
    response: ResponseBuilder,
    from_client: web::Payload,
}

impl Handshake {
    pub fn check(request: &HttpRequest, from_client: web::Payload) -> Result<Handshake, Error> {
        let response = ws::handshake(request.head()).map_err(|error| {
            Error::new(Code::InvalidHeaderValue)
                .because(format!("This route needs a WebSocket connection: {error}."))
        })?;
        Ok(Handshake { response, from_client })
    }

    /// Returns the response, and the future that feeds it. The connection ends with that future.
    /// `offset` is the number of bytes that the tunnel has carried before.
    pub fn accept(
        mut self,
        offset: u64,
        stream: PeerStream,
    ) -> Result<(HttpResponse, impl Future<Output = ()>), Error> {
        let (to_client, messages) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let body = BoxBody::new(BodyStream::new(messages.map(Ok::<Bytes, Infallible>)));
        let response = self.response.message_body(body).map_err(|error| {
            tracing::warn!(%error, "could not open a WebSocket to a task, so the request failed");
            Error::from(Code::InternalError)
        })?;

        Ok((response.into(), relay(self.from_client, to_client, offset, stream)))
    }
}

/// Control messages that a client sends as WebSocket text.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum ClientControl {
    Size(TerminalSize),
    Seen { seen: u64 },
}

fn encode(message: Message) -> Bytes {
    let mut bytes = BytesMut::new();
    // Encoding fails only for out-of-order fragments, and we send no fragments.
    let _ = ws::Codec::new().encode(message, &mut bytes);
    bytes.freeze()
}

/// Relays bytes in both directions, until either side closes.
async fn relay(
    from_client: web::Payload,
    to_client: mpsc::Sender<Bytes>,
    offset: u64,
    stream: PeerStream,
) {
    let (to_task, mut from_task) = stream.split();
    let mut input = pin!(pass_input(from_client, to_task, to_client.clone()));

    tokio::select! {
        // Closing with unread input would lose data that is on its way to the client, so let the
        // client close first.
        () = pass_output(&mut from_task, to_client, offset) => {
            let _ = timeout(CLOSE_TIMEOUT, &mut input).await;
        }
        () = &mut input => {}
    }
}

/// Sends the task's output to the client, and then a `Close`.
async fn pass_output(from_task: &mut ReceiveHalf, mut to_client: mpsc::Sender<Bytes>, offset: u64) {
    let mut message = Message::Text(json!(StreamStart { from: offset }).to_string().into());
    let code = loop {
        if to_client.send(encode(message)).await.is_err() {
            return;
        }
        message = match timeout(KEEP_ALIVE_INTERVAL, from_task.receive::<TunnelFrame>()).await {
            Ok(Ok(Some(TunnelFrame::Bytes(bytes)))) => Message::Binary(bytes.into()),
            Ok(Ok(None)) => break CloseCode::Normal,
            Ok(Err(_)) => break CloseCode::Away,
            Ok(Ok(Some(_))) | Err(_) => Message::Ping(Bytes::new()),
        };
    };
    let _ = to_client.send(encode(Message::Close(Some(code.into())))).await;
}

/// Passes the client's messages to the task, until the client closes, falls silent or breaks the
/// protocol.
async fn pass_input(
    from_client: web::Payload,
    mut to_task: SendHalf,
    mut pongs: mpsc::Sender<Bytes>,
) {
    let bytes = StreamReader::new(from_client.map_err(|error| io::Error::other(error.to_string())));
    let mut frames = pin!(FramedRead::new(bytes, ws::Codec::new().max_size(BLOCK_MAX)));
    let mut fragments = Fragments::default();

    while let Ok(Some(Ok(frame))) = timeout(IDLE_TIMEOUT, frames.next()).await {
        let Some(message) = fragments.join(frame) else { continue };
        let for_task = match message {
            ws::Frame::Binary(bytes) if bytes.is_empty() => TunnelFrame::End,
            ws::Frame::Binary(bytes) => TunnelFrame::Bytes(bytes.to_vec()),
            ws::Frame::Text(text) => match serde_json::from_slice(&text) {
                Ok(ClientControl::Size(size)) => TunnelFrame::Size(size),
                Ok(ClientControl::Seen { seen }) => TunnelFrame::Seen(seen),
                Err(_) => return,
            },
            ws::Frame::Ping(bytes) => {
                let _ = pongs.send(encode(Message::Pong(bytes))).await;
                continue;
            }
            ws::Frame::Pong(_) => continue,
            ws::Frame::Close(_) | ws::Frame::Continuation(_) => return,
        };

        // Ignore a failed send: the task's side has ended, and `pass_output` reports that to the
        // client.
        let _ = to_task.send(&for_task).await;
    }
}
