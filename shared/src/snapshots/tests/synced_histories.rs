//! A task with `--sync`, a user who acts on the files that have arrived, and a dependent job: in
//! scripts, and in seeded histories that are compared with a shared folder.
//!
//! Unlike in [`super::histories`], files have times and modes, and a content can be written twice.

use crate::snapshots::deliver::{ArrivingResult, deliver};
use crate::snapshots::delivery_ledger::DeliveryLedger;
use crate::snapshots::in_memory::{LocatedEntry, MemoryFolder, SnapshotMerge};
use crate::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path};
use crate::snapshots::write_back::SyncedFiles;
use lote_types::model::{JobKey, TaskId, Timestamp};
use lote_types::protocol::results_delivery::{Delivery, ResultsReport};
use lote_types::protocol::snapshot_results::{
    ResultAuthor, ResultKind, ResultMetadata, ResultOrigin,
};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 10_000;
/// A version's number is its length in pages, so that any file can be a database.
const PAGE_BYTES: u64 = 4_096;
/// `.loteignore` keeps this file out of snapshots.
const IGNORED: &str = "ignored";
const PATHS: [&str; 4] = ["a", "b", "c", IGNORED];

type Files = BTreeMap<String, TreeEntry>;

fn name(entry: &TreeEntry) -> String {
    as_path(&entry.path).display().to_string()
}

fn version(entry: &TreeEntry) -> u64 {
    entry.length() / PAGE_BYTES
}

fn files_of(entries: impl IntoIterator<Item = LocatedEntry>) -> Files {
    entries.into_iter().map(|located| (name(&located.entry), located.entry)).collect()
}

fn shown<'a>(entries: impl Iterator<Item = &'a TreeEntry>) -> String {
    let entries = entries.map(|entry| format!("{}={}", name(entry), version(entry)));
    entries.collect::<Vec<_>>().join(" ")
}

#[derive(Default)]
struct World {
    clock: i64,
    folder: MemoryFolder,
    ledger: DeliveryLedger,
    report: Delivery,
    snapshot: TreeIndex,
    attempt: u32,
    base: Files,
    view: Files,
    /// The paths that the overlay has copied up or deleted.
    touched: BTreeSet<String>,
    next_job: Option<SnapshotMerge>,
}

impl World {
    /// Plays steps that are separated by commas.
    fn play(&mut self, script: &str) {
        for step in script.split(',') {
            self.clock += 1;
            match step.split_whitespace().collect::<Vec<_>>()[..] {
                ["user", "writes", path, version] => {
                    self.folder.insert((&self.file(path, version), 0))
                }
                ["user", "deletes", path] => _ = self.folder.entries.remove(path.as_bytes()),
                ["submit"] => self.submit(),
                ["submit", "next"] => self.submit_next(),
                ["write", path, version] => self.set(path, Some(self.file(path, version))),
                ["rm", path] => self.set(path, None),
                ["mv", from, to] => {
                    self.set(to, Some(self.view[from].clone()));
                    self.set(from, None);
                }
                ["chmod", path] => {
                    self.set(path, Some(TreeEntry { mode: 0o664, ..self.view[path].clone() }))
                }
                ["open", path] => _ = self.touched.insert(path.to_owned()),
                ["round"] => self.deliver(ResultKind::Round),
                ["end"] => self.deliver(ResultKind::Succeeded),
                ["lose", "machine"] => {
                    self.deliver(ResultKind::LastRound);
                    self.start_attempt();
                }
                _ => panic!("unknown step `{step}`"),
            }
        }
    }

    fn file(&self, path: &str, version: &str) -> TreeEntry {
        let length = version.parse::<u64>().unwrap() * PAGE_BYTES;
        let content = Some(EntryContent::File { length, hash: [0; 32] });
        TreeEntry {
            path: path.into(),
            content,
            mode: 0o644,
            modified_ns: self.clock,
            ..TreeEntry::default()
        }
    }

    fn set(&mut self, path: &str, file: Option<TreeEntry>) {
        self.touched.insert(path.to_owned());
        self.view.remove(path);
        self.view.extend(file.map(|file| (path.to_owned(), file)));
    }

    fn files(&self) -> Files {
        files_of(self.folder.entries.values().cloned())
    }

    fn take_snapshot(&self) -> TreeIndex {
        let sent = self.files().into_values().filter(|entry| name(entry) != IGNORED);
        TreeIndex { entries: sent.collect(), ..TreeIndex::default() }
    }

    fn submit(&mut self) {
        self.snapshot = self.take_snapshot();
        self.view = files_of(SnapshotMerge::new(self.snapshot.clone()).finish());
        self.start_attempt();
    }

