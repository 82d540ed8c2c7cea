//! Packs stages that the tests fill by hand, as an overlay would.

use super::changes::{BaseFiles, StageChanges};
use super::live_output::new_output;
use super::staging_folder::{Stage, StageEnding, StageRecord};
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::as_path;
use lote_types::model::{Attempt, AttemptRef, NodeKey, Producer, TaskKey};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::ResultKind;
use lote_types::spec::folder_snapshot::{SentTree, Snapshot};
use std::fs::{self, File};
use std::io::{Cursor, Write};
use std::os::unix::fs::chown;

pub(super) struct TestStage {
    _folder: tempfile::TempDir,
    pub stage: Stage,
    pub record: StageRecord,
}

impl TestStage {
    pub fn new() -> TestStage {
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
    pub fn write(&self, path: &str, text: &str) -> File {
        let path = self.stage.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = File::create(path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn ended(&self) -> StageChanges {
        StageChanges::collect(&self.stage, &self.record, &BaseFiles::default()).unwrap()
    }
}

pub(super) fn packed(changes: &StageChanges) -> Cursor<Vec<u8>> {
    let mut tree = Vec::new();
    changes.write(&mut tree).unwrap();
    Cursor::new(tree)
}

/// Each file as `path=content`, or as `path+=content` if it may grow in place.
pub(super) fn files(changes: &StageChanges) -> String {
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
        "upper2/lib/new",
        "home/note",
        "home/.cache/d",
    ] {
        test.write(path, "x");
        assert!(test.stage.may_have_changes());
    }
    assert_eq!(files(&test.ended()), "a/b=x log+=x .with/data/archive/raw=x note=x -/p/.venv");
}

#[test]
fn results_next_to_the_software_of_an_environment_are_kept() {
    let test = TestStage::new();
    for (path, text) in [("out/model", "x"), ("out/done", ""), (".lock", ""), ("lib/lock", "")] {
        test.write(&format!("upper2/{path}"), text);
    }
    assert_eq!(files(&test.ended()), ".with/p/.venv/out/done= .with/p/.venv/out/model=x");
}

#[test]
fn a_result_has_the_log_of_a_database_but_not_its_shared_memory() {
    let test = TestStage::new();
    for name in ["db", "db-shm", "db-wal", "other-shm"] {
        test.write(&format!("upper0/{name}"), "x");
    }
    assert_eq!(files(&test.ended()), "db=x db-wal=x other-shm=x");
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
fn a_stage_whose_listing_fails_is_never_taken_for_an_empty_one() {
    let test = TestStage::new();
    fs::remove_dir(test.stage.upper(0)).unwrap();
    assert!(!test.stage.may_have_changes());

    // Not even root can list a file.
    test.write("upper0", "");
    assert!(test.stage.may_have_changes());
    assert!(Stage(test.stage.upper(0)).may_have_changes());

    let outcome = StageChanges::collect(&test.stage, &test.record, &BaseFiles::default());
    assert!(outcome.is_err());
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
fn a_link_does_not_make_a_tree_an_environment() {
    let test = TestStage::new();
    test.write("closed/pyvenv.cfg", "");
    let closed = test.stage.0.join("closed");
    let tree = test.stage.upper(0);
    std::os::unix::fs::symlink(closed.join("pyvenv.cfg"), tree.join("pyvenv.cfg")).unwrap();
    std::os::unix::fs::symlink(&closed, tree.join("conda-meta")).unwrap();

    assert!(super::is_unpacked_python_environment(&closed));
    assert!(!super::is_unpacked_python_environment(&tree));
}
