//! Compares the delivery rule with a shared folder, on seeded histories of jobs, cancels, edits,
//! requeues and crashes.
//!
//! Every write has a content of its own. A version may be gone at the end only if somebody who saw
//! it replaced or removed it. Where the folder differs from the shared one, in which the last
//! change wins, a delivery must have reported that path.

use crate::snapshots::deliver::{ArrivingResult, deliver};
use crate::snapshots::delivery_ledger::DeliveryLedger;
use crate::snapshots::in_memory::{MemoryFolder, SnapshotMerge};
use crate::snapshots::index::{EntryContent, TreeEntry, TreeIndex, parents};
use lote_types::model::{JobKey, TaskId, Timestamp};
use lote_types::protocol::results_delivery::FileTally;
use lote_types::protocol::snapshot_results::{
    ResultAuthor, ResultKind, ResultMetadata, ResultOrigin,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 10_000;
const PATHS: [&str; 6] = ["a", "b", "d/a", "d/e/b", "ignored/a", "ignored/b"];

/// The number of each file's version.
type Files = BTreeMap<&'static str, u64>;

fn content(version: u64) -> EntryContent {
    EntryContent::File { length: version, hash: [0; 32] }
}

fn files_of<'a>(entries: impl Iterator<Item = &'a TreeEntry>) -> Files {
    entries
        .filter_map(|entry| {
            Some((*PATHS.iter().find(|path| path.as_bytes() == entry.path)?, entry.length()))
        })
        .collect()
}

/// The tree that leads from `base` to `now`.
fn tree(base: &Files, now: &Files) -> TreeIndex {
    let mut entries = BTreeMap::new();
    let mut add = |path: &[u8], content, base| {
        entries.insert(
            path.to_vec(),
            TreeEntry { path: path.to_vec(), content, base, ..TreeEntry::default() },
        )
    };
    for path in PATHS.into_iter().filter(|path| base.get(path) != now.get(path)) {
        add(
            path.as_bytes(),
            now.get(path).copied().map(content),
            base.get(path).copied().map(content),
        );
        for folder in parents(path.as_bytes()) {
            let existed = base.keys().any(|known| known.as_bytes().starts_with(folder));
            add(folder, Some(EntryContent::Folder), existed.then_some(EntryContent::Folder));
        }
    }
    TreeIndex { entries: entries.into_values().collect(), ..TreeIndex::default() }
}

#[derive(Clone)]
struct RunningTask {
    origin: ResultOrigin,
    base: Files,
    view: Files,
    last_round: Files,
}

struct History {
    random: StdRng,
    clock: u64,
    folder: MemoryFolder,
    ledger: DeliveryLedger,
    shared: Files,
    running: Vec<RunningTask>,
    /// Attempts whose machine is away, while their task goes on elsewhere.
    away: Vec<RunningTask>,
    /// The versions that nobody has given up.
    wanted: BTreeSet<u64>,
    /// The beginnings of the paths that a delivery has reported.
    reported: Vec<String>,
    stored: Vec<(TreeIndex, ResultOrigin)>,
}

impl History {
    fn new(seed: u64) -> History {
        History {
            random: StdRng::seed_from_u64(seed),
            clock: 0,
            folder: MemoryFolder::default(),
            ledger: DeliveryLedger::default(),
            shared: Files::new(),
            running: Vec::new(),
            away: Vec::new(),
            wanted: BTreeSet::new(),
            reported: Vec::new(),
            stored: Vec::new(),
        }
    }

