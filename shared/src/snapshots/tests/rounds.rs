//! Delivers rounds of `--sync` and SQLite databases to a folder in memory.

use crate::snapshots::deliver::{ArrivingResult, deliver};
use crate::snapshots::delivery_ledger::DeliveryLedger;
use crate::snapshots::in_memory::{LocatedEntry, MemoryFolder, SnapshotMerge};
use crate::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path};
use crate::snapshots::unfinished_files::UnfinishedFile;
use lote_types::model::{JobKey, TaskId, Timestamp};
use lote_types::protocol::results_delivery::{Delivery, Remark};
use lote_types::protocol::snapshot_results::ResultKind::{Failed, Round, Succeeded};
use lote_types::protocol::snapshot_results::{
    ResultAuthor, ResultKind, ResultMetadata, ResultOrigin,
};

/// A version's number is also its length in pages, and its time.
const PAGE_BYTES: u64 = 4_096;

/// Parses entries of the form `path=VERSION` or `path=BASE>VERSION`. `-` is no file.
fn tree(entries: &str) -> TreeIndex {
    let content = |version: &str| {
        let length = version.parse::<u64>().ok()? * PAGE_BYTES;
        Some(EntryContent::File { length, hash: [0; 32] })
    };

    let entries = entries.split_whitespace().map(|entry| {
        let (path, versions) = entry.split_once('=').unwrap();
        let (base, version) = versions.split_once('>').unwrap_or(("-", versions));
        TreeEntry {
            path: path.into(),
            content: content(version),
            base: content(base),
            modified_ns: version.parse().unwrap_or(0),
            ..TreeEntry::default()
        }
    });
    TreeIndex { entries: entries.collect(), ..TreeIndex::default() }
}

fn shown<'a>(entries: impl Iterator<Item = &'a TreeEntry>) -> String {
    let entries = entries
        .map(|entry| format!("{}={}", as_path(&entry.path).display(), entry.length() / PAGE_BYTES));
    entries.collect::<Vec<_>>().join(" ")
}

fn origin(job: u32, kind: ResultKind) -> ResultOrigin {
    let taken = Timestamp(job.into());
    let task = TaskId::of_number(1);
    let author = ResultAuthor { submitted: taken, job: JobKey(job), task, attempt: 1, part: 0 };
    ResultOrigin { author, taken, facts: ResultMetadata { kind, ..ResultMetadata::default() } }
}

#[derive(Default)]
struct UsersFolder {
    folder: MemoryFolder,
    ledger: DeliveryLedger,
}

impl UsersFolder {
    fn with(entries: &str) -> UsersFolder {
        let mut user = UsersFolder::default();
        user.write(entries);
        user
    }

    fn write(&mut self, entries: &str) {
        tree(entries).entries.iter().for_each(|entry| self.folder.insert((entry, 0)));
    }

    fn receive(&mut self, job: u32, kind: ResultKind, index: &TreeIndex) -> Delivery {
        let origin = &origin(job, kind);
        let arrival = ArrivingResult { index, origin, snapshot: None, now: Timestamp(100) };
        deliver(&mut self.folder, &mut self.ledger, arrival).unwrap()
    }

    /// The files, and after `|` the conflict copies.
    fn state(&self) -> String {
        let files = shown(self.folder.entries.values().map(|located| &located.entry));
        format!("{files} | {}", shown(self.folder.conflict_copies.iter())).trim().to_owned()
    }
}

fn next_start(snapshot: &str, kind: ResultKind, result: TreeIndex) -> String {
    let mut merge = SnapshotMerge::new(tree(snapshot));
    merge.add(result, &origin(1, kind)).unwrap();
    shown(merge.finish().iter().map(|LocatedEntry { entry, .. }| entry))
}

#[test]
fn a_round_replaces_an_earlier_jobs_file_and_the_last_result_reports_that() {
    for (second_round, expected) in [("log=3", "log=3 | log=1"), ("", "| log=1")] {
        let mut user = UsersFolder::default();
        user.receive(1, Succeeded, &tree("log=1"));
        user.receive(2, Round, &tree("log=2"));
        assert_eq!(user.state(), "log=2 | log=1");

        user.receive(2, Round, &tree(second_round));
        let report = user.receive(2, Failed, &tree(second_round));
        assert_eq!(user.state(), expected);
        assert_eq!(report.remarks.0[&Remark::Superseded].0, 1);
    }
}

#[test]
fn the_closed_version_of_an_unfinished_file_is_kept_once() {
    let unfinished = |entries| {
        let marker = UnfinishedFile { path: b"model".to_vec(), since_ns: 3 }.to_entry();
        TreeIndex { home: vec![marker], ..tree(entries) }
    };

    let mut user = UsersFolder::with("model=1");
    user.receive(1, Round, &tree("model=1>2"));
    assert_eq!(user.state(), "model=2 |");

    user.receive(1, Round, &unfinished("model=1>3"));
    let report = user.receive(1, Round, &unfinished("model=1>4"));
    assert_eq!(user.state(), "model=4 | model=2");
    assert!(report.remarks.0.contains_key(&Remark::BeforeCrash) && !report.has_conflict());
}

#[test]
fn a_database_and_its_journals_arrive_together_or_not_at_all() {
    for (folder, result, expected) in [
        ("db=1", "db=1>2 db-wal=3", "db=2 db-wal=3 |"),
        // The user has edited the database, or has commits in a log.
        ("db=9", "db=1>2 db-wal=3", "db=9 | db=2 db-wal=3"),
        ("db=9", "db=1>1 db-journal=3", "db=9 | db=1 db-journal=3"),
        ("db=9 db-wal=3", "db=1>2 db-wal=3>-", "db=9 db-wal=3 | db=2"),
        ("db=1 db-wal=9", "db=1>2 db-wal=3", "db=1 db-wal=9 | db=2 db-wal=3"),
        ("db=1 db-wal=9", "db=1>2", "db=1 db-wal=9 | db=2"),
        // A reader leaves an empty log behind.
        ("db=1 db-wal=0", "db=1>2 db-wal=3", "db=2 db-wal=3 |"),
        ("db=1 db-wal=0", "db=1>2", "db=2 db-wal=0 |"),
    ] {
        let mut user = UsersFolder::with(folder);
        user.receive(1, Succeeded, &tree(result));
        assert_eq!(user.state(), expected, "{result} to {folder}");
    }
}

#[test]
fn no_journal_stays_beside_a_later_version_of_its_database() {
    let mut user = UsersFolder::with("db=1 db-journal=2");
    user.receive(1, Round, &tree("db=1>3 db-journal=2>-"));
    assert_eq!(user.state(), "db=3 |");

    let mut user = UsersFolder::default();
    user.receive(1, Failed, &tree("db=1 db-wal=2"));
    user.receive(2, Succeeded, &tree("db=3"));
    assert_eq!(user.state(), "db=3 | db=1 db-wal=2");

    // The snapshot was taken between a round and the result.
    assert_eq!(next_start("db=1 db-wal=2", Succeeded, tree("db=3")), "db=3");
}

#[test]
fn a_file_that_an_older_worker_sent_for_watching_reaches_no_later_attempt() {
    let mut round = tree("events=1 model=2");
    assert_eq!(next_start("", Round, round.clone()), "events=1 model=2");

    round.entries[0].log_from = Some(0);
    assert_eq!(next_start("", Round, round), "model=2");
}
