//! `--after JOB:each` pairs tasks by their numbers, but a resumed job renumbers its rows. This
//! module finds a row that would wait for a different one.

use std::collections::{BTreeMap, BTreeSet};

/// A task's number, and its file or row.
pub type NumberedRow<'a> = (u64, &'a str);

/// A row that has different numbers in two paired jobs.
#[derive(Debug, PartialEq, Eq)]
pub struct Mismatch<'a> {
    pub row: &'a str,
    pub number: u64,
    pub awaited_number: u64,
    /// Whether the waiting job has all rows of the awaited job. Jobs with different lists may be
    /// paired on purpose.
    pub has_all_rows: bool,
}

pub fn first_mismatch<'a>(
    waiting: &[NumberedRow<'a>],
    awaited: &[NumberedRow<'_>],
) -> Option<Mismatch<'a>> {
    let mut awaited_numbers: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for &(number, row) in awaited {
        awaited_numbers.entry(row).or_default().insert(number);
    }

    let waiting_rows: BTreeSet<&str> = waiting.iter().map(|&(_, row)| row).collect();
    let has_all_rows = awaited_numbers.keys().all(|row| waiting_rows.contains(row));

    waiting.iter().find_map(|&(number, row)| {
        let others = awaited_numbers.get(row).filter(|numbers| !numbers.contains(&number))?;
        Some(Mismatch { row, number, awaited_number: *others.first()?, has_all_rows })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_unrelated_rows_are_no_mismatch() {
        let rows = [(1, "a"), (2, "a"), (3, "b")];
        assert_eq!(first_mismatch(&rows, &rows), None);
        assert_eq!(first_mismatch(&rows, &[(1, "x"), (2, "y")]), None);
    }

    #[test]
    fn a_renumbered_row_is_found() {
        let waiting = [(1, "a"), (2, "b")];
        let mismatch =
            |has_all_rows| Some(Mismatch { row: "b", number: 2, awaited_number: 3, has_all_rows });

        assert_eq!(first_mismatch(&waiting, &[(1, "a"), (3, "b")]), mismatch(true));
        assert_eq!(first_mismatch(&waiting, &[(1, "x"), (3, "b")]), mismatch(false));
    }
}
