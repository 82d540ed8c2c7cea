//! A folder that exists only as a list. A worker delivers earlier results to it, to find the files
//! with which a task starts. Pure.
//!
//! A *tree* is the job's snapshot, or a *result*: the changes of one attempt, its *author*. A
//! *round* is a result that `--sync` sends while the attempt still runs. The *ledger* records which
//! author wrote each path. A version that loses a conflict is saved as a *conflict copy*.

use super::conflict_rule::{ExistingEntry, ModeChange, PathState, WriteAccess};
use super::deliver::{ArrivingResult, DestinationFolder, EntryWithOffset, FileGrowth, deliver};
use super::delivery_ledger::{DeliveredVersion, DeliveryLedger, DeliveryRecord};
use super::index::{EntryContent, TreeEntry, TreeIndex, join, split};
use super::sqlite_files;
use lote_types::model::Timestamp;
use lote_types::protocol::snapshot_results::{ResultAuthor, ResultKind, ResultOrigin};
use lote_types::spec::folder_snapshot::RoundEntries;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// An entry, and the place of its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedEntry {
    pub entry: TreeEntry,
    /// The tree that has the content: 0 is the snapshot, and the results follow.
    pub tree: usize,
    pub offset: u64,
}

#[derive(Debug, Clone, Default)]
pub struct MemoryFolder {
    pub entries: BTreeMap<Vec<u8>, LocatedEntry>,
    /// The conflict copies.
    pub conflict_copies: Vec<TreeEntry>,
    /// The number of the tree that is being delivered.
    tree: usize,
}

/// A snapshot with the results of awaited jobs and of earlier attempts.
#[derive(Debug)]
pub struct SnapshotMerge {
    snapshot: TreeIndex,
    folder: MemoryFolder,
    ledger: DeliveryLedger,
    /// The paths that a result has changed or removed.
    changed: BTreeSet<Vec<u8>>,
}

impl SnapshotMerge {
    pub fn new(snapshot: TreeIndex) -> SnapshotMerge {
        let mut folder = MemoryFolder::default();
        snapshot.with_offsets().take(snapshot.entries.len()).for_each(|item| folder.insert(item));
        SnapshotMerge {
            snapshot,
            folder,
            ledger: DeliveryLedger::default(),
            changed: BTreeSet::new(),
        }
    }

    /// Notes the entries that rounds created, so that the result of the same attempt removes those
    /// that it lacks. Call this first.
    pub fn note_rounds(&mut self, rounds: &[RoundEntries]) {
        for RoundEntries { author, entries } in rounds {
            for entry in self.snapshot.entries.get(entries.clone()).unwrap_or_default() {
                self.ledger.set(&entry.path, earlier_record(author, entry, true));
            }
        }

        // These paths are still the snapshot's, which any result overrides.
        self.ledger.take_changed();
    }

    /// Notes the author of files that reached the user's folder before the snapshot was taken.
    pub fn note_delivered(&mut self, index: &TreeIndex, origin: &ResultOrigin) {
        for entry in index.entries.iter().filter(|entry| entry.base != entry.content) {
            let sent = self.snapshot.get(&entry.path);
            let is_sent = sent.is_some_and(|sent| sent.content == entry.content);
            if is_sent && self.changed.insert(entry.path.clone()) {
                self.ledger.set(&entry.path, earlier_record(&origin.author, entry, false));
            }
        }
    }

    /// Applies the next result, in the order in which the results were stored.
    pub fn add(&mut self, mut index: TreeIndex, origin: &ResultOrigin) -> io::Result<()> {
        let mut origin = origin.clone();
        let mut open_files = Vec::new();
        if origin.facts.kind.is_round() {
            // The last round of a lost attempt stands for its result, with its removals.
            origin.facts.kind = ResultKind::LastRound;
            open_files.extend(
                index
                    .entries
                    .iter()
                    .filter(|entry| entry.log_from.is_some())
                    .map(|entry| entry.path.clone()),
            );
        }

        // A result overrides the snapshot, which may hold early pieces of the same task's output
        // and rounds.
        for entry in index.entries.iter_mut().filter(|entry| !self.changed.contains(&entry.path)) {
            if let Some(sent) = self.snapshot.get(&entry.path) {
                entry.base.clone_from(&sent.content);
            }
        }

        self.folder.tree += 1;
        let arrival = ArrivingResult {
            index: &index,
            origin: &origin,
            snapshot: Some(&self.snapshot),
            now: Timestamp::MAX,
        };
        deliver(&mut self.folder, &mut self.ledger, arrival)?;

        self.drop_outdated_journals(&index);

        // A worker of version 12 sent open files only for watching. They may not match the
        // rest of their round, so they reach no later attempt.
        for path in open_files {
            if self.folder.tree_of(&path) == Some(self.folder.tree) {
                self.folder.entries.remove(&path);
            }
        }

        self.changed.append(&mut self.ledger.take_changed());
        self.folder.conflict_copies.clear();
        Ok(())
    }

