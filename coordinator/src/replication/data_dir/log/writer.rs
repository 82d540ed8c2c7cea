//! The log's only writer. It stores the queued requests with one `write` and one sync, and then
//! answers them.

use super::disk::LogDisk;
use super::index::{LogIndex, RecordLocation};
use super::record::{self, LogRecord};
use super::recover::{self, ActiveSegment, Segments};
use super::segment::{self, SyncMark};
use super::{Error, SharedLogState, WriteCallback, io_error};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// The approximate size limit of one batch.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// After this idle time, the synced offset in the segment's header is made durable too. Damage to
/// an idle log then cannot be mistaken for a torn write.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// One write request: records that are written together.
pub(super) struct WriteRequest {
    pub records: Vec<LogRecord>,
    /// Whether `done` waits for stable storage.
    pub durable: bool,
    pub done: Option<WriteCallback>,
}

impl WriteRequest {
    fn size(&self) -> usize {
        let size = |record: &LogRecord| match record {
            LogRecord::Entry(entry) => entry.body.len() + record::ENTRY_BODY_OFFSET,
            _ => 128,
        };
        self.records.iter().map(size).sum()
    }
}

pub(super) struct LogWriter {
    pub disk: Arc<dyn LogDisk>,
    pub shared: Arc<SharedLogState>,
    pub current: ActiveSegment,
    /// The log's state as of the last written record, without entries. The shared index also
    /// includes queued records.
    pub written: LogIndex,
    pub segments: Segments,
    pub segment_bytes: u64,
}

impl LogWriter {
    /// Writes requests until all senders are gone and the queue is empty.
    pub fn run(mut self, queue: &Receiver<WriteRequest>) {
        loop {
            let first = match queue.recv_timeout(IDLE_TIMEOUT) {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => {
                    self.sync_all();
                    // Everything is synced, so wait without a timeout.
                    match queue.recv() {
                        Ok(request) => request,
                        Err(_) => return,
                    }
                }
                Err(RecvTimeoutError::Disconnected) => {
                    self.sync_all();
                    return;
                }
            };

            let mut size = first.size();
            let mut batch = vec![first];
            while size < BATCH_BYTES_MAX {
                let Ok(request) = queue.try_recv() else { break };
                size += request.size();
                batch.push(request);
            }

            self.process(batch);
        }
    }

    /// Writes a batch and answers it. After a failure every request is refused, because a failed
    /// sync leaves the file's content unknown.
    pub fn process(&mut self, batch: Vec<WriteRequest>) {
        let result = match self.shared.failure() {
            Some(failure) => Err(failure),
            None => self.write(&batch).inspect_err(|error| self.shared.fail(error)),
        };

        for done in batch.into_iter().filter_map(|request| request.done) {
            done(result.clone());
        }
    }

    fn write(&mut self, batch: &[WriteRequest]) -> Result<(), Error> {
        if self.current.end >= self.segment_bytes {
            self.roll()?;
        }

        let mut bytes = Vec::with_capacity(batch.iter().map(WriteRequest::size).sum());
        let mut chain = self.current.chain;
        let mut locations = Vec::new();
        for record in batch.iter().flat_map(|request| &request.records) {
            let start = bytes.len();
            record::encode(record, &mut chain, &mut bytes);
            self.written.follow(record).map_err(|inconsistency| {
                Error::Failed(format!(
                    "internal error: a write would make the log inconsistent: {inconsistency}"
                ))
            })?;

            if let LogRecord::Entry(entry) = record {
                let offset = self.current.end + start as u64;
                let size = (bytes.len() - start) as u32;
                let greatest_index = self.segments.entry(self.current.number).or_default();
                *greatest_index = (*greatest_index).max(Some(entry.id.index));
                locations.push((
                    entry.id,
                    RecordLocation { segment: self.current.number, offset, size },
                ));
            }
        }

        let current = &mut self.current;
        let name = segment::file_name(current.number);
        current
            .file
            .write_at(current.end, &bytes)
            .map_err(|error| io_error(&name, "append to", error))?;
        current.end += bytes.len() as u64;
        current.chain = chain;
        self.shared.counters.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);

        if batch.iter().any(|request| request.durable) {
            self.sync()?;
        }
        self.shared.record_locations(&locations);

        if batch
            .iter()
            .flat_map(|request| &request.records)
            .any(|record| matches!(record, LogRecord::Purge(_)))
        {
            self.remove_old_segments()?;
        }
        Ok(())
    }

    /// Syncs the file, then writes the synced offset to the segment's header. That offset itself
    /// becomes durable with the next sync.
    fn sync(&mut self) -> Result<(), Error> {
        let current = &mut self.current;
        let name = segment::file_name(current.number);
        current.file.sync().map_err(|error| io_error(&name, "sync", error))?;
        self.shared.counters.syncs.fetch_add(1, Ordering::Relaxed);
        current.durable = current.end;
        self.write_mark(false)
    }

    fn write_mark(&mut self, sealed: bool) -> Result<(), Error> {
        let current = &mut self.current;
        let mark = SyncMark { sequence: current.mark.sequence + 1, end: current.durable, sealed };
        let name = segment::file_name(current.number);
        mark.write(&*current.file).map_err(|error| io_error(&name, "mark", error))?;
        current.mark = mark;
        Ok(())
    }

    /// Syncs all data, and the synced offset in the segment's header. Called when the writer is
    /// idle.
    pub fn sync_all(&mut self) {
        if self.shared.failure().is_some() {
            return;
        }

        let result = (|| {
            if self.current.durable < self.current.end {
                self.sync()?;
            }
            let name = segment::file_name(self.current.number);
            self.current.file.sync().map_err(|error| io_error(&name, "sync", error))
        })();
        if let Err(error) = result {
            self.shared.fail(&error);
        }
    }

    /// Starts a new segment, and makes it durable before the old segment is sealed.
    fn roll(&mut self) -> Result<(), Error> {
        self.sync()?;
        let next = recover::create_segment(
            &*self.disk,
            self.current.number + 1,
            self.current.chain,
            self.written.state(),
        )?;

        self.write_mark(true)?;
        let name = segment::file_name(self.current.number);
        self.current.file.sync().map_err(|error| io_error(&name, "sync", error))?;

        self.shared.files.lock().insert(next.number, next.file.clone());
        self.segments.insert(next.number, None);
        self.current = next;
        Ok(())
    }

    /// Removes the oldest segments that hold no entry above the purged position, which is durable
    /// by now.
    fn remove_old_segments(&mut self) -> Result<(), Error> {
        let purged = self.written.state().purged.map(|id| id.index);
        let old: Vec<u64> = self
            .segments
            .range(..self.current.number)
            .take_while(|(_, greatest)| **greatest <= purged)
            .map(|(number, _)| *number)
            .collect();
        if old.is_empty() {
            return Ok(());
        }

        for number in old {
            let name = segment::file_name(number);
            self.disk.remove(&name).map_err(|error| io_error(&name, "remove", error))?;
            self.shared.files.lock().remove(&number);
            self.segments.remove(&number);
        }

        self.disk.sync().map_err(|error| io_error(".", "sync", error))
    }
}
