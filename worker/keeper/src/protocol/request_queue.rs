//! The worker's requests on their way to the keeper.
//!
//! A task writes them in batches. A start is written by its caller if nothing waits before it,
//! because a slot is empty until it arrives. No caller ever waits for the socket.

use super::client::Error;
use super::other_builds::KeeperFeatures;
use super::wire::KeeperRequest;
use parking_lot::Mutex;
use rustix::net::{SendFlags, send};
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

pub(super) const REQUESTS_QUEUED_MAX: usize = 65_536;
const REQUESTS_PER_FRAME_MAX: usize = 512;

#[derive(Debug, Clone)]
pub(super) struct RequestQueue {
    requests: mpsc::Sender<Outgoing>,
    socket: Arc<RequestSocket>,
}

#[derive(Debug)]
struct RequestSocket {
    stream: UnixStream,
    features: KeeperFeatures,
    /// The number of items that are queued or being written. The lock keeps requests in order.
    unwritten_count: Mutex<usize>,
}

#[derive(Debug)]
enum Outgoing {
    Request(KeeperRequest),
    /// What the socket did not take of a start. It is always first in the queue.
    RestOfFrame(Vec<u8>),
}

/// Tells the keeper to close the connection, however the writing task ends.
struct ShutdownOnDrop(Arc<RequestSocket>);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        let _ = self.0.stream.shutdown(Shutdown::Write);
    }
}

impl RequestQueue {
    /// Starts the writing task on `runtime`.
    pub fn start(stream: UnixStream, features: KeeperFeatures, runtime: &Handle) -> RequestQueue {
        let (requests, queue) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let socket = Arc::new(RequestSocket { stream, features, unwritten_count: Mutex::new(0) });
        runtime.spawn(write_queue(ShutdownOnDrop(Arc::clone(&socket)), queue));
        RequestQueue { requests, socket }
    }

    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// See [`KeeperLink::send`](super::client::KeeperLink::send).
    pub fn send(&self, request: KeeperRequest) -> Result<(), Error> {
        let mut unwritten_count = self.socket.unwritten_count.lock();
        let mut outgoing = Outgoing::Request(request);

        if let Outgoing::Request(start @ KeeperRequest::Start(_)) = &outgoing
            && *unwritten_count == 0
            && let Ok(frames) = self.socket.features.encode(std::slice::from_ref(start))
        {
            // The writing task meets an error again, and reports it.
            let sent_bytes = self.socket.send_some(&frames).unwrap_or(0);
            if sent_bytes == frames.len() {
                return Ok(());
            }
            outgoing = Outgoing::RestOfFrame(frames[sent_bytes..].to_vec());
        }

        let queued = self.requests.try_send(outgoing);
        match queued {
            Ok(()) => *unwritten_count += 1,
            Err(TrySendError::Full(_)) => _ = self.socket.stream.shutdown(Shutdown::Both),
            Err(TrySendError::Closed(_)) => {}
        }
        queued.map_err(|_| Error::Gone)
    }
}

impl RequestSocket {
    fn send_some(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(send(&self.stream, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
    }

    async fn send_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.send_some(bytes) {
                Ok(count) => bytes = &bytes[count..],
                // A socket that stayed registered would wake this thread whenever the keeper reads.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let socket = self.stream.try_clone()?.into();
                    pipe::Sender::from_owned_fd_unchecked(socket)?.writable().await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn write(&self, batch: Vec<Outgoing>) -> Result<(), Error> {
        let count = batch.len();
        let mut requests = Vec::new();
        for outgoing in batch {
            match outgoing {
                Outgoing::Request(request) => requests.push(request),
                Outgoing::RestOfFrame(bytes) => self.send_all(&bytes).await?,
            }
        }
        if !requests.is_empty() {
            self.send_all(&self.features.encode(&requests)?).await?;
        }

        *self.unwritten_count.lock() -= count;
        Ok(())
    }
}

async fn write_queue(socket: ShutdownOnDrop, mut queue: mpsc::Receiver<Outgoing>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, REQUESTS_PER_FRAME_MAX).await > 0 {
        match socket.0.write(std::mem::take(&mut batch)).await {
            Ok(()) => {}
            // The keeper has exited. The host learns of that from the events, and decides whether
            // it is a fault.
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => return,
            Err(error) => {
                return tracing::warn!(
                    %error,
                    "lost the connection to the task supervisor (keeper)"
                );
            }
        }
    }
}
