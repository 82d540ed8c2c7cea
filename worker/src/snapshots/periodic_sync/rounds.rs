//! Prepares the rounds of one attempt, and remembers what the earlier ones found. Blocking.

use super::activity::{Activity, DueRound, RoundDelay};
use super::live_file::Spoiled;
use super::moment::{Capture, CapturePlan, Paths, capture};
use super::named_files::{FileStamp, NamedFiles, Sightings};
use crate::snapshots::changes::{ContentSource, FileChange, StageChanges};
use crate::snapshots::staging_folder::Stage;
use lote_shared::chunks::Manifest;
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex};
use lote_shared::snapshots::unfinished_files::UnfinishedFile;
use lote_shared::snapshots::{archive, sqlite_files};
use lote_types::protocol::results_delivery::Remark;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A file that has spoiled this many rounds in a row no longer holds back the others.
const SPOILED_ROUNDS_MAX: u32 = 3;

pub struct Rounds {
    activity: Activity,
    /// The last stored round. The stage names it for the next worker, unless the disk was full.
    last: Option<(Manifest, TreeIndex)>,
    /// The stamps of that round's files; `None` if the next round is needed whatever they are.
    stored_stamps: Option<BTreeMap<Vec<u8>, FileStamp>>,
    /// The files that have spoiled a try since the last stored round.
    suspects: Paths,
    /// The number of rounds in a row that each file has spoiled.
    spoiled_rounds: BTreeMap<Vec<u8>, u32>,
    /// The files that keep their stored versions in the current round.
    outdated: Paths,
}

pub enum RoundStep {
    /// The last stored round is still current.
    Skip,
    Wait(RoundDelay),
    Store(PreparedRound),
}

pub struct PreparedRound {
    pub changes: Arc<StageChanges>,
    stamps: BTreeMap<Vec<u8>, FileStamp>,
    open: Paths,
}

impl Rounds {
    /// Continues after the round that an earlier worker has stored, if there is one.
    pub fn resume(
        stage: &Stage,
        open_round: impl Fn(Manifest) -> StoredFileReader,
    ) -> io::Result<Rounds> {
        let last = match stage.last_round()? {
            Some(content) => Some((content, archive::open(&mut open_round(content))?.0)),
            None => None,
        };

        Ok(Rounds {
            activity: Activity::default(),
            stored_stamps: last.is_none().then(BTreeMap::new),
            last,
            suspects: Paths::new(),
            spoiled_rounds: BTreeMap::new(),
            outdated: Paths::new(),
        })
    }

    /// Looks at the files, and captures them if the round need not wait. Fails with [`Spoiled`] if
    /// the task disturbs that.
    pub fn step(
        &mut self,
        files: &NamedFiles,
        round: DueRound,
        clock: impl Fn() -> Duration,
        open_round: impl Fn(Manifest) -> StoredFileReader,
    ) -> io::Result<RoundStep> {
        let sightings = files.inspect(&files.list()?, &self.activity.files)?;
        self.take_in(files, sightings, clock());
        if self.is_current() {
            return Ok(RoundStep::Skip);
        }
        if let Some(delay) = self.activity.delay(round, clock()) {
            return Ok(RoundStep::Wait(delay));
        }

        self.find_rewrites(files)?;
        if let Some(delay) = self.activity.delay(round, clock()) {
            return Ok(RoundStep::Wait(delay));
        }

        let plan = CapturePlan {
            earlier: &self.activity.files,
            in_use: self.files_in_use(files),
            excluded: &self.outdated,
        };
        let Capture { mut changes, stamps, open, later } = capture(files, &plan)?;
        self.refuse_new_rewrites(files, &changes, &open, round, clock())?;

        // A save may have begun while large files were hashed.
        self.take_in(files, later, clock());
        if let Some(delay) = self.activity.delay(round, clock()) {
            return Ok(RoundStep::Wait(delay));
        }

        self.mark_unfinished_files(&mut changes);
        self.add_outdated_files(&mut changes, open_round);
        Ok(RoundStep::Store(PreparedRound { changes: Arc::new(changes), stamps, open }))
    }

    fn take_in(&mut self, files: &NamedFiles, sightings: Sightings, now: Duration) {
        let last = self.last.as_ref();
        self.activity.update(sightings, now, |path| stored_version(files, last, path));
    }

    fn is_current(&self) -> bool {
        let current = self.activity.files.iter().map(|(path, file)| (path, file.stamp));
        self.stored_stamps
            .as_ref()
            .is_some_and(|stored| stored.iter().map(|(path, stamp)| (path, *stamp)).eq(current))
    }

    /// Finds the open files that no longer begin with their last closed version.
    fn find_rewrites(&mut self, files: &NamedFiles) -> io::Result<()> {
        for (path, open) in &mut self.activity.open {
            if let Some(closed) = &open.closed_version
                && !open.is_rewritten
                && !self.outdated.contains(path)
            {
                open.is_rewritten = !begins_with(files, path, closed)?;
            }
        }
        Ok(())
    }

    fn files_in_use(&self, files: &NamedFiles) -> Paths {
        let paths = self.activity.files_in_use().chain(&self.suspects);
        paths
            .flat_map(|path| self.inseparable_from(path))
            .filter(|path| files.is_named(path, false) && !self.outdated.contains(path))
            .collect()
    }

    /// The path, and the other files of its database if it belongs to one.
    fn inseparable_from(&self, path: &[u8]) -> Vec<Vec<u8>> {
        let group = sqlite_files::group_of(path);
        if self.activity.files.get(&group[0]).is_some_and(|file| file.is_database) {
            group.into()
        } else {
            vec![path.to_vec()]
        }
    }

