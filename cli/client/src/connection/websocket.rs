//! WebSocket connections to the Batch API's port, through which commands reach running tasks.

use super::coordinator_failover::{CoordinatorSelector, ResendPolicy};
use crate::{Client, check_status, send, with_response_timeout};
use actix_http::ws::{self, CloseCode, Frame, Message};
use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use lote_api::routes::{ByteStream, RouteRequest};
use lote_api::task_details::websocket_fragments::Fragments;
use lote_shared::sign_in::CoordinatorUrls;
use reqwest::{Method, Upgraded};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::codec::Framed;

/// The keep-alive interval of both sides.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A connection that is silent for this long counts as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The half of the connection that sends to the task.
pub type WebSocketSender = SplitSink<Framed<Upgraded, ws::Codec>, Message>;

/// The half of the connection that receives from the task.
#[derive(Debug)]
pub struct WebSocketReceiver {
    frames: SplitStream<Framed<Upgraded, ws::Codec>>,
    fragments: Fragments,
    coordinator: CoordinatorUrls,
    coordinators: Arc<CoordinatorSelector>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum WebSocketMessage {
    Bytes(Bytes),
    Text(Bytes),
    /// The task's side has ended.
    End,
}

impl Client {
    pub fn socket<'a>(
        &'a self,
        request: &'a RouteRequest<(), ByteStream>,
    ) -> BoxFuture<'a, anyhow::Result<(WebSocketSender, WebSocketReceiver)>> {
        Box::pin(async move {
            let path = request.encoded().path.as_str();
            let call = |endpoints: CoordinatorUrls| async move {
                with_response_timeout(&endpoints, self.open_socket(&endpoints, path)).await
            };
            self.with_token_renewal(|| self.coordinators.call(ResendPolicy::Safe, call)).await
        })
    }

    async fn open_socket(
        &self,
        endpoints: &CoordinatorUrls,
        path: &str,
    ) -> anyhow::Result<(WebSocketSender, WebSocketReceiver)> {
        let key = STANDARD.encode(rand::random::<[u8; 16]>());
        let request = self
            .signed_request(endpoints, &Method::GET, path, None, None)
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", &key);

        let response = send(endpoints, request).await?;
        if response.status().as_u16() != 101 {
            check_status(Method::GET, path, response).await?;
            bail!("{} did not accept the WebSocket connection", endpoints.batch);
        }

        let accepted =
            response.headers().get("sec-websocket-accept").map(|accepted| accepted.as_bytes());
        ensure!(
            accepted == Some(&ws::hash_key(key.as_bytes())[..]),
            "the server at {} sent an invalid WebSocket handshake",
            endpoints.batch
        );

        let connection =
            response.upgrade().await.context("could not open a WebSocket connection")?;
        let (sender, frames) = Framed::new(connection, ws::Codec::new().client_mode()).split();
        Ok((
            sender,
            WebSocketReceiver {
                frames,
                fragments: Fragments::default(),
                coordinator: endpoints.clone(),
                coordinators: Arc::clone(&self.coordinators),
            },
        ))
    }
}

impl WebSocketReceiver {
    /// Like [`WebSocketReceiver::next`], but gives up on a frozen coordinator within seconds, so
    /// that the caller can fail over.
    pub async fn next_or_leave(&mut self) -> anyhow::Result<WebSocketMessage> {
        let coordinators = Arc::clone(&self.coordinators);
        let coordinator = self.coordinator.clone();
        let next = coordinators.run_monitored(&coordinator, true, self.next()).await;
        next.inspect_err(|_| coordinators.demote(&coordinator))
    }

    /// Waits for the next message; an error means that the connection is lost.
    pub async fn next(&mut self) -> anyhow::Result<WebSocketMessage> {
        loop {
            let frame = timeout(IDLE_TIMEOUT, self.frames.next())
                .await
                .context("the cluster has stopped responding")?;
            let Some(frame) =
                self.fragments.join(frame.context("the cluster closed the connection")??)
            else {
                continue;
            };

            match frame {
                Frame::Binary(bytes) => return Ok(WebSocketMessage::Bytes(bytes)),
                Frame::Text(text) => return Ok(WebSocketMessage::Text(text)),
                Frame::Ping(_) | Frame::Pong(_) => {}
                Frame::Close(Some(reason)) if reason.code == CloseCode::Normal => {
                    return Ok(WebSocketMessage::End);
                }
                Frame::Close(_) | Frame::Continuation(_) => {
                    bail!("the cluster closed the connection")
                }
            }
        }
    }
}

/// Waits for `source` to yield something to send, and keeps the connection alive during the wait.
pub async fn wait_with_keep_alive<T>(
    sender: &mut WebSocketSender,
    source: impl Future<Output = T>,
) -> anyhow::Result<T> {
    let mut source = std::pin::pin!(source);
    loop {
        match timeout(KEEP_ALIVE_INTERVAL, &mut source).await {
            Ok(next) => return Ok(next),
            Err(_) => sender.send(Message::Pong(Bytes::new())).await?,
        }
    }
}
