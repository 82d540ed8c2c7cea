//! The keeper's end of its connection with the worker: one thread reads requests, and another
//! writes events.

use super::wire::{self, KeeperEvent};
use crate::{Keeper, log_line, sys, versions};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::{io, thread};

const EVENTS_PER_FRAME_MAX: usize = 1024;

impl Keeper {
    /// Serves a new connection and closes the previous connection.
    pub(crate) fn serve_connection(self: &Arc<Self>, stream: UnixStream) {
        let Ok(read_stream) = stream.try_clone() else { return };
        let Ok(stored_stream) = stream.try_clone() else { return };

        let connection = {
            let mut state = self.lock();
            if let Some(old) = state.stream.replace(stored_stream) {
                let _ = old.shutdown(std::net::Shutdown::Both);
            }
            state.table.connection += 1;
            state.table.is_connected = true;
            versions::greeting::reset(&mut state.table);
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
            if let Some(stream) = state.stream.take() {
                let _ = stream.shutdown(std::net::Shutdown::Both);
            }
        }
        self.wake_writer.notify_all();
    }

    fn run_reader(&self, connection: u64, stream: UnixStream) {
        let mut stream = io::BufReader::with_capacity(64 * 1024, stream);
        loop {
            let batch = match versions::read_requests(&mut stream) {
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
        loop {
            let batch: Vec<KeeperEvent> = {
                let mut state = self.lock();
                while state.table.outbox.is_empty()
                    && state.table.connection == connection
                    && state.table.is_connected
                {
                    self.wake_writer.wait(&mut state);
                }
                if state.table.connection != connection || !state.table.is_connected {
                    return;
                }

                let count = state.table.outbox.len().min(EVENTS_PER_FRAME_MAX);
                let batch = state.table.outbox.drain(..count).collect();
                // The next keeper should know every exit that the worker has heard of.
                self.wait_briefly_until_recorded(&mut state);
                batch
            };

            if let Err(error) = wire::write_frame(&mut stream, &batch) {
                return log_line(&format!("lost the connection to the worker: {error}"));
            }
        }
    }
}
