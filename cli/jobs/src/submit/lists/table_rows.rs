//! Records with each task of a `--table` which row it was made from, and finds out later whether
//! the table has changed.

use super::list_file::STDIN;
use lote_client::text_encoding;
use lote_types::parse::parallel_placeholders::SweepEntry;
use lote_types::spec::table_row::{TableRow, TableVersion};
use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

/// The number of hexadecimal digits of a table's hash. Every task stores them.
const DIGEST_DIGITS: usize = 16;
/// A larger row is not recorded, because it could make its task too large for the cluster.
const ROW_BYTES_MAX: usize = 32 << 10;
/// Precedes the index of each column in [`marked_row`].
const COLUMN_MARK: &str = "LOTE_COLUMN_MARK_";

/// Returns `None` for a pipe or standard input, which have no path to recognise them by.
pub(in crate::submit) fn version_of(file: &Path, text: &str) -> Option<TableVersion> {
    if file == Path::new(STDIN) || !file.is_file() {
        return None;
    }

    let path = file.canonicalize().ok()?.into_os_string().into_string().ok()?;
    Some(TableVersion { path, digest: digest(text) })
}

fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..DIGEST_DIGITS].to_owned()
}

/// The paths of the tables whose files have another text than at the submission. A file that
/// cannot be read is left out, because the job may come from another machine.
pub fn changed_tables(tables: &BTreeSet<TableVersion>) -> BTreeSet<&str> {
    let has_changed = |table: &&TableVersion| {
        let file = Path::new(&table.path);
        file.is_file() && text_encoding::read(file).is_ok_and(|text| digest(&text) != table.digest)
    };
    tables.iter().filter(has_changed).map(|table| table.path.as_str()).collect()
}

/// A row whose cells name their columns, in every part of a path that a placeholder can select.
pub(in crate::submit) fn marked_row(width: usize) -> Vec<String> {
    (0..width).map(|column| format!("{COLUMN_MARK}{column}_/{COLUMN_MARK}{column}_")).collect()
}

/// The columns that reach the command, files or variables of an entry made from [`marked_row`].
pub(in crate::submit) fn marked_columns(entry: &SweepEntry) -> BTreeSet<usize> {
    let paths = entry.output.iter().flat_map(|output| output.paths());
    let files = entry.files.iter().flat_map(|files| files.inputs.iter().chain(&files.patterns));
    let values = entry.variables.iter().map(|variable| &variable.value);
    let texts = entry.command.iter().chain(files).chain(values).map(String::as_str).chain(paths);
    let after_marks = texts.flat_map(|text| text.split(COLUMN_MARK).skip(1));
    after_marks.filter_map(|rest| rest.split_once('_')?.0.parse().ok()).collect()
}

/// Gives each entry its row. No row is empty.
pub(in crate::submit) fn attach(
    entries: &mut [SweepEntry],
    rows: Vec<Vec<String>>,
    table: TableVersion,
    used_columns: BTreeSet<usize>,
) {
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for row in &rows {
        *counts.entry(&row[0]).or_default() += 1;
    }
    let are_shared: Vec<bool> = rows.iter().map(|row| counts[row[0].as_str()] > 1).collect();

    let table = Arc::new(table);
    let used_columns: Arc<[usize]> = used_columns.into_iter().collect();
    for ((entry, cells), shares_first_cell) in entries.iter_mut().zip(rows).zip(are_shared) {
        let row = TableRow {
            table: Arc::clone(&table),
            cells,
            used_columns: Arc::clone(&used_columns),
            shares_first_cell,
        };
        if row.size_bytes() <= ROW_BYTES_MAX {
            entry.table_row = Some(Box::new(row));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::parse::parallel_placeholders::SweepList;

    #[test]
    fn the_used_columns_are_those_that_reach_the_command() {
        for (line, expected) in [
            ("x {1} {3/.}", &[0, 2][..]),
            ("x {2//} {#}", &[1]),
            ("x {-1}", &[2]),
            ("x {.}", &[0, 1, 2]),
            ("x", &[0, 1, 2]),
        ] {
            let command = line.split(' ').map(str::to_owned).collect();
            let list = SweepList { command, entries: vec![marked_row(3)], appends_values: true };
            let columns = marked_columns(&list.entries().next().unwrap());
            assert_eq!(Vec::from_iter(columns), expected, "{line}");
        }
    }

    #[test]
    fn a_table_has_changed_only_if_its_text_has() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let tables = BTreeSet::from([version_of(file.path(), "id\na\n").unwrap()]);

        std::fs::write(&file, "id\r\na\r\n").unwrap();
        assert!(changed_tables(&tables).is_empty());
        std::fs::write(&file, "id\nb\n").unwrap();
        assert_eq!(changed_tables(&tables).len(), 1);
        file.close().unwrap();
        assert!(changed_tables(&tables).is_empty());
    }
}
