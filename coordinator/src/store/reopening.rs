//! A [`Store`] that avoids writes while its disk is full, and is reopened if a write fails anyway.
//!
//! After a failed write, sled refuses all writes and fails many reads, and reopening may lose
//! unflushed rows. So nothing is written without room, and the rows since the last flush are kept
//! here, to be written once more. Until there is room every write and flush answers
//! [`Error::Full`]; the next call after that reopens the store.

use super::behind::Rows;
use super::{Error, Store, Write};
use parking_lot::{Mutex, RwLock};
use std::fmt;
use std::sync::Arc;

/// Maximum number of unflushed rows in memory. More rows trigger a flush.
const KEPT_ROWS_MAX: usize = 50_000;

/// Opens the store. The previous instance is closed first.
pub type Open = Box<dyn Fn() -> Result<Arc<dyn Store>, Error> + Send + Sync>;
/// Checks whether the disk has space for a write.
pub type HasRoom = Box<dyn Fn() -> bool + Send + Sync>;

#[derive(Debug, Default)]
struct UnflushedRows {
    /// Rows written since the last flush began.
    written: Rows,
    /// The rows that the running flush covers. They are kept until the flush succeeds.
    flushing: Rows,
    /// Whether the store must be reopened before it accepts writes.
    is_broken: bool,
    /// How often the store was reopened.
    reopened: u64,
}

impl UnflushedRows {
    /// Marks the rows of an unsuccessful flush as unflushed again.
    fn take_back(&mut self) {
        let newer = std::mem::replace(&mut self.written, std::mem::take(&mut self.flushing));
        self.written.extend(newer);
    }
}

/// A store that reopens its inner store after a write failed on a full disk. Locks are taken in the
/// order of the fields; readers take only the last lock.
pub struct ReopeningStore {
    open: Open,
    has_room: HasRoom,
    /// Held during a flush.
    flush: Mutex<()>,
    kept: Mutex<UnflushedRows>,
    /// The inner store; `None` if it could not be opened.
    inner: RwLock<Option<Arc<dyn Store>>>,
}

impl fmt::Debug for ReopeningStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReopeningStore").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl ReopeningStore {
    pub fn new(open: Open, has_room: HasRoom) -> Result<ReopeningStore, Error> {
        let inner = RwLock::new(Some(open()?));
        Ok(ReopeningStore {
            open,
            has_room,
            flush: Mutex::default(),
            kept: Mutex::default(),
            inner,
        })
    }

    /// Calls `call` with the inner store. A waiting writer must not block this read lock, because a
    /// scan's callback may read other rows.
    fn with<T>(&self, call: impl FnOnce(&dyn Store) -> Result<T, Error>) -> Result<T, Error> {
        match &*self.inner.read_recursive() {
            Some(store) => call(&**store),
            None => Err(Error::Full("it is not open".to_owned())),
        }
    }

    /// Checks for disk space, and reopens the store if it is broken.
    fn prepare(&self, kept: &mut UnflushedRows) -> Result<(), Error> {
        if !(self.has_room)() {
            return Err(Error::Full("its disk has no room".to_owned()));
        }
        if !kept.is_broken {
            return Ok(());
        }

        // Write one atomic batch, so that the rows stay consistent even after a crash.
        let rows = kept.flushing.iter().filter(|(key, _)| !kept.written.contains_key(*key));
        let batch: Vec<Write> =
            rows.chain(&kept.written).map(|(key, value)| (key.clone(), value.clone())).collect();

        let mut inner = self.inner.write();
        drop(inner.take());
        let store = (self.open)().map_err(|error| match error {
            Error::Io(why) => Error::Full(why),
            other => other,
        })?;
        let store = inner.insert(store);
        store.write(&batch)?;

        kept.is_broken = false;
        kept.reopened += 1;
        tracing::warn!(rows = batch.len(), "the disk has room again; reopened the stored state");
        Ok(())
    }
}

impl Store for ReopeningStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.with(|store| store.get(key))
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.with(|store| store.scan(start, end, each))
    }

    fn write(&self, batch: &[Write]) -> Result<(), Error> {
        let mut kept = self.kept.lock();
        self.prepare(&mut kept)?;
        let result = self.with(|store| store.write(batch));
        kept.is_broken = matches!(result, Err(Error::Full(_)));
        result?;

        kept.written.extend(batch.iter().cloned());
        let is_much = kept.written.len() > KEPT_ROWS_MAX;
        drop(kept);
        if is_much { self.flush() } else { Ok(()) }
    }

    fn flush(&self) -> Result<(), Error> {
        let _flushing = self.flush.lock();
        let reopened = {
            let mut kept = self.kept.lock();
            self.prepare(&mut kept)?;
            kept.flushing = std::mem::take(&mut kept.written);
            kept.reopened
        };

        let result = self.with(Store::flush);
        let mut kept = self.kept.lock();
        match &result {
            Ok(()) => kept.flushing.clear(),
            Err(error) => {
                kept.take_back();
                // After a full disk, mark the store as broken, unless a concurrent writer has
                // already reopened it.
                kept.is_broken |= matches!(error, Error::Full(_)) && kept.reopened == reopened;
            }
        }
        result
    }
}