    /// Fails if the task began to rewrite a file between the last look and the moment.
    fn refuse_new_rewrites(
        &self,
        files: &NamedFiles,
        changes: &StageChanges,
        open: &Paths,
        round: DueRound,
        now: Duration,
    ) -> io::Result<()> {
        let mut spoiled = Paths::new();
        for path in open.iter().filter(|path| !self.activity.may_be_unfinished(path, round, now)) {
            let Some(change) = changes.inside.get(path) else { continue };
            let Some(stored) = stored_version(files, self.last.as_ref(), path) else { continue };

            if change.entry.length() < stored.length() || !begins_with(files, path, &stored)? {
                spoiled.insert(path.clone());
            }
        }
        Spoiled::unless_empty(spoiled)
    }

    /// Tells the delivery which closed versions it has to keep a copy of.
    fn mark_unfinished_files(&mut self, changes: &mut StageChanges) {
        for (path, open) in self.activity.open.iter_mut().filter(|(_, open)| open.is_rewritten) {
            let Some(change) = changes.inside.get(path) else { continue };
            let since_ns = *open.unfinished_since_ns.get_or_insert(change.entry.modified_ns);
            changes.unfinished.push(UnfinishedFile { path: path.clone(), since_ns });
        }
    }

    /// Takes the excluded files from the last round. A round without them would remove them from
    /// the user's folder.
    fn add_outdated_files(
        &self,
        changes: &mut StageChanges,
        open_round: impl Fn(Manifest) -> StoredFileReader,
    ) {
        for path in self.outdated.iter().filter(|path| self.spoiled_rounds.contains_key(*path)) {
            changes.remarks.note(Remark::ChangedMeanwhile, path);
        }

        let Some((content, index)) = self.last.as_ref().filter(|_| !self.outdated.is_empty())
        else {
            return;
        };
        let round = Arc::new(Mutex::new(open_round(*content)));

        let entries = index.with_offsets().take(index.entries.len());
        for (entry, offset) in entries.filter(|(entry, _)| self.outdated.contains(&entry.path)) {
            let is_file = matches!(entry.content, Some(EntryContent::File { .. }));
            let source = is_file.then(|| ContentSource::Round(Arc::clone(&round), offset));
            let entry = TreeEntry { log_from: None, ..entry.clone() };
            changes.insert_below_parent(FileChange { entry, source });
        }
    }

    /// Forgets the files that have been closed. Without such looks between rounds, a checkpoint
    /// that is being saved at two rounds in a row would pass for a file that stays open.
    pub fn check_open_files(&mut self, files: &NamedFiles) {
        self.activity.open.retain(|path, _| files.is_open(path).unwrap_or(false));
    }

    pub fn has_open_files(&self) -> bool {
        !self.activity.open.is_empty()
    }

    /// Prepares the next try of the same round.
    pub fn on_spoiled_try(&mut self, paths: &Paths) {
        for path in paths {
            let group = self.inseparable_from(path);
            if self.spoiled_rounds.get(&group[0]).is_some_and(|count| *count >= SPOILED_ROUNDS_MAX)
            {
                self.outdated.extend(group);
            }
        }
        self.suspects.extend(paths.iter().cloned());
    }

    /// Notes that a round was given up, and which files spoiled its last try.
    pub fn on_spoiled_round(&mut self, paths: &Paths) {
        self.activity.on_spoiled_round(paths);

        let culprits: Paths =
            paths.iter().map(|path| self.inseparable_from(path).swap_remove(0)).collect();
        self.spoiled_rounds
            .retain(|path, _| culprits.contains(path) || self.outdated.contains(path));

        for path in culprits {
            *self.spoiled_rounds.entry(path).or_default() += 1;
        }
        self.suspects.retain(|path| self.activity.files.contains_key(path));
    }

    /// Every round first tries to take all files, also those that the previous one did without.
    pub fn on_due(&mut self) {
        self.outdated.clear();
    }

    /// Makes sure that a round follows, because only a stored round ends a reported delay.
    pub fn on_reported_delay(&mut self) {
        self.stored_stamps = None;
    }

    pub fn on_stored(
        &mut self,
        stage: &Stage,
        round: PreparedRound,
        content: Manifest,
        index: TreeIndex,
    ) -> io::Result<()> {
        self.activity.on_round(|path| round.open.contains(path) || self.outdated.contains(path));
        self.suspects.clear();
        self.spoiled_rounds.retain(|path, _| self.outdated.contains(path));
        self.stored_stamps = Some(round.stamps);

        self.last = Some((content, index));
        stage.write_last_round(content)
    }
}

impl PreparedRound {
    /// The files that have spoiled the upload, or would have if it had continued.
    pub fn spoiled_files(&self) -> Paths {
        let is_spoiled = |change: &FileChange| match &change.source {
            Some(ContentSource::Live(live)) => live.is_spoiled(),
            _ => false,
        };
        let changes = self.changes.inside.iter().filter(|(_, change)| is_spoiled(change));
        changes.map(|(path, _)| path.clone()).collect()
    }
}

/// A file's content in the last round, or else at the task's start.
fn stored_version(
    files: &NamedFiles,
    last_round: Option<&(Manifest, TreeIndex)>,
    path: &[u8],
) -> Option<EntryContent> {
    let in_round = last_round.and_then(|(_, index)| index.get(path)?.content.clone());
    in_round
        .or_else(|| files.base.content_at(path))
        .filter(|content| matches!(content, EntryContent::File { .. }))
}

fn begins_with(files: &NamedFiles, path: &[u8], content: &EntryContent) -> io::Result<bool> {
    files.begins_with(path, content).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Spoiled([path.to_vec()].into()).into(),
        _ => error,
    })
}
