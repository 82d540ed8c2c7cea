//! Keeps what this coordinator knows about the copies of files: its census, the epoch of its store,
//! and the report that it gives to the other coordinators.
//!
//! When a pass has found all copies, a small file next to the chunks says so. That file is no
//! evidence, because it survives the loss of chunks. It only keeps an ordinary restart from raising
//! an alarm until the next count has ended.

use super::census::{Census, RecentDamage, StoreEpoch};
use crate::clock;
use lote_shared::atomic_file;
use lote_shared::chunks::ChunkStore;
use lote_types::protocol::coordinator_health::CopiesHealth;
use parking_lot::{Mutex, MutexGuard};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// The findings of the current repair pass so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairCounts {
    /// The number of chunks with too few copies.
    pub missing: u64,
    /// The number of chunks with no copy.
    pub lost: u64,
    /// The number of chunks that have enough copies only if an unresponsive coordinator holds a
    /// copy.
    pub unclear: u64,
}

/// Updates the report with the findings of a running or ended pass.
pub fn updated_report(
    before: CopiesHealth,
    holders_hash: u64,
    counts: RepairCounts,
    has_ended: bool,
) -> CopiesHealth {
    let before = if before.keepers == holders_hash {
        before
    } else {
        CopiesHealth { keepers: holders_hash, ..CopiesHealth::default() }
    };
    let RepairCounts { missing, lost, unclear } = counts;
    match (missing + lost, has_ended) {
        (0, true) if unclear == 0 => {
            CopiesHealth { keepers: holders_hash, are_whole: true, missing: 0, lost: 0 }
        }
        (0, true) => CopiesHealth { missing: 0, lost: 0, ..before },
        (0, false) => before,
        (_, true) => CopiesHealth { keepers: holders_hash, are_whole: false, missing, lost },
        // The pass is still running and may find more.
        (_, false) => CopiesHealth {
            keepers: holders_hash,
            are_whole: false,
            missing: missing.max(before.missing),
            lost: lost.max(before.lost),
        },
    }
}

/// This coordinator's knowledge about the copies of files. Clones share it.
#[derive(Debug, Clone)]
pub struct CopiesStatus {
    copies: Arc<Mutex<CopiesHealth>>,
    evidence: Arc<OwnEvidence>,
    /// The status file. After a repair pass has found all copies, the file holds a hash of the set
    /// of coordinators that stored chunks then.
    status_file: Arc<Path>,
}

#[derive(Debug)]
struct OwnEvidence {
    /// A random number that tells this process from earlier ones.
    process: u64,
    census: Mutex<Census>,
    /// Empty while the coordinator starts.
    store: OnceLock<ChunkStore>,
    damage: Mutex<RecentDamage>,
    ticket_issued: Notify,
}

impl CopiesStatus {
    /// Reads the stored status from the folder of the chunks.
    pub fn open(folder: &Path) -> CopiesStatus {
        let status_file: PathBuf = folder.join("whole");
        let stored_hash =
            fs::read_to_string(&status_file).ok().and_then(|text| text.trim().parse().ok());
        let copies = stored_hash.map_or_else(CopiesHealth::default, |holders_hash| CopiesHealth {
            keepers: holders_hash,
            are_whole: true,
            ..CopiesHealth::default()
        });

        let process = rand::random();
        let evidence = OwnEvidence {
            process,
            census: Mutex::new(Census::new(process)),
            store: OnceLock::new(),
            damage: Mutex::default(),
            ticket_issued: Notify::new(),
        };
        CopiesStatus {
            copies: Arc::new(Mutex::new(copies)),
            evidence: Arc::new(evidence),
            status_file: status_file.into(),
        }
    }

    /// The report for the other coordinators.
    pub fn get(&self) -> CopiesHealth {
        *self.copies.lock()
    }

