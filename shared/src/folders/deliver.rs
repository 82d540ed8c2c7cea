//! Delivers one result to a folder: carries out its [plan](super::plan) in a safe order, keeps the
//! ledger, and reports. Pure.
//!
//! The same code changes the user's folder ([`super::write_back`]) and the folder that a later task
//! starts with ([`super::memory`]), so both get the same versions. Delivering a result twice loses
//! nothing, so an interrupted delivery is simply repeated.

use super::WITH_FOLDERS;
use super::index::{Entry, Index, join};
use super::ledger::{DeliveredVersion, DeliveryRecord, Ledger};
use super::plan::{DeliveryPlan, PlannedChange, is_guarded, plan};
use super::rule::{Found, ModeChange, Verdict};
use lote_types::model::Timestamp;
use lote_types::protocol::delivery::{Delivery, Remark};
use lote_types::protocol::results::{ResultKind, ResultOrigin};
use std::collections::BTreeMap;
use std::io;

/// An entry with the offset of its content in the result's tree.
pub type Item<'a> = (&'a Entry, u64);

/// A folder that receives one result.
///
/// A method that returns `false` or `None` has changed nothing: the path is obstructed, or has
/// changed since [`Destination::look`]. An error stops the delivery, as a full disk does.
pub trait Destination {
    fn look(&mut self, path: &[u8]) -> io::Result<Found>;
    /// Creates the entry, in place of a file or an empty folder.
    fn write(&mut self, item: Item, mode: ModeChange) -> io::Result<bool>;
    /// Removes a file or an empty folder.
    fn remove(&mut self, path: &[u8]) -> io::Result<bool>;
    /// Gives a path that has the entry's content the entry's time and mode, as far as the user may.
    fn adjust(&mut self, entry: &Entry, mode: ModeChange);
    /// Appends what the file lacks of the entry, which begins at offset `from` of the file. The
    /// bytes that both have must be equal.
    fn extend(&mut self, item: Item, from: u64) -> io::Result<Option<Extension>>;
    /// Saves the task's version under `name` among the conflicts, and returns its path.
    fn keep_aside(&mut self, name: &[u8], item: Item) -> io::Result<Vec<u8>>;
    /// Saves the folder's version among the conflicts, and returns its path.
    fn keep_older_aside(&mut self, path: &[u8]) -> io::Result<Option<Vec<u8>>>;
    /// Makes all that was written durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// A file before and after [`Destination::extend`].
#[derive(Debug, Clone)]
pub struct Extension {
    pub before: DeliveredVersion,
    pub after: DeliveredVersion,
}

/// A result at the moment of its delivery.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    pub index: &'a Index,
    pub origin: &'a ResultOrigin,
    /// The folder as the user sent it, if that is still known.
    pub snapshot: Option<&'a Index>,
    pub now: Timestamp,
}

impl Arrival<'_> {
    pub fn kind(&self) -> ResultKind {
        self.origin.facts.kind
    }
}

pub fn deliver(
    folder: &mut impl Destination,
    ledger: &mut Ledger,
    arrival: Arrival,
) -> io::Result<Delivery> {
    let items: Vec<Item> = arrival.index.with_offsets().collect();
    let (inside, outside) = items.split_at(arrival.index.entries.len());
    let mut courier = Courier { folder, ledger, arrival, report: Delivery::default() };

    let mut judged = Vec::new();
    for item in inside {
        // The user's own files stay until the task has ended.
        let is_deferred = arrival.kind().is_interim() && item.0.content.is_none();
        if !is_deferred && !courier.continue_output(*item)? {
            judged.push(*item);
        }
    }
    let changes = plan(courier.folder, courier.ledger, arrival, judged.into_iter())?;

    courier.keep_outside_files(outside)?;
    courier.carry_out(&changes)?;

    let mut report = courier.report;
    arrival.index.dropped.iter().for_each(|path| report.dropped.add(1, path));
    report.remarks.add(&arrival.origin.facts.remarks);
    Ok(report)
}

struct Courier<'a, D> {
    folder: &'a mut D,
    ledger: &'a mut Ledger,
    arrival: Arrival<'a>,
    report: Delivery,
}