    /// Removes the snapshot's journals beside a database that this result has written. They came
    /// with an early round of the same task.
    fn drop_outdated_journals(&mut self, index: &TreeIndex) {
        for database in index.entries.iter().filter(|entry| sqlite_files::may_be_database(entry)) {
            for journal in sqlite_files::journals_of(&database.path) {
                if index.get(&journal).is_none() && self.folder.tree_of(&journal) == Some(0) {
                    self.folder.entries.remove(&journal);
                }
            }
        }
    }

    pub fn finish(self) -> Vec<LocatedEntry> {
        self.folder.entries.into_values().collect()
    }
}

/// The record of an entry that reached the user's folder before the snapshot was taken.
fn earlier_record(
    author: &ResultAuthor,
    entry: &TreeEntry,
    is_of_round: bool,
) -> Option<DeliveryRecord> {
    Some(DeliveryRecord {
        author: author.clone(),
        version: DeliveredVersion::Hashed(entry.content.clone()?),
        mode: entry.mode,
        delivered: Timestamp::MAX,
        is_of_round,
        displaced: None,
        round_modified_ns: None,
    })
}

impl MemoryFolder {
    pub fn insert(&mut self, (entry, offset): EntryWithOffset) {
        let entry = TreeEntry { base: None, log_from: None, ..entry.clone() };
        self.entries.insert(entry.path.clone(), LocatedEntry { entry, tree: self.tree, offset });
    }

    fn tree_of(&self, path: &[u8]) -> Option<usize> {
        Some(self.entries.get(path)?.tree)
    }

    fn has_contents(&self, path: &[u8]) -> bool {
        let prefix = join(path, b"");
        self.entries
            .range(prefix.clone()..)
            .next()
            .is_some_and(|(next, _)| next.starts_with(&prefix))
    }

    fn mode_after(&self, entry: &TreeEntry, change: ModeChange) -> u32 {
        match change {
            ModeChange::Keep => {
                self.entries.get(&entry.path).map_or(entry.mode, |old| old.entry.mode)
            }
            ModeChange::Set(mode) | ModeChange::Usual(mode) => mode,
        }
    }
}

impl DestinationFolder for MemoryFolder {
    fn look(&mut self, path: &[u8]) -> io::Result<PathState> {
        let Some(LocatedEntry { entry, .. }) = self.entries.get(path) else {
            return Ok(PathState::Nothing);
        };
        Ok(PathState::Present(ExistingEntry {
            content: entry.content.clone().unwrap_or(EntryContent::Folder),
            mode: entry.mode,
            modified_ns: entry.modified_ns,
            access: WriteAccess::Writable,
            has_hard_links: false,
        }))
    }

    fn write(&mut self, (entry, offset): EntryWithOffset, mode: ModeChange) -> io::Result<bool> {
        let (parent, _) = split(&entry.path);
        let has_parent = parent.is_empty() || self.look(parent)?.is_folder();
        if !has_parent || self.has_contents(&entry.path) {
            return Ok(false);
        }

        self.insert((&TreeEntry { mode: self.mode_after(entry, mode), ..entry.clone() }, offset));
        Ok(true)
    }

    fn remove(&mut self, path: &[u8]) -> io::Result<bool> {
        Ok(!self.has_contents(path) && self.entries.remove(path).is_some())
    }

    fn adjust(&mut self, entry: &TreeEntry, mode: ModeChange) {
        let mode = self.mode_after(entry, mode);
        if let Some(located) = self.entries.get_mut(&entry.path) {
            located.entry.mode = mode;
            if entry.has_time() {
                located.entry.modified_ns = entry.modified_ns;
            }
        }
    }

    fn extend(&mut self, _: EntryWithOffset, _: u64) -> io::Result<Option<FileGrowth>> {
        Ok(None)
    }

    fn save_conflict_copy(
        &mut self,
        name: &[u8],
        (entry, _): EntryWithOffset,
    ) -> io::Result<Vec<u8>> {
        self.conflict_copies.push(entry.clone());
        Ok(name.to_vec())
    }

    fn save_displaced_version(&mut self, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.conflict_copies.extend(self.entries.get(path).map(|located| located.entry.clone()));
        Ok(Some(path.to_vec()))
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}
