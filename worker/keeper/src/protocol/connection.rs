//! The keeper's end of its connection with the worker: one thread reads requests, and another
//! writes events.
//!
//! The recorder sends exits itself, because the next task's start waits for them. It never waits
//! for the socket, and leaves to the writer what does not fit.

use super::wire::{self, KeeperEvent};
use crate::protocol::other_builds;
use crate::{Keeper, KeeperState, log_line, sys};
use rustix::net::{SendFlags, send};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;

const EVENTS_PER_FRAME_MAX: usize = 1024;

/// The current connection.
pub(crate) struct Connection {
    stream: UnixStream,
    /// The end of a frame that did not fit into the socket.
    unsent: Vec<u8>,
    /// Whether the writer has taken events, and has not sent all of them.
    is_writer_busy: bool,
}

impl Keeper {
    /// Serves a new connection and closes the previous connection.
    pub(crate) fn serve_connection(self: &Arc<Self>, stream: UnixStream) {
        let Ok(read_stream) = stream.try_clone() else { return };
        let Ok(stored_stream) = stream.try_clone() else { return };

        let connection = {
            let mut state = self.lock();
            let new =
                Connection { stream: stored_stream, unsent: Vec::new(), is_writer_busy: false };
            if let Some(old) = state.connection.replace(new) {
                let _ = old.stream.shutdown(std::net::Shutdown::Both);
            }
            state.table.connection += 1;
            state.table.is_connected = true;
            other_builds::greeting::reset(&mut state.table);
            state.table.outbox.clear();
            state.table.connection
        };
        self.wake_writer.notify_all();

        let reader = Arc::clone(self);
        let reader_thread = thread::Builder::new().name("reader".into()).spawn(move || {
            reader.run_reader(connection, read_stream);
            reader.on_disconnected(connection);
        });

        let writer = Arc::clone(self);
        let writer_thread = thread::Builder::new().name("writer".into()).spawn(move || {
            writer.run_writer(connection, stream);
            writer.on_disconnected(connection);
        });

        if reader_thread.is_err() || writer_thread.is_err() {
            self.on_disconnected(connection);
        }
    }

    fn on_disconnected(&self, connection: u64) {
        let mut state = self.lock();
        if state.table.connection == connection && state.table.is_connected {
            state.table.is_connected = false;
            state.table.disconnected_since_ms = sys::boottime_ms();
            if let Some(closed) = state.connection.take() {
                let _ = closed.stream.shutdown(std::net::Shutdown::Both);
            }
        }
        self.wake_writer.notify_all();
    }

    fn run_reader(&self, connection: u64, stream: UnixStream) {
        let mut stream = io::BufReader::with_capacity(64 * 1024, stream);
        loop {
            let batch = match other_builds::read_requests(&mut stream) {
                Ok(Some(batch)) => batch,
                Ok(None) => return,
                Err(error) => {
                    return log_line(&format!("lost the connection to the worker: {error}"));
                }
            };

            let mut state = self.lock();
            if state.table.connection != connection {
                return;
            }
            for request in batch {
                self.handle_request(&mut state, request);
            }
        }
    }

    fn run_writer(&self, connection: u64, mut stream: UnixStream) {
        while let Some((unsent, events)) = self.next_to_write(connection) {
            let mut written = stream.write_all(&unsent).map_err(wire::Error::from);
            if !events.is_empty() {
                written = written.and_then(|()| wire::write_frame(&mut stream, &events));
            }
            if let Err(error) = written {
                return log_line(&format!("lost the connection to the worker: {error}"));
            }
        }
    }

    /// Waits for the end of a frame or for events. Returns `None` once the connection has ended.
    fn next_to_write(&self, connection: u64) -> Option<(Vec<u8>, Vec<KeeperEvent>)> {
        let mut state = self.lock();
        let unsent = loop {
            let KeeperState { table, connection: current, .. } = &mut *state;
            let current = current.as_mut().filter(|_| table.connection == connection)?;
            current.is_writer_busy = !current.unsent.is_empty() || !table.outbox.is_empty();
            if current.is_writer_busy {
                break std::mem::take(&mut current.unsent);
            }
            self.wake_writer.wait(&mut state);
        };

        let count = state.table.outbox.len().min(EVENTS_PER_FRAME_MAX);
        let events = state.table.outbox.drain(..count).collect();
        // The next keeper should know every exit that the worker has heard of.
        self.wait_briefly_until_recorded(&mut state);
        Some((unsent, events))
    }

    /// Sends the waiting events, if all exits among them are recorded. Does not block.
    pub(crate) fn send_recorded_events(&self, state: &mut KeeperState) {
        let KeeperState { table, records, connection: Some(connection), .. } = state else {
            return;
        };
        if table.outbox.is_empty() {
            return;
        }

        let may_send = !connection.is_writer_busy
            && connection.unsent.is_empty()
            && table.outbox.len() <= EVENTS_PER_FRAME_MAX
            && !records.has_exits();
        if may_send && let Ok(frame) = wire::encode(table.outbox.make_contiguous()) {
            table.outbox.clear();
            // The writer meets an error again, and reports it.
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            let sent_bytes = send(&connection.stream, &frame, flags).unwrap_or(0);
            connection.unsent = frame[sent_bytes..].to_vec();
        }

        if !table.outbox.is_empty() || !connection.unsent.is_empty() {
            self.wake_writer.notify_all();
        }
    }
}