    pub(crate) fn census(&self) -> MutexGuard<'_, Census> {
        self.evidence.census.lock()
    }

    /// Lets repair begin the count that a ticket names without delay.
    pub(crate) fn ticket_issued(&self) -> &Notify {
        &self.evidence.ticket_issued
    }

    pub(super) fn watch_store(&self, store: &ChunkStore) {
        self.evidence.store.get_or_init(|| store.local());
    }

    /// `None` while this coordinator's chunks cannot be read.
    pub(crate) fn own_epoch(&self) -> Option<StoreEpoch> {
        let store = self.evidence.store.get()?;
        let faults = store.chunk_faults() + store.disk_outages();
        store.check_readable().ok()?;
        Some(StoreEpoch { process: self.evidence.process, faults })
    }

    /// How many chunks this process has found damaged or unreadable within the last day. A fault
    /// is dated by the first call after it.
    pub(crate) fn recent_damage(&self) -> u64 {
        let total = self.evidence.store.get().map_or(0, ChunkStore::chunk_faults);
        self.evidence.damage.lock().update(total, clock::wall().0)
    }

    /// Records the findings of a pass so far. Blocks, and must not be called concurrently.
    pub fn record(&self, holders_hash: u64, counts: RepairCounts, has_ended: bool) {
        // Health reports take the lock, so it is not held while the disk may hang.
        let before = self.get();
        let copies = updated_report(before, holders_hash, counts, has_ended);
        *self.copies.lock() = copies;
        if (before.keepers, before.are_whole) == (copies.keepers, copies.are_whole) {
            return;
        }

        let result = if copies.are_whole {
            let text = format!("{holders_hash}\n");
            atomic_file::replace(&self.status_file, text.as_bytes(), atomic_file::OWNER_ONLY)
        } else {
            fs::remove_file(&self.status_file).or_else(|error| match error.kind() {
                std::io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })
        };

        if let Err(error) = result {
            tracing::info!(
                %error,
                "could not record whether all stored files are fully replicated; this will be \
                 checked again when the coordinator next starts"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: CopiesHealth = CopiesHealth { keepers: 7, are_whole: true, missing: 0, lost: 0 };

    fn found(missing: u64, lost: u64, unclear: u64) -> RepairCounts {
        RepairCounts { missing, lost, unclear }
    }

    #[test]
    fn files_are_whole_when_a_pass_for_these_keepers_has_found_nothing_missing() {
        let some = CopiesHealth { are_whole: false, missing: 5, lost: 1, ..WHOLE };
        let unknown = CopiesHealth { keepers: 7, ..CopiesHealth::default() };
        let other = CopiesHealth { keepers: 6, ..WHOLE };
        for (before, counts, has_ended, expected) in [
            (other, found(0, 0, 0), false, unknown),
            (other, found(0, 0, 0), true, WHOLE),
            (other, found(0, 0, 1), true, unknown),
            (other, found(2, 0, 0), false, CopiesHealth { missing: 2, ..unknown }),
            // An unresponsive coordinator neither makes the files whole, nor takes that back.
            (WHOLE, found(0, 0, 9), true, WHOLE),
            (some, found(0, 0, 9), true, unknown),
            (some, found(0, 0, 0), false, some),
            (some, found(3, 0, 0), false, some),
            (some, found(3, 0, 2), true, CopiesHealth { missing: 3, lost: 0, ..some }),
            (some, found(0, 0, 0), true, WHOLE),
            (WHOLE, found(1, 0, 0), false, CopiesHealth { missing: 1, ..unknown }),
        ] {
            assert_eq!(
                updated_report(before, 7, counts, has_ended),
                expected,
                "{before:?} {counts:?} {has_ended}"
            );
        }
    }

    #[test]
    fn a_restart_knows_what_was_whole() {
        let folder = tempfile::tempdir().unwrap();
        let open = || CopiesStatus::open(folder.path());
        assert_eq!(open().get(), CopiesHealth::default());
        open().record(7, RepairCounts::default(), true);
        assert_eq!(open().get(), WHOLE);
        open().record(7, found(1, 0, 0), false);
        assert_eq!(open().get(), CopiesHealth::default());
        open().record(7, RepairCounts::default(), true);
        open().record(8, RepairCounts::default(), false);
        assert_eq!(open().get(), CopiesHealth::default(), "others keep chunks now");
    }
}
