//! Reads the text of `--table`: finds its separator and its header. Pure.
//!
//! The best evidence is a row with the names that the command uses. Without it, the user is
//! asked, unless the first row has a number.

use super::comments::{begins_with_hash, has_comment_prefix, skip_comments};
use super::{
    Header, InputRow, SAMPLE_LINES, check_values, count_titles, refuse_merged_rows, split_rows,
    split_with_sentinel, suggest_separator, unescape_separator,
};
use crate::column_names;
use crate::templates::explain_missing_column;
use anyhow::{bail, ensure};

/// No text has this separator, so it yields one column.
const ONE_COLUMN: &str = "\0";
/// Of the separators that fit equally well, the last wins. Commas are the likeliest to be part of a
/// value.
const CANDIDATE_SEPARATORS: [&str; 5] = [ONE_COLUMN, "|", ",", ";", "\t"];

#[derive(Debug)]
pub struct InputTable {
    /// The names of the columns; empty without a header.
    pub names: Vec<String>,
    /// The rows, which all have the same width.
    pub rows: Vec<Vec<String>>,
    pub warnings: Vec<String>,
}

impl InputTable {
    /// `separator` and `header` are the user's choices, if any. `templates` are the texts that may
    /// name columns.
    pub fn parse(
        text: &str,
        separator: Option<&str>,
        header: Option<Header>,
        templates: &[&str],
    ) -> anyhow::Result<InputTable> {
        // Each placeholder is compared with many rows.
        let distinct = column_names::without_repetitions(templates);
        let templates = &[distinct.as_str()];

        let (declared, text) = take_declared_separator(text);
        let separator = match separator.or(declared) {
            Some(typed) => unescape_separator(typed, text),
            None => find_separator(text, templates),
        };

        let mut rows = split_rows(text, separator)?;
        rows.retain(|row| row.filled_width() > 0);
        ensure!(!rows.is_empty(), "the file has no lines");
        rows.iter_mut().for_each(InputRow::restore_quotes);

        let mut warnings = Vec::new();
        let header_rows = count_header_rows(
            &rows[..rows.len().min(SAMPLE_LINES)],
            header,
            templates,
            &mut warnings,
        )?;
        ensure!(header_rows < rows.len(), "the file has no lines below its header");
        let header = rows.drain(..header_rows).next_back();
        let names: Vec<String> =
            header.iter().flat_map(|row| &row.cells).map(|name| name.trim().to_owned()).collect();

        warnings.extend(skip_comments(&mut rows, header.as_ref(), separator)?);
        ensure!(!rows.is_empty(), "all rows of the table are commented out with `#`");

        let first = header.as_ref().filter(|row| row.cells.len() > 1).unwrap_or(&rows[0]);
        if let Some(row) = rows.iter().find(|row| row.filled_width() > first.cells.len()) {
            bail!(
                "{} has {} columns, but line {} has {}; quote a cell that contains {separator:?}, \
                 or give --colsep",
                row.describe(),
                row.filled_width(),
                first.line,
                first.cells.len()
            );
        }

        let width = rows.iter().chain(&header).map(InputRow::filled_width).max().unwrap_or(0);
        for row in &mut rows {
            row.cells.resize(width, String::new());
        }

        for template in templates {
            for (placeholder, column) in column_names::used_columns(template, &names, width)? {
                let Some(column) = column else {
                    let suggestion = suggest_separator(text, separator);
                    bail!(explain_missing_column(placeholder, width, &suggestion))
                };
                let empty = rows.iter().find(|row| row.cells[column].is_empty());
                warnings.extend(
                    empty.map(|row| format!("{} has no value for `{placeholder}`", row.describe())),
                );
            }
        }

        let repeated = rows.iter().find(|row| names.starts_with(&row.cells));
        warnings.extend(
            repeated
                .map(|row| format!("{} repeats the header, but runs as a task", row.describe())),
        );
        warnings.extend(check_values(&rows));
        warnings.dedup();
        Ok(InputTable { names, rows: rows.into_iter().map(|row| row.cells).collect(), warnings })
    }
}

