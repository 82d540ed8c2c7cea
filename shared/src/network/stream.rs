//! One stream between two members: framed messages, or raw bytes, in both directions.
//!
//! A frame is a length of four bytes, big-endian, and then the output of [`codec::encode`]. The
//! length is checked against the protocol's limit before anything is allocated, and the buffer
//! grows only as bytes arrive. A length of zero is the *end mark*: the multiplexer below reports a
//! reset and a broken connection in the same way as an orderly end, so only the mark makes an end
//! clean.
//!
//! Frames and raw bytes may follow each other (`protocol::files` announces raw bytes in a frame).
//! Only the preceding frame gives the number of raw bytes.
//!
//! Every function here is cancel-safe (`select!`): a half-read frame stays in the buffer for the
//! next [`ReceiveHalf::receive`], a half-written one is finished by the next write.

use super::stream_protocols::Protocol;
use super::stream_transport::StreamTransport;
use bytes::{Buf as _, BytesMut};
use libp2p::PeerId;
use lote_types::protocol::codec;
use lote_types::protocol::codec::FRAME_PREFIX_BYTES;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::future::{Future as _, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// The read buffer's initial size.
const READ_INITIAL_BYTES: usize = 1024;
/// The step by which the read buffer grows while a frame arrives.
const READ_STEP_BYTES: usize = 64 * 1024;
/// A buffer that grew above this is freed once it is empty.
const BUFFER_RETAINED_BYTES: usize = 256 * 1024;
/// The timeout for closing a stream whose peer does not read.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a frame could not be sent or received. The stream is of no further use.
#[derive(Debug, thiserror::Error)]
pub enum PeerStreamError {
    /// The stream was reset, the connection broke, or the peer left the allow-list.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The other side stopped without an end mark: it died, reset the stream, or the connection
    /// broke.
    #[error("the connection was closed in the middle of a message, after {buffered} bytes")]
    Cut { buffered: usize },
    /// A frame that is too large or that does not decode.
    #[error("received an invalid message: {0}")]
    Frame(#[from] codec::Error),
}

/// Both directions of a stream. Dropping it without [`PeerStream::close`] tells the peer that
/// something went wrong.
pub struct PeerStream {
    send: SendHalf,
    receive: ReceiveHalf,
}

/// The sending half of a stream.
pub struct SendHalf {
    io: CancellableIo<tokio::io::WriteHalf<StreamTransport>>,
    /// The frame that is being sent. The bytes from `position` on are not written yet.
    outgoing: Vec<u8>,
    position: usize,
    /// Whether the last write was raw bytes. If so, no end mark is sent, because the peer would
    /// read it as content.
    last_write_was_raw: bool,
}

/// The receiving half of a stream.
pub struct ReceiveHalf {
    io: CancellableIo<tokio::io::ReadHalf<StreamTransport>>,
    buffer: BytesMut,
    ended: bool,
}

/// The stream's peer and connection, shared by both halves.
pub(super) struct StreamOrigin {
    pub(super) peer: PeerId,
    pub(super) protocol: Protocol,
    /// Fires when the connection is abandoned or its peer is no longer a member.
    pub(super) cancel: CancellationToken,
    /// For an inbound stream, the permit that counts it against the peer's limit.
    pub(super) _slot: Option<OwnedSemaphorePermit>,
}

impl PeerStream {
    pub(super) fn new(stream: StreamTransport, origin: StreamOrigin) -> Self {
        let origin = Arc::new(origin);
        let (read, write) = tokio::io::split(stream);
        Self {
            send: SendHalf {
                io: CancellableIo::new(write, origin.clone()),
                outgoing: Vec::new(),
                position: 0,
                last_write_was_raw: false,
            },
            receive: ReceiveHalf {
                io: CancellableIo::new(read, origin),
                buffer: BytesMut::new(),
                ended: false,
            },
        }
    }

    /// The remote peer, authenticated by the connection's handshake.
    pub fn peer(&self) -> PeerId {
        self.send.io.origin.peer
    }

    pub fn protocol(&self) -> Protocol {
        self.send.io.origin.protocol
    }

    #[cfg(test)]
    pub(super) fn shares_connection_with(&self, other: &PeerStream) -> bool {
        self.send.io.origin.cancel == other.send.io.origin.cancel
    }

    /// See [`SendHalf::send`].
    pub async fn send<T: Serialize>(&mut self, value: &T) -> Result<(), PeerStreamError> {
        self.send.send(value).await
    }

    /// See [`ReceiveHalf::receive`].
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<Option<T>, PeerStreamError> {
        self.receive.receive().await
    }

    /// See [`SendHalf::close`].
    pub async fn close(&mut self) {
        self.send.close().await;
    }

    /// Splits the stream into its halves, for use by two tasks, or by two branches of one
    /// `select!`.
    pub fn split(self) -> (SendHalf, ReceiveHalf) {
        (self.send, self.receive)
    }
}

impl SendHalf {
    /// Sends one frame; returns once it is handed to the connection, waiting while the peer does
    /// not read.
    pub async fn send<T: Serialize>(&mut self, value: &T) -> Result<(), PeerStreamError> {
        poll_fn(|cx| self.poll_drain(cx)).await?;

        let protocol = self.io.origin.protocol;
        codec::encode_frame(
            &mut self.outgoing,
            protocol.frame_version(),
            value,
            protocol.frame_bytes_max(),
        )?;
        self.last_write_was_raw = false;

        poll_fn(|cx| self.poll_drain(cx)).await?;
        Ok(self.io.flush().await?)
    }

    /// Closes the sending half cleanly. Writes the end mark after frames, but not after raw bytes,
    /// whose length the peer knows. Ignores errors, and waits only briefly for a peer that does not
    /// read.
    pub async fn close(&mut self) {
        let closing = async {
            poll_fn(|cx| self.poll_drain(cx)).await?;
            if !self.last_write_was_raw {
                self.io.write_all(&codec::END_MARK).await?;
            }
            self.io.shutdown().await
        };

        match tokio::time::timeout(CLOSE_TIMEOUT, closing).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::trace!(%error, "stream was not closed cleanly"),
            Err(_) => {
                tracing::debug!(peer = %self.io.origin.peer, "peer does not read; stream dropped")
            }
        }
    }

    /// Writes the rest of the pending frame.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.outgoing.get(self.position..).filter(|rest| !rest.is_empty()) {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.position += written;
        }

        self.position = 0;
        self.outgoing.clear();
        self.outgoing.shrink_to(BUFFER_RETAINED_BYTES);
        Poll::Ready(Ok(()))
    }
}

