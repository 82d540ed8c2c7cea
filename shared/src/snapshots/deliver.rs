//! Delivers one result to a folder: carries out its [plan](super::delivery_plan) in a safe order,
//! keeps the ledger, and reports. Pure.
//!
//! The same code changes the user's folder ([`super::write_back`]) and the folder that a later task
//! starts with ([`super::in_memory`]), so both get the same versions. Delivering a result twice
//! loses nothing, so an interrupted delivery is simply repeated.

use super::conflict_rule::{DeliveryVerdict, ModeChange, PathState};
use super::delivery_ledger::{DeliveredVersion, DeliveryLedger, DeliveryRecord};
use super::delivery_plan::{DeliveryPlan, PlannedChange, is_protected, plan};
use super::index::{TreeEntry, TreeIndex, as_path, join};
use super::sqlite_files;
use super::{RECORD_FOLDER, WITH_FOLDERS};
use lote_types::model::Timestamp;
use lote_types::protocol::results_delivery::{Delivery, DifferenceKind, Remark};
use lote_types::protocol::snapshot_results::{ResultKind, ResultOrigin};
use std::collections::BTreeMap;
use std::io;

/// An entry with the offset of its content in the result's tree.
pub type EntryWithOffset<'a> = (&'a TreeEntry, u64);

/// A folder that receives one result.
///
/// A method that returns `false` or `None` has changed nothing: the path is obstructed, or has
/// changed since [`DestinationFolder::look`]. An error stops the delivery, as a full disk does.
pub trait DestinationFolder {
    fn look(&mut self, path: &[u8]) -> io::Result<PathState>;
    /// Creates the entry, in place of a file or an empty folder.
    fn write(&mut self, item: EntryWithOffset, mode: ModeChange) -> io::Result<bool>;
    /// Removes a file or an empty folder.
    fn remove(&mut self, path: &[u8]) -> io::Result<bool>;
    /// Gives a path that has the entry's content the entry's time and mode, as far as the user may.
    fn adjust(&mut self, entry: &TreeEntry, mode: ModeChange);
    /// Appends what the file lacks of the entry, which begins at offset `from` of the file. The
    /// bytes that both have must be equal.
    fn extend(&mut self, item: EntryWithOffset, from: u64) -> io::Result<Option<FileGrowth>>;
    /// Saves the task's version under `name` among the conflicts, and returns its path.
    fn save_conflict_copy(&mut self, name: &[u8], item: EntryWithOffset) -> io::Result<Vec<u8>>;
    /// Saves the folder's version among the conflicts, and returns its path.
    fn save_displaced_version(&mut self, path: &[u8]) -> io::Result<Option<Vec<u8>>>;
    /// Makes all that was written durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// A file before and after [`DestinationFolder::extend`].
#[derive(Debug, Clone)]
pub struct FileGrowth {
    pub before: DeliveredVersion,
    pub after: DeliveredVersion,
}

/// A result at the moment of its delivery.
#[derive(Debug, Clone, Copy)]
pub struct ArrivingResult<'a> {
    pub index: &'a TreeIndex,
    pub origin: &'a ResultOrigin,
    /// The folder as the user sent it, if that is still known.
    pub snapshot: Option<&'a TreeIndex>,
    pub now: Timestamp,
}

impl ArrivingResult<'_> {
    pub fn kind(&self) -> ResultKind {
        self.origin.facts.kind
    }

    /// Whether the task both found and left the entry with the snapshot's content and time.
    pub(super) fn is_as_sent(&self, entry: &TreeEntry) -> bool {
        let sent = self.snapshot.and_then(|snapshot| snapshot.get(&entry.path));
        entry.base == entry.content
            && sent.is_some_and(|sent| {
                sent.content == entry.content && sent.modified_ns == entry.modified_ns
            })
    }

    /// The user's own files are removed only when the task has ended. A journal cannot wait,
    /// because it would corrupt the next version of its database.
    fn is_deferred(&self, entry: &TreeEntry) -> bool {
        let database = sqlite_files::database_of(&entry.path).and_then(|path| self.index.get(path));
        self.kind().is_interim()
            && entry.content.is_none()
            && !database.is_some_and(sqlite_files::may_be_database)
    }
}

