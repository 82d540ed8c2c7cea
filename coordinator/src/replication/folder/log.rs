//! The Raft log and vote of this member: our own journal of segment files. It is the cluster's
//! source of truth.
//!
//! ```text
//! append, vote, committed, truncate, purge ──► Index (memory, at once)
//!                                         └──► queue ──► writer thread: one write, one fdatasync ──► callbacks
//! read ◄── Index: recent entries from memory, older ones from their place in a file
//! ```
//! Every change goes through one queue and becomes a journal record. So votes and entries become
//! durable in submission order, and several requests share a sync. On opening, `recover` truncates
//! a torn write beyond the sync mark, and reports any other damage with its file and offset.
//! `segment` defines the file layout, and `record` the record layout.
//!
//! A write survives a crash once its callback has reported success.

mod by_hand;
pub mod disk;
mod index;
pub mod record;
mod recover;
pub mod salvage;
mod segment;
pub mod simulated;
mod writer;

#[cfg(test)]
mod tests;

pub use by_hand::Hand;
pub use disk::{Disk, FolderDisk};
pub use record::{Entry, EntryId, State, Vote};

use bytes::Bytes;
use disk::File;
use index::{EntrySource, Index, RecordLocation};
use parking_lot::Mutex;
use record::Record;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use writer::{Op, Writer};

/// A callback that runs once a write is durable or has failed.
pub type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("could not {what} log file `{file}`: {why}")]
    Io { file: String, what: &'static str, why: String, full: bool },
    #[error("log file `{file}` is damaged at offset {offset}: {why}; see `lote recover`")]
    Damaged { file: String, offset: u64, why: String },
    #[error(
        "log file `{file}` ends at offset {end}, but was on stable storage up to {mark}: \
         acknowledged writes are lost; see `lote recover`"
    )]
    BehindMark { file: String, end: u64, mark: u64 },
    #[error("log file `{file}` is missing: acknowledged writes are lost; see `lote recover`")]
    MissingSegment { file: String },
    #[error("the log is missing although this member has run before; see `lote recover`")]
    Missing,
    #[error("the log has format version {found}; this build reads up to {supported}")]
    NewerFormat { found: u32, supported: u32 },
    #[error("entry {found} cannot follow entry {last:?}")]
    Gap { last: Option<u64>, found: u64 },
    #[error("an entry of {size} bytes is above the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    /// An earlier write failed. The log refuses all writes until it is reopened.
    #[error("the log has failed: {0}")]
    Failed(String),
}

impl Error {
    /// Whether the disk is full.
    pub fn is_full(&self) -> bool {
        matches!(self, Error::Io { full: true, .. })
    }
}

fn io_error(file: &str, what: &'static str, error: io::Error) -> Error {
    let full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    Error::Io { file: file.to_owned(), what, why: error.to_string(), full }
}

#[derive(Debug, Clone)]
pub struct Options {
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

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            inline: false,
            may_create: true,
        }
    }
}

/// The log's counters since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub syncs: u64,
    pub bytes: u64,
}

#[derive(Debug, Default)]
struct Counters {
    syncs: AtomicU64,
    bytes: AtomicU64,
}

#[derive(Debug)]
struct Shared {
    index: Mutex<Index>,
    files: Mutex<BTreeMap<u64, Arc<dyn File>>>,
    failure: Mutex<Option<Error>>,
    counters: Counters,
    cache_bytes: usize,
}

impl Shared {
    fn failure(&self) -> Option<Error> {
        self.failure.lock().clone()
    }

    fn fail(&self, error: &Error) {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            tracing::error!(%error, "could not write the log; this coordinator accepts no more entries");
            *failure = Some(Error::Failed(error.to_string()));
        }
    }

    fn placed(&self, places: &[(EntryId, RecordLocation)]) {
        let mut index = self.index.lock();
        for (id, place) in places {
            index.place(*id, *place);
        }
        index.evict(self.cache_bytes);
    }
}

enum Way {
    /// A writer thread and its queue. The queue needs no bound: Raft has one append in flight, and
    /// other requests are tiny.
    Thread(Option<mpsc::Sender<Op>>, Option<std::thread::JoinHandle<()>>),
    Inline(Box<Writer>),
    ByHand(Hand),
}

impl Way {
    fn send(&mut self, op: Op) {
        match self {
            Way::Thread(Some(queue), _) => {
                // The thread outlives its queue, so the send fails only after a panic.
                if let Err(mpsc::SendError(op)) = queue.send(op) {
                    refuse(op);
                }
            }
            Way::Thread(None, _) => refuse(op),
            Way::Inline(writer) => writer.process(vec![op]),
            Way::ByHand(hand) => hand.give(op),
        }
    }
}

fn refuse(op: Op) {
    if let Some(done) = op.done {
        done(Err(Error::Failed("the writer has stopped".to_owned())));
    }
}

/// Reads the existing log and makes all of it durable.
fn open_writer(disk: Arc<dyn Disk>, options: &Options) -> Result<Writer, Error> {
    let recovered = recover::recover(&*disk, options.may_create)?;
    let written = Index::without_entries(recovered.index.state());
    let shared = Arc::new(Shared {
        index: Mutex::new(recovered.index),
        files: Mutex::new(recovered.files),
        failure: Mutex::new(None),
        counters: Counters::default(),
        cache_bytes: options.cache_bytes,
    });

    let mut writer = Writer {
        disk,
        shared: shared.clone(),
        current: recovered.current,
        written,
        segments: recovered.segments,
        segment_bytes: options.segment_bytes,
    };

    // The records just read may be only in the page cache, so sync them before they count as
    // durable.
    writer.settle();
    if let Some(failure) = shared.failure() {
        return Err(failure);
    }
    Ok(writer)
}

