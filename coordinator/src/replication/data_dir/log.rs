//! The Raft log and vote of this member: our own journal of segment files. It is the cluster's
//! source of truth.
//!
//! ```text
//! append, vote, committed, ─┬─► LogIndex (memory, at once)
//! truncate, purge           └─► queue ──► writer thread: one write, one fdatasync ──► callbacks
//! read ◄── LogIndex: recent entries from memory, older ones from their place in a file
//! ```
//! Every change goes through one queue and becomes a journal record. So votes and entries become
//! durable in submission order, and several requests share a sync. On opening, `recover` truncates
//! a torn write beyond the sync mark, and reports any other damage with its file and offset.
//! `segment` defines the file layout, and `record` the record layout.
//!
//! A write survives a crash once its callback has reported success.

pub mod disk;
mod index;
mod manual_writer;
pub mod record;
mod recover;
pub mod salvage;
mod segment;
pub mod simulated;
mod writer;

#[cfg(test)]
mod tests;

pub use disk::{FolderDisk, LogDisk};
pub use manual_writer::ManualWriter;
pub use record::{EntryId, LogEntry, RaftLogState, Vote};

use crate::replication::DAMAGE_REMEDY;
use crate::replication::format_index;
use bytes::Bytes;
use disk::LogFile;
use index::{EntrySource, LogIndex, RecordLocation};
use parking_lot::Mutex;
use record::LogRecord;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use writer::{LogWriter, WriteRequest};

/// A callback that runs once a write is durable or has failed.
pub type WriteCallback = Box<dyn FnOnce(Result<(), Error>) + Send>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("could not {what} log file `{file}`: {why}")]
    Io { file: String, what: &'static str, why: String, full: bool },
    #[error("log file `{file}` is damaged at offset {offset}: {why}; {DAMAGE_REMEDY}")]
    Damaged { file: String, offset: u64, why: String },
    #[error(
        "log file `{file}` is truncated: it ends at offset {end}, but {mark} bytes had been \
         written to disk, so acknowledged writes are lost; {DAMAGE_REMEDY}"
    )]
    BehindMark { file: String, end: u64, mark: u64 },
    #[error("log file `{file}` is missing, so acknowledged writes are lost; {DAMAGE_REMEDY}")]
    MissingSegment { file: String },
    #[error("this coordinator has run before, but its Raft log is missing; {DAMAGE_REMEDY}")]
    Missing,
    #[error(
        "the Raft log has format version {found}, but this build of Lote supports only versions up \
         to {supported}"
    )]
    NewerFormat { found: u32, supported: u32 },
    #[error(
        "internal error: log entry {found} is out of sequence (previous entry: {})",
        format_index(*last)
    )]
    Gap { last: Option<u64>, found: u64 },
    #[error("a log entry of {size} bytes exceeds the limit of {limit} bytes")]
    TooLarge { size: usize, limit: usize },
    /// An earlier write failed. The log refuses all writes until it is reopened.
    #[error("the Raft log can no longer be written: {0}")]
    Failed(String),
}

impl Error {
    /// Whether the disk is full.
    pub fn is_full(&self) -> bool {
        matches!(self, Error::Io { full: true, .. })
    }
}

const BROKEN_DISK_REMEDY: &str = "check `dmesg`, repair the disk of the data folder, mount it \
                                  again, and start the coordinator";

fn io_error(file: &str, operation: &'static str, error: io::Error) -> Error {
    let full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let why = match Errno::from_io_error(&error) {
        Some(Errno::IO | Errno::ROFS) => format!("{error}; {BROKEN_DISK_REMEDY}"),
        _ => error.to_string(),
    };
    Error::Io { file: file.to_owned(), what: operation, why, full }
}

#[derive(Debug, Clone)]
pub struct LogOptions {
    /// A segment is closed when it reaches this size.
    pub segment_bytes: u64,
    /// Bytes of recent entries kept in memory.
    pub cache_bytes: usize,
    /// Whether each call writes synchronously, without a writer thread. Used for deterministic
    /// simulation.
    pub inline: bool,
    /// Whether a missing log is created. If false, a missing log counts as data loss.
    pub may_create: bool,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: 64 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            inline: false,
            may_create: true,
        }
    }
}

/// The log's counters since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogCounts {
    pub syncs: u64,
    pub bytes: u64,
}

#[derive(Debug, Default)]
struct Counters {
    syncs: AtomicU64,
    bytes: AtomicU64,
}

#[derive(Debug)]
struct SharedLogState {
    index: Mutex<LogIndex>,
    files: Mutex<BTreeMap<u64, Arc<dyn LogFile>>>,
    failure: Mutex<Option<Error>>,
    counters: Counters,
    cache_bytes: usize,
}

impl SharedLogState {
    fn failure(&self) -> Option<Error> {
        self.failure.lock().clone()
    }

