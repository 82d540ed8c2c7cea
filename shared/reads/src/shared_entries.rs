//! Finds what the tasks of a job have all read, such as their references or the listing of their
//! common folder, so that it is stored once. Pure.
//!
//! A list means the same whichever part has an entry, so each worker decides by the tasks that it
//! has run itself.

use crate::list::{Entry, Fact, ListPart};
use lote_types::model::files::result_stamp::Digest;
use std::collections::BTreeMap;

/// Fewer paths and names than this are not worth another common part.
const LARGE_SIZE_MIN: usize = 16;
const COUNTED_ENTRIES_MAX: usize = 200_000;

/// Counts the entries of one run's lists.
#[derive(Debug, Default)]
pub struct SharedEntries {
    lists: u64,
    counts: BTreeMap<Digest, u64>,
}

impl SharedEntries {
    /// Whether the own part of a list is large enough for [`SharedEntries::move_to_common`].
    pub fn may_shrink(own: &ListPart) -> bool {
        own.entries.iter().map(size).sum::<usize>() >= LARGE_SIZE_MIN
    }

    /// Moves the entries that most earlier lists had too. A rarer one would make the common parts
    /// differ, which only a large listing is worth.
    pub fn move_to_common(&mut self, common: &mut ListPart, own: &mut ListPart) {
        self.make_room();
        self.lists += 1;

        let is_shared = |entry: &mut Entry| {
            // These are judged together, and are small.
            if matches!(entry.fact, Fact::ScratchListing(_)) {
                return false;
            }
            let Ok(bytes) = entry.encode() else { return false };

            let count = self.counts.entry(Digest::of([bytes])).or_default();
            *count += 1;
            let is_usual = *count * 4 > self.lists * 3;
            *count > 1 && (is_usual || size(entry) >= LARGE_SIZE_MIN)
        };
        common.entries.extend(own.entries.extract_if(.., is_shared));
    }

    fn make_room(&mut self) {
        if self.counts.len() <= COUNTED_ENTRIES_MAX {
            return;
        }

        self.counts.retain(|_, count| *count > 1);
        if self.counts.len() > COUNTED_ENTRIES_MAX {
            *self = SharedEntries::default();
        }
    }
}

fn size(entry: &Entry) -> usize {
    match &entry.fact {
        Fact::Listing(listing) => 1 + listing.names.len(),
        Fact::InputListing { names, .. } => 1 + names.len(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::{Listing, Place};
    use std::collections::BTreeSet;

    fn entry(path: String, fact: Fact) -> Entry {
        Entry { path: path.into_bytes(), place: Place::Machine, fact }
    }

    fn read(path: String) -> Entry {
        entry(path, Fact::Folder)
    }

    fn list(folder: usize, files: usize) -> Entry {
        let names = (0..files).map(|file| format!("sample-{file:05}").into_bytes()).collect();
        entry(format!("/data/{folder}"), Fact::Listing(Listing { names, is_import: false }))
    }

    /// `reads` gets a task's number, and the number of all tasks.
    fn stored_bytes(tasks: usize, reads: fn(usize, usize) -> Vec<Entry>) -> usize {
        let mut shared = SharedEntries::default();
        let mut stored = BTreeSet::new();
        for task in 0..tasks {
            let mut entries = reads(task, tasks);
            entries.push(read(format!("/data/own-{task:05}")));
            let mut common = ListPart::default();
            let mut own = ListPart { entries: entries.clone(), ..ListPart::default() };

            shared.move_to_common(&mut common, &mut own);
            assert_eq!(common.entries.len() + own.entries.len(), entries.len());
            stored.extend([common.encode().unwrap(), own.encode().unwrap()]);
        }
        stored.iter().map(Vec::len).sum()
    }

    #[test]
    fn eight_times_the_tasks_store_at_most_twelve_times_the_bytes() {
        let cases: [fn(usize, usize) -> Vec<Entry>; 4] = [
            |_, tasks| vec![list(0, tasks)],
            |task, tasks| vec![list(task % 4, tasks / 4)],
            |task, tasks| vec![list(tasks, tasks), list(task, 20)],
            |_, tasks| (0..tasks).map(|file| read(format!("/reference/{file:05}"))).collect(),
        ];
        for (number, reads) in cases.into_iter().enumerate() {
            assert!(stored_bytes(640, reads) <= 12 * stored_bytes(80, reads), "case {number}");
        }
    }
}
