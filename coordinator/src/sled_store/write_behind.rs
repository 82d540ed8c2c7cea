//! A write-behind [`RowStore`]: it accepts batches at once, and a background thread writes them to
//! an inner store.
//!
//! Every write to the cluster waits until its entry is applied. sled takes 10 to 20 µs per row, and
//! half a millisecond and a dozen wake-ups for the smallest batch. With this store, an entry is
//! answered as soon as its rows are in memory. The log provides durability. Rows are written in log
//! order, so a crash leaves the rows of an earlier entry, as it could without this store. A row
//! that changes again while it waits is written once.
//!
//! While the disk is full, accepted rows wait in memory. Few rows arrive then, because the log has
//! no space either.
//!
//! Reads see all accepted rows. Unwritten rows are in two maps: one being filled and one being
//! written.

use super::{Error, RowStore, RowWrite};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// With this many rows pending, writers wait until earlier rows are written. That is about 40 ms of
/// sled's work.
const ROWS_MAX: usize = 4_000;
/// A batch with fewer rows waits briefly for more. A short task's row is then written only once,
/// which leaves the disk free for log syncs.
const BATCH_ROWS_MIN: usize = 1_000;
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// The pause before a write to a full disk is retried.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of rows that wait in memory while the disk is full.
const FULL_ROWS_MAX: usize = 100_000;
/// The number of unwritten rows that a scan copies at a time.
const SLICE_ROWS: usize = 1_024;

pub(super) type PendingRows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

#[derive(Debug, Default)]
struct WriteBehindState {
    filling: PendingRows,
    /// The rows that the thread is writing; empty while it is idle.
    writing: Arc<PendingRows>,
    /// The error that has stopped all writing for good.
    failure: Option<Error>,
    /// The disk-full error that pauses writing.
    full: Option<Error>,
    /// Whether the thread writes at once, without waiting for more rows.
    is_flush_requested: bool,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct WriteBehindShared {
    state: Mutex<WriteBehindState>,
    /// Signalled when there are rows to write, or the store closes.
    filled: Condvar,
    /// Signalled when a write has finished or failed.
    written: Condvar,
}

/// A write-behind buffer in front of another store.
pub struct WriteBehindStore {
    inner: Arc<dyn RowStore>,
    shared: Arc<WriteBehindShared>,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for WriteBehindStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteBehindStore").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl WriteBehindState {
    fn check_failure(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn check_disk_space(&self) -> Result<(), Error> {
        self.full.clone().map_or(Ok(()), Err)
    }

    /// Whether the thread can make progress, so that waiting for it is useful.
    fn is_writing(&self) -> bool {
        self.failure.is_none() && self.full.is_none()
    }

    /// Returns a limited number of unwritten rows from `start` on, and the next key if more remain.
    fn slice(&self, start: &[u8], end: Option<&[u8]>) -> (PendingRows, Option<Vec<u8>>) {
        let range = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
        let mut rows = PendingRows::new();
        let mut next: Option<Vec<u8>> = None;

        // The newer map comes last, so that its rows win.
        for map in [&*self.writing, &self.filling] {
            for (taken, (key, value)) in map.range::<[u8], _>(range).enumerate() {
                if taken == SLICE_ROWS {
                    next =
                        Some(next.take().map_or_else(|| key.clone(), |next| next.min(key.clone())));
                    break;
                }
                rows.insert(key.clone(), value.clone());
            }
        }

        if let Some(next) = &next {
            // Drop the rows from `next` on, which the other map may have added.
            rows.split_off(next);
        }
        (rows, next)
    }
}

impl WriteBehindShared {
    fn run(&self, inner: &dyn RowStore) {
        let mut state = self.state.lock();
        loop {
            while state.filling.is_empty() {
                if state.is_closed {
                    return;
                }
                self.filled.wait(&mut state);
            }

            while state.filling.len() < BATCH_ROWS_MIN
                && !state.is_flush_requested
                && !state.is_closed
            {
                if self.filled.wait_for(&mut state, BATCH_DELAY).timed_out() {
                    break;
                }
            }

            state.is_flush_requested = false;
            state.writing = Arc::new(std::mem::take(&mut state.filling));
            let rows = Arc::clone(&state.writing);
            drop(state);

            let batch: Vec<RowWrite> =
                rows.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
            let result = self.write_with_retry(inner, &batch);
            drop(rows);

            state = self.state.lock();
            state.full = None;
            match result {
                Ok(()) => state.writing = Arc::default(),
                Err(error) => {
                    tracing::error!(
                        %error,
                        "could not write to the state database; this coordinator is stopping"
                    );
                    state.failure = Some(error);
                }
            }
            self.written.notify_all();
            if state.failure.is_some() {
                return;
            }
        }
    }

