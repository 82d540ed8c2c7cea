//! The row of a `--table` from which a task was made. It lets a corrected row replace a failed
//! task, and lets a retry notice that the table has changed.

use super::is_default;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A table's file, as it was at a submission.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableVersion {
    /// The absolute path on the submitter's machine, without symbolic links.
    pub path: String,
    /// A hash of the table's text. Only clients compute it.
    pub digest: String,
}

/// A task's row. The rows of one submission share the values behind the `Arc`s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TableRow {
    pub table: Arc<TableVersion>,
    pub cells: Vec<String>,
    /// The indexes of the cells that were filled into the task's command and file names.
    pub used_columns: Arc<[usize]>,
    /// Whether another row of the table has the same first cell.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares_first_cell: bool,
}

/// Identifies a row across the versions of its table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RowKey {
    pub path: String,
    pub first_cell: String,
}

/// What a later version of a row means for a task that was made from an earlier version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowChange {
    /// The row is unchanged, or the two are different rows.
    None,
    /// The task's command is still right.
    UnusedCells,
    /// The task would run with an outdated value.
    UsedCells,
}

impl TableRow {
    /// Returns `None` if the first cell does not identify the row.
    pub fn key(&self) -> Option<RowKey> {
        let first_cell = self.cells.first()?;
        if first_cell.is_empty() || self.shares_first_cell {
            return None;
        }

        Some(RowKey { path: self.table.path.clone(), first_cell: first_cell.clone() })
    }

    pub fn change_to(&self, later: &TableRow) -> RowChange {
        let is_same_row = self.key().is_some() && self.key() == later.key();
        if !is_same_row || self.cells == later.cells {
            return RowChange::None;
        }

        // If a column was added or removed, an index may name another column.
        let has_same_width = self.cells.len() == later.cells.len();
        let is_unchanged = |column: &usize| self.cells.get(*column) == later.cells.get(*column);
        if has_same_width && self.used_columns.iter().all(is_unchanged) {
            RowChange::UnusedCells
        } else {
            RowChange::UsedCells
        }
    }

    /// The approximate size of the row as JSON, in bytes.
    pub fn size_bytes(&self) -> usize {
        const MEMBER_NAMES_BYTES: usize = 100;

        let cells: usize = self.cells.iter().map(|cell| cell.len() + 3).sum();
        let table = self.table.path.len() + self.table.digest.len();
        MEMBER_NAMES_BYTES + table + cells + 4 * self.used_columns.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(path: &str, cells: &str) -> TableRow {
        TableRow {
            table: Arc::new(TableVersion { path: path.to_owned(), digest: cells.to_owned() }),
            cells: cells.split(',').map(str::to_owned).collect(),
            used_columns: [0, 1].into(),
            shares_first_cell: false,
        }
    }

    #[test]
    fn only_a_used_cell_of_the_same_row_outdates_a_task() {
        let earlier = row("/s.csv", "B,b.fq,lung");
        for (path, cells, expected) in [
            ("/s.csv", "B,b.fq,lung", RowChange::None),
            ("/s.csv", "B,b.fq,liver", RowChange::UnusedCells),
            ("/s.csv", "B,c.fq,lung", RowChange::UsedCells),
            ("/s.csv", "B,b.fq,lung,new", RowChange::UsedCells),
            ("/s.csv", "C,c.fq,lung", RowChange::None),
            ("/t.csv", "B,c.fq,lung", RowChange::None),
        ] {
            assert_eq!(earlier.change_to(&row(path, cells)), expected, "{path} {cells}");
        }
    }

    #[test]
    fn an_empty_or_shared_first_cell_identifies_no_row() {
        assert_eq!(row("/s.csv", ",a").key(), None);
        assert_eq!(TableRow { shares_first_cell: true, ..row("/s.csv", "B,a") }.key(), None);
    }
}
