//! The transport of a stream: a substream of the swarm, or memory ([`super::in_memory_network`]).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

#[derive(Debug)]
pub(super) enum StreamTransport {
    Swarm(Compat<libp2p::Stream>),
    Memory(DuplexStream),
}

impl From<libp2p::Stream> for StreamTransport {
    fn from(stream: libp2p::Stream) -> StreamTransport {
        StreamTransport::Swarm(stream.compat())
    }
}

impl AsyncRead for StreamTransport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            StreamTransport::Swarm(stream) => Pin::new(stream).poll_read(cx, out),
            StreamTransport::Memory(stream) => Pin::new(stream).poll_read(cx, out),
        }
    }
}

impl AsyncWrite for StreamTransport {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            StreamTransport::Swarm(stream) => Pin::new(stream).poll_write(cx, bytes),
            StreamTransport::Memory(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            StreamTransport::Swarm(stream) => Pin::new(stream).poll_flush(cx),
            StreamTransport::Memory(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            StreamTransport::Swarm(stream) => Pin::new(stream).poll_shutdown(cx),
            StreamTransport::Memory(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
