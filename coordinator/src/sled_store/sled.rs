//! [`RowStore`] on sled 0.34, with its own integrity checks (`docs/development/dependencies.md`).
//!
//! sled survives a killed process, but not power loss, and reacts to damage by panicking or by
//! silently losing rows. The rows can always be rebuilt from snapshot and log, so any sign of
//! damage becomes [`Error::Damaged`] and the caller moves the folder aside:
//!
//! * every call into sled runs under `catch_unwind`;
//! * each [page](super::row_page) of rows has a CRC-32C, checked on every read;
//! * one more value holds how many pages there are and the sum of their checksums, changed in the
//!   same batch as the pages, so that a page that vanished is noticed when the store is opened and
//!   walked.
//!
//! Layout of the one tree: `[0]` → the totals, `[1] ++ key of its first row` → a page.

use super::row_page::{self, CRC_SIZE, MalformedPage, RowPage};
use super::{Error, RowStore, RowWrite};
use crate::private_file;
use ::sled::IVec;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;
use std::{fmt, thread};

const TOTALS_KEY: &[u8] = &[0];
const PAGE_PREFIX: u8 = 1;
/// The number of pages that a scan reads from sled at a time.
const SCAN_PAGES: usize = 16;
/// The size of the totals record: version, page count, sum of checksums, and a CRC-32C of these
/// fields.
const TOTALS_SIZE: usize = 1 + 8 + 8 + CRC_SIZE;
const TOTALS_VERSION: u8 = 1;
/// A long scan makes one extra access to sled per this many bytes, to trigger cache eviction; see
/// [`SledStore::trigger_eviction`].
const BYTES_PER_ACCESS: usize = 2_048;

/// Maximum number of attempts to open a locked folder. sled's background threads keep a closed
/// folder locked until they finish.
const LOCK_ATTEMPTS_MAX: u32 = 150;
/// Pause between two attempts to open a locked folder.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The expected page count and sum of checksums.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct PageTotals {
    pages: u64,
    /// Wrapping sum of all checksums; their order does not matter.
    sum: u64,
}

impl PageTotals {
    fn add(&mut self, crc: u32) {
        self.pages = self.pages.wrapping_add(1);
        self.sum = self.sum.wrapping_add(u64::from(crc));
    }

    fn remove(&mut self, crc: u32) {
        self.pages = self.pages.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(u64::from(crc));
    }

    fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(TOTALS_SIZE);
        out.push(TOTALS_VERSION);
        out.extend_from_slice(&self.pages.to_le_bytes());
        out.extend_from_slice(&self.sum.to_le_bytes());
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<PageTotals> {
        let (body, crc) = bytes.split_last_chunk::<CRC_SIZE>()?;
        if bytes.len() != TOTALS_SIZE || crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return None;
        }

        let (version, body) = body.split_first()?;
        let (pages, sum) = body.split_first_chunk::<8>()?;
        let sum: [u8; 8] = sum.try_into().ok()?;
        (*version == TOTALS_VERSION).then_some(PageTotals {
            pages: u64::from_le_bytes(*pages),
            sum: u64::from_le_bytes(sum),
        })
    }
}

/// One sled folder, opened by one process.
pub struct SledStore {
    db: ::sled::Db,
    /// The current page count and sum of checksums. The lock also serializes writers.
    totals: Mutex<PageTotals>,
    /// Makes page lookups wait while a batch is applied, because a batch moves rows between pages.
    applying: RwLock<()>,
}

/// A page as stored in sled.
struct StoredPage {
    key: IVec,
    bytes: IVec,
}

impl StoredPage {
    fn from_pair((key, bytes): (IVec, IVec)) -> StoredPage {
        StoredPage { key, bytes }
    }

    fn open(&self) -> Result<RowPage<'_>, Error> {
        let is_page = self.key.first() == Some(&PAGE_PREFIX);
        RowPage::open(&self.key, &self.bytes)
            .filter(|_| is_page)
            .ok_or_else(|| self.damaged("has an invalid checksum"))
    }

    /// Calls `each` for the page's rows, like [`RowPage::walk`].
    fn walk(&self, each: impl FnMut(&[u8], &[u8]) -> bool) -> Result<bool, Error> {
        self.open()?.walk(each).map_err(|MalformedPage| self.damaged("is malformed"))
    }

    fn damaged(&self, problem: &str) -> Error {
        let hex = hex::encode(&self.key[..self.key.len().min(24)]);
        Error::Damaged(format!("database page {hex} {problem}"))
    }
}

