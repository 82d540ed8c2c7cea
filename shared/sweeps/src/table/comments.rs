//! Finds the rows of a `--table` that are commented out. Pure.
//!
//! A value may begin with `#` too, as a colour or a sample's number does. So only the rows that
//! cannot be data are skipped. Others are refused if they look like comments, and else run.

use super::InputRow;
use anyhow::ensure;

/// QIIME 2 writes the types of the columns in a row with this beginning.
const TYPES_PREFIX: &str = "#q2:";
const COMMENT_PREFIXES: [&str; 2] = ["# ", TYPES_PREFIX];

pub(super) fn begins_with_hash(row: &InputRow) -> bool {
    row.cells[0].starts_with('#')
}

/// Whether the row begins like a comment, whatever the table's width is.
pub(super) fn has_comment_prefix(row: &InputRow, separator: &str) -> bool {
    // With `--colsep ' '`, the prefix spans two cells.
    let begins_with = |prefix: &&str| row.cells.join(separator).starts_with(prefix);
    begins_with_hash(row) && COMMENT_PREFIXES.iter().any(begins_with)
}

/// Removes the comments from the rows below the header, and returns the messages for the user.
pub(super) fn skip_comments(
    rows: &mut Vec<InputRow>,
    header: Option<&InputRow>,
    separator: &str,
) -> anyhow::Result<Vec<String>> {
    let header = header.filter(|row| row.cells.len() > 1);
    let reference = header.or_else(|| rows.iter().find(|row| !begins_with_hash(row)));
    let width = reference.map_or(0, InputRow::filled_width);

    let is_comment = |row: &mut InputRow| {
        has_comment_prefix(row, separator) || (begins_with_hash(row) && row.cells.len() < width)
    };
    let comments: Vec<InputRow> = rows.extract_if(.., is_comment).collect();
    for row in &comments {
        ensure!(
            row.filled_width() != width || row.cells[0].starts_with(TYPES_PREFIX),
            "{} looks like a comment, but has as many cells as the other rows; delete the line if \
             it is a comment, or remove the space after its `#` if it is data",
            row.describe()
        );
        ensure!(
            row.cells.iter().all(|cell| !cell.contains('\n')),
            "the comment in line {} has a quotation mark that is not closed on that line, and \
             would hide the following lines; remove the mark",
            row.line
        );
    }

    let mut messages = Vec::new();
    if let Some(first) = comments.first() {
        let rows_begin = if comments.len() == 1 { "row that begins" } else { "rows that begin" };
        messages.push(format!(
            "skipped {} {rows_begin} with `#`, starting with {}",
            comments.len(),
            first.describe()
        ));
    }

    let mut doubtful = rows.iter().filter(|row| begins_with_hash(row));
    if let Some(first) = doubtful.next() {
        let count = 1 + doubtful.count();
        let rows_begin = if count == 1 { "row that begins" } else { "rows that begin" };
        messages.push(format!(
            "{count} {rows_begin} with `#` will run, starting with {}. To skip a row, delete \
             it",
            first.describe()
        ));
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use crate::table::{Header, InputTable};

    /// The first cells of the rows that run, and all messages.
    fn parse(text: &str, header: Option<Header>, template: &str) -> (String, String) {
        let table = InputTable::parse(text, None, header, &[template]).unwrap();
        let first_cells: Vec<&str> = table.rows.iter().map(|row| row[0].as_str()).collect();
        (first_cells.join(" "), table.warnings.join("\n"))
    }

    #[test]
    fn comments_are_skipped_and_other_rows_with_a_hash_run() {
        for (text, template, running, message) in [
            ("id,file\n# b\na,1\n# c\n", "{id}", "a", "skipped 2 rows that begin"),
            ("id\tage\n#q2:types\tnumeric\na\t1\n", "{id}", "a", "starting with line 2"),
            ("id,file\n#controls\n#\na,1\n", "{id}", "a", "skipped 2 rows that begin"),
            ("id,file\n# one, two, three\na,1\n", "{id}", "a", "skipped 1 row that begins"),
            ("id,file\n\"# one, two\",\na,1\n", "{id}", "a", "skipped 1 row that begins"),
            ("id,file\n#b,2\na,1\n", "{id}", "#b a", "1 row that begins with `#` will run"),
            ("id,file,,\n#b,2\n", "{id}", "#b", "with `#` will run"),
            ("colour\n#ff0000\n", "{colour}", "#ff0000", "with `#` will run"),
            ("#id,file\na,1\n", "{file}", "a", ""),
            ("id,file\na,#1\n", "{id}", "a", ""),
            // Comments do not mislead the guesses of the separator and of the header.
            (
                "Runs\nrate\tseed\n# a,b\n# c,d\n# e,f\n0.1\t7\n",
                "{rate}",
                "0.1",
                "skipped 3 rows that begin",
            ),
        ] {
            let (first_cells, messages) = parse(text, None, template);
            assert_eq!(first_cells, running, "{text:?}");
            assert!(messages.contains(message), "{text:?}: {messages}");
            assert_eq!(messages.is_empty(), message.is_empty(), "{text:?}: {messages}");
        }
    }

    #[test]
    fn a_table_without_a_header_has_comments_too() {
        assert_eq!(parse("#note\na,1\n# b\n", Some(Header::Lines(0)), "{1}").0, "a");
    }

    #[test]
    fn a_comment_that_could_hide_a_task_is_refused() {
        for (text, reason) in [
            ("id,file\n# a\n", "commented out"),
            ("id,file\na,1\n# of genes,2\n", "line 3 (`# of genes 2`) looks like a comment"),
            ("id,file\n# b,,\"2\nc,3\"\na,1\n", "would hide the following lines"),
        ] {
            let error = InputTable::parse(text, None, None, &["{id}"]).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