pub fn deliver(
    folder: &mut impl DestinationFolder,
    ledger: &mut DeliveryLedger,
    arrival: ArrivingResult,
) -> io::Result<Delivery> {
    let items: Vec<EntryWithOffset> = arrival.index.with_offsets().collect();
    let (inside, outside) = items.split_at(arrival.index.entries.len());
    let mut deliverer = Deliverer { folder, ledger, arrival, report: Delivery::default() };

    let mut to_plan = Vec::new();
    for item in inside {
        if !arrival.is_deferred(item.0) && !deliverer.continue_output(*item)? {
            to_plan.push(*item);
        }
    }
    let changes = plan(deliverer.folder, deliverer.ledger, arrival, to_plan.into_iter())?;

    deliverer.save_outside_files(outside)?;
    let applied = deliverer.apply_plan(&changes);
    deliverer.finish_folders(&changes, applied.is_ok());
    applied?;

    let mut report = deliverer.report;
    arrival.index.dropped.iter().for_each(|path| report.dropped.add(1, path));
    report.remarks.add(&arrival.origin.facts.remarks);
    Ok(report)
}

struct Deliverer<'a, D> {
    folder: &'a mut D,
    ledger: &'a mut DeliveryLedger,
    arrival: ArrivingResult<'a>,
    report: Delivery,
}

