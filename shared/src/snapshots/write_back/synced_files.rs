//! Finds the files of a folder that came from rounds of `--sync`, for a dependent job's snapshot.

use super::LedgerCache;
use super::folder_descriptor::RootFolder;
use crate::snapshots::delivery_ledger::DeliveryLedger;
use crate::snapshots::index::{TreeIndex, modified_ns};
use crate::snapshots::open_writers::WriterDetector;
use lote_types::model::{JobKey, Timestamp};
use lote_types::spec::folder_snapshot::RoundEntries;
use std::io;
use std::path::Path;

#[derive(Debug, Default)]
pub struct SyncedFiles {
    pub(crate) ledger: DeliveryLedger,
    /// The paths that the user has changed or deleted since a round wrote them.
    pub changed: Vec<Vec<u8>>,
}

impl SyncedFiles {
    /// Reads the records of these jobs. The ledger's lock keeps a round from looking like an edit.
    pub fn read(home: &Path, folder: &Path, jobs: &[(JobKey, Timestamp)]) -> io::Result<Self> {
        let root = RootFolder::open(folder, None)?;
        let writers = WriterDetector::default();
        let mut cache = LedgerCache::default();
        let mut locked = cache.lock(Some(home), folder);

        let mut synced = SyncedFiles::default();
        for (path, record) in locked.ledger().records() {
            let is_synced = record.is_of_round || record.round_modified_ns.is_some();
            if !is_synced || !jobs.contains(&(record.author.job, record.author.submitted)) {
                continue;
            }
            synced.ledger.set(path, Some(record.clone()));

            let time = root.quick_metadata(path).map(|metadata| modified_ns(&metadata));
            if !time.is_ok_and(|time| Some(time) == record.round_modified_ns) {
                let (found, _) = root.inspect(path, &writers)?;
                if !found.present().is_some_and(|present| record.describes(present)) {
                    synced.changed.push(path.clone());
                }
            }
        }
        Ok(synced)
    }

    /// The entries of a snapshot that are as a round created them. The other records must not be
    /// sent, because a file that `.loteignore` keeps out would look deleted.
    pub fn entries_in(&self, snapshot: &TreeIndex) -> Vec<RoundEntries> {
        let mut ranges: Vec<RoundEntries> = Vec::new();
        for (number, entry) in snapshot.entries.iter().enumerate() {
            let author = match self.ledger.get(&entry.path) {
                Some(record) if record.is_of_round && record.has_content_of(entry) => {
                    record.author.clone()
                }
                _ => continue,
            };

            match ranges.last_mut().filter(|last| last.author == author) {
                Some(last) if last.entries.end == number => last.entries.end += 1,
                _ => ranges.push(RoundEntries { author, entries: number..number + 1 }),
            }
        }
        ranges
    }
}
