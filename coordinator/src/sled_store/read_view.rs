//! A point-in-time view of a store, which is read in batches of rows (slices) while writes
//! continue.
//!
//! Copy-on-write: a writer first passes its keys to [`ReadView::before_write`], which saves the old
//! values of rows not read yet, once each. [`ReadView::next_slice`] reads the next rows, and
//! substitutes the saved values for the current ones. So the store's scans need not be consistent
//! snapshots, and sled's are not.
//!
//! Each row that is changed before it is read costs memory: its key, its old value and
//! [`SAVED_ROW_OVERHEAD`] bytes. Reading the row frees that memory, so the reader must keep up with
//! the writes ([`ReadView::saved_bytes`]).

use super::{Error, RowStore};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The approximate memory overhead of one map entry.
const SAVED_ROW_OVERHEAD: usize = 96;

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// The size limits of one batch of rows (a slice). A batch ends at the first row beyond either
/// limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowSliceLimits {
    /// Maximum number of rows scanned, including new rows that are skipped.
    pub rows: usize,
    /// Maximum total size of keys and values, in bytes.
    pub bytes: usize,
}

/// The point-in-time view. The same thread writes the store and reads slices, so the two never
/// overlap.
#[derive(Debug)]
pub struct ReadView {
    store: Arc<dyn RowStore>,
    /// The key at which reading continues; `None` after the last row.
    cursor: Option<Vec<u8>>,
    /// The original values of changed rows that have not been read yet. `None` means that the row
    /// did not exist.
    saved: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    saved_bytes: usize,
    /// Whether old values were lost, because reading a slice or saving a row failed.
    is_broken: bool,
}

impl ReadView {
    /// Freezes the store's current rows.
    pub fn new(store: Arc<dyn RowStore>) -> ReadView {
        ReadView {
            store,
            cursor: Some(Vec::new()),
            saved: BTreeMap::new(),
            saved_bytes: 0,
            is_broken: false,
        }
    }

    /// The memory that the saved rows use, including the map's overhead.
    pub fn kept_bytes(&self) -> usize {
        self.saved_bytes
    }

    /// Saves the old values of these rows; call it before writing them. Keys may repeat and come in
    /// any order.
    pub fn before_write<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) -> Result<(), Error> {
        let Some(cursor) = &self.cursor else { return Ok(()) };
        for key in keys {
            if key < cursor.as_slice() || self.saved.contains_key(key) {
                continue;
            }
            let value = self.store.get(key).inspect_err(|_| self.is_broken = true)?;
            self.saved_bytes += saved_row_size(key, value.as_ref());
            self.saved.insert(key.to_vec(), value);
        }
        Ok(())
    }

    /// Returns the next batch of rows in key order, which may be empty; `None` after the last
    /// batch. After an error the view is unusable.
    pub fn next_slice(&mut self, limits: RowSliceLimits) -> Result<Option<Vec<Row>>, Error> {
        if self.is_broken {
            return Err(Error::Io(
                "reading cannot continue after an earlier read error".to_owned(),
            ));
        }
        let Some(start) = self.cursor.take() else { return Ok(None) };

        let store = self.store.clone();
        let mut slice = RowSlice { limits, rows: Vec::new(), scanned: 0, bytes: 0 };
        let mut next = None;
        let scanned = store.scan(&start, None, &mut |key, value| {
            // First add the deleted rows that sort before this key.
            next = self
                .take_saved(&mut slice, Some(key))
                .or_else(|| slice.is_full().then(|| key.to_vec()));
            if next.is_some() {
                return false;
            }

            match self.pop_saved(Some(key)) {
                Some((key, old_value)) => slice.add(key, old_value),
                None => slice.add(key.to_vec(), Some(value.to_vec())),
            }
            true
        });
        self.is_broken = scanned.is_err();
        scanned?;

        self.cursor = next.or_else(|| self.take_saved(&mut slice, None));
        Ok(Some(slice.rows))
    }

    /// Moves the saved rows with keys below `end` into the slice. If the slice fills up, returns
    /// the key at which to continue.
    fn take_saved(&mut self, slice: &mut RowSlice, end: Option<&[u8]>) -> Option<Vec<u8>> {
        while let Some(first) = self.saved.first_entry()
            && end.is_none_or(|end| first.key().as_slice() < end)
        {
            if slice.is_full() {
                return Some(first.key().clone());
            }
            let (key, old_value) = self.pop_saved(None)?;
            slice.add(key, old_value);
        }
        None
    }

    /// Removes and returns the first saved row. If `key` is given, the row must have that key.
    fn pop_saved(&mut self, key: Option<&[u8]>) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
        let first = self.saved.first_entry()?;
        if key.is_some_and(|key| first.key().as_slice() != key) {
            return None;
        }

        let (key, old_value) = first.remove_entry();
        self.saved_bytes -= saved_row_size(&key, old_value.as_ref());
        Some((key, old_value))
    }
}

fn saved_row_size(key: &[u8], value: Option<&Vec<u8>>) -> usize {
    key.len() + value.map_or(0, Vec::len) + SAVED_ROW_OVERHEAD
}

struct RowSlice {
    limits: RowSliceLimits,
    rows: Vec<Row>,
    scanned: usize,
    bytes: usize,
}

impl RowSlice {
    /// Whether this batch has reached a limit. At least one row always fits, so that reading makes
    /// progress.
    fn is_full(&self) -> bool {
        self.scanned > 0 && (self.scanned >= self.limits.rows || self.bytes >= self.limits.bytes)
    }

    /// Adds a row with its frozen value, unless the row did not exist then.
    fn add(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.scanned += 1;
        self.bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        if let Some(value) = value {
            self.rows.push((key, value));
        }
    }
}

#[cfg(test)]
mod tests;
