//! Takes rounds of stages that the tests write as a task would, on a clock that they set.

mod moments;

use super::activity::{DueRound, QUIET_TIME, RoundDelay, SAVE_TIME_MAX};
use super::live_file::Spoiled;
use super::named_files::NamedFiles;
use super::rounds::{PreparedRound, RoundStep, Rounds};
use crate::snapshots::changes::BaseFiles;
use crate::snapshots::tests::{TestStage, files};
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::chunks::{ChunkStore, FileWriter};
use lote_shared::snapshots::unfinished_files::UnfinishedFile;
use lote_types::protocol::results_delivery::Remark;
use std::fs::{self, File};
use std::io::{self, Cursor, Write};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// More than a round copies to the stage.
const LARGE_BYTES: u64 = (64 << 20) + 1;

struct TestRounds {
    test: TestStage,
    store: ChunkStore,
    files: NamedFiles,
    rounds: Rounds,
    /// How long the round has been due.
    waited: Duration,
}

impl TestRounds {
    fn new() -> TestRounds {
        let mut test = TestStage::new();
        test.record.snapshot.sync.push("study.db".to_owned());
        let store = ChunkStore::open(&test.stage.0.join("chunks")).unwrap();
        let files = NamedFiles::open(&test.stage, &test.record, BaseFiles::default()).unwrap();
        let rounds = Rounds::resume(&test.stage, |_| unreachable!()).unwrap();
        TestRounds { test, store, files, rounds, waited: QUIET_TIME }
    }

    fn write(&self, path: &str, text: &str) -> File {
        self.test.write(&format!("upper0/{path}"), text)
    }

    fn restart_worker(&mut self) {
        let open_round = |content| StoredFileReader::new(&self.store, content);
        self.rounds = Rounds::resume(&self.test.stage, open_round).unwrap();
    }

    /// One step of a round that has already waited for its quiet time.
    fn step(&mut self) -> io::Result<RoundStep> {
        let round = DueRound { since: Duration::ZERO, pause: Duration::ZERO };
        let open_round = |content| StoredFileReader::new(&self.store, content);
        self.rounds.step(&self.files, round, || self.waited, open_round)
    }

    fn prepare(&mut self) -> PreparedRound {
        match self.step().unwrap() {
            RoundStep::Store(prepared) => prepared,
            RoundStep::Skip => panic!("the round was skipped"),
            RoundStep::Wait(delay) => panic!("the round waits: {delay:?}"),
        }
    }

    fn store(&mut self, prepared: PreparedRound) -> io::Result<()> {
        let mut tree = Vec::new();
        let index = prepared.changes.write(&mut tree)?;
        let (content, ()) =
            FileWriter::cached(&self.store, ()).copy_from(Cursor::new(tree)).unwrap();
        self.rounds.on_stored(&self.test.stage, prepared, content, index)
    }

    /// Stores a round, and returns its files.
    fn round(&mut self) -> String {
        let prepared = self.prepare();
        let shown = files(&prepared.changes);
        self.store(prepared).unwrap();
        shown
    }

    fn waits_for_rewrite_of(&mut self, path: &str) -> bool {
        let expected = RoundDelay::Rewriting(path.into());
        matches!(self.step().unwrap(), RoundStep::Wait(delay) if delay == expected)
    }
}

fn is_spoiled(round: &PreparedRound) -> bool {
    round.changes.write(&mut io::sink()).is_err_and(|error| Spoiled::inside(&error).is_some())
}

#[test]
fn a_round_has_the_named_files_whether_they_are_open_or_not() {
    let mut task = TestRounds::new();
    task.write("other", "x");
    task.write("runs/state", "1");
    let mut rows = task.write("runs/rows", "a");
    assert_eq!(task.round(), "runs/rows=a runs/state=1");
    assert!(matches!(task.step().unwrap(), RoundStep::Skip));

    rows.write_all(b"b").unwrap();
    task.write("runs/state", "22");
    let prepared = task.prepare();

    rows.write_all(b"c").unwrap();
    task.write("runs/state", "333");
    assert_eq!(files(&prepared.changes), "runs/rows=ab runs/state=22");
}

