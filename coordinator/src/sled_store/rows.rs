//! All rows of a store as an iterator, read in batches, so that millions of rows are never in
//! memory at once.

use super::{Error, RowStore};

/// Maximum number of rows read by one scan.
const SLICE_ROWS: usize = 1_024;
/// A scan ends early once it has read this many bytes.
const SLICE_BYTES: usize = 1024 * 1024;

type Row = (Vec<u8>, Vec<u8>);

/// Every row in key order. Ends after the first error. Concurrent writes can make the result
/// inconsistent.
pub fn rows(store: &dyn RowStore) -> StoreRows<'_> {
    StoreRows { store, cursor: Some(Vec::new()), slice: Vec::new().into_iter() }
}

pub struct StoreRows<'a> {
    store: &'a dyn RowStore,
    /// The key at which the next scan starts; `None` after the last scan.
    cursor: Option<Vec<u8>>,
    slice: std::vec::IntoIter<Row>,
}

impl StoreRows<'_> {
    /// Skips the remaining rows with this key prefix. The last returned row must have the prefix.
    pub fn skip_prefix(&mut self, prefix: &[u8]) {
        while self.slice.as_slice().first().is_some_and(|(key, _)| key.starts_with(prefix)) {
            self.slice.next();
        }

        if self.cursor.as_ref().is_some_and(|next| next.starts_with(prefix)) {
            let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
            self.cursor = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
        }
    }

    fn refill(&mut self, start: Vec<u8>) -> Result<(), Error> {
        let mut slice: Vec<Row> = Vec::new();
        let mut bytes = 0;
        let mut next_key = None;
        self.store.scan(&start, None, &mut |key, value| {
            if slice.len() == SLICE_ROWS || bytes > SLICE_BYTES {
                next_key = Some(key.to_vec());
                return false;
            }
            bytes += key.len() + value.len();
            slice.push((key.to_vec(), value.to_vec()));
            true
        })?;

        self.cursor = next_key;
        self.slice = slice.into_iter();
        Ok(())
    }
}

impl Iterator for StoreRows<'_> {
    type Item = Result<Row, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(row) = self.slice.next() {
                return Some(Ok(row));
            }
            let start = self.cursor.take()?;
            if let Err(error) = self.refill(start) {
                return Some(Err(error));
            }
        }
    }
}
