//! Expands a command template for each element of a list, by the rules of GNU parallel.
//!
//! Every placeholder is filled here: in commands, in lines of shell and in paths.

use super::file_templates::EntryFiles;
use crate::model::OutputTo;
use crate::spec::table_row::TableRow;
use serde::{Deserialize, Serialize};

/// A command template, and the list of values to run it with.
#[derive(Debug, PartialEq, Eq)]
pub struct SweepList {
    pub command: Vec<String>,
    /// The values of each task, one from each source or column.
    pub entries: Vec<Vec<String>>,
    /// Whether `{}` is the only placeholder, as in earlier releases.
    pub is_plain: bool,
}

/// The command of one task, and its input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepEntry {
    pub command: Vec<String>,
    pub name: String,
    /// The task's own output files, in place of the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Box<OutputTo>>,
    /// The entry's row, if it comes from the file of `--table`. An older coordinator ignores it.
    #[serde(default, rename = "tableRow", skip_serializing_if = "Option::is_none")]
    pub table_row: Option<Box<TableRow>>,
    /// The task's own inputs and results, in place of the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Box<EntryFiles>>,
}

impl SweepList {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn entries(&self) -> impl Iterator<Item = SweepEntry> + '_ {
        let has_placeholder = self.is_plain
            || self
                .command
                .iter()
                .any(|word| pieces(word).any(|piece| !matches!(piece, TemplatePiece::Text(_))));

        (1..).zip(&self.entries).map(move |(number, values)| {
            let name = values.join(" ");
            let words = self.command.iter();
            let command = if self.is_plain {
                words.map(|word| fill_plain(word, &name)).collect()
            } else {
                let appended: &[String] = if has_placeholder { &[] } else { values };
                words
                    .flat_map(|word| fill(word, values, number))
                    .chain(appended.iter().cloned())
                    .collect()
            };
            SweepEntry { command, name, output: None, table_row: None, files: None }
        })
    }
}

/// The placeholders in a word, each with the number of the column that it names.
pub fn placeholders(word: &str) -> impl Iterator<Item = (&str, Option<isize>)> {
    word.match_indices('{').filter_map(|(offset, _)| {
        let (piece, length) = parse_placeholder(&word[offset..])?;
        Some((
            &word[offset..offset + length],
            if let TemplatePiece::Value(column, _) = piece { column } else { None },
        ))
    })
}

/// A part of a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TemplatePiece<'a> {
    Text(&'a str),
    /// The placeholder `{#}`: the entry's sequence number.
    Number,
    /// `{}`, `{2}`, `{-1}`, `{.}`, `{2/.}`: the column of the value, and the modifier that selects
    /// a part of it.
    Value(Option<isize>, &'a str),
}

fn pieces(word: &str) -> impl Iterator<Item = TemplatePiece<'_>> {
    let mut rest = word;
    std::iter::from_fn(move || {
        let offset = rest
            .match_indices('{')
            .find_map(|(offset, _)| Some((offset, parse_placeholder(&rest[offset..])?)));
        match offset {
            _ if rest.is_empty() => None,
            Some((0, (piece, length))) => {
                rest = &rest[length..];
                Some(piece)
            }
            offset => {
                let (text, tail) = rest.split_at(offset.map_or(rest.len(), |(offset, _)| offset));
                rest = tail;
                Some(TemplatePiece::Text(text))
            }
        }
    })
}

/// The placeholder at the start of a text, and its length.
fn parse_placeholder(text: &str) -> Option<(TemplatePiece<'_>, usize)> {
    // Search only 32 bytes: no placeholder is longer, and a word may contain thousands of `{`.
    let end = text.bytes().take(32).position(|byte| byte == b'}')?;
    let inside = text[..end].strip_prefix('{')?;
    let digits =
        inside.len() - inside.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-').len();
    let (number, modifier) = inside.split_at(digits);

    let piece = match (number, modifier) {
        ("", "#") => TemplatePiece::Number,
        ("", "" | "." | "/" | "//" | "/.") => TemplatePiece::Value(None, modifier),
        (number, "" | "." | "/" | "//" | "/.") => {
            TemplatePiece::Value(Some(number.parse().ok()?), modifier)
        }
        _ => return None,
    };
    Some((piece, inside.len() + 2))
}

/// The placeholder that a text begins with, such as `{}` or `{/.}`.
pub(super) fn leading_placeholder(text: &str) -> Option<&str> {
    parse_placeholder(text).map(|(_, length)| &text[..length])
}

/// The part of a path that a placeholder selects.
fn apply_modifier(value: &str, modifier: &str) -> String {
    let base_name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let without_extension = |path: &str| match path.rsplit_once('.') {
        Some((stem, extension)) if !extension.contains('/') => stem.to_owned(),
        _ => path.to_owned(),
    };

    match modifier {
        "." => without_extension(value),
        "/" => base_name(value),
        "/." => without_extension(&base_name(value)),
        "//" => parent_folder(value).to_owned(),
        _ => value.to_owned(),
    }
}

/// The folder of a path, as `dirname` prints it.
fn parent_folder(path: &str) -> &str {
    let without_name = path.trim_end_matches('/').trim_end_matches(|letter| letter != '/');
    match without_name.trim_end_matches('/') {
        "" if path.starts_with('/') => "/",
        "" => ".",
        folder => folder,
    }
}

/// Fills a text whose only placeholder is `{}`.
pub fn fill_plain(text: &str, value: &str) -> String {
    text.replace("{}", value)
}

/// Fills the path of an output file. Its `{}` stays, because there it means the task's id, which
/// the cluster fills in.
pub fn fill_path(path: &str, values: &[String], number: usize) -> String {
    let parts: Vec<String> =
        path.split("{}").map(|part| fill(part, values, number).join(" ")).collect();
    parts.join("{}")
}

/// Expands the placeholders in a word. Returns several words only if the word is a lone placeholder
/// for several values.
pub fn fill(word: &str, values: &[String], number: usize) -> Vec<String> {
    let mut word_pieces = pieces(word);
    match (word_pieces.next(), word_pieces.next()) {
        (Some(TemplatePiece::Value(None, modifier)), None) => modified_values(values, modifier),
        _ => vec![fill_with(word, values, number, |value| value)],
    }
}

/// Expands the placeholders in a text. Each value passes through `quote`.
pub(super) fn fill_with(
    text: &str,
    values: &[String],
    number: usize,
    quote: fn(String) -> String,
) -> String {
    let fill_piece = |piece: TemplatePiece<'_>| match piece {
        TemplatePiece::Text(text) => text.to_owned(),
        TemplatePiece::Number => number.to_string(),
        TemplatePiece::Value(None, modifier) => quote(modified_values(values, modifier).join(" ")),
        TemplatePiece::Value(Some(column), modifier) => {
            let from_end = values.len().checked_sub(column.unsigned_abs());
            let index = if column < 0 { from_end } else { usize::try_from(column - 1).ok() };
            index
                .and_then(|index| values.get(index))
                .map_or_else(String::new, |value| quote(apply_modifier(value, modifier)))
        }
    };

    pieces(text).map(fill_piece).collect()
}

fn modified_values(values: &[String], modifier: &str) -> Vec<String> {
    values.iter().map(|value| apply_modifier(value, modifier)).collect()
}
