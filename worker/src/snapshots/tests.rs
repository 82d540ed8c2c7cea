//! Packs stages that the tests fill by hand, as an overlay would.

use super::changes::{BaseFiles, StageChanges};
use super::live_output::new_output;
use super::periodic_sync::{SyncState, check_unchanged, list_synced};
use super::staging_folder::{Stage, StageEnding, StageRecord};
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::chunks::{ChunkStore, FileWriter};
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::as_path;
use lote_types::model::{Attempt, AttemptRef, NodeKey, Producer, TaskKey};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::ResultKind;
use lote_types::spec::folder_snapshot::{SentTree, Snapshot};
use std::fs::{self, File};
use std::io::{Cursor, Write};
use std::os::unix::fs::chown;

struct TestStage {
    _folder: tempfile::TempDir,
    stage: Stage,
    record: StageRecord,
}

impl TestStage {
    fn new() -> TestStage {
        let folder = tempfile::tempdir().unwrap();
        let stage = Stage(folder.path().to_owned());
        fs::create_dir(stage.upper(0)).unwrap();

        let others = ["/data/archive", "/p/.venv"]
            .map(|path| SentTree { path: path.to_owned(), id: String::new() });
        let record = StageRecord {
            producer: Producer {
                node: NodeKey(1),
                attempt: AttemptRef { task: TaskKey(2), attempt: Attempt(3) },
            },
            ticket: None,
            snapshot: Snapshot {
                others: others.into(),
                sync: vec!["runs/".to_owned()],
                ..Snapshot::default()
            },
            contents: Default::default(),
            owner: None,
            logs: vec![b"log".to_vec()],
            environments: vec![2],
            facts: Default::default(),
            boot: String::new(),
        };
        TestStage { _folder: folder, stage, record }
    }