    fn start_attempt(&mut self) {
        self.attempt += 1;
        self.base = self.view.clone();
        self.touched.clear();
    }

    fn submit_next(&mut self) {
        let snapshot = self.take_snapshot();
        let synced = SyncedFiles { ledger: self.ledger.clone(), changed: Vec::new() };
        let rounds = synced.entries_in(&snapshot);
        self.next_job.insert(SnapshotMerge::new(snapshot)).note_rounds(&rounds);
    }

    fn deliver(&mut self, kind: ResultKind) {
        let entries = self.touched.iter().map(|path| TreeEntry {
            path: path.clone().into(),
            base: self.base.get(path).and_then(|old| old.content.clone()),
            ..self.view.get(path).cloned().unwrap_or_default()
        });
        let entries = entries.filter(|entry| entry.content.is_some() || entry.base.is_some());
        let index = TreeIndex { entries: entries.collect(), ..TreeIndex::default() };

        let now = Timestamp(1);
        let task = TaskId::of_number(1);
        let author =
            ResultAuthor { submitted: now, job: JobKey(1), task, attempt: self.attempt, part: 0 };
        let facts = ResultMetadata { kind, ..ResultMetadata::default() };
        let origin = &ResultOrigin { author, taken: now, facts };

        let arrival = ArrivingResult { index: &index, origin, snapshot: Some(&self.snapshot), now };
        self.report = deliver(&mut self.folder, &mut self.ledger, arrival).unwrap();
        if let Some(next_job) = &mut self.next_job
            && !kind.is_interim()
        {
            next_job.add(index, origin).unwrap();
        }
    }
}

fn played(script: &str) -> World {
    let mut world = World::default();
    world.play(script);
    world
}

/// `expected` has the folder's files, and after `|` the conflict copies.
fn check(script: &str, expected: &str) {
    let world = played(script);
    let state = format!(
        "{} | {}",
        shown(world.files().values()),
        shown(world.folder.conflict_copies.iter())
    );
    assert_eq!(state.trim(), expected, "{script}");
}

#[test]
fn a_synced_file_stays_as_the_user_left_it_until_the_task_writes_it() {
    for (steps, expected) in [
        ("user deletes a", "|"),
        ("user deletes a, chmod a, round", "|"),
        ("user deletes a, lose machine, chmod a", "|"),
        ("user deletes a, write a 1", "a=1 |"),
        ("user writes a 9", "a=9 |"),
        ("user writes a 9, write a 1", "a=9 | a=1"),
        // A version that a round could not write comes later.
        ("user writes a 9, write a 2, round, user deletes a", "a=2 |"),
        // A power cut has taken the file, and the last delivery is repeated.
        ("end, user deletes a", "a=1 |"),
    ] {
        check(&format!("submit, write a 1, round, {steps}, end"), expected);
    }
}

#[test]
fn a_file_of_the_snapshot_returns_only_if_the_task_has_written_it() {
    for (steps, expected) in [
        ("user writes a 9, chmod a", "a=9 |"),
        ("user deletes a, chmod a", "|"),
        ("user deletes a, write a 1", "a=1 |"),
        ("mv a b, write a 2, round, mv b a", "a=1 |"),
        ("mv a b, round, lose machine, mv b a", "a=1 |"),
    ] {
        check(&format!("user writes a 1, submit, {steps}, end"), expected);
    }
}

#[test]
fn a_chmod_reaches_the_users_version_and_keeps_its_time() {
    let mut world = played("user writes a 1, submit, user writes a 9");
    let edited = world.files()["a"].clone();
    world.play("chmod a, end");
    assert_eq!(world.files()["a"], TreeEntry { mode: 0o664, ..edited });
}

#[test]
fn a_folder_without_a_ledger_gets_every_file_of_a_result() {
    let mut world = played("user writes a 1, submit, user deletes a, chmod a");
    world.ledger.is_incomplete = true;
    world.play("end");
    assert_eq!(shown(world.files().values()), "a=1");
}

#[test]
fn a_database_is_unwritten_only_as_a_whole() {
    let opened = "user writes db 1, submit, user writes db 9, open db";
    check(&format!("{opened}, write db-wal 0, round, end"), "db=9 |");
    check(&format!("{opened}, write db-wal 3, end"), "db=9 | db=1 db-wal=3");

    let synced = "submit, write db 1, write db-wal 2, round, user deletes db-wal";
    check(&format!("{synced}, user deletes db, round"), "|");
    check(&format!("{synced}, user deletes db, write db-wal 3, round"), "db=1 db-wal=3 |");
    check(&format!("{synced}, user writes db 9, write db-wal 3, round"), "db=9 |");
}

