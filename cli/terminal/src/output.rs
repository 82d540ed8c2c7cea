//! How commands print: for people, or as JSON for programs.

use crate::outln;
use console::{Alignment, measure_text_width, pad_str};
use serde_json::{Value, json};
use std::borrow::Cow;

#[doc(hidden)]
pub use crate::released_paths::output::*;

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
    let escape = |character: char| match character {
        '\n' | '\t' => character.to_string(),
        // The two ranges are Unicode's bidirectional controls.
        other
            if other.is_control()
                || matches!(other, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') =>
        {
            other.escape_default().to_string()
        }
        other => other.to_string(),
    };
    text.chars().map(escape).collect()
}

/// A table column with its heading. The variant decides how it is truncated in a narrow terminal.
#[derive(Debug, Clone, Copy)]
pub enum TableColumn<'a> {
    /// A column that is never truncated.
    Whole(&'a str),
    /// An id that users pass to other commands, so it is cut last.
    Name(&'a str),
    /// Free text, which is truncated first.
    Words(&'a str),
    /// A right-aligned number, which is never truncated.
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

    /// The round in which the column is truncated, and its minimum width.
    fn truncation(self) -> Option<(usize, usize)> {
        match self {
            TableColumn::Words(_) => Some((0, 8)),
            TableColumn::Name(_) => Some((1, 16)),
            TableColumn::Whole(_) | TableColumn::Number(_) => None,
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

/// Formats a table whose columns fit their content. In a terminal, some columns are truncated to
/// fit its width.
pub fn table<'a, C: Copy + Into<TableColumn<'a>>>(headings: &[C], rows: &[Vec<String>]) -> String {
    let columns: Vec<TableColumn<'a>> = headings.iter().map(|heading| (*heading).into()).collect();
    render_fitted(&columns, rows, terminal_width())
}

fn render_fitted(
    columns: &[TableColumn<'_>],
    rows: &[Vec<String>],
    width_max: Option<usize>,
) -> String {
    const GAP: &str = "  ";

    let width = |(index, column): (usize, &TableColumn<'_>)| {
        let cells =
            rows.iter().filter_map(|row| row.get(index)).map(|cell| measure_text_width(cell));
        cells.chain([measure_text_width(column.heading())]).max().unwrap_or(0)
    };
    let mut widths: Vec<usize> = columns.iter().enumerate().map(width).collect();

    let total_width = widths.iter().sum::<usize>() + GAP.len() * widths.len().saturating_sub(1);
    let mut excess = width_max.map_or(0, |width_max| total_width.saturating_sub(width_max));
    for round in 0..2 {
        // Shrink the widest column first.
        while excess > 0 {
            let shrinkable = columns.iter().zip(&mut widths).filter(|(column, width)| {
                column.truncation().is_some_and(|(column_round, width_min)| {
                    column_round == round && **width > width_min
                })
            });
            let Some((_, widest)) = shrinkable.max_by_key(|(_, width)| **width) else { break };
            (*widest, excess) = (*widest - 1, excess - 1);
        }
    }

    let render_line = |cells: Vec<&str>| {
        let padded = cells.iter().zip(columns).zip(&widths).map(|((cell, column), width)| {
            let alignment = if matches!(column, TableColumn::Number(_)) {
                Alignment::Right
            } else {
                Alignment::Left
            };
            pad_str(cell, *width, alignment, Some("…"))
        });
        padded.collect::<Vec<Cow<'_, str>>>().join(GAP).trim_end().to_owned()
    };

    let mut lines = vec![render_line(columns.iter().map(|column| column.heading()).collect())];
    lines.extend(rows.iter().map(|row| render_line(row.iter().map(String::as_str).collect())));
    lines.join("\n")
}

/// Prints the result of an action: `json` or `text`, as `output` asks.
pub fn print_result(output: OutputFormat, json: &Value, text: &str) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => outln!("{}", serde_json::to_string_pretty(json)?),
        OutputFormat::Text => outln!("{text}"),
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
    fn in_a_narrow_terminal_words_are_cut_first_and_numbers_never() {
        let columns =
            [TableColumn::Name("JOB"), TableColumn::Words("STATE"), TableColumn::Number("DONE")];
        let rows = [["nightly-report-2026", "waiting for frames", "7"].map(str::to_owned).to_vec()];
        let shown = |most| {
            render_fitted(&columns, &rows, most).lines().last().unwrap_or_default().to_owned()
        };
        assert_eq!(shown(None), "nightly-report-2026  waiting for frames     7");
        assert_eq!(shown(Some(45)), "nightly-report-2026  waiting for frames     7");
        assert_eq!(shown(Some(40)), "nightly-report-2026  waiting for …     7");
        assert_eq!(shown(Some(32)), "nightly-report-…  waiting…     7");
        assert_eq!(shown(Some(1)), "nightly-report-…  waiting…     7");
    }
}
