//! Keeps a folder's [`DeliveryLedger`] in `~/.local/state/lote/delivered/`, where the worker's
//! process and the user's commands share it.
//!
//! The file is a log of changed records, and is rewritten when most of it is outdated. It is not
//! synced: a lost record makes a task's file count as the user's own, so both versions are kept.

use super::draft::is_unchanged;
use crate::snapshots::delivery_ledger::{DeliveryLedger, DeliveryRecord};
use lote_types::protocol::codec;
use std::fs::{DirBuilder, File, Metadata};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

const LEDGERS_FOLDER: &str = ".local/state/lote/delivered";
const VERSION: u8 = 1;
/// A frame that ends with [`DeliveryRecord::round_modified_ns`]. Version 13 cuts the file off
/// at such a frame, so only the records of rounds use it.
const TIMED_VERSION: u8 = 2;
const FRAME_MAX: u32 = 32 * 1024;
/// A rewrite keeps this many records, the newest ones.
const RECORDS_MAX: usize = 500_000;
const FRAMES_MAX: usize = 4 * RECORDS_MAX;
/// A shorter file is not worth a rewrite.
const REWRITE_FRAMES_MIN: usize = 1_000;

/// The ledger that was used last. It is read again only if another process has changed its file.
#[derive(Debug, Default)]
pub struct LedgerCache {
    ledger: DeliveryLedger,
    frames: usize,
    last_metadata: Option<Metadata>,
}

pub struct LockedLedger<'a> {
    cache: &'a mut LedgerCache,
    /// `None` if the file cannot be used.
    file: Option<File>,
}

impl LedgerCache {
    /// Waits for the lock. Without a usable file the ledger is empty for each result.
    pub(super) fn lock(&mut self, home: Option<&Path>, folder: &Path) -> LockedLedger<'_> {
        let file = home.and_then(|home| self.open(home, folder).ok());
        if file.is_none() {
            *self = LedgerCache::default();
        }
        LockedLedger { cache: self, file }
    }

    fn open(&mut self, home: &Path, folder: &Path) -> io::Result<File> {
        let directory = home.join(LEDGERS_FOLDER);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;

        let name = blake3::hash(folder.canonicalize()?.as_os_str().as_bytes()).to_hex();
        let file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(directory.join(name.as_str()))?;
        file.lock()?;

        let current = file.metadata()?;
        if !self.last_metadata.as_ref().is_some_and(|last| is_unchanged(&current, last)) {
            self.load(&file)?;
        }
        Ok(file)
    }

    fn load(&mut self, file: &File) -> io::Result<()> {
        *self = LedgerCache::default();
        let mut reader = BufReader::new(file);
        let mut valid_bytes = 0;
        while self.frames < FRAMES_MAX
            && let Some((length, path, record)) = read_frame(&mut reader)
        {
            self.ledger.set(&path, record);
            self.frames += 1;
            valid_bytes += length as u64;
        }
        self.ledger.take_changed();

        // A crash may have left half a frame, which would hide all later frames.
        file.set_len(valid_bytes)?;
        self.last_metadata = Some(file.metadata()?);
        Ok(())
    }

    fn save(&mut self, mut file: &File) -> io::Result<()> {
        let mut changed = self.ledger.take_changed();
        let live_records = self.ledger.records().len().min(RECORDS_MAX);
        if self.frames + changed.len() > REWRITE_FRAMES_MIN + 2 * live_records {
            self.keep_newest();
            changed = self.ledger.take_changed();
            file.set_len(0)?;
            self.frames = 0;
        }

        let mut bytes = Vec::new();
        for path in &changed {
            let record = self.ledger.get(path);
            let encoded = match record.and_then(|record| record.round_modified_ns) {
                Some(time) => {
                    codec::encode_frame(&mut bytes, TIMED_VERSION, &(path, record, time), FRAME_MAX)
                }
                None => codec::encode_frame(&mut bytes, VERSION, &(path, record), FRAME_MAX),
            };
            encoded.map_err(io::Error::other)?;
        }

        file.write_all(&bytes)?;
        self.frames += changed.len();
        self.last_metadata = Some(file.metadata()?);
        Ok(())
    }

    fn keep_newest(&mut self) {
        let old = std::mem::take(&mut self.ledger);
        let mut records: Vec<_> = old.records().collect();
        records.sort_by_key(|(_, record)| record.delivered);
        for (path, record) in records.into_iter().rev().take(RECORDS_MAX) {
            self.ledger.set(path, Some(record.clone()));
        }
    }
}

fn read_frame(reader: &mut impl Read) -> Option<(usize, Vec<u8>, Option<DeliveryRecord>)> {
    let mut prefix = [0; codec::FRAME_PREFIX_BYTES];
    reader.read_exact(&mut prefix).ok()?;
    let mut body = vec![0; codec::frame_length(prefix, FRAME_MAX).ok()??];
    reader.read_exact(&mut body).ok()?;

    let (path, record) = match codec::decode(TIMED_VERSION, &body, FRAME_MAX.into()) {
        Ok((path, Some(record), time)) => {
            (path, Some(DeliveryRecord { round_modified_ns: Some(time), ..record }))
        }
        _ => codec::decode(VERSION, &body, FRAME_MAX.into()).ok()?,
    };
    Some((prefix.len() + body.len(), path, record))
}

impl LockedLedger<'_> {
    pub fn ledger(&mut self) -> &mut DeliveryLedger {
        self.cache.ledger.is_incomplete = !self.is_stored();
        &mut self.cache.ledger
    }

    pub fn is_stored(&self) -> bool {
        self.file.is_some()
    }

    pub fn save(&mut self) {
        self.file.take_if(|file| self.cache.save(file).is_err());
        if self.file.is_none() {
            *self.cache = LedgerCache::default();
        }
    }
}