impl<D: DestinationFolder> Deliverer<'_, D> {
    /// Appends new lines to an output file that an earlier piece began. Returns false for any other
    /// entry.
    fn continue_output(&mut self, item @ (entry, _): EntryWithOffset) -> io::Result<bool> {
        let Some(from) = entry.log_from else { return Ok(false) };
        let record = self.ledger.get(&entry.path).cloned();
        let is_own =
            record.as_ref().is_some_and(|record| record.author == self.arrival.origin.author);

        if from == 0 && !(is_own && self.arrival.kind() == ResultKind::Output) {
            return Ok(false);
        }
        if (record.is_some() && !is_own) || is_protected(&entry.path) {
            return Ok(true);
        }

        let Some(growth) = self.folder.extend(item, from)? else { return Ok(from > 0) };
        if let Some(record) = record.filter(|record| record.version == growth.before) {
            self.ledger.set(&entry.path, Some(DeliveryRecord { version: growth.after, ..record }));
        }
        Ok(true)
    }

    fn save_outside_files(&mut self, items: &[EntryWithOffset]) -> io::Result<()> {
        for item in items.iter().filter(|(entry, _)| entry.content.is_some() && !entry.is_folder())
        {
            match item.0.path.strip_prefix(&join(WITH_FOLDERS, b"")[..]) {
                Some(path) => {
                    let saved_at = self.folder.save_conflict_copy(&join(b"with", path), *item)?;
                    self.report.note_remark(Remark::FromWith, &saved_at);
                }
                None => {
                    let saved_at =
                        self.folder.save_conflict_copy(&join(b"home", &item.0.path), *item)?;
                    self.report.note(DifferenceKind::FromHome, &saved_at);
                }
            }
        }
        Ok(())
    }

    /// Writes before it removes, so that a full disk or a crash cannot take a moved file. Empty
    /// files come after the others, because they often mark work as done.
    fn apply_plan(&mut self, changes: &DeliveryPlan) -> io::Result<()> {
        let (last, mut first): (Vec<_>, Vec<_>) =
            changes.values().partition(|change| change.is_removal() || change.replaces_folder());
        first.sort_by_key(|change| !change.entry.is_folder() && change.entry.length() == 0);
        first.iter().try_for_each(|change| self.write(change))?;

        if !last.is_empty() {
            self.folder.sync()?;
        }

        let mut removals: BTreeMap<&[u8], &PlannedChange> = last
            .iter()
            .filter(|change| change.is_removal())
            .map(|change| (&change.entry.path[..], *change))
            .collect();

        for change in last.iter().filter(|change| change.replaces_folder()) {
            let prefix = join(&change.entry.path, b"");
            let in_the_way: Vec<_> =
                removals.extract_if(.., |path, _| path.starts_with(&prefix)).collect();
            in_the_way.iter().rev().try_for_each(|(_, removal)| self.remove(removal))?;
            self.write(change)?;
            self.folder.sync()?;
        }

        // The deepest entries go first, so that each folder is empty when it is removed.
        removals.values().rev().try_for_each(|removal| self.remove(removal))
    }

    /// Gives the folders their times, which each write in them has changed. A failed delivery does
    /// so too, because its repetition would take the time of the failure for the folder's own.
    ///
    /// A task's last result also applies the modes that would have kept the delivery itself out.
    fn finish_folders(&mut self, changes: &DeliveryPlan, is_complete: bool) {
        let kind = self.arrival.kind();
        if kind == ResultKind::Late {
            return;
        }

        let is_delivered_folder = |change: &&PlannedChange| {
            change.entry.is_folder() && !matches!(change.verdict, DeliveryVerdict::Conflict(_))
        };
        let is_last = is_complete && !kind.is_interim();
        for change in changes.values().rev().filter(is_delivered_folder) {
            let has_closing_mode = is_last && change.mode != working_mode(change);
            let mode = if has_closing_mode { change.mode } else { ModeChange::Keep };
            self.folder.adjust(&change.entry, mode);
        }
    }

    fn write(&mut self, change: &PlannedChange) -> io::Result<()> {
        let entry = &change.entry;
        if change.verdict == DeliveryVerdict::Done {
            self.confirm_existing(change);
            return Ok(());
        }
        if change.verdict == DeliveryVerdict::ModeOnly {
            self.folder.adjust(entry, change.mode);
            return Ok(());
        }

        if self.append_in_place(change)? {
            self.folder.adjust(entry, change.mode);
            self.record(change, None);
            return Ok(());
        }

        let displaced = match self.displace_existing(change)? {
            Ok(displaced) => displaced,
            Err(remark) => return self.save_conflict_copy(change, remark),
        };
        if !self.folder.write((entry, change.offset), working_mode(change))? {
            return self.save_conflict_copy(change, None);
        }

        if change.found.present().is_some_and(|present| present.has_hard_links) {
            self.report.note_remark(Remark::HardLink, &entry.path);
        }
        self.record(change, displaced);
        Ok(())
    }

    /// Handles an entry whose content is here already.
    fn confirm_existing(&mut self, change: &PlannedChange) {
        let entry = &change.entry;
        let kind = self.arrival.kind();
        if kind == ResultKind::Late || (kind == ResultKind::Output && entry.is_folder()) {
            return;
        }

        self.folder.adjust(entry, working_mode(change));

        let author = &self.arrival.origin.author;
        let other = change.untouched.as_ref().map(|record| &record.author);
        let is_sibling = other
            .is_some_and(|other| other.is_of_same_job(author) && !other.is_of_same_task(author));
        if is_sibling && entry.length() > 0 && entry.base != entry.content {
            self.report.note_remark(Remark::Duplicate, &entry.path);
        }

        // An equal file of the user stays the user's, and a folder stays its creator's.
        let is_ours = other.is_some_and(|other| {
            other.is_of_same_task(author) || (!entry.is_folder() && other.is_of_earlier_job(author))
        });
        if is_ours {
            return self.record(change, None);
        }

        // This task wrote the path too, so the other task's next round must not remove it.
        if let Some(record) = change.untouched.clone().filter(|record| record.is_of_round) {
            self.ledger.set(&entry.path, Some(DeliveryRecord { is_of_round: false, ..record }));
        }

        self.report_written(entry);
    }

    /// The journals of `lote make` are not among the user's files.
    fn report_written(&mut self, entry: &TreeEntry) {
        if !entry.is_folder() && !as_path(&entry.path).starts_with(RECORD_FOLDER) {
            self.report.written.note(&entry.path);
        }
    }

    /// Appends to a file that is the beginning of the task's version, so that `tail -f` and
    /// TensorBoard keep reading it.
    fn append_in_place(&mut self, change: &PlannedChange) -> io::Result<bool> {
        let entry = &change.entry;
        let is_output = entry.is_output(self.arrival.kind());
        let may_grow = match (change.verdict, &change.untouched) {
            (DeliveryVerdict::Apply | DeliveryVerdict::Displace(_), Some(record))
                if record.is_of_round =>
            {
                true
            }
            (DeliveryVerdict::Apply | DeliveryVerdict::Displace(_), _) => is_output,
            // Without a record, only the content shows that earlier pieces of this output wrote the
            // file.
            (DeliveryVerdict::Conflict(None), None) => is_output && !is_protected(&entry.path),
            _ => false,
        };

        let is_shorter =
            change.found.present().is_some_and(|present| present.content.length() < entry.length());
        Ok(may_grow && is_shorter && self.folder.extend((entry, change.offset), 0)?.is_some())
    }

    /// Saves the version here as a conflict copy if the verdict asks. The inner error means that the
    /// version here stays.
    fn displace_existing(
        &mut self,
        change: &PlannedChange,
    ) -> io::Result<Result<Displaced, Option<Remark>>> {
        Ok(match change.verdict {
            DeliveryVerdict::Conflict(remark) => Err(remark),
            DeliveryVerdict::Displace(remark) if !change.found.is_folder() => {
                let saved_at = self.folder.save_displaced_version(&change.entry.path)?;
                saved_at.map(|saved_at| Some((remark, saved_at))).ok_or(None)
            }
            _ => Ok(None),
        })
    }

    fn save_conflict_copy(
        &mut self,
        change: &PlannedChange,
        remark: Option<Remark>,
    ) -> io::Result<()> {
        // The attempt's last result brings these files again.
        if self.arrival.kind().is_interim() {
            self.report.unsynced.note_kept(&change.entry.path);
            return Ok(());
        }

        // A folder is saved with its files. An empty one matters only if the task created it.
        let entry = &change.entry;
        let has_contents =
            || self.arrival.index.below(&entry.path).any(|below| below.content.is_some());
        if entry.is_folder()
            && (entry.base == entry.content || change.found.is_folder() || has_contents())
        {
            return Ok(());
        }

        let saved_at = self.folder.save_conflict_copy(&entry.path, (entry, change.offset))?;
        match remark {
            Some(remark) => self.report.note_remark(remark, &saved_at),
            None => {
                self.report.note(DifferenceKind::Conflicts, &saved_at);
                self.report.conflicts_between_tasks += u64::from(change.untouched.is_some());
            }
        }
        Ok(())
    }

    fn remove(&mut self, change: &PlannedChange) -> io::Result<()> {
        let path = &change.entry.path;
        if change.verdict == DeliveryVerdict::Done {
            self.forget(path);
            return Ok(());
        }

        if let Ok(displaced) = self.displace_existing(change)?
            && self.folder.remove(path)?
        {
            self.forget(path);
            if let Some((remark, saved_at)) = displaced {
                self.report.note_remark(remark, &saved_at);
            }
            if change.is_listed && !change.found.is_folder() {
                self.report.removed.note(path);
            }
        } else if change.is_listed {
            self.report.note(DifferenceKind::Kept, path);
        }
        Ok(())
    }

    /// Why and where an earlier delivery of this attempt saved a conflict copy of the path.
    fn displaced_earlier(&self, path: &[u8]) -> Displaced {
        let record = self.ledger.get(path)?;
        if record.author == self.arrival.origin.author { record.displaced.clone() } else { None }
    }

    /// Drops the record of a removed path. If a round has saved a conflict copy of it, the record
    /// stays until the attempt's last result reports that copy.
    fn forget(&mut self, path: &[u8]) {
        if let Some((remark, saved_at)) = self.displaced_earlier(path) {
            if self.arrival.kind().is_interim() {
                return;
            }
            self.report.note_remark(remark, &saved_at);
        }
        self.ledger.set(path, None);
    }

    /// Notes that the folder now has the task's version.
    fn record(&mut self, change: &PlannedChange, displaced: Displaced) {
        let entry = &change.entry;
        let Some(content) = entry.content.clone() else { return };
        let author = self.arrival.origin.author.clone();
        let own_earlier = change.untouched.as_ref().filter(|record| record.author == author);

        let displaced = displaced.or_else(|| self.displaced_earlier(&entry.path));
        if let Some((remark, saved_at)) = &displaced {
            self.report.note_remark(*remark, saved_at);
        }
        self.report_written(entry);

        let kind = self.arrival.kind();
        let is_new = entry.base.is_none() && change.verdict != DeliveryVerdict::Done;
        let is_from_round =
            kind == ResultKind::Round && own_earlier.map_or(is_new, |record| record.is_of_round);
        let growing = if kind == ResultKind::Output { self.growing_version(change) } else { None };
        let version = growing.unwrap_or(DeliveredVersion::Hashed(content));

        // A folder's time is that of its creation, which tells whether a snapshot could have
        // contained it.
        let created = change
            .untouched
            .as_ref()
            .filter(|record| record.version == version && entry.is_folder());
        let delivered = created.map_or(self.arrival.now, |record| record.delivered);
        let record = DeliveryRecord {
            author,
            version,
            mode: entry.mode,
            delivered,
            is_of_round: is_from_round,
            displaced,
            round_modified_ns: (kind == ResultKind::Round).then_some(entry.modified_ns),
        };
        self.ledger.set(&entry.path, Some(record));
    }

    /// Asks the folder for the length and time of an output file that was just written, because
    /// file systems round times.
    fn growing_version(&mut self, change: &PlannedChange) -> Option<DeliveredVersion> {
        change.entry.log_from?;
        let Ok(PathState::Present(present)) = self.folder.look(&change.entry.path) else {
            return None;
        };
        let version = DeliveredVersion::Growing {
            length: present.content.length(),
            modified_ns: present.modified_ns,
        };
        (Some(present.content) == change.entry.content).then_some(version)
    }
}

/// Why and where the previous version was saved as a conflict copy.
type Displaced = Option<(Remark, Vec<u8>)>;

/// The mode during the delivery, for which every folder is open to its owner.
fn working_mode(change: &PlannedChange) -> ModeChange {
    match change.mode {
        ModeChange::Set(mode) if change.entry.is_folder() => ModeChange::Set(mode | 0o700),
        mode => mode,
    }
}