/// The cells of all rows as [`InputTable::parse`] reads them, including titles and comments.
/// `is_cut` says that the text is only the beginning of a file, whose last row is then left out.
pub fn split_for_preview(
    text: &str,
    separator: Option<&str>,
    is_cut: bool,
) -> anyhow::Result<Vec<Vec<String>>> {
    let (declared, text) = take_declared_separator(text);
    let separator = separator.or(declared).unwrap_or_else(|| find_separator(text, &[]));

    let mut rows = if is_cut {
        let whole_lines = text.rsplit_once('\n').map_or(text, |(whole, _)| whole);
        let mut rows = split_with_sentinel(whole_lines, separator)?;
        // This is the sentinel, or a row whose quoted cell continues after the cut.
        rows.pop();
        refuse_merged_rows(&rows)?;
        rows
    } else {
        split_rows(text, separator)?
    };

    rows.retain(|row| row.filled_width() > 0);
    rows.iter_mut().for_each(InputRow::restore_quotes);
    Ok(rows.into_iter().map(|row| row.cells).collect())
}

/// Splits off Excel's first line `sep=;`. Its line end stays, so that the other lines keep their
/// numbers.
fn take_declared_separator(text: &str) -> (Option<&str>, &str) {
    match text.strip_prefix("sep=").and_then(|rest| rest.split_at_checked(1)) {
        Some((separator, rest)) if rest.starts_with('\n') => (Some(separator), rest),
        _ => (None, text),
    }
}

fn find_separator(text: &str, templates: &[&str]) -> &'static str {
    let sample: String = text.split_inclusive('\n').take(SAMPLE_LINES).collect();
    let score = |separator: &&str| {
        let mut rows = split_with_sentinel(&sample, separator).unwrap_or_default();
        rows.retain(|row| row.filled_width() > 0);
        let count_same_width = |reference: &InputRow| {
            let data = rows.iter().filter(|row| !has_comment_prefix(row, separator));
            data.filter(|row| row.cells.len() == reference.cells.len()).count()
        };

        match find_named_row(&rows, templates) {
            Some(index) => (count_names(&rows[index], templates), count_same_width(&rows[index])),
            None => (
                0,
                rows.iter()
                    .filter(|row| !has_comment_prefix(row, separator))
                    .filter(|row| row.cells.len() > 1)
                    .map(count_same_width)
                    .max()
                    .unwrap_or(0),
            ),
        }
    };

    let present = CANDIDATE_SEPARATORS
        .into_iter()
        .filter(|separator| *separator == ONE_COLUMN || sample.contains(separator));
    present.max_by_key(score).unwrap_or(ONE_COLUMN)
}

fn count_names(row: &InputRow, templates: &[&str]) -> usize {
    templates.iter().map(|template| column_names::count_known(template, &row.cells)).sum()
}

/// The first of the rows that have the most names from the templates.
fn find_named_row(rows: &[InputRow], templates: &[&str]) -> Option<usize> {
    let counts = rows.iter().map(|row| count_names(row, templates)).enumerate();
    counts
        .filter(|(_, count)| *count > 0)
        .rev()
        .max_by_key(|(_, count)| *count)
        .map(|(index, _)| index)
}

/// Leaves out the rows that begin with `#` below the first row that may be the header, because
/// comments have any shape.
fn without_later_hash_rows(rows: &[InputRow]) -> Vec<InputRow> {
    let first_wide = rows.iter().position(|row| row.filled_width() > 1).unwrap_or(0);
    let (top, below) = rows.split_at(first_wide + 1);
    top.iter().chain(below.iter().filter(|row| !begins_with_hash(row))).cloned().collect()
}