    fn fail(&self, error: &Error) {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            tracing::error!(
                %error,
                "could not write to the Raft log; this coordinator no longer accepts new entries"
            );
            *failure = Some(Error::Failed(error.to_string()));
        }
    }

    fn record_locations(&self, locations: &[(EntryId, RecordLocation)]) {
        let mut index = self.index.lock();
        for (id, location) in locations {
            index.place(*id, *location);
        }
        index.evict(self.cache_bytes);
    }
}

enum WriterHandle {
    /// A writer thread and its queue. The queue needs no bound: Raft has one append in flight, and
    /// other requests are tiny.
    Thread(Option<mpsc::Sender<WriteRequest>>, Option<std::thread::JoinHandle<()>>),
    Inline(Box<LogWriter>),
    Manual(ManualWriter),
}

impl WriterHandle {
    fn send(&mut self, op: WriteRequest) {
        match self {
            WriterHandle::Thread(Some(queue), _) => {
                // The thread outlives its queue, so the send fails only after a panic.
                if let Err(mpsc::SendError(op)) = queue.send(op) {
                    refuse(op);
                }
            }
            WriterHandle::Thread(None, _) => refuse(op),
            WriterHandle::Inline(writer) => writer.process(vec![op]),
            WriterHandle::Manual(manual_writer) => manual_writer.enqueue(op),
        }
    }
}

fn refuse(op: WriteRequest) {
    if let Some(done) = op.done {
        done(Err(Error::Failed("the writer thread has stopped".to_owned())));
    }
}

/// Reads the existing log and makes all of it durable.
fn open_writer(disk: Arc<dyn LogDisk>, options: &LogOptions) -> Result<LogWriter, Error> {
    let recovered = recover::recover(&*disk, options.may_create)?;
    let written = LogIndex::without_entries(recovered.index.state());
    let shared = Arc::new(SharedLogState {
        index: Mutex::new(recovered.index),
        files: Mutex::new(recovered.files),
        failure: Mutex::new(None),
        counters: Counters::default(),
        cache_bytes: options.cache_bytes,
    });

    let mut writer = LogWriter {
        disk,
        shared: shared.clone(),
        current: recovered.current,
        written,
        segments: recovered.segments,
        segment_bytes: options.segment_bytes,
    };

    // The records just read may be only in the page cache, so sync them before they count as
    // durable.
    writer.sync_all();
    if let Some(failure) = shared.failure() {
        return Err(failure);
    }
    Ok(writer)
}

/// An open log, which is closed on drop.
pub struct RaftLog {
    shared: Arc<SharedLogState>,
    /// Locked while a record is indexed and queued, so that the index and the queue see records in
    /// the same order.
    writer: Mutex<WriterHandle>,
}

impl std::fmt::Debug for RaftLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftLog").field("state", &self.state()).finish_non_exhaustive()
    }
}