impl<D: Destination> Courier<'_, D> {
    /// Appends new lines to an output file that an earlier piece began. Returns false for any other
    /// entry.
    fn continue_output(&mut self, item @ (entry, _): Item) -> io::Result<bool> {
        let Some(from) = entry.log_from else { return Ok(false) };
        let record = self.ledger.get(&entry.path).cloned();
        let is_own =
            record.as_ref().is_some_and(|record| record.author == self.arrival.origin.author);

        if from == 0 && !(is_own && self.arrival.kind() == ResultKind::Output) {
            return Ok(false);
        }
        if (record.is_some() && !is_own) || is_guarded(&entry.path) {
            return Ok(true);
        }

        let Some(extension) = self.folder.extend(item, from)? else { return Ok(from > 0) };
        if let Some(record) = record.filter(|record| record.version == extension.before) {
            self.ledger
                .set(&entry.path, Some(DeliveryRecord { version: extension.after, ..record }));
        }
        Ok(true)
    }

    fn keep_outside_files(&mut self, items: &[Item]) -> io::Result<()> {
        for item in items.iter().filter(|(entry, _)| entry.content.is_some() && !entry.is_folder())
        {
            match item.0.path.strip_prefix(&join(WITH_FOLDERS, b"")[..]) {
                Some(path) => {
                    let place = self.folder.keep_aside(&join(b"with", path), *item)?;
                    self.report.remarks.note(Remark::FromWith, &place);
                }
                None => {
                    let place = self.folder.keep_aside(&join(b"home", &item.0.path), *item)?;
                    self.report.from_home.note(&place);
                }
            }
        }
        Ok(())
    }

    /// Writes before it removes, so that a full disk or a crash cannot take a moved file. Empty
    /// files come after the others, because they often mark work as done.
    fn carry_out(&mut self, changes: &DeliveryPlan) -> io::Result<()> {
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
        removals.values().rev().try_for_each(|removal| self.remove(removal))?;

        self.close_folders(&first);
        Ok(())
    }

    /// Applies the modes that would have kept the delivery itself out of a folder.
    fn close_folders(&mut self, written: &[&PlannedChange]) {
        if self.arrival.kind().is_interim() || self.arrival.kind() == ResultKind::Late {
            return;
        }

        for change in
            written.iter().rev().filter(|change| !matches!(change.verdict, Verdict::KeepAside(_)))
        {
            if change.mode != working_mode(change) {
                self.folder.adjust(&change.entry, change.mode);
            }
        }
    }

    fn write(&mut self, change: &PlannedChange) -> io::Result<()> {
        let entry = &change.entry;
        if change.verdict == Verdict::Done {
            self.confirm(change);
            return Ok(());
        }

        if self.grow_in_place(change)? {
            self.folder.adjust(entry, change.mode);
            self.record(change, None);
            return Ok(());
        }

        let displaced = match self.make_way(change)? {
            Ok(displaced) => displaced,
            Err(remark) => return self.keep_aside(change, remark),
        };
        if !self.folder.write((entry, change.offset), working_mode(change))? {
            return self.keep_aside(change, None);
        }

        if change.found.present().is_some_and(|here| here.has_hard_links) {
            self.report.remarks.note(Remark::HardLink, &entry.path);
        }
        self.record(change, displaced);
        Ok(())
    }

    /// Handles an entry whose content is here already.
    fn confirm(&mut self, change: &PlannedChange) {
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
            self.report.remarks.note(Remark::Duplicate, &entry.path);
        }

        // An equal file of the user stays the user's, and a folder stays its creator's.
        let is_ours = other.is_some_and(|other| {
            other.is_of_same_task(author) || (!entry.is_folder() && other.is_of_earlier_job(author))
        });
        if is_ours || change.takes_over {
            return self.record(change, None);
        }

        // This task wrote the path too, so the other task's next round must not remove it.
        if let Some(record) = change.untouched.clone().filter(|record| record.is_of_round) {
            self.ledger.set(&entry.path, Some(DeliveryRecord { is_of_round: false, ..record }));
        }

        if !entry.is_folder() {
            self.report.written.note(&entry.path);
        }
    }

    /// Appends to a file that is the beginning of the task's version, so that `tail -f` and
    /// TensorBoard keep reading it.
    fn grow_in_place(&mut self, change: &PlannedChange) -> io::Result<bool> {
        let entry = &change.entry;
        let is_output = entry.is_output(self.arrival.kind());
        let may_grow = match (change.verdict, &change.untouched) {
            (Verdict::Apply | Verdict::Displace(_), Some(record)) if record.is_of_round => true,
            (Verdict::Apply | Verdict::Displace(_), _) => is_output,
            // Without a record, only the content shows that earlier pieces of this output wrote the
            // file.
            (Verdict::KeepAside(None), None) => is_output && !is_guarded(&entry.path),
            _ => false,
        };

        let is_shorter =
            change.found.present().is_some_and(|here| here.content.length() < entry.length());
        Ok(may_grow && is_shorter && self.folder.extend((entry, change.offset), 0)?.is_some())
    }

    /// Keeps the version here aside if the verdict asks for that. The inner error means that the
    /// version here stays.
    fn make_way(
        &mut self,
        change: &PlannedChange,
    ) -> io::Result<Result<Displaced, Option<Remark>>> {
        Ok(match change.verdict {
            Verdict::KeepAside(remark) => Err(remark),
            Verdict::Displace(remark) if !change.found.is_folder() => {
                let place = self.folder.keep_older_aside(&change.entry.path)?;
                place.map(|place| Some((remark, place))).ok_or(None)
            }
            _ => Ok(None),
        })
    }

    fn keep_aside(&mut self, change: &PlannedChange, remark: Option<Remark>) -> io::Result<()> {
        // The attempt's last result brings these files again.
        if self.arrival.kind().is_interim() {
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

        let place = self.folder.keep_aside(&entry.path, (entry, change.offset))?;
        match remark {
            Some(remark) => self.report.remarks.note(remark, &place),
            None => self.report.conflicts.note(&place),
        }
        Ok(())
    }

    fn remove(&mut self, change: &PlannedChange) -> io::Result<()> {
        let path = &change.entry.path;
        if change.verdict == Verdict::Done {
            self.ledger.set(path, None);
            return Ok(());
        }

        if let Ok(displaced) = self.make_way(change)?
            && self.folder.remove(path)?
        {
            self.ledger.set(path, None);
            if let Some((remark, place)) = displaced {
                self.report.remarks.note(remark, &place);
            }
            if change.is_listed && !change.found.is_folder() {
                self.report.removed.note(path);
            }
        } else if change.is_listed {
            self.report.kept.note(path);
        }
        Ok(())
    }

    /// Notes that the folder now has the task's version.
    fn record(&mut self, change: &PlannedChange, displaced: Displaced) {
        let entry = &change.entry;
        let Some(content) = entry.content.clone() else { return };
        let author = self.arrival.origin.author.clone();
        let own_earlier = change.untouched.as_ref().filter(|record| record.author == author);

        let displaced = displaced.or_else(|| own_earlier?.displaced.clone());
        if let Some((remark, place)) = &displaced {
            self.report.remarks.note(*remark, place);
        }
        if !entry.is_folder() {
            self.report.written.note(&entry.path);
        }

        let kind = self.arrival.kind();
        let is_new = entry.base.is_none() && change.verdict != Verdict::Done;
        let is_of_round =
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
        let record =
            DeliveryRecord { author, version, mode: entry.mode, delivered, is_of_round, displaced };
        self.ledger.set(&entry.path, Some(record));
    }

    /// Asks the folder for the length and time of an output file that was just written, because
    /// file systems round times.
    fn growing_version(&mut self, change: &PlannedChange) -> Option<DeliveredVersion> {
        change.entry.log_from?;
        let Ok(Found::Present(here)) = self.folder.look(&change.entry.path) else { return None };
        let version = DeliveredVersion::Growing {
            length: here.content.length(),
            modified_ns: here.modified_ns,
        };
        (Some(here.content) == change.entry.content).then_some(version)
    }
}

/// Why and where the previous version was kept aside.
type Displaced = Option<(Remark, Vec<u8>)>;

/// The mode during the delivery, for which every folder is open to its owner.
fn working_mode(change: &PlannedChange) -> ModeChange {
    match change.mode {
        ModeChange::Set(mode) if change.entry.is_folder() => ModeChange::Set(mode | 0o700),
        mode => mode,
    }
}