impl fmt::Debug for SledStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledStore").field("totals", &self.totals.lock()).finish_non_exhaustive()
    }
}

impl SledStore {
    /// Opens or creates the folder and verifies every page. Any corruption gives `Damaged`.
    pub fn open(folder: &Path, cache_bytes: u64) -> Result<SledStore, Error> {
        let config = ::sled::Config::new()
            .path(folder)
            .cache_capacity(cache_bytes)
            .flush_every_ms(None)
            .mode(::sled::Mode::HighThroughput);
        let db = call_sled(|| open_when_unlocked(&config))?;
        // This is the one file that sled keeps open.
        private_file::restrict(&folder.join("db"));

        let store = SledStore { db, totals: Mutex::default(), applying: RwLock::default() };
        let found = store.verify()?;
        *store.totals.lock() = found;
        Ok(store)
    }

    /// Verifies each page's checksum, and compares the pages with the stored totals.
    fn verify(&self) -> Result<PageTotals, Error> {
        let mut found = PageTotals::default();
        let mut expected = PageTotals::default();
        let mut values = call_sled(|| Ok(self.db.iter()))?;
        while let Some(stored) = call_sled(|| values.next().transpose())?.map(StoredPage::from_pair)
        {
            if stored.key == TOTALS_KEY {
                let unreadable = || {
                    Error::Damaged(
                        "the database's page count and checksum are unreadable".to_owned(),
                    )
                };
                expected = PageTotals::decode(&stored.bytes).ok_or_else(unreadable)?;
            } else {
                found.add(stored.open()?.crc);
                self.trigger_eviction(&stored)?;
            }
        }

        if found != expected {
            return Err(Error::Damaged(format!(
                "the database has {} pages with checksum {:x}, but should have {} pages with \
                 checksum {:x}",
                found.pages, found.sum, expected.pages, expected.sum
            )));
        }
        Ok(found)
    }

    /// Triggers eviction, so that sled's cache stays near its limit during a long scan. sled evicts
    /// from each of its 256 cache shards only after 64 accesses. A scan makes about one access per
    /// tree node, which would leave hundreds of megabytes in memory.
    fn trigger_eviction(&self, stored: &StoredPage) -> Result<(), Error> {
        for _ in 0..stored.bytes.len().div_ceil(BYTES_PER_ACCESS) {
            call_sled(|| self.db.contains_key(&stored.key))?;
        }
        Ok(())
    }

    /// Returns the page that would hold `key`: the last page that begins at or before it.
    fn find_page(&self, key: &[u8]) -> Result<Option<StoredPage>, Error> {
        let found = call_sled(|| self.db.range(..=sled_key(key)).next_back().transpose())?;
        Ok(found.map(StoredPage::from_pair).filter(|stored| stored.key != TOTALS_KEY))
    }

    /// Returns up to `limit` pages that begin after `key`.
    fn pages_after(&self, key: &[u8], limit: usize) -> Result<Vec<StoredPage>, Error> {
        let later = (Bound::Excluded(sled_key(key)), Bound::Unbounded);
        call_sled(|| {
            self.db.range(later).take(limit).map(|found| found.map(StoredPage::from_pair)).collect()
        })
    }

    /// Applies changes that all belong to one page, and adds the resulting pages to `batch`.
    fn rewrite(
        old: Option<&StoredPage>,
        changes: &[(&[u8], Option<&[u8]>)],
        batch: &mut ::sled::Batch,
        totals: &mut PageTotals,
    ) -> Result<(), Error> {
        let page = old.map(StoredPage::open).transpose()?;
        let rows = row_page::merge(page.as_ref(), changes).map_err(|MalformedPage| {
            Error::Damaged("a database page is malformed and cannot be updated".to_owned())
        })?;

        let mut outdated = old;
        for rows in row_page::split_into_pages(&rows) {
            let key = sled_key(&rows[0].0);
            let (crc, bytes) = row_page::encode(&key, rows);
            totals.add(crc);
            if outdated.take_if(|old| old.key == key).is_none_or(|old| old.bytes != bytes) {
                batch.insert(key, bytes);
            }
        }

        if let Some(old) = outdated {
            batch.remove(old.key.clone());
        }
        page.into_iter().for_each(|page| totals.remove(page.crc));
        Ok(())
    }
}

