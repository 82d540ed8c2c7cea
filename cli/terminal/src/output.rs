//! How commands print: for people, or as JSON for programs.

use crate::outln;
use console::{Alignment, measure_text_width, pad_str};
use lote_types::format::is_terminal_control;
use serde_json::{Value, json};
use std::borrow::Cow;

const GAP: &str = "  ";
/// A long cell is cut to this width before any column is dropped.
const CUT_WIDTH: usize = 24;
const UNCUT_WORDS_WIDTH_MAX: usize = 40;

/// The output format of a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    #[default]
    Text,
    Json,
}

/// Formats a JSON value for a table cell.
pub fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => one_line(text),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// Formats a table cell, with a dash for a missing value.
pub fn or_dash(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| one_line(&value.to_string()))
}

/// As [`plain`], on one line.
pub fn one_line(text: &str) -> String {
    if text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return text.to_owned();
    }
    plain(text).replace(['\n', '\t'], " ")
}

/// Neutralises the control characters in untrusted text, so that a terminal does not interpret
/// them.
pub fn plain(text: &str) -> String {
    let escape = |character: char| {
        if is_terminal_control(character) {
            character.escape_default().to_string()
        } else {
            character.to_string()
        }
    };
    text.chars().map(escape).collect()
}

/// A table column with its heading. The variant decides what happens to it in a narrow terminal.
#[derive(Debug, Clone, Copy)]
pub enum TableColumn<'a> {
    /// A column that is always shown in full.
    Whole(&'a str),
    /// What identifies a row, so it is never dropped. A long value may be cut.
    Name(&'a str),
    /// Text that is dropped if it does not fit. Only a long text is cut.
    Words(&'a str),
    /// A right-aligned number, which is dropped if it does not fit.
    Number(&'a str),
}

impl<'a> TableColumn<'a> {
    fn heading(self) -> &'a str {
        match self {
            TableColumn::Whole(heading)
            | TableColumn::Name(heading)
            | TableColumn::Words(heading)
            | TableColumn::Number(heading) => heading,
        }
    }

    /// The width that the column needs if its widest cell has `width`.
    fn needed_width(self, width: usize) -> usize {
        match self {
            TableColumn::Name(_) => width.min(CUT_WIDTH),
            TableColumn::Words(_) if width > UNCUT_WORDS_WIDTH_MAX => CUT_WIDTH,
            _ => width,
        }
    }
}

impl<'a> From<&'a str> for TableColumn<'a> {
    fn from(heading: &'a str) -> TableColumn<'a> {
        TableColumn::Whole(heading)
    }
}

/// The terminal's lines and columns; `None` if stdout is not a terminal.
fn terminal_size() -> Option<(usize, usize)> {
    console::Term::stdout().size_checked().map(|(lines, columns)| (lines.into(), columns.into()))
}

/// The terminal's width; `None` if stdout is not a terminal.
pub fn terminal_width() -> Option<usize> {
    terminal_size().map(|(_, columns)| columns)
}

/// How many table rows fit in the terminal, along with the headings, a note and the next prompt.
pub fn visible_rows() -> Option<usize> {
    terminal_size().map(|(lines, _)| lines.saturating_sub(4).max(10))
}

/// Formats a table whose columns fit their content. A terminal gets only the columns that it has
/// room for, preferring those on the left. Headings and cells may hold untrusted text.
pub fn table<'a, C: Copy + Into<TableColumn<'a>>>(headings: &[C], rows: &[Vec<String>]) -> String {
    let columns: Vec<TableColumn<'a>> = headings.iter().map(|heading| (*heading).into()).collect();
    render_fitted(&columns, rows, terminal_width())
}

/// Chooses the widths of the columns from those of their content. A dropped column gets `None`.
fn fit_widths(
    columns: &[TableColumn<'_>],
    widths: &[usize],
    width_max: usize,
) -> Vec<Option<usize>> {
    let is_optional = |index: usize| {
        index > 0 && matches!(columns[index], TableColumn::Words(_) | TableColumn::Number(_))
    };
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|index| is_optional(*index));

    let mut fitted = vec![None; columns.len()];
    let mut room = width_max.saturating_add(GAP.len());
    for &index in &order {
        let needed = columns[index].needed_width(widths[index]);
        if needed + GAP.len() <= room || !is_optional(index) {
            fitted[index] = Some(needed);
            room = room.saturating_sub(needed + GAP.len());
        }
    }

    // The columns that were cut get the room that is left.
    for index in order {
        let Some(width) = &mut fitted[index] else { continue };
        let growth = room.min(widths[index] - *width);
        *width += growth;
        room -= growth;
    }
    fitted
}

fn render_fitted(
    columns: &[TableColumn<'_>],
    rows: &[Vec<String>],
    width_max: Option<usize>,
) -> String {
    let headings = columns.iter().map(|column| one_line(column.heading())).collect();
    let rows = rows.iter().map(|row| row.iter().map(|cell| one_line(cell)).collect());
    let lines: Vec<Vec<String>> = std::iter::once(headings).chain(rows).collect();

    let width = |index: usize| {
        let cells = lines.iter().filter_map(|line| line.get(index));
        cells.map(|cell| measure_text_width(cell)).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns.len()).map(width).collect();
    let widths = fit_widths(columns, &widths, width_max.unwrap_or(usize::MAX));

    let render_line = |cells: &Vec<String>| {
        let padded =
            cells.iter().zip(columns).zip(&widths).filter_map(|((cell, column), width)| {
                let alignment = if matches!(column, TableColumn::Number(_)) {
                    Alignment::Right
                } else {
                    Alignment::Left
                };
                width.map(|width| pad_str(cell, width, alignment, Some("…")))
            });
        padded.collect::<Vec<Cow<'_, str>>>().join(GAP).trim_end().to_owned()
    };

    lines.iter().map(render_line).collect::<Vec<_>>().join("\n")
}

/// Prints the result of an action: `json` or `text`, as `output` asks.
pub fn print_result(output: OutputFormat, json: &Value, text: &str) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => outln!("{}", serde_json::to_string_pretty(json)?),
        OutputFormat::Text => outln!("{}", plain(text)),
    }
    Ok(())
}

/// Prints a list as a table, or as JSON with the complete elements under the given name.
pub fn print_list<'a, T: serde::Serialize, C: Copy + Into<TableColumn<'a>>>(
    output: OutputFormat,
    name: &str,
    elements: &[T],
    headings: &[C],
    row: impl Fn(&T) -> Vec<String>,
) -> anyhow::Result<()> {
    let rows: Vec<Vec<String>> = elements.iter().map(row).collect();
    let text = if rows.is_empty() { format!("no {name}") } else { table(headings, &rows) };
    print_result(output, &json!({ name: elements }), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_commands_no_terminal() {
        let failure = json!("no program `\u{1b}[31mx\u{7}`\nin here, ä");
        assert_eq!(cell(&failure), r"no program `\u{1b}[31mx\u{7}` in here, ä");
    }

    #[test]
    fn a_table_escapes_its_cells() {
        let rows = [vec!["a\u{1b}[2J\nb".to_owned(), "x".to_owned()]];
        assert_eq!(table(&["FILE", "N"], &rows), "FILE          N\na\\u{1b}[2J b  x");
    }

    #[test]
    fn columns_line_up() {
        let rows = [
            vec!["p1".to_owned(), "active".to_owned()],
            vec!["long-name".to_owned(), "x".to_owned()],
        ];
        assert_eq!(
            table(&["POOL", "STATE"], &rows),
            "POOL       STATE\np1         active\nlong-name  x"
        );
    }

    #[test]
    fn a_narrow_terminal_drops_columns_and_cuts_only_long_cells() {
        let columns =
            [TableColumn::Name("JOB"), TableColumn::Words("STATE"), TableColumn::Number("DONE")];
        let rows = [["nightly-report-of-2026-12-31", "waiting for frames", "7"]
            .map(str::to_owned)
            .to_vec()];
        for (width, shown) in [
            (None, "nightly-report-of-2026-12-31  waiting for frames     7"),
            (Some(54), "nightly-report-of-2026-12-31  waiting for frames     7"),
            (Some(50), "nightly-report-of-2026-…  waiting for frames     7"),
            (Some(49), "nightly-report-of-2026-12-31  waiting for frames"),
            (Some(40), "nightly-report-of-2026-12-31     7"),
            (Some(1), "nightly-report-of-2026-…"),
        ] {
            assert_eq!(render_fitted(&columns, &rows, width).lines().last(), Some(shown));
        }
    }
}
