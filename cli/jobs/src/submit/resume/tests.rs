//! Which task a row of a resumed table becomes.

use super::*;
use crate::submit::lists::table_rows;
use lote_types::model::JobId;
use lote_types::spec::table_row::TableVersion;

/// The entries of a table whose rows are separated by spaces.
fn entries(path: &str, table: &str) -> Vec<SweepEntry> {
    let cells = |row: &str| row.split(',').map(str::to_owned).collect();
    let rows: Vec<Vec<String>> = table.split(' ').map(cells).collect();
    let entry = |row: &Vec<String>| SweepEntry {
        command: row.clone(),
        name: row.join(" "),
        ..SweepEntry::default()
    };

    let mut entries: Vec<SweepEntry> = rows.iter().map(entry).collect();
    let version = TableVersion { path: path.to_owned(), digest: String::new() };
    table_rows::attach(&mut entries, rows, version, BTreeSet::new());
    entries
}

/// A job in which each row was submitted from `/s.csv`, and the rows with `bad` have failed. A
/// semicolon separates the rows that were added by different versions of the table.
fn job(versions: &str) -> Vec<TaskView> {
    let task = |(number, entry): (u64, SweepEntry)| TaskView {
        id: number.to_string(),
        status: if entry.name.contains("bad") { TaskStatus::Failed } else { TaskStatus::Done },
        command: shell::join(&entry.command),
        row_key: entry.table_row.and_then(|row| row.key()),
        input: Some(entry.name),
        ..TaskView::default()
    };
    (1..).zip(versions.split(';').flat_map(|table| entries("/s.csv", table))).map(task).collect()
}

#[test]
fn a_changed_row_replaces_only_a_failed_row_that_it_identifies() {
    for (before, path, after, ids, note) in [
        (
            "A,a B,bad",
            "/s.csv",
            "B,b C,c A,a",
            &[2, 3][..],
            "task 2: the row `B b` replaces `B bad`",
        ),
        ("A,a B,bad", "/t.csv", "A,a B,b", &[3], "only if the table has the same path"),
        ("A,a B,bad", "/s.csv", "A,a b,b", &[3], "1 unsuccessful task will not"),
        ("A,a B,bad", "/s.csv", "A,a B,b B,c", &[3, 4], "unique in both versions"),
        ("B,a B,bad", "/s.csv", "B,b", &[3], "unique in both versions"),
        ("A,a ,bad", "/s.csv", ",b", &[3], "1 unsuccessful task will not"),
        ("A,a B,b", "/s.csv", "A,a B,c", &[3], "task 2 (`B b`) is done"),
        ("A,a B,b;B,bad", "/s.csv", "A,a B,c", &[3], "task 3: the row `B c` replaces"),
        ("B,bad;B,bad2", "/s.csv", "B,b", &[3], "2 unsuccessful tasks will not"),
    ] {
        let tasks = job(before);
        let mut matcher = TaskMatcher::new(&tasks, &[]);

        assert_eq!(matcher.retain_pending_entries(&mut entries(path, after), &[]), ids, "{after}");
        let notes = matcher.notes(true).join("\n");
        assert!(notes.contains(note), "{before} -> {after}: {notes}");
    }
}

#[test]
fn rows_stay_paired_with_an_earlier_stage_that_has_more_tasks() {
    let stages = [EarlierStage::new(JobId::new("align").unwrap(), job("A,a B,bad;B,b C,c"))];
    let tasks = job("A,a B,bad");
    let mut entries = entries("/s.csv", "A,a B,b C,c");

    let ids = TaskMatcher::new(&tasks, &stages).retain_pending_entries(&mut entries, &[]);
    assert_eq!(ids, [2, 4]);

    let dependencies = stages[0].dependencies(&entries, &ids);
    let [dependency] = &dependencies[..] else { panic!("{dependencies:?}") };
    assert_eq!(dependency.task.as_ref().unwrap().as_str(), "3");
}
