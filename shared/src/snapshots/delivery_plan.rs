//! Judges all entries of one result: each by the [rule](super::conflict_rule), and then by the
//! rules that concern several paths. Pure.

use super::conflict_rule::{DeliveryVerdict, ModeChange, PathCase, PathState};
use super::deliver::{ArrivingResult, DestinationFolder};
use super::delivery_ledger::{DeliveredVersion, DeliveryLedger, DeliveryRecord};
use super::index::{EntryContent, TreeEntry, parents, split};
use super::unfinished_files::UnfinishedFile;
use super::{PRIVATE_NAMES, is_conflicts_folder, sqlite_files};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::ResultKind;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// What a delivery will do at one path.
#[derive(Debug, Clone)]
pub struct PlannedChange {
    pub entry: TreeEntry,
    /// Where the entry's content begins in the result's tree.
    pub offset: u64,
    pub found: PathState,
    pub untouched: Option<DeliveryRecord>,
    pub verdict: DeliveryVerdict,
    pub mode: ModeChange,
    /// Whether the result has this entry. Otherwise the entry removes a file of an earlier
    /// delivery.
    pub is_listed: bool,
}

/// The changes by their paths, so each folder comes before its contents.
pub type DeliveryPlan = BTreeMap<Vec<u8>, PlannedChange>;

/// Plans the delivery of `entries`. It only looks at the folder.
pub fn plan<'a>(
    folder: &mut impl DestinationFolder,
    ledger: &DeliveryLedger,
    arrival: ArrivingResult<'_>,
    entries: impl Iterator<Item = (&'a TreeEntry, u64)>,
) -> io::Result<DeliveryPlan> {
    let mut planner = DeliveryPlanner { folder, ledger, arrival, changes: DeliveryPlan::new() };
    for (entry, offset) in entries {
        let change = planner.plan_entry(entry.clone(), offset)?;
        planner.changes.insert(entry.path.clone(), change);
    }

    planner.protect_private_paths();
    if !matches!(arrival.kind(), ResultKind::Output | ResultKind::Late) {
        planner.undo_rounds()?;
        planner.skip_unwritten();
        planner.keep_closed_versions();
        planner.keep_databases_whole()?;
    }
    Ok(planner.changes)
}

/// A path and the folders above it, the outermost first.
fn ancestors_and_self(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    parents(path).chain([path])
}

fn is_private(path: &[u8]) -> bool {
    PRIVATE_NAMES.iter().any(|name| name.as_bytes() == split(path).1)
}

/// Whether a path lies in `lote-conflicts`, a `.git` or a folder of keys.
pub(super) fn is_protected(path: &[u8]) -> bool {
    ancestors_and_self(path).any(|ancestor| is_private(ancestor) || is_conflicts_folder(ancestor))
}

struct DeliveryPlanner<'a, D> {
    folder: &'a mut D,
    ledger: &'a DeliveryLedger,
    arrival: ArrivingResult<'a>,
    changes: DeliveryPlan,
}

