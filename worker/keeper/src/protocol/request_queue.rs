//! The worker's requests on their way to the keeper.
//!
//! Every request joins one backlog, of which [`RequestSocket::flush`] writes what the socket takes.
//! A task calls it, so that requests share frames. A start calls it at once, because a slot is
//! empty until the start arrives. No caller ever waits for the socket.

use super::client::Error;
use super::other_builds::KeeperFeatures;
use super::wire::KeeperRequest;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

pub(super) const REQUESTS_QUEUED_MAX: usize = 65_536;
const REQUESTS_PER_FRAME_MAX: usize = 512;

#[derive(Debug, Clone)]
pub(super) struct RequestQueue {
    socket: Arc<RequestSocket>,
    /// The writing task ends when all senders are gone, and it has written the backlog.
    wake_writer: mpsc::Sender<()>,
}

#[derive(Debug)]
struct RequestSocket {
    stream: UnixStream,
    features: KeeperFeatures,
    backlog: Mutex<Backlog>,
}

#[derive(Debug, Default)]
struct Backlog {
    /// What the socket has not yet taken of the latest frames. It precedes the requests.
    unsent: VecDeque<u8>,
    requests: VecDeque<KeeperRequest>,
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
        let (wake_writer, wake_ups) = mpsc::channel(1);
        let socket = Arc::new(RequestSocket { stream, features, backlog: Mutex::default() });
        runtime.spawn(keep_writing(ShutdownOnDrop(Arc::clone(&socket)), wake_ups));
        RequestQueue { socket, wake_writer }
    }

    pub fn is_closed(&self) -> bool {
        self.wake_writer.is_closed()
    }

    /// See [`KeeperLink::send`](super::client::KeeperLink::send).
    pub fn send(&self, request: KeeperRequest) -> Result<(), Error> {
        let is_urgent = matches!(request, KeeperRequest::Start(_));
        self.enqueue(request)?;

        // The writing task meets an error again, and reports it.
        let is_written = is_urgent && self.socket.flush().unwrap_or(false);
        if !is_written {
            // A full channel already has a wake-up.
            let _ = self.wake_writer.try_send(());
        }
        Ok(())
    }

    fn enqueue(&self, request: KeeperRequest) -> Result<(), Error> {
        if self.is_closed() {
            return Err(Error::Gone);
        }

        let requests = &mut self.socket.backlog.lock().requests;
        if requests.len() >= REQUESTS_QUEUED_MAX {
            let _ = self.socket.stream.shutdown(Shutdown::Both);
            return Err(Error::Gone);
        }

        requests.push_back(request);
        Ok(())
    }
}

impl RequestSocket {
    /// Writes without waiting. Returns whether the backlog is empty now.
    fn flush(&self) -> Result<bool, Error> {
        let Backlog { unsent, requests } = &mut *self.backlog.lock();
        while !unsent.is_empty() || !requests.is_empty() {
            if unsent.is_empty() {
                let count = requests.len().min(REQUESTS_PER_FRAME_MAX);
                *unsent = self.features.encode(&requests.make_contiguous()[..count])?.into();
                requests.drain(..count);
            }

            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            match send(&self.stream, unsent.make_contiguous(), flags) {
                Ok(count) => drop(unsent.drain(..count)),
                Err(Errno::WOULDBLOCK) => return Ok(false),
                Err(error) => return Err(io::Error::from(error).into()),
            }
        }
        Ok(true)
    }

    async fn write_backlog(&self) -> Result<(), Error> {
        while !self.flush()? {
            // A socket that stayed registered would wake this thread whenever the keeper reads.
            let socket = self.stream.try_clone()?.into();
            pipe::Sender::from_owned_fd_unchecked(socket)?.writable().await?;
        }
        Ok(())
    }
}

async fn keep_writing(socket: ShutdownOnDrop, mut wake_ups: mpsc::Receiver<()>) {
    while wake_ups.recv().await.is_some() {
        match socket.0.write_backlog().await {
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