impl ReceiveHalf {
    /// Receives one frame. `None` is the clean end: the peer called `close` after its last frame.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<Option<T>, PeerStreamError> {
        let Some(length) = self.fill_frame().await? else { return Ok(None) };
        self.buffer.advance(FRAME_PREFIX_BYTES);
        let body = self.buffer.split_to(length);
        let protocol = self.io.origin.protocol;
        let value =
            codec::decode(protocol.frame_version(), &body, protocol.frame_bytes_max().into());

        drop(body);
        if self.buffer.is_empty() && length > BUFFER_RETAINED_BYTES {
            self.buffer = BytesMut::new();
        }
        Ok(Some(value?))
    }

    #[cfg(test)]
    pub(super) fn allocated(&self) -> usize {
        self.buffer.capacity()
    }

    /// Reads until the buffer begins with a whole frame, and returns the length of its body.
    async fn fill_frame(&mut self) -> Result<Option<usize>, PeerStreamError> {
        while !self.ended {
            let missing = match self.buffer.first_chunk::<FRAME_PREFIX_BYTES>() {
                None => FRAME_PREFIX_BYTES - self.buffer.len(),
                Some(prefix) => {
                    match codec::frame_length(*prefix, self.io.origin.protocol.frame_bytes_max())? {
                        None => {
                            self.ended = true;
                            break;
                        }
                        Some(length) if self.buffer.len() >= FRAME_PREFIX_BYTES + length => {
                            return Ok(Some(length));
                        }
                        Some(length) => FRAME_PREFIX_BYTES + length - self.buffer.len(),
                    }
                }
            };

            // Grow the buffer only as bytes arrive, so that a false length cannot force a large
            // allocation.
            if self.buffer.capacity() == self.buffer.len() {
                self.buffer.reserve(missing.clamp(READ_INITIAL_BYTES, READ_STEP_BYTES));
            }
            if self.io.read_buf(&mut self.buffer).await? == 0 {
                return Err(PeerStreamError::Cut { buffered: self.buffer.len() });
            }
        }
        Ok(None)
    }
}

impl AsyncRead for ReceiveHalf {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, out);
        }

        let length = self.buffer.len().min(out.remaining());
        out.put_slice(&self.buffer[..length]);
        self.buffer.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SendHalf {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?;
        self.last_write_was_raw = true;
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Ends this direction without an end mark; [`SendHalf::close`] is the orderly way after
    /// frames.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.receive).poll_read(cx, out)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.send).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_shutdown(cx)
    }
}

/// Wraps a stream half so that it fails as soon as its connection is abandoned, even if the
/// connection cannot close cleanly because the peer does not read.
struct CancellableIo<I> {
    io: I,
    origin: Arc<StreamOrigin>,
    cancelled: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<I> CancellableIo<I> {
    fn new(io: I, origin: Arc<StreamOrigin>) -> Self {
        let cancelled = Box::pin(origin.cancel.clone().cancelled_owned());
        Self { io, origin, cancelled }
    }

    fn poll_unless_cancelled<R>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut I, &mut Context<'_>) -> Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        let aborted = || {
            io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "this machine has closed the connection",
            )
        };
        if self.origin.cancel.is_cancelled() {
            return Poll::Ready(Err(aborted()));
        }

        match poll(&mut self.io, cx) {
            Poll::Pending if self.cancelled.as_mut().poll(cx).is_ready() => {
                Poll::Ready(Err(aborted()))
            }
            result => result,
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for CancellableIo<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_unless_cancelled(cx, |io, cx| Pin::new(io).poll_read(cx, out))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for CancellableIo<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_cancelled(cx, |io, cx| Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_cancelled(cx, |io, cx| Pin::new(io).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_cancelled(cx, |io, cx| Pin::new(io).poll_shutdown(cx))
    }
}
