//! Reads the text of `--each` as lines, or with `--colsep` as a table, and checks it against the
//! command's placeholders. Pure.

mod comments;
mod detect_layout;

pub use detect_layout::{InputTable, split_for_preview};

use crate::templates::explain_missing_column;
use anyhow::{Context, anyhow, bail, ensure};
use lote_types::parse::parallel_placeholders::placeholders;
use serde::de::IgnoredAny;

/// The separators that errors suggest, each as it is typed.
const SEPARATORS: [(&str, &str); 5] =
    [("\t", r"'\t'"), (";", "';'"), (",", "','"), ("|", "'|'"), (" ", "' '")];
/// The number of lines from which a file's format is guessed.
const SAMPLE_LINES: usize = 100;
/// Maximum number of characters of a line that a message quotes.
const QUOTED_MAX: usize = 60;
const SECTION_REMARK: &str = "looks like the heading of another section, but it and the rows below \
                              it run as tasks; remove the other sections from the file";
const QUOTING_ADVICE: &str =
    "if it is part of a value, double it and put the cell in quotes, as in \"5\"\" disk\"";
const COMMON_COLUMN_NAMES: [&str; 8] =
    ["id", "name", "sample", "file", "filename", "path", "input", "url"];

/// The header lines of the file, which do not become tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header {
    Absent,
    /// The line with the names of the columns, and the titles above it.
    Present,
    Lines(usize),
}

impl Header {
    /// The number of lines that are known to be no rows before the file is parsed.
    pub fn known_lines(self) -> usize {
        match self {
            Header::Absent => 0,
            Header::Present => 1,
            Header::Lines(lines) => lines,
        }
    }
}

#[derive(Debug, Clone)]
struct InputRow {
    line: u64,
    cells: Vec<String>,
    /// The columns and texts of cells like `"Hi" she said`, which lose their quotes when they are
    /// read as CSV.
    half_quoted: Vec<(usize, String)>,
    /// Whether a quote that belongs to a value has merged several lines into this row.
    has_stray_quote: bool,
}

impl InputRow {
    fn describe(&self) -> String {
        let text = self.cells.join(" ");
        format!(
            "line {} (`{}`)",
            self.line,
            text.trim().chars().take(QUOTED_MAX).collect::<String>()
        )
    }

    /// Whether the row is like `[Cloud_Data]` in Illumina's sample sheets.
    fn is_section_heading(&self) -> bool {
        let name = self.cells[0].strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let is_word =
            |name: &str| name.chars().all(|letter| letter.is_alphabetic() || letter == '_');
        self.filled_width() == 1 && name.is_some_and(is_word)
    }

    fn restore_quotes(&mut self) {
        for (column, cell) in self.half_quoted.drain(..) {
            self.cells[column] = cell;
        }
    }

    fn filled_width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.trim().is_empty()).map_or(0, |last| last + 1)
    }
}

/// Returns the rows, and warnings for the user. `text` has no NUL and no carriage return.
pub fn parse(
    text: &str,
    separator: Option<&str>,
    header: Header,
    templates: &[&str],
) -> anyhow::Result<(Vec<Vec<String>>, Vec<String>)> {
    let separator = separator.map(|given| unescape_separator(given, text));
    let mut rows = match separator {
        Some(separator) => split_rows(text, separator)?,
        None => (1..)
            .zip(text.lines())
            .filter(|(_, text)| !text.is_empty())
            .map(|(line, text)| InputRow {
                line,
                cells: vec![text.to_owned()],
                half_quoted: Vec::new(),
                has_stray_quote: false,
            })
            .collect(),
    };
    rows.retain(|row| row.filled_width() > 0);
    ensure!(!rows.is_empty(), "the file has no lines");

    let mut warnings = Vec::from_iter(skip_header(&mut rows, header)?);
    if let Some(separator) = separator {
        warnings.extend(check_columns(&rows, templates, &suggest_separator(text, separator))?);
    }
    warnings.extend(check_values(&rows));

    Ok((rows.into_iter().map(|row| row.cells).collect(), warnings))
}

/// The error for a text that could not be read as a table, if it is JSON or has JSON on each line.
pub fn explain_json(text: &str) -> Option<anyhow::Error> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let is_json = text.trim_start().starts_with(['[', '{']) && values.all(|value| value.is_ok());
    is_json.then(|| anyhow!("the file is JSON, which is not read as a table; convert it to CSV"))
}

/// The separator that `--colsep` means.
fn unescape_separator<'a>(given: &'a str, text: &str) -> &'a str {
    if given == r"\t" && text.contains('\t') { "\t" } else { given }
}

