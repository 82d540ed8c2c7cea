//! Calculates how much the coordinators' disks can still hold, and when to warn. Pure.

use lote_api::file_storage::storage_room::{fitting_bytes, largest_first};
use lote_types::format::size;
use lote_types::protocol::storage::StorageSpace;

/// The share of the capacity from which on the status warns.
const WARNING_PERCENT: u128 = 80;

/// The space of all coordinators that keep chunks.
#[derive(Debug)]
pub(crate) struct StorageCapacity {
    disks: Vec<StorageSpace>,
    copies: usize,
}

impl StorageCapacity {
    pub fn new(disks: Vec<StorageSpace>, copies_wanted: u8) -> StorageCapacity {
        let copies = usize::from(copies_wanted).min(disks.len()).max(1);
        StorageCapacity { disks, copies }
    }

    /// How many more bytes of files fit, with all their copies.
    pub fn room_bytes(&self) -> u64 {
        fitting_bytes(&largest_first(self.disks.iter().map(|disk| disk.spare_bytes)), self.copies)
    }

    pub fn warnings(&self) -> Vec<String> {
        let all_copies = self.disks.iter().map(|disk| disk.stored_bytes).sum::<u64>();
        let stored_bytes = all_copies / self.copies as u64;
        let room_bytes = self.room_bytes();
        let mut warnings = Vec::new();

        let capacity_bytes = u128::from(stored_bytes) + u128::from(room_bytes);
        let percent = u128::from(stored_bytes) * 100 / capacity_bytes.max(1);
        if percent >= WARNING_PERCENT {
            warnings.push(format!(
                "the cluster's storage is {percent} % full, and has room for {} more; delete \
                 files, or enlarge the coordinators' disks (`lote docs cluster`). If backups share \
                 those disks, keep one backup timer, and set its BACKUP_FOLDER to another disk",
                size(room_bytes)
            ));
        }

        // The loss of the largest disk is the worst.
        let sizes = self.disks.iter().map(|disk| disk.stored_bytes + disk.spare_bytes);
        if self.disks.len() > self.copies
            && fitting_bytes(&largest_first(sizes)[1..], self.copies) < stored_bytes
        {
            warnings.push(
                "if a coordinator is lost, the others may have no room to restore the copies of \
                 its files, and may refuse uploads until it is replaced"
                    .to_owned(),
            );
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each disk is a pair of its stored and its spare bytes.
    fn capacity(disks: &[(u64, u64)], copies: u8) -> StorageCapacity {
        let space = |&(stored_bytes, spare_bytes): &(u64, u64)| StorageSpace {
            stored_bytes,
            spare_bytes,
            refused_ms: None,
        };
        StorageCapacity::new(disks.iter().map(space).collect(), copies)
    }

    #[test]
    fn the_room_counts_only_space_that_every_copy_can_use() {
        for (spare, copies, expected) in [
            (&[100][..], 2, 100),
            (&[100, 100, 100], 2, 150),
            (&[0, 0, 900], 2, 0),
            (&[10, 900, 20], 2, 30),
            (&[10, 900, 20], 3, 10),
            (&[10, 900, 20], 1, 930),
        ] {
            let disks: Vec<_> = spare.iter().map(|spare| (0, *spare)).collect();
            assert_eq!(capacity(&disks, copies).room_bytes(), expected, "{copies} on {spare:?}");
        }
    }

    #[test]
    fn warnings_begin_when_a_loss_cannot_be_repaired_and_at_four_fifths() {
        let warnings = |disks: &[(u64, u64)]| {
            let text = capacity(disks, 2).warnings().join("\n");
            (text.contains("is lost"), text.contains("% full"))
        };

        assert_eq!(warnings(&[(66, 34); 3]), (false, false));
        assert_eq!(warnings(&[(68, 32); 3]), (true, false));
        assert_eq!(warnings(&[(80, 20); 3]), (true, true));
        assert_eq!(warnings(&[(80, 20)]), (false, true));
        assert_eq!(warnings(&[(0, 0)]), (false, false));
    }
}
