//! Reads the text of `--table`: finds its separator and its header. Pure.
//!
//! The best evidence is a row with the names that the command uses. Without it, the user is
//! asked, unless the first row has a number.

use super::comments::{begins_with_hash, has_comment_prefix, skip_comments};
use super::{
    Header, InputRow, SAMPLE_LINES, check_values, count_titles, split_rows, split_with_sentinel,
    suggest_separator, unescape_separator,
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
        let (declared, text) = take_declared_separator(text);
        let separator = match separator.or(declared) {
            Some(typed) => unescape_separator(typed, text),
            None => find_separator(text, templates),
        };

        let mut rows = split_rows(text, separator)?;
        rows.retain(|row| row.filled_width() > 0);
        ensure!(!rows.is_empty(), "the file has no lines");

        for row in &mut rows {
            for (column, cell) in row.half_quoted.drain(..) {
                row.cells[column] = cell;
            }
        }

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