#[test]
fn a_rewrite_holds_rounds_back_for_five_minutes_and_is_then_marked() {
    let mut task = TestRounds::new();
    task.write("runs/model", "whole");
    task.round();

    let mut model = task.write("runs/model", "ha");
    assert!(task.waits_for_rewrite_of("runs/model"));
    task.restart_worker();
    assert!(task.waits_for_rewrite_of("runs/model"));

    task.waited = SAVE_TIME_MAX;
    let prepared = task.prepare();
    let index = prepared.changes.write(&mut io::sink()).unwrap();
    let marked: Vec<_> = UnfinishedFile::all_in(&index).map(|file| file.path).collect();
    assert_eq!(marked, [b"runs/model"]);
    task.store(prepared).unwrap();

    task.waited = QUIET_TIME;
    model.write_all(b"lf").unwrap();
    drop(model);
    task.rounds.check_open_files(&task.files);
    let _next = task.write("runs/model", "n");
    assert!(task.waits_for_rewrite_of("runs/model"));
}

#[test]
fn a_database_comes_with_its_journals_and_is_never_waited_for() {
    let mut task = TestRounds::new();
    task.write("study.db", "SQLite format 3\0one");
    task.round();

    let _open = [("study.db", "SQLite format 3\0two"), ("study.db-wal", "w"), ("study.db-shm", "")]
        .map(|(path, text)| task.write(path, text));
    assert_eq!(task.round(), "study.db=SQLite format 3\0two study.db-wal=w");
}

#[test]
fn a_large_file_may_only_grow_or_be_replaced_during_the_upload() {
    type Change = fn(&TestRounds, &File);
    let grow: Change = |_, file| file.write_all_at(b"more", LARGE_BYTES).unwrap();
    let rewrite_longer: Change =
        |task, _| task.write("runs/large", "new").set_len(LARGE_BYTES + 9).unwrap();
    let cut_off: Change = |_, file| file.set_len(3).unwrap();
    let replace: Change = |task, _| {
        task.write("next", "new");
        let upper = task.test.stage.upper(0);
        fs::rename(upper.join("next"), upper.join("runs/large")).unwrap();
    };

    for (change, expected) in
        [(grow, false), (replace, false), (rewrite_longer, true), (cut_off, true)]
    {
        let mut task = TestRounds::new();
        let large = task.write("runs/large", "old");
        large.set_len(LARGE_BYTES).unwrap();
        task.waited = SAVE_TIME_MAX;

        let prepared = task.prepare();
        change(&task, &large);
        assert_eq!(is_spoiled(&prepared), expected);
    }
}

#[test]
fn a_file_that_spoils_three_rounds_keeps_its_stored_version() {
    let mut task = TestRounds::new();
    let busy = task.write("runs/busy", "stored");
    task.round();

    task.write("runs/model", "new");
    busy.write_all_at(b"later", 0).unwrap();
    let culprits = [b"runs/busy".to_vec()].into();
    for _ in 0..3 {
        task.rounds.on_due();
        task.rounds.on_spoiled_try(&culprits);
        assert_eq!(files(&task.prepare().changes), "runs/busy=laterd runs/model=new");
        task.rounds.on_spoiled_round(&culprits);
    }

    task.rounds.on_due();
    task.rounds.on_spoiled_try(&culprits);
    let remarks = task.prepare().changes.remarks.clone();
    assert_eq!(remarks.0[&Remark::ChangedMeanwhile].files().unwrap(), "runs/busy");
    assert_eq!(task.round(), "runs/busy=stored runs/model=new");

    task.rounds.on_due();
    assert_eq!(task.round(), "runs/busy=laterd runs/model=new");
}

#[test]
fn a_full_disk_does_not_lose_the_last_round() {
    let mut task = TestRounds::new();
    task.write("runs/model", "first");
    task.round();
    let first = task.test.stage.last_round().unwrap();

    std::os::unix::fs::symlink("/dev/full", task.test.stage.0.join("round.new")).unwrap();
    task.write("runs/model", "second");
    let prepared = task.prepare();
    task.store(prepared).unwrap_err();
    assert_eq!(task.test.stage.last_round().unwrap(), first);

    let _model = task.write("runs/model", "first and more");
    assert!(task.waits_for_rewrite_of("runs/model"));
}
