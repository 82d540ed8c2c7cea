//! The Yamux multiplexer, with larger frames than libp2p's default.
//!
//! libp2p's own adapter leaves yamux at frames of 16 KiB, and each frame costs a queue, a buffer, a
//! flush. With larger frames, bulk transfers take a fifth less CPU
//! (`docs/development/decisions/0009-swarm.md`). Yamux has no priorities: a frame waits behind one
//! frame of each busy stream, and behind the kernel's send buffer.

use super::silence::{SilenceLimit, WatchedSocket};
use futures::{AsyncRead, AsyncWrite};
use libp2p::PeerId;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use std::collections::VecDeque;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use yamux::{Connection, ConnectionError, Mode};

/// The maximum frame size: enough for one 64 KiB unit of a chunk with its header.
const FRAME_BYTES_MAX: usize = 80 * 1024;
/// The limit on inbound streams that wait to be accepted. Yamux lets the peer open no more until
/// some are acknowledged.
const BACKLOG_MAX: usize = 256;

/// How a connection is multiplexed.
#[derive(Debug, Clone)]
pub(super) struct MuxerConfig {
    pub(super) peer: PeerId,
    pub(super) streams_max: usize,
    pub(super) silence: SilenceLimit,
}

impl UpgradeInfo for MuxerConfig {
    type Info = &'static str;
    type InfoIter = std::iter::Once<&'static str>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once("/yamux/1.0.0")
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> InboundConnectionUpgrade<C> for MuxerConfig {
    type Output = Muxer<C>;
    type Error = io::Error;
    type Future = Ready<io::Result<Muxer<C>>>;

    fn upgrade_inbound(self, socket: C, _: &'static str) -> Self::Future {
        ready(Ok(Muxer::new(socket, &self, Mode::Server)))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> OutboundConnectionUpgrade<C> for MuxerConfig {
    type Output = Muxer<C>;
    type Error = io::Error;
    type Future = Ready<io::Result<Muxer<C>>>;

    fn upgrade_outbound(self, socket: C, _: &'static str) -> Self::Future {
        ready(Ok(Muxer::new(socket, &self, Mode::Client)))
    }
}

/// A connection. Yamux makes progress only while it is polled for inbound streams, so this adapter
/// always polls for them, and buffers the streams that arrive.
pub(super) struct Muxer<C> {
    connection: Connection<WatchedSocket<C>>,
    backlog: VecDeque<yamux::Stream>,
    accept_waker: Option<Waker>,
}

impl<C: AsyncRead + AsyncWrite + Unpin> Muxer<C> {
    fn new(socket: C, config: &MuxerConfig, mode: Mode) -> Muxer<C> {
        let mut settings = yamux::Config::default();
        settings.set_max_num_streams(config.streams_max).set_split_send_size(FRAME_BYTES_MAX);

        let socket = WatchedSocket::new(socket, config.peer, config.silence);
        let connection = Connection::new(socket, settings, mode);
        Muxer { connection, backlog: VecDeque::new(), accept_waker: None }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<yamux::Stream>> {
        let next = ready!(self.connection.poll_next_inbound(cx));
        Poll::Ready(next.unwrap_or(Err(ConnectionError::Closed)).map_err(into_io_error))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> StreamMuxer for Muxer<C> {
    type Substream = yamux::Stream;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<yamux::Stream>> {
        if let Some(stream) = self.backlog.pop_front() {
            return Poll::Ready(Ok(stream));
        }

        let next = self.poll_next(cx);
        if next.is_pending() {
            self.accept_waker = Some(cx.waker().clone());
        }
        next
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<yamux::Stream>> {
        self.connection.poll_new_outbound(cx).map_err(into_io_error)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.poll_close(cx).map_err(into_io_error)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        let stream = ready!(self.poll_next(cx))?;
        // A stream over the limit is dropped, which resets it.
        if self.backlog.len() < BACKLOG_MAX {
            self.backlog.push_back(stream);
            self.accept_waker.take().inspect(Waker::wake_by_ref);
        }

        // More streams may be ready, but yield to other tasks first.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

fn into_io_error(error: ConnectionError) -> io::Error {
    match error {
        ConnectionError::Io(error) => error,
        error => io::Error::other(error),
    }
}