#[test]
fn a_round_names_the_files_that_it_could_not_write_but_has_no_conflict() {
    let World { report, .. } =
        played("submit, write db 1, round, user writes db 9, write db-wal 2, round");
    assert!(report.differences().is_empty());

    let report = ResultsReport { unsynced: report.unsynced, ..ResultsReport::default() };
    assert!(report.sentences("job")[0].starts_with("--sync could not update db, db-wal, "));
}

#[test]
fn the_next_job_starts_without_the_files_that_only_a_round_had() {
    for (steps, expected) in [
        ("submit next, write a 2, mv a b", "b=2"),
        ("submit next, lose machine, write b 2, rm a", "b=2"),
        ("write ignored 2, round, submit next", "a=1 ignored=2"),
        ("user writes a 9, submit next, rm a", "a=9"),
        ("user writes b 9, write c 2, round, submit next, rm a, rm c", "b=9"),
    ] {
        let world = played(&format!("submit, write a 1, round, {steps}, end"));
        assert_eq!(shown(files_of(world.next_job.unwrap().finish()).values()), expected, "{steps}");
    }
}

#[derive(Default)]
struct History {
    world: World,
    steps: Vec<String>,
    /// The versions that a shared folder would have.
    shared: BTreeMap<&'static str, u64>,
    changed_by_user: BTreeSet<&'static str>,
}

impl History {
    fn generate(seed: u64) -> History {
        let mut random = StdRng::seed_from_u64(seed);
        let mut history = History { shared: [("a", 1)].into(), ..History::default() };
        history.play("user writes a 1, submit".to_owned());

        for new_version in 2..random.random_range(5..15) {
            let step = history.choose_step(&mut random, new_version);
            history.play(step);
        }
        history.play("end".to_owned());
        history
    }

    fn play(&mut self, step: String) {
        self.world.play(&step);
        self.steps.push(step);
    }

    /// Chooses a step, and applies it to the shared folder. The user acts right after a round, and
    /// so sees the same files in both folders.
    fn choose_step(&mut self, random: &mut StdRng, new_version: u64) -> String {
        let mut paths = PATHS;
        paths.shuffle(random);
        let [path, other, ..] = paths;

        match (random.random_range(0..12), self.world.view.get(path).map(version)) {
            (0..3, _) => {
                self.shared.insert(path, new_version);
                format!("write {path} {new_version}")
            }
            (3 | 4, Some(same)) => {
                self.shared.insert(path, same);
                format!("write {path} {same}")
            }
            (5, Some(_)) => {
                self.shared.remove(path);
                format!("rm {path}")
            }
            (6, Some(moved)) if !self.changed_by_user.contains(path) => {
                self.shared.remove(path);
                self.shared.insert(other, moved);
                format!("mv {path} {other}")
            }
            (7, Some(_)) => format!("chmod {path}"),
            (8, Some(_)) => {
                self.changed_by_user.insert(path);
                self.shared.remove(path);
                format!("round, user deletes {path}")
            }
            (9, Some(_)) => {
                self.changed_by_user.insert(path);
                self.shared.insert(path, new_version);
                format!("round, user writes {path} {new_version}")
            }
            (10, _) if self.world.next_job.is_none() => "round, submit next".to_owned(),
            _ => "round".to_owned(),
        }
    }
}

#[test]
fn no_history_lacks_a_file_of_the_shared_folder() {
    let mut inexact_count = 0;
    for seed in 0..SEEDS {
        let History { world, steps, shared, .. } = History::generate(seed);
        let files = world.files();
        for (path, expected) in &shared {
            let copies = world.folder.conflict_copies.iter().filter(|copy| name(copy) == *path);
            let is_kept = copies.chain(files.get(*path)).any(|file| version(file) == *expected);
            assert!(is_kept, "seed {seed} lacks {path}: {}", steps.join(", "));
        }

        let versions = files.iter().map(|(path, file)| (path.as_str(), version(file)));
        let differs = !versions.eq(shared);
        inexact_count += u64::from(differs != world.report.has_conflict());
    }

    // Decision 0035 accepts a few surplus files and needless conflicts. For example, a round keeps
    // no record of a file that the user already had.
    assert!(inexact_count < SEEDS / 40, "{inexact_count} histories are inexact");
}

#[test]
fn in_every_history_the_next_job_starts_with_the_shared_folder() {
    for seed in 0..SEEDS {
        let History { world, steps, shared, changed_by_user } = History::generate(seed);
        let Some(next_job) = world.next_job else { continue };

        let files = files_of(next_job.finish());
        for path in PATHS.into_iter().filter(|path| !changed_by_user.contains(path)) {
            let found = files.get(path).map(version);
            assert_eq!(found.as_ref(), shared.get(path), "seed {seed}: {}", steps.join(", "));
        }
    }
}
