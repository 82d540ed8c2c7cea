//! The keeper's end of its connection with the worker: one thread reads requests, and another
//! writes events.

use super::wire::{self, Event};
use super::{Keeper, say, sys, versions};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::{io, thread};

const EVENTS_PER_FRAME_MAX: usize = 1024;

impl Keeper {
    /// Serves a new connection and closes the previous connection.
    pub(super) fn connect(self: &Arc<Self>, stream: UnixStream) {
        let (Ok(reading), Ok(kept)) = (stream.try_clone(), stream.try_clone()) else { return };
        let number = {
            let mut state = self.lock();
            if let Some(old) = state.stream.replace(kept) {
                let _ = old.shutdown(std::net::Shutdown::Both);
            }
            state.table.connection += 1;
            state.table.connected = true;
            versions::greeting::reset(&mut state.table);
            state.table.outbox.clear();
            state.table.connection
        };
        self.writer.notify_all();

        let reader = Arc::clone(self);
        let read = thread::Builder::new().name("reader".into()).spawn(move || {
            reader.run_reader(number, reading);
            reader.disconnected(number);
        });

        let writer = Arc::clone(self);
        let write = thread::Builder::new().name("writer".into()).spawn(move || {
            writer.run_writer(number, stream);
            writer.disconnected(number);
        });

        if read.is_err() || write.is_err() {
            self.disconnected(number);
        }
    }

    fn disconnected(&self, number: u64) {
        let mut state = self.lock();
        if state.table.connection == number && state.table.connected {
            state.table.connected = false;
            state.table.alone_since_ms = sys::boottime_ms();
            if let Some(stream) = state.stream.take() {
                let _ = stream.shutdown(std::net::Shutdown::Both);
            }
        }
        self.writer.notify_all();
    }

    fn run_reader(&self, number: u64, stream: UnixStream) {
        let mut stream = io::BufReader::with_capacity(64 * 1024, stream);
        loop {
            let batch = match versions::read_requests(&mut stream) {
                Ok(Some(batch)) => batch,
                Ok(None) => return,
                Err(error) => return say(&format!("connection dropped: {error}")),
            };

            let mut state = self.lock();
            if state.table.connection != number {
                return;
            }
            for request in batch {
                self.handle(&mut state, request);
            }
        }
    }

    fn run_writer(&self, number: u64, mut stream: UnixStream) {
        loop {
            let batch: Vec<Event> = {
                let mut state = self.lock();
                while state.table.outbox.is_empty()
                    && state.table.connection == number
                    && state.table.connected
                {
                    self.writer.wait(&mut state);
                }
                if state.table.connection != number || !state.table.connected {
                    return;
                }

                let count = state.table.outbox.len().min(EVENTS_PER_FRAME_MAX);
                state.table.outbox.drain(..count).collect()
            };

            if let Err(error) = wire::write_frame(&mut stream, &batch) {
                return say(&format!("connection dropped: {error}"));
            }
        }
    }
}