    /// Returns the file, still open for writing.
    fn write(&self, path: &str, text: &str) -> File {
        let path = self.stage.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = File::create(path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn ended(&self) -> StageChanges {
        StageChanges::collect(&self.stage, &self.record, &BaseFiles::default()).unwrap()
    }

    fn synced(&self) -> StageChanges {
        list_synced(&self.stage, &self.record, &BaseFiles::default()).unwrap()
    }
}

fn packed(changes: &StageChanges) -> Cursor<Vec<u8>> {
    let mut tree = Vec::new();
    changes.write(&mut tree).unwrap();
    Cursor::new(tree)
}

/// Each file as `path=content`, or as `path+=content` if it may grow in place.
fn files(changes: &StageChanges) -> String {
    let mut tree = packed(changes);
    let (index, _) = archive::open(&mut tree).unwrap();
    let shown =
        index.with_offsets().filter(|(entry, _)| !entry.is_folder()).map(|item @ (entry, _)| {
            let mut content = Vec::new();
            archive::extract(&mut tree, item, &mut content).unwrap();
            let sign = if entry.log_from.is_some() { "+=" } else { "=" };
            format!(
                "{}{sign}{}",
                as_path(&entry.path).display(),
                String::from_utf8(content).unwrap()
            )
        });
    shown.chain(index.dropped.iter().map(|path| format!("-{path}"))).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_result_has_all_that_the_task_wrote_except_in_environments_and_caches() {
    let test = TestStage::new();
    assert!(test.ended().is_empty() && !test.stage.may_have_changes());

    for path in [
        "upper1/raw",
        "upper0/a/b",
        "upper0/log",
        "upper0/__pycache__/c",
        "upper2/new",
        "home/note",
        "home/.cache/d",
    ] {
        test.write(path, "x");
        assert!(test.stage.may_have_changes());
    }
    assert_eq!(files(&test.ended()), "a/b=x log+=x .with/data/archive/raw=x note=x -/p/.venv");
}

#[test]
fn one_unreadable_file_holds_back_no_other() {
    let test = TestStage::new();
    test.write("upper0/good", "x");
    let closed = test.write("upper0/closed", "x");
    if rustix::process::geteuid().is_root() {
        // Root refuses to read a file that is not the task's user's.
        ["upper0", "upper0/good"]
            .iter()
            .for_each(|path| chown(test.stage.0.join(path), Some(1_234), None).unwrap());
    } else {
        rustix::fs::fchmod(closed, rustix::fs::Mode::empty()).unwrap();
    }

    let changes = test.ended();
    assert_eq!(files(&changes), "good=x");
    assert_eq!(changes.remarks.0[&Remark::Unreadable].files().unwrap(), "closed");
}

#[test]
fn a_stage_names_its_attempt_and_counts_as_crashed_until_its_end_is_written() {
    let TestStage { stage, record, .. } = &TestStage::new();
    stage.write_record(record).unwrap();
    assert_eq!(stage.record().unwrap().producer, record.producer);
    assert_eq!(stage.ending(), StageEnding::Unsent(ResultKind::Crashed));

    stage.write_ending(StageEnding::Unsent(ResultKind::Succeeded)).unwrap();
    assert_eq!(stage.ending(), StageEnding::Unsent(ResultKind::Succeeded));
}

#[test]
fn output_is_sent_only_when_it_has_grown() {
    let test = TestStage::new();
    let mut sent = [(b"log".to_vec(), None)].into();
    let mut next =
        || files(&new_output(&test.stage, &mut sent, || Ok(BaseFiles::default())).unwrap());

    let mut log = test.write("upper0/log", &"a".repeat(300));
    assert_eq!([next().len(), next().len()], [305, 0]);
    log.write_all(b"b").unwrap();
    assert_eq!(next(), format!("log+={}b", "a".repeat(256)));
}

#[test]
fn a_round_keeps_the_closed_version_of_an_open_file_and_watches_what_only_grows() {
    let test = TestStage::new();
    let store = ChunkStore::open(&test.stage.0.join("chunks")).unwrap();
    let mut memory = SyncState::default();

    test.write("upper0/other", "x");
    test.write("upper0/runs/model", "whole");
    let mut events = test.write("upper0/runs/events", "1");
    let _database = test.write("upper0/runs/database", "1");
    assert!(
        memory.settle_open_files(&mut test.synced(), None, true).is_err(),
        "a round first waits for writers"
    );

    let mut first = test.synced();
    memory.settle_open_files(&mut first, None, false).unwrap();
    assert_eq!(files(&first), "runs/model=whole");
    let (stored, ()) = FileWriter::cached(&store, ()).copy_from(packed(&first)).unwrap();

    let _model = test.write("upper0/runs/model", "ha");
    test.write("upper0/runs/database", "22");
    events.write_all(b"2").unwrap();
    let mut second = test.synced();
    memory
        .settle_open_files(&mut second, Some(StoredFileReader::new(&store, stored)), false)
        .unwrap();
    assert_eq!(files(&second), "runs/events+=12 runs/model=whole");
}

#[test]
fn a_round_is_void_if_a_file_changed_while_it_was_written() {
    for (later, is_valid) in [("old and more", true), ("another one", false), ("o", false)] {
        let test = TestStage::new();
        test.write("upper0/runs/model", "old");
        let round = test.synced();
        let written = round.write(&mut Vec::new()).unwrap();

        test.write("upper0/runs/model", later);
        assert_eq!(check_unchanged(&round, &written).is_ok(), is_valid, "{later}");
    }
}

#[test]
fn a_full_disk_does_not_lose_the_last_round() {
    let test = TestStage::new();
    let store = ChunkStore::open(&test.stage.0.join("chunks")).unwrap();
    let [first, second] = [b"1", b"2"]
        .map(|bytes| FileWriter::cached(&store, ()).copy_from(Cursor::new(bytes)).unwrap().0);
    let mut memory = SyncState::default();
    assert_eq!(memory.last_round(&test.stage).unwrap(), None);
    memory.set_last_round(&test.stage, first).unwrap();

    std::os::unix::fs::symlink("/dev/full", test.stage.0.join("round.new")).unwrap();
    memory.set_last_round(&test.stage, second).unwrap_err();
    assert_eq!(memory.last_round(&test.stage).unwrap(), Some(second));

    let after_restart = SyncState::default();
    assert_eq!(after_restart.last_round(&test.stage).unwrap(), Some(first));
    test.write("round.json", "");
    after_restart.last_round(&test.stage).unwrap_err();
}
