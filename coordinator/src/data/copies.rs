//! Tracks whether all files have enough copies, according to this coordinator's repair passes.
//!
//! No record says which coordinator holds a chunk. So after the set of coordinators that store
//! chunks changes, the copies are unknown until a new pass of repair has ended. Once a pass has
//! found all copies, that result holds until the next change, because a write is acknowledged only
//! with its copies. The result is therefore stored in a small file next to the chunks, and survives
//! a restart.

use lote_types::protocol::condition::Copies;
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
fn next(before: Copies, keepers: u64, found: RepairCounts, has_ended: bool) -> Copies {
    let before =
        if before.keepers == keepers { before } else { Copies { keepers, ..Copies::default() } };
    let RepairCounts { missing, lost, unclear } = found;
    match (missing + lost, has_ended) {
        (0, true) if unclear == 0 => Copies { keepers, are_whole: true, missing: 0, lost: 0 },
        (0, _) => before,
        (_, true) => Copies { keepers, are_whole: false, missing, lost },
        // The pass is still running and may find more.
        (_, false) => Copies {
            keepers,
            are_whole: false,
            missing: missing.max(before.missing),
            lost: lost.max(before.lost),
        },
    }
}

/// Combines the repair findings of all coordinators. `keepers` identifies the current set of
/// coordinators that store chunks.
pub fn together(known: impl IntoIterator<Item = Copies>, keepers: u64) -> Copies {
    let current = known.into_iter().filter(|known| known.keepers == keepers && keepers != 0);
    let all = current.fold(Copies { keepers, ..Copies::default() }, |all, one| Copies {
        keepers,
        are_whole: all.are_whole || one.are_whole,
        missing: all.missing.max(one.missing),
        lost: all.lost.max(one.lost),
    });
    Copies { are_whole: all.are_whole && all.missing + all.lost == 0, ..all }
}

/// Whether all chunks have enough copies, according to this coordinator's repair passes. Clones
/// share the status.
#[derive(Debug, Clone)]
pub struct CopiesStatus {
    copies: Arc<Mutex<Copies>>,
    /// The status file. After a repair pass has found all copies, the file holds a hash of the set
    /// of coordinators that stored chunks then.
    note: Arc<Path>,
}

impl CopiesStatus {
    /// Reads the stored status from the folder of the chunks.
    pub fn open(folder: &Path) -> CopiesStatus {
        let note: PathBuf = folder.join("whole");
        let noted = fs::read_to_string(&note).ok().and_then(|text| text.trim().parse().ok());
        let copies = noted.map_or_else(Copies::default, |keepers| Copies {
            keepers,
            are_whole: true,
            ..Copies::default()
        });
        CopiesStatus { copies: Arc::new(Mutex::new(copies)), note: note.into() }
    }

    pub fn get(&self) -> Copies {
        *self.copies.lock()
    }

    /// Records the findings of a pass so far.
    pub fn learn(&self, keepers: u64, found: RepairCounts, has_ended: bool) {
        let mut copies = self.copies.lock();
        let before = *copies;
        *copies = next(before, keepers, found, has_ended);
        if (before.keepers, before.are_whole) == (copies.keepers, copies.are_whole) {
            return;
        }

        let noted = if copies.are_whole {
            let new = self.note.with_extension("new");
            fs::write(&new, format!("{keepers}\n")).and_then(|()| fs::rename(new, &self.note))
        } else {
            fs::remove_file(&self.note).or_else(|error| match error.kind() {
                std::io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })
        };

        if let Err(error) = noted {
            tracing::info!(%error, "could not record whether all files have their copies; the next start checks again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Copies = Copies { keepers: 7, are_whole: true, missing: 0, lost: 0 };

    fn found(missing: u64, lost: u64, unclear: u64) -> RepairCounts {
        RepairCounts { missing, lost, unclear }
    }

    #[test]
    fn files_are_whole_when_a_pass_for_these_keepers_has_found_nothing_missing() {
        let some = Copies { are_whole: false, missing: 5, lost: 1, ..WHOLE };
        let unknown = Copies { keepers: 7, ..Copies::default() };
        let other = Copies { keepers: 6, ..WHOLE };
        for (before, found, has_ended, expected) in [
            (other, found(0, 0, 0), false, unknown),
            (other, found(0, 0, 0), true, WHOLE),
            (other, found(0, 0, 1), true, unknown),
            (other, found(2, 0, 0), false, Copies { missing: 2, ..unknown }),
            // An unresponsive coordinator leaves the status unchanged.
            (WHOLE, found(0, 0, 9), true, WHOLE),
            (some, found(0, 0, 9), true, some),
            (some, found(0, 0, 0), false, some),
            (some, found(3, 0, 0), false, some),
            (some, found(3, 0, 2), true, Copies { missing: 3, lost: 0, ..some }),
            (some, found(0, 0, 0), true, WHOLE),
            (WHOLE, found(1, 0, 0), false, Copies { missing: 1, ..unknown }),
        ] {
            assert_eq!(
                next(before, 7, found, has_ended),
                expected,
                "{before:?} {found:?} {has_ended}"
            );
        }
    }

    #[test]
    fn one_coordinator_that_knows_is_enough_and_one_that_misses_something_too() {
        let unknown = Copies { keepers: 7, ..Copies::default() };
        let some = Copies { missing: 5, ..unknown };
        let older = Copies { keepers: 6, missing: 9, ..Copies::default() };
        for (known, expected) in [
            (vec![], unknown),
            (vec![Copies { keepers: 6, ..WHOLE }, unknown], unknown),
            (vec![older, WHOLE, unknown], WHOLE),
            (vec![WHOLE, some], some),
        ] {
            assert_eq!(together(known.clone(), 7), expected, "{known:?}");
        }
    }

    #[test]
    fn a_restart_knows_what_was_whole() {
        let folder = tempfile::tempdir().unwrap();
        let open = || CopiesStatus::open(folder.path());
        assert_eq!(open().get(), Copies::default());
        open().learn(7, RepairCounts::default(), true);
        assert_eq!(open().get(), WHOLE);
        open().learn(7, found(1, 0, 0), false);
        assert_eq!(open().get(), Copies::default());
        open().learn(7, RepairCounts::default(), true);
        open().learn(8, RepairCounts::default(), false);
        assert_eq!(open().get(), Copies::default(), "others keep chunks now");
    }
}
