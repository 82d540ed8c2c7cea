//! WebSocket connections to the Batch API's port, through which commands reach running tasks.

use super::coordinators::{Coordinators, Repeat};
use super::{Client, check, in_time, send};
use actix_http::ws::{self, CloseCode, Frame, Message};
use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use lote_api::fragments::Fragments;
use lote_shared::pass::Interfaces;
use reqwest::{Method, Upgraded};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::codec::Framed;

/// The keep-alive interval of both sides.
const SAY_EVERY: Duration = Duration::from_secs(15);
/// A connection that is silent for this long counts as lost.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// The half of the connection that sends to the task.
pub type Sender = SplitSink<Framed<Upgraded, ws::Codec>, Message>;

/// The half of the connection that receives from the task.
#[derive(Debug)]
pub struct Receiver {
    frames: SplitStream<Framed<Upgraded, ws::Codec>>,
    fragments: Fragments,
    from: Interfaces,
    coordinators: Arc<Coordinators>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    Bytes(Bytes),
    Text(Bytes),
    /// The task's side has ended.
    End,
}

impl Client {
    pub async fn socket(&self, path: &str) -> anyhow::Result<(Sender, Receiver)> {
        let call = |there: Interfaces| async move {
            in_time(&there, self.open_socket(&there, path)).await
        };
        self.renewing(|| self.coordinators.call(Repeat::Safe, call)).await
    }

    async fn open_socket(
        &self,
        there: &Interfaces,
        path: &str,
    ) -> anyhow::Result<(Sender, Receiver)> {
        let key = STANDARD.encode(rand::random::<[u8; 16]>());
        let request = self
            .request(there, &Method::GET, path, None, None)
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", &key);

        let response = send(there, request).await?;
        if response.status().as_u16() != 101 {
            check(Method::GET, path, response).await?;
            bail!("{} does not open a WebSocket", there.batch);
        }

        let accepted =
            response.headers().get("sec-websocket-accept").map(|accepted| accepted.as_bytes());
        ensure!(
            accepted == Some(&ws::hash_key(key.as_bytes())[..]),
            "what answers at {} is no WebSocket",
            there.batch
        );

        let connection = response.upgrade().await.context("opening a WebSocket")?;
        let (sender, frames) = Framed::new(connection, ws::Codec::new().client_mode()).split();
        Ok((
            sender,
            Receiver {
                frames,
                fragments: Fragments::default(),
                from: there.clone(),
                coordinators: Arc::clone(&self.coordinators),
            },
        ))
    }
}

impl Receiver {
    /// Like [`Receiver::next`], but gives up on a frozen coordinator within seconds, so that the
    /// caller can fail over.
    pub async fn next_or_leave(&mut self) -> anyhow::Result<Received> {
        let coordinators = Arc::clone(&self.coordinators);
        let from = self.from.clone();
        let next = coordinators.watched(&from, true, self.next()).await;
        next.inspect_err(|_| coordinators.leave(&from))
    }

    /// Waits for the next message; an error means that the connection is lost.
    pub async fn next(&mut self) -> anyhow::Result<Received> {
        loop {
            let frame = timeout(SILENT_MAX, self.frames.next())
                .await
                .context("the cluster says nothing")?;
            let Some(frame) = self.fragments.join(frame.context("the connection was closed")??)
            else {
                continue;
            };

            match frame {
                Frame::Binary(bytes) => return Ok(Received::Bytes(bytes)),
                Frame::Text(text) => return Ok(Received::Text(text)),
                Frame::Ping(_) | Frame::Pong(_) => {}
                Frame::Close(Some(reason)) if reason.code == CloseCode::Normal => {
                    return Ok(Received::End);
                }
                Frame::Close(_) | Frame::Continuation(_) => bail!("the connection was closed"),
            }
        }
    }
}

/// Waits for `source` to yield something to send, and keeps the connection alive during the wait.
pub async fn next_of<T>(sender: &mut Sender, source: impl Future<Output = T>) -> anyhow::Result<T> {
    let mut source = std::pin::pin!(source);
    loop {
        match timeout(SAY_EVERY, &mut source).await {
            Ok(next) => return Ok(next),
            Err(_) => sender.send(Message::Pong(Bytes::new())).await?,
        }
    }
}
