//! Tracks whether all files have enough copies, according to this coordinator's repair passes.
//!
//! No record says which coordinator holds a chunk. So after the set of coordinators that store
//! chunks changes, the copies are unknown until a new pass of repair has ended. Once a pass has
//! found all copies, that result holds until the next change, because a write is acknowledged only
//! with its copies. The result is therefore stored in a small file next to the chunks, and survives
//! a restart.

use lote_types::protocol::coordinator_health::CopiesHealth;
use parking_lot::Mutex;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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

/// Updates the status with the findings of a running or ended pass.
fn updated_status(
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
        (0, _) => before,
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

/// Combines the repair findings of all coordinators. `holders_hash` identifies the current set of
/// coordinators that store chunks.
pub fn combine(reports: impl IntoIterator<Item = CopiesHealth>, holders_hash: u64) -> CopiesHealth {
    let current =
        reports.into_iter().filter(|reports| reports.keepers == holders_hash && holders_hash != 0);
    let all = current.fold(
        CopiesHealth { keepers: holders_hash, ..CopiesHealth::default() },
        |all, report| CopiesHealth {
            keepers: holders_hash,
            are_whole: all.are_whole || report.are_whole,
            missing: all.missing.max(report.missing),
            lost: all.lost.max(report.lost),
        },
    );
    CopiesHealth { are_whole: all.are_whole && all.missing + all.lost == 0, ..all }
}

/// Whether all chunks have enough copies, according to this coordinator's repair passes. Clones
/// share the status.
#[derive(Debug, Clone)]
pub struct CopiesStatus {
    copies: Arc<Mutex<CopiesHealth>>,
    /// The status file. After a repair pass has found all copies, the file holds a hash of the set
    /// of coordinators that stored chunks then.
    status_file: Arc<Path>,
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
        CopiesStatus { copies: Arc::new(Mutex::new(copies)), status_file: status_file.into() }
    }

    pub fn get(&self) -> CopiesHealth {
        *self.copies.lock()
    }

    /// Records the findings of a pass so far. Blocks, and must not be called concurrently.
    pub fn record(&self, holders_hash: u64, counts: RepairCounts, has_ended: bool) {
        // Health reports take the lock, so it is not held while the disk may hang.
        let before = self.get();
        let copies = updated_status(before, holders_hash, counts, has_ended);
        *self.copies.lock() = copies;
        if (before.keepers, before.are_whole) == (copies.keepers, copies.are_whole) {
            return;
        }

        let result = if copies.are_whole {
            let temporary = self.status_file.with_extension("new");
            fs::write(&temporary, format!("{holders_hash}\n"))
                .and_then(|()| fs::rename(temporary, &self.status_file))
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
            // An unresponsive coordinator leaves the status unchanged.
            (WHOLE, found(0, 0, 9), true, WHOLE),
            (some, found(0, 0, 9), true, some),
            (some, found(0, 0, 0), false, some),
            (some, found(3, 0, 0), false, some),
            (some, found(3, 0, 2), true, CopiesHealth { missing: 3, lost: 0, ..some }),
            (some, found(0, 0, 0), true, WHOLE),
            (WHOLE, found(1, 0, 0), false, CopiesHealth { missing: 1, ..unknown }),
        ] {
            assert_eq!(
                updated_status(before, 7, counts, has_ended),
                expected,
                "{before:?} {counts:?} {has_ended}"
            );
        }
    }

    #[test]
    fn one_coordinator_that_knows_is_enough_and_one_that_misses_something_too() {
        let unknown = CopiesHealth { keepers: 7, ..CopiesHealth::default() };
        let some = CopiesHealth { missing: 5, ..unknown };
        let older = CopiesHealth { keepers: 6, missing: 9, ..CopiesHealth::default() };
        for (known, expected) in [
            (vec![], unknown),
            (vec![CopiesHealth { keepers: 6, ..WHOLE }, unknown], unknown),
            (vec![older, WHOLE, unknown], WHOLE),
            (vec![WHOLE, some], some),
        ] {
            assert_eq!(combine(known.clone(), 7), expected, "{known:?}");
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