impl<D: DestinationFolder> DeliveryPlanner<'_, D> {
    fn plan_entry(&mut self, entry: TreeEntry, offset: u64) -> io::Result<PlannedChange> {
        let found = self.folder.look(&entry.path)?;
        let record = self.ledger.get(&entry.path);
        let untouched = record
            .filter(|record| found.present().is_some_and(|present| record.describes(present)));

        let base_mode = self.base_mode(&entry);
        let case = PathCase {
            origin: self.arrival.origin,
            entry: &entry,
            found: &found,
            untouched,
            base_mode,
        };
        let verdict = case.verdict();
        let mode = case.mode();
        let modified_ns = case.modified_ns();

        let untouched = untouched.cloned();
        Ok(PlannedChange {
            entry: TreeEntry { modified_ns, ..entry },
            offset,
            found,
            untouched,
            verdict,
            mode,
            is_listed: true,
        })
    }

    /// The record of a path, if any attempt of this task was the last to deliver it.
    fn own_record(&self, path: &[u8]) -> Option<&DeliveryRecord> {
        let author = &self.arrival.origin.author;
        self.ledger.get(path).filter(|record| record.author.is_of_same_task(author))
    }

    /// The mode that the task has last seen or delivered at the entry's path.
    fn base_mode(&self, entry: &TreeEntry) -> Option<u32> {
        if let Some(own) = self.own_record(&entry.path) {
            return Some(own.mode);
        }

        let base = entry.base.clone()?;
        let record = self.ledger.get(&entry.path);
        let sent = self.arrival.snapshot.and_then(|snapshot| snapshot.get(&entry.path));
        match sent {
            Some(sent) if sent.content == entry.base => Some(sent.mode),
            _ => record
                .filter(|record| record.version == DeliveredVersion::Hashed(base))
                .map(|record| record.mode),
        }
    }

    /// Keeps results out of `lote-conflicts`, and out of a `.git` or a folder of keys that the user
    /// has not sent.
    fn protect_private_paths(&mut self) {
        let mut protected = BTreeSet::new();
        for path in self.changes.keys().flat_map(|path| ancestors_and_self(path)) {
            if is_conflicts_folder(path) || (is_private(path) && !self.may_change_private(path)) {
                protected.insert(path.to_vec());
            }
        }

        for (path, change) in &mut self.changes {
            let is_unseen = matches!(
                change.verdict,
                DeliveryVerdict::Displace(Remark::Superseded | Remark::Late)
            );
            if ancestors_and_self(path)
                .any(|ancestor| protected.contains(ancestor) || (is_unseen && is_private(ancestor)))
            {
                change.verdict = DeliveryVerdict::Conflict(None);
            }
        }
    }

    /// The task's worker wrote the result, so the result's own claim that the task saw the path is
    /// not enough.
    fn may_change_private(&self, path: &[u8]) -> bool {
        let Some(change) = self.changes.get(path) else { return false };
        let was_sent = self.arrival.snapshot.is_some_and(|snapshot| snapshot.get(path).is_some());
        let is_from_seen_task = change.untouched.as_ref().is_some_and(|record| {
            record.author == self.arrival.origin.author
                || (change.entry.base.is_some() && record.delivered >= self.arrival.origin.taken)
        });
        change.found == PathState::Nothing || was_sent || is_from_seen_task
    }

    /// Removes what earlier rounds created and the task has since deleted, so that rotated
    /// checkpoints do not pile up.
    fn undo_rounds(&mut self) -> io::Result<()> {
        // A file that the worker could not read is missing in the result, but still exists.
        if self.arrival.origin.facts.remarks.0.contains_key(&Remark::Unreadable) {
            return Ok(());
        }

        self.ledger
            .of_rounds(&self.arrival.origin.author)
            .iter()
            .try_for_each(|path| self.plan_removal(path))
    }

    /// Leaves a path as the user left it, unless the task has written it since the user last had it
    /// from the task. A deleted folder returns only for a file that does.
    fn skip_unwritten(&mut self) {
        let mut needed_folders = BTreeSet::new();
        let mut unwritten = Vec::new();
        for (path, change) in self.changes.iter().rev().filter(|(_, change)| !change.is_removal()) {
            if change.verdict != DeliveryVerdict::Done
                && !needed_folders.contains(&path[..])
                && self.is_unwritten(&change.entry)
            {
                unwritten.push(path.clone());
            } else {
                needed_folders.insert(split(path).0);
            }
        }

        for path in unwritten {
            if let Some(change) = self.changes.remove(&path).and_then(PlannedChange::mode_only) {
                self.changes.insert(path, change);
            }
        }
    }

    /// A database is unwritten only as a whole, or else the task's journal could arrive beside the
    /// user's version. The empty journal of a reader does not count.
    fn is_unwritten(&self, entry: &TreeEntry) -> bool {
        let [database, journals @ ..] =
            sqlite_files::group_of(&entry.path).map(|path| self.arrival.index.get(&path));
        let Some(database) = database.filter(|entry| sqlite_files::may_be_database(entry)) else {
            return self.is_as_before(entry);
        };

        let was_always_empty = |journal: &TreeEntry| {
            let mut versions = journal.content.iter().chain(&journal.base);
            versions.all(|content| content.length() == 0)
                && self.own_record(&journal.path).is_none()
        };
        let mut journals = journals.into_iter().flatten();
        self.is_as_before(database)
            && journals.all(|journal| self.is_as_before(journal) || was_always_empty(journal))
    }

    /// Compares an entry with the task's last delivered round, or else with the snapshot.
    fn is_as_before(&self, entry: &TreeEntry) -> bool {
        let Some(record) = self.own_record(&entry.path) else {
            return !self.ledger.is_incomplete && self.arrival.is_as_sent(entry);
        };

        // A folder's time changes with its files, which are judged on their own.
        let ignores_time = entry.is_folder() && record.is_of_round;
        record.has_content_of(entry)
            && (ignores_time || record.round_modified_ns == Some(entry.modified_ns))
    }

    /// Saves a copy of the last closed version of a file that a round took half written.
    fn keep_closed_versions(&mut self) {
        if !self.arrival.kind().is_round() {
            return;
        }

        for file in UnfinishedFile::all_in(self.arrival.index) {
            if let Some(change) = self.changes.get_mut(&file.path)
                && let Some(existing) = change.found.present()
                && change.verdict == DeliveryVerdict::Apply
                && file.is_preceded_by(existing, &change.entry)
            {
                change.verdict = DeliveryVerdict::Displace(Remark::BeforeCrash);
            }
        }
    }

    /// Delivers an SQLite database together with its journals, or none of them.
    fn keep_databases_whole(&mut self) -> io::Result<()> {
        let databases =
            self.changes.values().filter(|change| sqlite_files::may_be_database(&change.entry));
        let groups: Vec<_> =
            databases.map(|change| sqlite_files::group_of(&change.entry.path)).collect();

        for group in groups {
            let [database, journals @ ..] = &group;
            let Some(change) = self.changes.get(database) else { continue };
            let is_written =
                matches!(change.verdict, DeliveryVerdict::Apply | DeliveryVerdict::Displace(_));
            for journal in journals {
                self.plan_journal(journal, is_written)?;
            }

            let mut verdicts =
                group.iter().filter_map(|path| Some(self.changes.get(path)?.verdict));
            let refusal = verdicts.find(|verdict| matches!(verdict, DeliveryVerdict::Conflict(_)));
            let Some(refusal) = refusal else { continue };
            for path in &group {
                self.changes.entry(path.clone()).and_modify(|change| change.verdict = refusal);
            }
        }
        Ok(())
    }

    /// Judges a journal in the folder as part of its database. An empty one, which a reader leaves
    /// behind, may be replaced. Any other must not stay beside a new version of the database.
    fn plan_journal(&mut self, path: &[u8], is_database_written: bool) -> io::Result<()> {
        if is_protected(path) {
            return Ok(());
        }

        if let Some(change) = self.changes.get_mut(path) {
            let is_empty = change
                .found
                .present()
                .is_some_and(|file| matches!(file.content, EntryContent::File { length: 0, .. }));
            if change.verdict == DeliveryVerdict::Conflict(None) && is_empty {
                change.verdict = DeliveryVerdict::Apply;
            }
        } else if is_database_written {
            let removal = TreeEntry { path: path.to_vec(), ..TreeEntry::default() };
            let change = self.plan_entry(removal, 0)?;

            let sent = self.arrival.snapshot.and_then(|snapshot| snapshot.get(path));
            let is_foreign = change.found.present().is_some_and(|file| {
                let is_as_sent =
                    sent.is_some_and(|sent| sent.content.as_ref() == Some(&file.content));
                file.content.length() > 0 && !is_as_sent
            });
            if is_foreign {
                self.changes.insert(path.to_vec(), PlannedChange { is_listed: false, ..change });
            }
        }
        Ok(())
    }

    /// Plans to remove a file of an earlier delivery that this result lacks, if the rule allows
    /// that.
    fn plan_removal(&mut self, path: &[u8]) -> io::Result<()> {
        if self.arrival.index.get(path).is_some() || is_protected(path) {
            return Ok(());
        }

        let change =
            self.plan_entry(TreeEntry { path: path.to_vec(), ..TreeEntry::default() }, 0)?;
        if !matches!(change.verdict, DeliveryVerdict::Conflict(_)) {
            self.changes.insert(path.to_vec(), PlannedChange { is_listed: false, ..change });
        }
        Ok(())
    }
}

impl PlannedChange {
    /// Reduces the change to the task's `chmod` of a file; `None` if there was none.
    fn mode_only(mut self) -> Option<PlannedChange> {
        let existing = self.found.present()?;
        let versions = [&existing.content, self.entry.content.as_ref()?];
        let are_files = versions.iter().all(|content| matches!(content, EntryContent::File { .. }));

        self.entry.modified_ns = existing.modified_ns;
        self.verdict = DeliveryVerdict::ModeOnly;
        (are_files && self.mode != ModeChange::Keep).then_some(self)
    }

    pub(crate) fn is_removal(&self) -> bool {
        self.entry.content.is_none()
    }

    /// Whether a file or link takes the place of a folder, which has to be emptied first.
    pub(crate) fn replaces_folder(&self) -> bool {
        self.found.is_folder() && !matches!(self.entry.content, None | Some(EntryContent::Folder))
    }
}
