//! A [`RowStore`] that avoids writes while its disk is full, and is reopened if a write fails
//! anyway.
//!
//! After a failed write, sled refuses all writes and fails many reads, and reopening may lose
//! unflushed rows. So nothing is written without room, and the rows since the last flush are kept
//! here, to be written once more. Until there is room every write and flush answers
//! [`Error::Full`]; the next call after that reopens the store.

use super::write_behind::PendingRows;
use super::{Error, RowStore, RowWrite};
use parking_lot::{Mutex, RwLock};
use std::fmt;
use std::sync::Arc;

/// Maximum number of unflushed rows in memory. More rows trigger a flush.
const UNFLUSHED_ROWS_MAX: usize = 50_000;

/// Opens the store. The previous instance is closed first.
pub type OpenStore = Box<dyn Fn() -> Result<Arc<dyn RowStore>, Error> + Send + Sync>;
/// Checks whether the disk has space for a write.
pub type HasDiskSpace = Box<dyn Fn() -> bool + Send + Sync>;

#[derive(Debug, Default)]
struct UnflushedRows {
    /// Rows written since the last flush began.
    written: PendingRows,
    /// The rows that the running flush covers. They are kept until the flush succeeds.
    flushing: PendingRows,
    /// Whether the store must be reopened before it accepts writes.
    is_broken: bool,
    /// How often the store was reopened.
    reopened: u64,
}

impl UnflushedRows {
    /// Marks the rows of an unsuccessful flush as unflushed again.
    fn undo_flush(&mut self) {
        let newer = std::mem::replace(&mut self.written, std::mem::take(&mut self.flushing));
        self.written.extend(newer);
    }
}

/// A store that reopens its inner store after a write failed on a full disk. Locks are taken in the
/// order of the fields; readers take only the last lock.
pub struct ReopeningStore {
    open: OpenStore,
    has_space: HasDiskSpace,
    /// Held during a flush.
    flush: Mutex<()>,
    unflushed: Mutex<UnflushedRows>,
    /// The inner store; `None` if it could not be opened.
    inner: RwLock<Option<Arc<dyn RowStore>>>,
}

impl fmt::Debug for ReopeningStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReopeningStore").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl ReopeningStore {
    pub fn new(open: OpenStore, has_space: HasDiskSpace) -> Result<ReopeningStore, Error> {
        let inner = RwLock::new(Some(open()?));
        Ok(ReopeningStore {
            open,
            has_space,
            flush: Mutex::default(),
            unflushed: Mutex::default(),
            inner,
        })
    }

    /// Calls `call` with the inner store. A waiting writer must not block this read lock, because a
    /// scan's callback may read other rows.
    fn with_inner<T>(
        &self,
        call: impl FnOnce(&dyn RowStore) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match &*self.inner.read_recursive() {
            Some(store) => call(&**store),
            None => {
                Err(Error::Full("the database is closed until the disk has free space".to_owned()))
            }
        }
    }

    /// Checks for disk space, and reopens the store if it is broken.
    fn prepare(&self, unflushed: &mut UnflushedRows) -> Result<(), Error> {
        if !(self.has_space)() {
            return Err(Error::Full("the disk is full".to_owned()));
        }
        if !unflushed.is_broken {
            return Ok(());
        }

        // Write one atomic batch, so that the rows stay consistent even after a crash.
        let rows =
            unflushed.flushing.iter().filter(|(key, _)| !unflushed.written.contains_key(*key));
        let batch: Vec<RowWrite> = rows
            .chain(&unflushed.written)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();

        let mut inner = self.inner.write();
        drop(inner.take());
        let store = (self.open)().map_err(|error| match error {
            Error::Io(reason) => Error::Full(reason),
            other => other,
        })?;
        let store = inner.insert(store);
        store.write(&batch)?;

        unflushed.is_broken = false;
        unflushed.reopened += 1;
        tracing::warn!(
            rows = batch.len(),
            "the disk has free space again; reopened the state database"
        );
        Ok(())
    }
}

impl RowStore for ReopeningStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.with_inner(|store| store.get(key))
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.with_inner(|store| store.scan(start, end, each))
    }

    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        let mut unflushed = self.unflushed.lock();
        self.prepare(&mut unflushed)?;
        let result = self.with_inner(|store| store.write(batch));
        unflushed.is_broken = matches!(result, Err(Error::Full(_)));
        result?;

        unflushed.written.extend(batch.iter().cloned());
        let should_flush = unflushed.written.len() > UNFLUSHED_ROWS_MAX;
        drop(unflushed);
        if should_flush { self.flush() } else { Ok(()) }
    }

    fn flush(&self) -> Result<(), Error> {
        let _flushing = self.flush.lock();
        let reopened = {
            let mut unflushed = self.unflushed.lock();
            self.prepare(&mut unflushed)?;
            unflushed.flushing = std::mem::take(&mut unflushed.written);
            unflushed.reopened
        };

        let result = self.with_inner(RowStore::flush);
        let mut unflushed = self.unflushed.lock();
        match &result {
            Ok(()) => unflushed.flushing.clear(),
            Err(error) => {
                unflushed.undo_flush();
                // After a full disk, mark the store as broken, unless a concurrent writer has
                // already reopened it.
                unflushed.is_broken |=
                    matches!(error, Error::Full(_)) && unflushed.reopened == reopened;
            }
        }
        result
    }
}