impl RaftLog {
    /// Opens the log on a disk, or makes a new one.
    pub fn open(disk: Arc<dyn LogDisk>, options: &LogOptions) -> Result<RaftLog, Error> {
        let writer = open_writer(disk, options)?;
        let shared = writer.shared.clone();

        let writer_handle = if options.inline {
            WriterHandle::Inline(Box::new(writer))
        } else {
            #[expect(
                clippy::disallowed_methods,
                reason = "Raft has one append under way and everything else is tiny; a full queue \
                          would stop Raft's thread while it holds the lock of `way`"
            )]
            let (queue, receiver) = mpsc::channel();
            let thread = std::thread::Builder::new()
                .name("lote-log".to_owned())
                .spawn(move || writer.run(&receiver))
                .map_err(|error| io_error(".", "start the writer thread for", error))?;
            WriterHandle::Thread(Some(queue), Some(thread))
        };

        Ok(RaftLog { shared, writer: Mutex::new(writer_handle) })
    }

    /// Like [`RaftLog::open`], but the caller drives the writer through a [`ManualWriter`].
    pub fn open_manual(
        disk: Arc<dyn LogDisk>,
        options: &LogOptions,
    ) -> Result<(RaftLog, ManualWriter), Error> {
        let writer = open_writer(disk, options)?;
        let shared = writer.shared.clone();
        let manual_writer = ManualWriter::new(writer);
        Ok((
            RaftLog { shared, writer: Mutex::new(WriterHandle::Manual(manual_writer.clone())) },
            manual_writer,
        ))
    }

    pub fn state(&self) -> RaftLogState {
        self.shared.index.lock().state()
    }

    pub fn counts(&self) -> LogCounts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogCounts {
            syncs: load(&self.shared.counters.syncs),
            bytes: load(&self.shared.counters.bytes),
        }
    }

    /// Size of all segments on disk.
    pub fn size_bytes(&self) -> u64 {
        self.shared.files.lock().values().map(|file| file.size().unwrap_or(0)).sum()
    }

    /// The number of entries that are not purged.
    pub fn entries(&self) -> usize {
        self.shared.index.lock().entries()
    }

    /// Appends entries with consecutive indexes. They can be read when this returns; `done` is
    /// called when they are durable.
    pub fn append(&self, entries: Vec<LogEntry>, done: WriteCallback) -> Result<(), Error> {
        let limit = record::SIZE_MAX - record::ENTRY_BODY_OFFSET;
        if let Some(size) = entries.iter().map(|entry| entry.body.len()).find(|size| *size > limit)
        {
            return Err(Error::TooLarge { size, limit });
        }

        self.submit(entries.into_iter().map(LogRecord::Entry).collect(), true, Some(done))
    }

    /// Saves the vote, and calls `done` once it is durable.
    pub fn save_vote(&self, vote: Vote, done: WriteCallback) -> Result<(), Error> {
        self.submit(vec![LogRecord::Vote(vote)], true, Some(done))
    }

    /// Records the commit position. It becomes durable with the next sync, or when the log is idle.
    pub fn save_committed(&self, committed: EntryId) -> Result<(), Error> {
        // Never record a commit before its entry, so that a torn tail cannot lose the entry and
        // keep the commit.
        if self.state().last.is_none_or(|last| last.index < committed.index) {
            return Ok(());
        }
        self.submit(vec![LogRecord::Committed(committed)], false, None)
    }

    /// Removes the entries at index `from` and later.
    pub fn truncate(&self, from: u64, done: WriteCallback) -> Result<(), Error> {
        let last = match from.checked_sub(1) {
            None => None,
            Some(before) => {
                let index = self.shared.index.lock();
                match index.state().last {
                    Some(last) if last.index >= from => index.id_at(before),
                    last => last,
                }
            }
        };

        // The log ends before `from`, so there is nothing to truncate.
        if self.state().last == last {
            done(Ok(()));
            return Ok(());
        }

        self.submit(vec![LogRecord::Truncate { from, last }], true, Some(done))
    }

    /// Removes the entries up to `upto`, and deletes the segment files that no longer hold any
    /// entry.
    pub fn purge(&self, upto: EntryId, done: WriteCallback) -> Result<(), Error> {
        self.submit(vec![LogRecord::Purge(upto)], true, Some(done))
    }

    fn submit(
        &self,
        records: Vec<LogRecord>,
        durable: bool,
        done: Option<WriteCallback>,
    ) -> Result<(), Error> {
        if let Some(failure) = self.shared.failure() {
            return Err(failure);
        }

        let mut writer_handle = self.writer.lock();
        {
            let mut index = self.shared.index.lock();
            for record in &records {
                index.apply(record, None, true).map_err(|contradiction| match contradiction {
                    index::Inconsistency::Gap { last, found } => Error::Gap { last, found },
                    contradiction => Error::Failed(contradiction.to_string()),
                })?;
            }
        }

        writer_handle.send(WriteRequest { records, durable, done });
        Ok(())
    }

    /// Reads the existing entries in `range`, up to about `bytes_max` bytes.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, Error> {
        let found = self.shared.index.lock().find(range.start, range.end, bytes_max);
        found
            .into_iter()
            .map(|found| match found {
                EntrySource::Cached(entry) => Ok(entry),
                EntrySource::OnDisk(id, location) => self.read_entry_at(id, location),
            })
            .collect()
    }

    fn read_entry_at(&self, id: EntryId, location: RecordLocation) -> Result<LogEntry, Error> {
        let name = segment::file_name(location.segment);
        let file = self.shared.files.lock().get(&location.segment).cloned();
        let file = file.ok_or_else(|| Error::MissingSegment { file: name.clone() })?;

        let mut bytes = vec![0; location.size as usize];
        file.read_at(location.offset, &mut bytes)
            .map_err(|error| io_error(&name, "read", error))?;

        let damaged =
            |reason: String| Error::Damaged { file: name, offset: location.offset, why: reason };
        match record::decode_entry(&Bytes::from(bytes)) {
            Ok(entry) if entry.id == id => Ok(entry),
            Ok(entry) => Err(damaged(format!(
                "found log entry {} where entry {} was expected",
                entry.id.index, id.index
            ))),
            Err(flaw) => Err(damaged(flaw.to_string())),
        }
    }
}

impl RaftLog {
    /// Writes and syncs the queued requests. Later requests are refused.
    pub fn close(&self) {
        match &mut *self.writer.lock() {
            WriterHandle::Thread(queue, thread) => {
                drop(queue.take());
                if let Some(thread) = thread.take() {
                    let _ = thread.join();
                }
            }
            WriterHandle::Inline(writer) => writer.sync_all(),
            WriterHandle::Manual(manual_writer) => manual_writer.sync_all(),
        }
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.close();
    }
}
