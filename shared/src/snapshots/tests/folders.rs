//! Delivers results with subfolders and links to a folder on disk.

use crate::snapshots::archive;
use crate::snapshots::in_memory::SnapshotMerge;
use crate::snapshots::index::{EntryContent, TreeEntry, TreeIndex, modified_ns};
use crate::snapshots::write_back::{LedgerCache, SyncedFiles, WriteBack};
use lote_types::model::{JobId, JobKey, TaskId, Timestamp};
use lote_types::protocol::codec;
use lote_types::protocol::results_delivery::{Delivery, Remark};
use lote_types::protocol::snapshot_results::ResultKind::{Interrupted, Round, Succeeded};
use lote_types::protocol::snapshot_results::{
    DeliveryTarget, ResultAuthor, ResultKind, ResultMetadata, ResultOrigin,
};
use std::fs;
use std::io::Cursor;
use std::path::PathBuf;

const SECOND_NS: i64 = 1_000_000_000;

/// Parses entries of the forms `folder`, `file=CONTENT` and `link>TARGET`. Each may end in
/// `@SECONDS`, its time. Returns the index and the files' contents.
fn tree(entries: &str) -> (TreeIndex, Vec<u8>) {
    let mut index = TreeIndex::default();
    let mut contents = Vec::new();
    for entry in entries.split_whitespace() {
        let (entry, seconds) = entry.split_once('@').unwrap_or((entry, "0"));
        let (path, content) = if let Some((path, text)) = entry.split_once('=') {
            contents.extend(text.bytes());
            (path, EntryContent::of_file(text.as_bytes()).unwrap())
        } else if let Some((path, target)) = entry.split_once('>') {
            (path, EntryContent::Link { target: target.into() })
        } else {
            (entry, EntryContent::Folder)
        };

        index.entries.push(TreeEntry {
            path: path.into(),
            content: Some(content),
            mode: 0o755,
            modified_ns: seconds.parse::<i64>().unwrap() * SECOND_NS,
            ..TreeEntry::default()
        });
    }
    (index, contents)
}

fn origin(task: u32, attempt: u32, kind: ResultKind) -> ResultOrigin {
    let taken = Timestamp(1);
    let task = TaskId::of_number(task);
    let author = ResultAuthor { submitted: taken, job: JobKey(1), task, attempt, part: 0 };
    ResultOrigin { author, taken, facts: ResultMetadata { kind, ..ResultMetadata::default() } }
}

struct Project {
    home: tempfile::TempDir,
    path: PathBuf,
}

impl Project {
    fn new() -> Project {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("project");
        fs::create_dir(&path).unwrap();
        Project { home, path }
    }

    fn receive(&self, origin: &ResultOrigin, entries: &str) -> Delivery {
        let (index, mut bytes) = tree(entries);
        bytes.extend(archive::encode_trailer(&index).unwrap().0);

        let target = DeliveryTarget {
            job: JobId::new("job").unwrap(),
            identity: None,
            home: Some(self.home.path().display().to_string()),
            now: Timestamp(2),
        };
        let mut ledger = LedgerCache::default();
        let mut folder = WriteBack::open(&self.path, &target, None, &mut ledger).unwrap();
        folder.write(Cursor::new(bytes), origin).unwrap()
    }

    fn seconds(&self, path: &str) -> i64 {
        modified_ns(&self.path.join(path).symlink_metadata().unwrap()) / SECOND_NS
    }

    fn has(&self, path: &str) -> bool {
        self.path.join(path).exists()
    }
}

#[test]
fn a_common_link_moves_no_other_file_of_a_sweep() {
    let project = Project::new();
    project.receive(&origin(1, 1, Succeeded), "out out/1=a out/latest>1");
    let report = project.receive(&origin(2, 1, Succeeded), "out out/2=b out/latest>2");

    assert!(project.has("out/1") && project.has("out/2"));
    assert_eq!(report.conflicts.files().unwrap(), "lote-conflicts/job/2/out/latest");
}