    fn files(&self) -> Files {
        files_of(self.folder.entries.values().map(|located| &located.entry))
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Writes or removes one file of `view`.
    fn change(&mut self, view: &mut Files) {
        let path = *PATHS.choose(&mut self.random).unwrap();
        if let Some(old) = view.remove(path) {
            self.wanted.remove(&old);
        }
        if self.random.random_bool(0.8) {
            view.insert(path, self.tick());
            self.wanted.insert(self.clock);
        }
    }

    fn change_shared(&mut self, before: &Files, after: &Files) {
        for path in PATHS.into_iter().filter(|path| before.get(path) != after.get(path)) {
            self.shared.remove(path);
            self.shared.extend(after.get(path).map(|version| (path, *version)));
        }
    }

    fn edit(&mut self) {
        let before = self.files();
        let mut after = before.clone();
        self.change(&mut after);
        self.change_shared(&before, &after);

        for entry in tree(&before, &after).entries {
            self.folder.entries.remove(&entry.path);
            if entry.content.is_some() {
                self.folder.insert((&entry, 0));
            }
        }
    }

    fn submit(&mut self) {
        let mut base = self.files();
        base.retain(|path, _| !path.starts_with("ignored"));
        let taken = Timestamp(self.tick());
        for task in 1..=self.random.random_range(1..4) {
            let author = ResultAuthor {
                submitted: taken,
                job: JobKey(1),
                task: TaskId::of_number(task),
                attempt: 1,
                part: 0,
            };
            let origin = ResultOrigin { author, taken, facts: ResultMetadata::default() };
            self.running.push(RunningTask {
                origin,
                base: base.clone(),
                view: base.clone(),
                last_round: base.clone(),
            });
        }
    }

    fn deliver(&mut self, task: &RunningTask, kind: ResultKind) {
        let index = tree(&task.base, &task.view);
        let origin = ResultOrigin {
            facts: ResultMetadata { kind, ..ResultMetadata::default() },
            ..task.origin.clone()
        };
        let arrival = ArrivingResult {
            index: &index,
            origin: &origin,
            snapshot: None,
            now: Timestamp(self.tick()),
        };

        let report = deliver(&mut self.folder, &mut self.ledger, arrival).unwrap();
        if self.random.random_bool(0.1) {
            let once = self.files();
            deliver(&mut self.folder, &mut self.ledger, arrival).unwrap();
            assert_eq!(self.files(), once, "a repeated delivery changes nothing");
        }

        if !kind.is_interim() {
            let tallies =
                [report.conflicts, report.kept].into_iter().chain(report.remarks.0.into_values());
            self.reported
                .extend(tallies.filter(|tally| tally.0 > 0).map(|FileTally(_, path)| path));
            self.change_shared(&task.base, &task.view);
        }
        self.stored.push((index, origin));
    }

    /// Takes a running task, and lets it change some files.
    fn work(&mut self) -> Option<RunningTask> {
        if self.running.is_empty() {
            return None;
        }
        let mut task = self.running.swap_remove(self.random.random_range(0..self.running.len()));
        (0..self.random.random_range(0..4)).for_each(|_| self.change(&mut task.view));
        Some(task)
    }

    fn start_again(&mut self, mut origin: ResultOrigin, base: Files) {
        origin.author.attempt += 1;
        self.running.push(RunningTask {
            origin,
            view: base.clone(),
            last_round: base.clone(),
            base,
        });
    }

    fn step(&mut self, has_rounds: bool) {
        match self.random.random_range(0..10) {
            0 | 1 => self.edit(),
            2 | 3 => self.submit(),
            _ => self.advance_task(has_rounds),
        }
    }

    fn advance_task(&mut self, has_rounds: bool) {
        use ResultKind::{Crashed, Failed, Interrupted, Late, Round, Succeeded};
        let Some(task) = self.work() else { return };
        match *[Succeeded, Succeeded, Failed, Interrupted, Crashed, Late, Round, Round]
            .choose(&mut self.random)
            .unwrap()
        {
            Round if has_rounds => {
                self.deliver(&task, Round);
                self.running.push(RunningTask { last_round: task.view.clone(), ..task });
            }
            Round => self.running.push(task),
            Late => {
                self.deliver(
                    &RunningTask { view: task.last_round.clone(), ..task.clone() },
                    ResultKind::LastRound,
                );
                self.start_again(task.origin.clone(), task.last_round.clone());
                self.away.push(task);
            }
            kind @ (Interrupted | Crashed) => {
                self.deliver(&task, kind);
                self.start_again(task.origin, task.view);
            }
            kind => self.deliver(&task, kind),
        }
    }

    fn finish(&mut self) {
        while let Some(task) = self.work() {
            self.deliver(&task, ResultKind::Succeeded);
        }
        while let Some(task) = self.away.pop() {
            self.deliver(&task, ResultKind::Late);
        }
    }

    fn lost(&self) -> Vec<u64> {
        let kept: BTreeSet<u64> = self
            .files()
            .into_values()
            .chain(self.folder.conflict_copies.iter().map(TreeEntry::length))
            .collect();
        self.wanted.difference(&kept).copied().collect()
    }

    /// A version that somebody has given up, after a round showed it, need not be there.
    fn silent_differences(&self) -> Vec<&str> {
        let files = self.files();
        let differs = |path: &&str| match self.shared.get(path) {
            Some(version) => files.get(path) != Some(version) && self.wanted.contains(version),
            None => files.contains_key(path),
        };
        PATHS
            .into_iter()
            .filter(differs)
            .filter(|path| !self.reported.iter().any(|start| path.starts_with(start)))
            .collect()
    }
}

#[test]
fn no_history_loses_a_version_or_differs_silently_from_a_shared_folder() {
    for seed in 0..SEEDS {
        let mut history = History::new(seed);
        (0..4 + seed % 17).for_each(|_| history.step(seed % 2 == 0));
        history.finish();

        assert_eq!(history.lost(), [0; 0], "seed {seed}");
        assert_eq!(history.silent_differences(), [""; 0], "seed {seed}");
    }
}

#[test]
fn a_job_that_succeeds_last_leaves_its_own_files_whatever_earlier_jobs_did() {
    for seed in 0..SEEDS / 10 {
        let mut history = History::new(seed);
        history.submit();
        history.advance_task(true);
        history.submit();
        let mut last = history.running.pop().unwrap();
        history.running.retain(|task| task.origin.taken < last.origin.taken);

        (0..3).for_each(|_| history.change(&mut last.view));
        history.finish();
        history.deliver(&last, ResultKind::Succeeded);

        for (path, version) in
            last.view.iter().filter(|(path, version)| last.base.get(*path) != Some(version))
        {
            assert_eq!(history.files().get(path), Some(version), "seed {seed}: {path}");
        }
    }
}

#[test]
fn a_later_job_starts_with_the_versions_that_the_folder_gets() {
    for seed in 0..SEEDS / 10 {
        let mut history = History::new(seed);
        history.submit();
        (0..seed % 3).for_each(|_| history.advance_task(false));

        let mut merge = SnapshotMerge::new(tree(&Files::new(), &history.files()));
        history.stored.drain(..).for_each(|(index, origin)| merge.note_delivered(&index, &origin));
        history.away.clear();
        history.finish();
        history.stored.drain(..).for_each(|(index, origin)| merge.add(index, &origin).unwrap());

        assert_eq!(
            files_of(merge.finish().iter().map(|located| &located.entry)),
            history.files(),
            "seed {seed}"
        );
    }
}