    /// Retries a write while the disk is full. If the store closes first, the next start restores
    /// the rows from the log.
    fn write_with_retry(&self, inner: &dyn RowStore, batch: &[RowWrite]) -> Result<(), Error> {
        loop {
            let result = inner.write(batch);
            let Err(error @ Error::Full(_)) = &result else { return result };

            let mut state = self.state.lock();
            if state.full.replace(error.clone()).is_none() {
                tracing::error!(
                    %error,
                    "the disk is full; changes to the stored state are kept in memory until \
                     there is free space"
                );
            }
            // Wake the waiting callers, because they must not block on a full disk.
            self.written.notify_all();
            if state.is_closed {
                return result;
            }

            drop(state);
            std::thread::sleep(DISK_FULL_RETRY_DELAY);
        }
    }
}

impl WriteBehindStore {
    pub fn new(inner: Arc<dyn RowStore>) -> Result<WriteBehindStore, Error> {
        let shared = Arc::new(WriteBehindShared::default());
        let thread_shared = Arc::clone(&shared);
        let store = Arc::clone(&inner);
        let thread = std::thread::Builder::new()
            .name("lote-store".to_owned())
            .spawn(move || thread_shared.run(&*store))
            .map_err(|error| Error::Io(error.to_string()))?;
        Ok(WriteBehindStore { inner, shared, thread: Some(thread) })
    }
}

#[cfg(test)]
impl WriteBehindStore {
    pub(super) fn is_idle(&self) -> bool {
        self.shared.state.lock().writing.is_empty()
    }
}

impl RowStore for WriteBehindStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        {
            let state = self.shared.state.lock();
            if let Some(value) = state.filling.get(key).or_else(|| state.writing.get(key)) {
                return Ok(value.clone());
            }
        }
        self.inner.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let mut start = start.to_vec();
        loop {
            if end.is_some_and(|end| end <= start.as_slice()) {
                return Ok(());
            }

            let (rows, next) = self.shared.state.lock().slice(&start, end);
            let mut newer = rows.iter().peekable();
            let mut should_continue = true;
            self.inner.scan(&start, next.as_deref().or(end), &mut |key, value| {
                while let Some((newer_key, newer_value)) =
                    newer.next_if(|(newer, _)| newer.as_slice() <= key)
                {
                    if let Some(value) = newer_value {
                        should_continue = each(newer_key, value);
                    }
                    if !should_continue || newer_key == key {
                        return should_continue;
                    }
                }
                should_continue = each(key, value);
                should_continue
            })?;

            for (key, value) in newer {
                if let Some(value) = value.as_ref().filter(|_| should_continue) {
                    should_continue = each(key, value);
                }
            }

            match next.filter(|_| should_continue) {
                Some(next) => start = next,
                None => return Ok(()),
            }
        }
    }

    /// Blocks while too many rows are unwritten. An error may come from an earlier batch.
    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }

        let mut state = self.shared.state.lock();
        while state.is_writing() && state.filling.len() >= ROWS_MAX {
            self.shared.written.wait(&mut state);
        }
        state.check_failure()?;
        if state.filling.len() >= FULL_ROWS_MAX {
            state.check_disk_space()?;
        }

        let rows_before = state.filling.len();
        state.filling.extend(batch.iter().cloned());
        // Wake the thread for the first rows, and again when the batch is large enough.
        let should_wake = rows_before == 0
            || (rows_before < BATCH_ROWS_MIN && state.filling.len() >= BATCH_ROWS_MIN);
        drop(state);
        if should_wake {
            self.shared.filled.notify_one();
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        let mut state = self.shared.state.lock();
        // Wait for at most two background writes, which cover all earlier rows. Without the limit,
        // concurrent writers could delay the flush for ever.
        for _ in 0..2 {
            if state.is_writing() && !(state.filling.is_empty() && state.writing.is_empty()) {
                state.is_flush_requested = true;
                self.shared.filled.notify_one();
                self.shared.written.wait(&mut state);
            }
        }

        state.check_failure()?;
        state.check_disk_space()?;
        drop(state);
        self.inner.flush()
    }

    fn backlog(&self) -> usize {
        let state = self.shared.state.lock();
        if state.failure.is_some() { 0 } else { state.filling.len() + state.writing.len() }
    }
}

/// Writes all accepted rows before the store closes.
impl Drop for WriteBehindStore {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.filled.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
