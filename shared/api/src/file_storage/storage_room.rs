//! Calculates how many bytes of files fit on the coordinators' disks, with all their copies.

use crate::file_storage::storage::{ChunkStoreStatus, StorageStatus};

pub fn largest_first(sizes: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut sizes: Vec<u64> = sizes.collect();
    sizes.sort_unstable_by(|left, right| right.cmp(left));
    sizes
}

/// A disk holds at most one copy of a file. So if the largest disks hold one copy each, the other
/// copies must still fit on the remaining disks.
pub fn fitting_bytes(largest_first: &[u64], copies: usize) -> u64 {
    let on_remaining = |largest: usize| {
        largest_first.iter().skip(largest).sum::<u64>() / (copies - largest) as u64
    };
    (0..copies).map(on_remaining).min().unwrap_or(0)
}

/// Estimates the bytes of files that would not fit without the coordinators with these peer ids;
/// `None` unless the space of all others is known.
pub fn excess_bytes_without(status: &StorageStatus, leaving: &[&str]) -> Option<u64> {
    let size = |storage: &ChunkStoreStatus| Some(storage.bytes + storage.spare_bytes?);
    let staying = status
        .coordinators
        .iter()
        .filter(|coordinator| !leaving.contains(&coordinator.peer.as_str()));
    let sizes = staying.map(|coordinator| size(coordinator.storage.as_ref()?));
    let sizes: Vec<u64> = sizes.collect::<Option<_>>()?;
    if sizes.is_empty() {
        return None;
    }

    let copies_wanted = usize::from(status.copies_wanted?).max(1);
    let all_copies_bytes = status.bytes.saturating_sub(status.unreferenced_bytes);
    let stored_bytes = all_copies_bytes / copies_wanted.min(status.coordinators.len()) as u64;

    let copies = copies_wanted.min(sizes.len());
    Some(stored_bytes.saturating_sub(fitting_bytes(&largest_first(sizes.into_iter()), copies)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_storage::storage::CoordinatorStorage;

    #[test]
    fn files_must_fit_on_the_coordinators_that_stay() {
        for (bytes, leaving, expected) in [
            (60, &["a"][..], Some(0)),
            (80, &["a"], Some(20)),
            (80, &["a", "b"], Some(20)),
            (80, &["a", "b", "c"], None),
        ] {
            let storage =
                ChunkStoreStatus { bytes, spare_bytes: Some(100 - bytes), ..Default::default() };
            let coordinator = |peer: &str| CoordinatorStorage {
                peer: peer.to_owned(),
                storage: Some(storage.clone()),
                ..Default::default()
            };
            let status = StorageStatus {
                bytes: 3 * bytes,
                copies_wanted: Some(2),
                coordinators: ["a", "b", "c"].map(coordinator).to_vec(),
                ..Default::default()
            };
            assert_eq!(excess_bytes_without(&status, leaving), expected, "{bytes}, {leaving:?}");
        }
    }
}
