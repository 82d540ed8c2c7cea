//! Pages: neighbouring rows that sled stores as one value, under the key of the first row.
//!
//! sled's time and memory grow with the number of its values, and a task that ran has three or four
//! small rows. In a page, each row is stored as its difference from the one before.
//!
//! ```text
//! one row        crc32c ++ value                      (versions up to 9 wrote only these)
//! several rows   !crc32c ++ (key, value) ++ (key, value) …
//! ```
//! The checksum covers sled's key and everything behind the checksum.

use super::Row;
use lote_core::state::collections::delta_encoding::{TextBuffer, put_text, take_text};
use lote_core::state::persistence::keys::HEAD_BYTES;

pub const CRC_SIZE: usize = 4;
/// Maximum bytes of keys and values in a page of several rows. A read unpacks half of a page on
/// average, and a write the whole page.
const PAGE_BYTES_MAX: usize = 8 * 1024;
/// Smaller rows count as this size, to limit the number of rows per page.
const ROW_BYTES_MIN: usize = 64;

/// A stored page whose checksum is right.
pub struct RowPage<'a> {
    pub crc: u32,
    first_key: &'a [u8],
    body: &'a [u8],
    is_packed: bool,
}

/// The checksum is right, but the rows cannot be read.
#[derive(Debug)]
pub struct MalformedPage;

impl<'a> RowPage<'a> {
    /// Verifies a stored page; `None` if its checksum is wrong. `sled_key` is one byte followed by
    /// the key of the first row.
    pub fn open(sled_key: &'a [u8], stored: &'a [u8]) -> Option<RowPage<'a>> {
        let (crc, body) = stored.split_first_chunk::<CRC_SIZE>()?;
        let crc = u32::from_le_bytes(*crc);
        let expected = checksum(sled_key, body);
        let first_key = sled_key.get(1..)?;
        let is_packed = crc == !expected;
        (is_packed || crc == expected).then_some(RowPage { crc, first_key, body, is_packed })
    }

    /// Calls `each` for the rows in order until it returns false. Returns whether the walk reached
    /// the end.
    pub fn walk(&self, mut each: impl FnMut(&[u8], &[u8]) -> bool) -> Result<bool, MalformedPage> {
        if !self.is_packed {
            return Ok(each(self.first_key, self.body));
        }

        let mut rest = self.body;
        let mut key = TextBuffer::new();
        let mut value = TextBuffer::new();
        while !rest.is_empty() {
            take_text(&mut rest, &mut key)
                .and_then(|()| take_text(&mut rest, &mut value))
                .ok_or(MalformedPage)?;
            if !each(&key, &value) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn checksum(sled_key: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(sled_key), body)
}

/// Encodes the rows that [`split_into_pages`] has put on one page. Returns the checksum and the
/// bytes to store.
pub fn encode(sled_key: &[u8], rows: &[Row]) -> (u32, Vec<u8>) {
    let mut stored = vec![0; CRC_SIZE];
    if let [(_, value)] = rows {
        stored.extend_from_slice(value);
    } else {
        let mut previous: (&[u8], &[u8]) = (&[], &[]);
        for (key, value) in rows {
            put_text(&mut stored, previous.0, key);
            put_text(&mut stored, previous.1, value);
            previous = (key, value);
        }
    }

    let crc = checksum(sled_key, &stored[CRC_SIZE..]);
    let crc = if rows.len() == 1 { crc } else { !crc };
    stored[..CRC_SIZE].copy_from_slice(&crc.to_le_bytes());
    (crc, stored)
}

/// Divides ordered rows into pages. Each table begins a new page, so that a row which changes often
/// rewrites no other table.
pub fn split_into_pages(rows: &[Row]) -> impl Iterator<Item = &[Row]> {
    rows.chunk_by(|(previous, _), (next, _)| previous.get(..HEAD_BYTES) == next.get(..HEAD_BYTES))
        .flat_map(split_evenly)
}

/// Splits rows into pages of equal size, so that each page has room to grow. A full page would
/// split again at the next insert.
fn split_evenly(mut rows: &[Row]) -> impl Iterator<Item = &[Row]> {
    let size = |(key, value): &Row| (key.len() + value.len()).max(ROW_BYTES_MIN);
    let total: usize = rows.iter().map(size).sum();
    let target_bytes = total.div_ceil(total.div_ceil(PAGE_BYTES_MAX).max(1));

    std::iter::from_fn(move || {
        let mut bytes = size(rows.first()?);
        let fits = |row: &&Row| {
            let is_below_target = bytes < target_bytes;
            bytes += size(row);
            is_below_target && bytes <= PAGE_BYTES_MAX
        };
        let (page, rest) = rows.split_at(1 + rows[1..].iter().take_while(fits).count());
        rows = rest;
        Some(page)
    })
}

/// Applies `changes`, which must be sorted by key, to a page. Returns the resulting rows in key
/// order.
pub fn merge(
    page: Option<&RowPage>,
    changes: &[(&[u8], Option<&[u8]>)],
) -> Result<Vec<Row>, MalformedPage> {
    let put =
        |(key, value): &(&[u8], Option<&[u8]>)| value.map(|value| (key.to_vec(), value.to_vec()));

    let mut rows = Vec::new();
    let mut changes = changes.iter().peekable();
    if let Some(page) = page {
        page.walk(|key, value| {
            while let Some(change) = changes.next_if(|(changed, _)| *changed < key) {
                rows.extend(put(change));
            }
            rows.extend(put(changes
                .next_if(|(changed, _)| *changed == key)
                .unwrap_or(&(key, Some(value)))));
            true
        })?;
    }

    rows.extend(changes.filter_map(put));
    Ok(rows)
}