#[test]
fn a_folder_gets_the_later_of_the_tasks_time_and_its_own() {
    for kind in [Round, Succeeded] {
        let project = Project::new();
        project.receive(&origin(1, 1, kind), "1000@30 1000/a=1 900@20 900/a=2 last>1000@31");
        assert_eq!(["1000", "900", "last"].map(|path| project.seconds(path)), [30, 20, 31]);

        project.receive(&origin(2, 1, kind), "1000@10 1000/b=3 900@25 900/b=4 last>1000@32");
        assert_eq!(["1000", "900", "last"].map(|path| project.seconds(path)), [30, 25, 32]);
    }
}

#[test]
fn the_unknown_time_of_an_older_release_is_never_set() {
    let project = Project::new();
    project.receive(&origin(1, 1, Succeeded), "link>new new new/a=1");
    assert!(project.seconds("new") > 0 && project.seconds("link") > 0);
}

#[test]
fn a_later_job_starts_with_the_same_times_of_folders() {
    let mut merge = SnapshotMerge::new(tree("late@30 older@20 unknown@10").0);
    merge.add(tree("late@15 new@5 older@25 unknown").0, &origin(1, 1, Succeeded)).unwrap();

    let times = merge.finish().into_iter().map(|located| located.entry.modified_ns / SECOND_NS);
    assert_eq!(times.collect::<Vec<_>>(), [30, 5, 25, 10]);
}

#[test]
fn the_copy_of_an_earlier_attempts_file_is_no_conflict() {
    let project = Project::new();
    project.receive(&origin(1, 1, Interrupted), "log=first");
    let report = project.receive(&origin(1, 2, Succeeded), "log=second");

    assert!(!report.has_conflict() && project.has("lote-conflicts/job/1.older/log"));
    assert_eq!(report.remarks.0.into_keys().collect::<Vec<_>>(), [Remark::Late]);
}

#[test]
fn a_synced_file_that_the_user_deletes_returns_only_if_the_task_writes_it_again() {
    let project = Project::new();
    project.receive(&origin(1, 1, Round), "a a/1=x a/2=x b b/1=x");
    fs::remove_dir_all(project.path.join("a")).unwrap();
    fs::remove_dir_all(project.path.join("b")).unwrap();

    for kind in [Round, Succeeded] {
        project.receive(&origin(1, 1, kind), "a a/1=x a/2=y b b/1=x");
        assert_eq!(["a/1", "a/2", "b"].map(|path| project.has(path)), [false, true, false]);
    }
}

#[test]
fn the_ledger_of_release_da4d1c04_is_continued() {
    let project = Project::new();
    project.receive(&origin(1, 1, Round), "deleted=x rewritten=x rotated=x");

    // These are the release's frames. The first number selects `DeliveredVersion::Hashed`.
    let mut frames = Vec::new();
    for entry in tree("deleted=x rewritten=x rotated=x").0.entries {
        let version = (0_u32, entry.content.unwrap());
        let record =
            (origin(1, 1, Round).author, version, entry.mode, Timestamp(2), true, None::<()>);
        codec::encode_frame(&mut frames, 1, &(entry.path, Some(record)), 4_096).unwrap();
    }
    let ledgers = project.home.path().join(".local/state/lote/delivered");
    fs::write(ledgers.read_dir().unwrap().next().unwrap().unwrap().path(), frames).unwrap();

    // Without a recorded time, a file counts as written.
    fs::remove_file(project.path.join("deleted")).unwrap();
    project.receive(&origin(1, 1, Round), "deleted=x rewritten=y");
    assert!(project.has("deleted") && !project.has("rotated"));

    let report = project.receive(&origin(1, 1, Succeeded), "deleted=x rewritten=z");
    assert!(!report.has_conflict());
}

#[test]
fn a_submission_finds_the_users_changes_to_the_synced_files_of_awaited_jobs() {
    let project = Project::new();
    project.receive(&origin(1, 1, Round), "ck ck/deleted=x ck/edited=x ck/kept=x ck/touched=x");
    fs::remove_file(project.path.join("ck/deleted")).unwrap();
    fs::write(project.path.join("ck/edited"), "y").unwrap();
    fs::write(project.path.join("ck/touched"), "x").unwrap();

    let changed = |job| {
        let awaited = [(JobKey(job), Timestamp(1))];
        SyncedFiles::read(project.home.path(), &project.path, &awaited).unwrap().changed
    };
    assert_eq!(changed(1), [&b"ck/deleted"[..], b"ck/edited"]);
    assert!(changed(2).is_empty());
}