/// The number of rows above the data. A header is never guessed, because a wrong guess would lose a
/// task.
fn count_header_rows(
    rows: &[InputRow],
    header: Option<Header>,
    templates: &[&str],
    warnings: &mut Vec<String>,
) -> anyhow::Result<usize> {
    match header {
        Some(Header::Lines(lines)) => return Ok(lines),
        Some(Header::Absent) => return Ok(0),
        Some(Header::Present) | None => {}
    }

    if let Some(index) = find_named_row(rows, templates) {
        if index > 0 {
            warnings.push(format!(
                "{} is the header; the lines above it are skipped",
                rows[index].describe()
            ));
        }
        return Ok(index + 1);
    }

    let rows = &without_later_hash_rows(rows);
    let titles = count_titles(rows);
    let first = &rows[titles];
    if header.is_some() {
        if titles > 0 {
            warnings.push(format!(
                "{} is taken as the header; --header={titles} runs it as a task",
                first.describe()
            ));
        }
        return Ok(titles + 1);
    }

    let has_number = first.cells.iter().any(|cell| cell.parse::<f64>().is_ok());
    ensure!(
        has_number && titles == 0,
        "{} contains none of the column names that the command uses; give --header={titles} if it \
         is data, or --header={} if it is the header",
        first.describe(),
        titles + 1
    );
    warnings.push(format!("{} is taken as data; --header skips it", first.describe()));
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows with `|` between their cells, or the refusal. Asserts that both readers agree.
    fn read(text: &str) -> Result<Vec<String>, String> {
        let table = InputTable::parse(text, None, Some(Header::Lines(0)), &[]);
        let [for_tasks, for_preview] =
            [table.map(|table| table.rows), split_for_preview(text, None, false)]
                .map(|rows| rows.map_err(|error| error.to_string()));

        assert_eq!(for_tasks, for_preview, "{text:?}");
        Ok(for_tasks?.iter().map(|cells| cells.join("|")).collect())
    }

    #[test]
    fn a_preview_has_the_cells_that_tasks_get() {
        for (text, rows) in [
            ("a,b\n1,\"x, \"\"y\"\"\"\n", ["a|b", "1|x, \"y\""]),
            ("a;b\n1,5;\"two\n\"\"lines\"\"\"", ["a|b", "1,5|two\n\"lines\""]),
            ("a,b\n\"two, long\nlines\" ,1", ["a|b", "two, long\nlines |1"]),
            ("a\tb\n\"two\nlines\"\t\"one\ttab\"", ["a|b", "two\nlines|one\ttab"]),
            ("(x,y,z)\tb\n5\" disk\t", ["(x,y,z)|b", "5\" disk|"]),
            ("a\tb\n\n\"Hi\" she said\t1", ["a|b", "\"Hi\" she said|1"]),
            ("sep=;\na;b,c,d\n1;2,3,4", ["a|b,c,d", "1|2,3,4"]),
        ] {
            assert_eq!(read(text).unwrap(), rows);
        }
    }

    #[test]
    fn a_stray_quote_merges_no_rows() {
        for text in [
            "id\tname\tsize\n1\t\"big\t7\n2\tb\t8\n3\tc\t9\n",
            "id\tname\tsize\n1\t\"big\t7\n2\tb\t8\n3\t5\" disk\t9\n",
            "id\tname\tsize\n1\t\"big\t7\n2\tb\t8\n3\t5\"\t9\n",
            "id,name,size\n1,\"big,7\n2,b,8\n3,\"c\",9\n",
        ] {
            assert!(read(text).unwrap_err().starts_with("line 2 has a quote"), "{text:?}");
        }
    }

    #[test]
    fn a_cut_is_no_stray_quote() {
        for text in ["a,b\n1,2\n3,\"two\nli", "a,b\n1,2\n3,"] {
            assert_eq!(split_for_preview(text, None, true).unwrap(), [["a", "b"], ["1", "2"]]);
        }
    }
}