/// An open log, which is closed on drop.
pub struct Log {
    shared: Arc<Shared>,
    /// The route by which requests reach the writer. Locked while a record is indexed and queued,
    /// so that the index and the queue see records in the same order.
    way: Mutex<Way>,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").field("state", &self.state()).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens the log on a disk, or makes a new one.
    pub fn open(disk: Arc<dyn Disk>, options: &Options) -> Result<Log, Error> {
        let writer = open_writer(disk, options)?;
        let shared = writer.shared.clone();

        let way = if options.inline {
            Way::Inline(Box::new(writer))
        } else {
            #[expect(
                clippy::disallowed_methods,
                reason = "Raft has one append under way and everything else is tiny; a full queue \
                          would stop Raft's thread while it holds the lock of `way`"
            )]
            let (queue, work) = mpsc::channel();
            let thread = std::thread::Builder::new()
                .name("lote-log".to_owned())
                .spawn(move || writer.run(&work))
                .map_err(|error| io_error(".", "start the writer of", error))?;
            Way::Thread(Some(queue), Some(thread))
        };

        Ok(Log { shared, way: Mutex::new(way) })
    }

    /// Like [`Log::open`], but the caller drives the writer through a [`Hand`].
    pub fn open_by_hand(disk: Arc<dyn Disk>, options: &Options) -> Result<(Log, Hand), Error> {
        let writer = open_writer(disk, options)?;
        let shared = writer.shared.clone();
        let hand = Hand::new(writer);
        Ok((Log { shared, way: Mutex::new(Way::ByHand(hand.clone())) }, hand))
    }

    pub fn state(&self) -> State {
        self.shared.index.lock().state()
    }

    pub fn counts(&self) -> Counts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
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
    pub fn append(&self, entries: Vec<Entry>, done: Done) -> Result<(), Error> {
        let limit = record::SIZE_MAX - record::ENTRY_BODY_AT;
        if let Some(size) = entries.iter().map(|entry| entry.body.len()).find(|size| *size > limit)
        {
            return Err(Error::TooLarge { size, limit });
        }

        self.submit(entries.into_iter().map(Record::Entry).collect(), true, Some(done))
    }

    /// Saves the vote, and calls `done` once it is durable.
    pub fn save_vote(&self, vote: Vote, done: Done) -> Result<(), Error> {
        self.submit(vec![Record::Vote(vote)], true, Some(done))
    }

    /// Records the commit position. It becomes durable with the next sync, or when the log is idle.
    pub fn save_committed(&self, committed: EntryId) -> Result<(), Error> {
        // Never record a commit before its entry, so that a torn tail cannot lose the entry and
        // keep the commit.
        if self.state().last.is_none_or(|last| last.index < committed.index) {
            return Ok(());
        }
        self.submit(vec![Record::Committed(committed)], false, None)
    }

    /// Removes the entries at index `from` and later.
    pub fn truncate(&self, from: u64, done: Done) -> Result<(), Error> {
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

        self.submit(vec![Record::Truncate { from, last }], true, Some(done))
    }

    /// Removes the entries up to `upto`, and deletes the segment files that no longer hold any
    /// entry.
    pub fn purge(&self, upto: EntryId, done: Done) -> Result<(), Error> {
        self.submit(vec![Record::Purge(upto)], true, Some(done))
    }

    fn submit(&self, records: Vec<Record>, durable: bool, done: Option<Done>) -> Result<(), Error> {
        if let Some(failure) = self.shared.failure() {
            return Err(failure);
        }

        let mut way = self.way.lock();
        {
            let mut index = self.shared.index.lock();
            for record in &records {
                index.apply(record, None, true).map_err(|why| match why {
                    index::Contradiction::Gap { last, found } => Error::Gap { last, found },
                    why => Error::Failed(why.to_string()),
                })?;
            }
        }

        way.send(Op { records, durable, done });
        Ok(())
    }

    /// Reads the existing entries in `range`, up to about `bytes_max` bytes.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        let found = self.shared.index.lock().find(range.start, range.end, bytes_max);
        found
            .into_iter()
            .map(|found| match found {
                EntrySource::Here(entry) => Ok(entry),
                EntrySource::At(id, place) => self.read_place(id, place),
            })
            .collect()
    }

    fn read_place(&self, id: EntryId, place: RecordLocation) -> Result<Entry, Error> {
        let name = segment::file_name(place.segment);
        let file = self.shared.files.lock().get(&place.segment).cloned();
        let file = file.ok_or_else(|| Error::MissingSegment { file: name.clone() })?;

        let mut bytes = vec![0; place.size as usize];
        file.read_at(place.offset, &mut bytes).map_err(|error| io_error(&name, "read", error))?;

        let damaged = |why: String| Error::Damaged { file: name, offset: place.offset, why };
        match record::decode_entry(&Bytes::from(bytes)) {
            Ok(entry) if entry.id == id => Ok(entry),
            Ok(entry) => Err(damaged(format!(
                "entry {} stands where {} was written",
                entry.id.index, id.index
            ))),
            Err(flaw) => Err(damaged(flaw.to_string())),
        }
    }
}

impl Log {
    /// Writes and syncs the queued requests. Later requests are refused.
    pub fn close(&self) {
        match &mut *self.way.lock() {
            Way::Thread(queue, thread) => {
                drop(queue.take());
                if let Some(thread) = thread.take() {
                    let _ = thread.join();
                }
            }
            Way::Inline(writer) => writer.settle(),
            Way::ByHand(hand) => hand.settle(),
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.close();
    }
}