fn split_rows(text: &str, separator: &str) -> anyhow::Result<Vec<InputRow>> {
    let mut rows = split_with_sentinel(text, separator)?;
    if let Some(InputRow { line, .. }) = rows.pop().filter(|last| last.cells != ["", ""]) {
        bail!("line {line} has a quote that is not closed; {QUOTING_ADVICE}");
    }

    refuse_merged_rows(&rows)?;
    Ok(rows)
}

fn refuse_merged_rows(rows: &[InputRow]) -> anyhow::Result<()> {
    let Some(InputRow { line, .. }) = rows.iter().find(|row| row.has_stray_quote) else {
        return Ok(());
    };
    bail!(
        "line {line} has a quote that is not closed on that line, and would merge several rows; \
         {QUOTING_ADVICE}"
    )
}

/// Splits the text, and appends a row of two empty cells. The parser accepts an unclosed quote,
/// which then swallows that row.
fn split_with_sentinel(text: &str, separator: &str) -> anyhow::Result<Vec<InputRow>> {
    ensure!(!separator.is_empty(), "--colsep is empty; give a separator, as in --colsep ,");
    // Replace the separator with NUL, because the parser needs a single byte.
    let text = text.replace(separator, "\0") + "\n\0";
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(0)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());

    let mut rows = Vec::new();
    let mut record = csv::StringRecord::new();
    while reader.read_record(&mut record)? {
        let start = record
            .position()
            .context("internal error: the CSV parser reported no position for a row")?;
        let rest = &text[start.byte() as usize..];
        let empty_lines = rest.bytes().take_while(|byte| *byte == b'\n').count();

        let cells: Vec<String> = record.iter().map(|cell| cell.replace('\0', separator)).collect();
        let half_quoted =
            find_half_quoted(rest[empty_lines..].lines().next().unwrap_or_default(), cells.len());

        let source = &text[start.byte() as usize..reader.position().byte() as usize];
        let has_stray_quote = record.iter().any(|cell| merges_rows(cell, source, separator));
        let line = start.line() + empty_lines as u64;
        rows.push(InputRow { line, cells, half_quoted, has_stray_quote });
    }
    Ok(rows)
}

/// Whether a cell has several lines only because two values contain quotes. `source` is the text of
/// its row.
fn merges_rows(cell: &str, source: &str, separator: &str) -> bool {
    if !cell.contains('\n') {
        return false;
    }

    // Most programs write TSV without quoting, and a value hardly ever has a tab.
    let spans_columns = separator == "\t" && cell.contains('\0');
    let is_quoted = |value: &str| source.contains(&format!("\"{}\"", value.replace('"', "\"\"")));
    spans_columns || !(is_quoted(cell) || is_quoted(cell.trim_end_matches(' ')))
}

/// See [`InputRow::half_quoted`]. A line with separators inside its cells is real CSV, and has
/// none.
fn find_half_quoted(line: &str, width: usize) -> Vec<(usize, String)> {
    if line.split('\0').count() != width {
        return Vec::new();
    }

    let continues_after_quote = |cell: &str| {
        let inside = cell.strip_prefix('"').unwrap_or_default().replace("\"\"", "");
        inside.split_once('"').is_some_and(|(_, rest)| !rest.trim().is_empty())
    };
    let cells = line.split('\0').enumerate().filter(|(_, cell)| continues_after_quote(cell));
    cells.map(|(column, cell)| (column, cell.to_owned())).collect()
}

/// Removes the header, and returns a note if the user may have meant other lines.
fn skip_header(rows: &mut Vec<InputRow>, header: Header) -> anyhow::Result<Option<String>> {
    let sample = &rows[..rows.len().min(SAMPLE_LINES)];
    let titles = count_titles(sample);
    let has_names = starts_with_names(&sample[titles..]);
    let first = rows[0].describe();
    let names_row = rows[titles].describe();

    let (skipped, note) = match header {
        Header::Absent if titles > 0 => {
            let lines = titles + usize::from(has_names);
            (
                0,
                Some(format!(
                    "{first} looks like a title, but runs as a task; --header={lines} skips the \
                     lines above the data"
                )),
            )
        }
        Header::Absent => (
            0,
            has_names.then(|| {
                format!("{first} looks like a header, but runs as a task; --header skips it")
            }),
        ),
        Header::Present if titles == 0 => {
            let second = rows.get(1).filter(|_| starts_with_names(&sample[1..]));
            (
                1,
                second.map(|row| {
                    format!("{} looks like a header too; --header=2 skips it", row.describe())
                }),
            )
        }
        Header::Present if has_names => {
            (titles + 1, Some(format!("--header skips the title and {names_row}")))
        }
        Header::Present => bail!(
            "{first} looks like a title; give --header={titles} if {names_row} is data, or \
             --header={} if it is the header",
            titles + 1
        ),
        Header::Lines(lines) => (lines, None),
    };

    ensure!(skipped < rows.len(), "the file has no lines below its header");
    rows.drain(..skipped);
    Ok(note)
}