impl RowStore for SledStore {
    fn get(&self, target_key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let stored = {
            let _no_batch = self.applying.read();
            self.find_page(target_key)?
        };
        let Some(stored) = stored else { return Ok(None) };

        let mut found = None;
        stored.walk(|key, value| {
            found = (key == target_key).then(|| value.to_vec());
            key < target_key
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let mut start = start.to_vec();
        loop {
            let (first, mut following) = {
                let _no_batch = self.applying.read();
                (self.find_page(&start)?, self.pages_after(&start, SCAN_PAGES)?)
            };
            let next = if following.len() == SCAN_PAGES { following.pop() } else { None };

            let mut visit = |key: &[u8], value: &[u8]| {
                key < start.as_slice() || (end.is_none_or(|end| key < end) && each(key, value))
            };
            for stored in first.iter().chain(&following) {
                if !stored.walk(&mut visit)? {
                    return Ok(());
                }
            }

            let Some(next) = next else { return Ok(()) };
            following.iter().try_for_each(|stored| self.trigger_eviction(stored))?;
            start = next.key[1..].to_vec();
        }
    }

    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        // Sort the writes by key, and keep only the last write of each key.
        let changes: BTreeMap<&[u8], Option<&[u8]>> =
            batch.iter().map(|(key, value)| (key.as_slice(), value.as_deref())).collect();
        let changes: Vec<_> = changes.into_iter().collect();

        let mut totals = self.totals.lock();
        let mut new_totals = *totals;
        let mut pages = ::sled::Batch::default();
        let mut rest = changes.as_slice();
        while let Some((first, _)) = rest.first() {
            let next = self.pages_after(first, 1)?.pop();
            let is_before_next = |key: &[u8]| next.as_ref().is_none_or(|next| key < &next.key[1..]);
            let (page_changes, later) =
                rest.split_at(rest.partition_point(|(key, _)| is_before_next(key)).max(1));
            SledStore::rewrite(
                self.find_page(first)?.as_ref(),
                page_changes,
                &mut pages,
                &mut new_totals,
            )?;
            rest = later;
        }

        pages.insert(TOTALS_KEY, new_totals.encode());
        let _no_reader = self.applying.write();
        call_sled(|| self.db.apply_batch(pages))?;
        *totals = new_totals;
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        call_sled(|| self.db.flush())?;
        Ok(())
    }
}

/// Opens the folder, waiting a while for the previous instance to release its lock.
pub(super) fn open_when_unlocked(config: &::sled::Config) -> Result<::sled::Db, ::sled::Error> {
    for _ in 1..LOCK_ATTEMPTS_MAX {
        match config.open() {
            Err(::sled::Error::Io(error)) if is_locked(&error) => thread::sleep(LOCK_RETRY_DELAY),
            other => return other,
        }
    }
    config.open()
}

/// Whether the error means that the folder is locked. Checks the message, because sled reports the
/// OS error only as text.
fn is_locked(error: &std::io::Error) -> bool {
    error.to_string().starts_with("could not acquire lock")
}

fn sled_key(key: &[u8]) -> Vec<u8> {
    [&[PAGE_PREFIX], key].concat()
}

/// Calls into sled, and reports its panics and corruption errors as damage.
fn call_sled<T>(call: impl FnOnce() -> Result<T, ::sled::Error>) -> Result<T, Error> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(::sled::Error::Io(error))) if is_damage(&error) => {
            Err(Error::Damaged(error.to_string()))
        }
        Ok(Err(::sled::Error::Io(error))) if is_full(&error) => Err(Error::Full(error.to_string())),
        Ok(Err(::sled::Error::Io(error))) => Err(Error::Io(error.to_string())),
        Ok(Err(error)) => Err(Error::Damaged(error.to_string())),
        Err(panic) => Err(Error::Damaged(format!(
            "internal error (panic) in the sled database library: {}",
            panic_text(&*panic)
        ))),
    }
}

fn is_damage(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::InvalidData | std::io::ErrorKind::UnexpectedEof)
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no error message")
}