/// Leading rows with a single cell are titles, if all later rows have more cells.
fn count_titles(rows: &[InputRow]) -> usize {
    let titles = rows.iter().position(|row| row.filled_width() > 1).unwrap_or(0);
    if rows[titles..].iter().all(|row| row.filled_width() > 1) { titles } else { 0 }
}

/// Whether the first row looks like a header: it has a common column name, or a plain word above
/// numbers or paths.
fn starts_with_names(rows: &[InputRow]) -> bool {
    let [first, below @ ..] = rows else { return false };
    let is_value =
        |cell: &String| cell.contains(|c: char| c.is_ascii_digit() || c == '.' || c == '/');
    let is_name = |(index, cell): (usize, &String)| {
        let mut column = below
            .iter()
            .filter_map(|row| row.cells.get(index))
            .filter(|cell| !cell.is_empty())
            .peekable();
        let is_word = !cell.is_empty() && !is_value(cell);
        COMMON_COLUMN_NAMES.contains(&cell.trim().to_lowercase().as_str())
            || (is_word && column.peek().is_some() && column.all(is_value))
    };

    !first.cells.iter().any(|cell| cell.parse::<f64>().is_ok())
        && first.cells.iter().enumerate().any(is_name)
}

/// Names another separator that most lines have; empty if there is none.
fn suggest_separator(text: &str, used: &str) -> String {
    let lines: Vec<&str> =
        text.lines().filter(|line| !line.trim().is_empty()).take(SAMPLE_LINES).collect();
    let is_common = |separator: &str| {
        lines.iter().filter(|line| line.contains(separator)).count() * 2 > lines.len()
    };

    let likely = SEPARATORS
        .iter()
        .find(|(separator, _)| is_common(separator))
        .filter(|(separator, _)| *separator != used);
    likely.map(|(_, given)| format!("; the file seems to use --colsep {given}")).unwrap_or_default()
}

fn check_columns(
    rows: &[InputRow],
    templates: &[&str],
    suggestion: &str,
) -> anyhow::Result<Vec<String>> {
    let width = rows.iter().map(|row| row.cells.len()).max().unwrap_or(0);
    for (text, placeholder) in templates.iter().flat_map(|template| placeholders(template)) {
        ensure!(
            placeholder.column().is_none_or(|column| column.unsigned_abs() <= width),
            explain_missing_column(text, width, suggestion)
        );
    }

    let first = &rows[0];
    let warnings = [
        (width == 1)
            .then(|| format!("no line contains the separator given with --colsep{suggestion}")),
        rows.iter().find(|row| row.cells.len() != first.cells.len()).map(|row| {
            format!(
                "{} has a different number of columns ({}) than line {} ({}){suggestion}",
                row.describe(),
                row.cells.len(),
                first.line,
                first.cells.len()
            )
        }),
    ];
    Ok(warnings.into_iter().flatten().collect())
}

/// Warns of values that an editor or a spreadsheet may have added unnoticed.
fn check_values(rows: &[InputRow]) -> impl Iterator<Item = String> {
    let find_row =
        |test: fn(&str) -> bool| rows.iter().find(|row| row.cells.iter().any(|cell| test(cell)));
    let is_total =
        |row: &&InputRow| ["total", "sum"].contains(&row.cells[0].trim().to_lowercase().as_str());

    let findings = [
        (rows.iter().find(|row| row.is_section_heading()), SECTION_REMARK),
        (find_row(|cell| cell.contains('\n')), "has a quoted cell that continues on the next line"),
        (
            find_row(|cell| cell.trim() != cell),
            "has spaces around a value, which are passed on to the task",
        ),
        (
            rows.iter().find(|row| !row.half_quoted.is_empty()),
            "has quotes that are removed before the task runs; use --table to keep them",
        ),
        (rows.last().filter(is_total), "looks like a row of totals, but runs as a task"),
    ];
    findings.into_iter().filter_map(|(row, remark)| Some(format!("{} {remark}", row?.describe())))
}
