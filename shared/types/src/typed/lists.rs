//! Expands a command template for each element of a list, by the rules of GNU parallel.
//!
//! Every placeholder is filled here: in commands, in lines of shell and in paths.

use crate::model::OutputTo;
use serde::{Deserialize, Serialize};

/// A command template, and the list of values to run it with.
#[derive(Debug, PartialEq, Eq)]
pub struct List {
    pub command: Vec<String>,
    /// The values of each task, one from each source or column.
    pub entries: Vec<Vec<String>>,
    /// Whether `{}` is the only placeholder, as in earlier releases.
    pub is_plain: bool,
}

/// The command of one task, and its input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub command: Vec<String>,
    pub name: String,
    /// The task's own output files, in place of the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Box<OutputTo>>,
}

impl List {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn entries(&self) -> impl Iterator<Item = Entry> + '_ {
        let is_named = self.is_plain
            || self
                .command
                .iter()
                .any(|word| pieces(word).any(|piece| !matches!(piece, Piece::Text(_))));

        (1..).zip(&self.entries).map(move |(number, values)| {
            let name = values.join(" ");
            let words = self.command.iter();
            let command = if self.is_plain {
                words.map(|word| fill_plain(word, &name)).collect()
            } else {
                let appended: &[String] = if is_named { &[] } else { values };
                words
                    .flat_map(|word| fill(word, values, number))
                    .chain(appended.iter().cloned())
                    .collect()
            };
            Entry { command, name, output: None }
        })
    }
}

/// The placeholders in a word, each with the number of the column that it names.
pub fn placeholders(word: &str) -> impl Iterator<Item = (&str, Option<isize>)> {
    word.match_indices('{').filter_map(|(at, _)| {
        let (piece, length) = marked(&word[at..])?;
        Some((
            &word[at..at + length],
            if let Piece::Value(column, _) = piece { column } else { None },
        ))
    })
}

/// A part of a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Piece<'a> {
    Text(&'a str),
    /// The placeholder `{#}`: the entry's sequence number.
    Number,
    /// `{}`, `{2}`, `{-1}`, `{.}`, `{2/.}`: the column of the value, and the modifier that selects
    /// a part of it.
    Value(Option<isize>, &'a str),
}

fn pieces(word: &str) -> impl Iterator<Item = Piece<'_>> {
    let mut rest = word;
    std::iter::from_fn(move || {
        let at = rest.match_indices('{').find_map(|(at, _)| Some((at, marked(&rest[at..])?)));
        match at {
            _ if rest.is_empty() => None,
            Some((0, (piece, length))) => {
                rest = &rest[length..];
                Some(piece)
            }
            at => {
                let (text, behind) = rest.split_at(at.map_or(rest.len(), |(at, _)| at));
                rest = behind;
                Some(Piece::Text(text))
            }
        }
    })
}

/// The placeholder at the start of a text, and its length.
fn marked(text: &str) -> Option<(Piece<'_>, usize)> {
    // Search only 32 bytes: no placeholder is longer, and a word may contain thousands of `{`.
    let end = text.bytes().take(32).position(|byte| byte == b'}')?;
    let inside = text[..end].strip_prefix('{')?;
    let digits =
        inside.len() - inside.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-').len();
    let (number, part) = inside.split_at(digits);

    let piece = match (number, part) {
        ("", "#") => Piece::Number,
        ("", "" | "." | "/" | "//" | "/.") => Piece::Value(None, part),
        (number, "" | "." | "/" | "//" | "/.") => Piece::Value(Some(number.parse().ok()?), part),
        _ => return None,
    };
    Some((piece, inside.len() + 2))
}

/// The placeholder that a text begins with, such as `{}` or `{/.}`.
pub(super) fn mark(text: &str) -> Option<&str> {
    marked(text).map(|(_, length)| &text[..length])
}

/// The part of a path that a placeholder selects.
fn part_of(value: &str, part: &str) -> String {
    let name_of = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let without_end = |path: &str| match path.rsplit_once('.') {
        Some((before, end)) if !end.contains('/') => before.to_owned(),
        _ => path.to_owned(),
    };

    match part {
        "." => without_end(value),
        "/" => name_of(value),
        "/." => without_end(&name_of(value)),
        "//" => match value.trim_end_matches('/').rsplit_once('/') {
            Some(("", _)) => "/".to_owned(),
            Some((folder, _)) => folder.to_owned(),
            None => ".".to_owned(),
        },
        _ => value.to_owned(),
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
    let parts =
        |part: &str| values.iter().map(|value| part_of(value, part)).collect::<Vec<String>>();
    let all: Vec<Piece<'_>> = pieces(word).collect();
    if let [Piece::Value(None, part)] = all[..] {
        return parts(part);
    }

    let text = |piece: Piece<'_>| match piece {
        Piece::Text(text) => text.to_owned(),
        Piece::Number => number.to_string(),
        Piece::Value(None, part) => parts(part).join(" "),
        Piece::Value(Some(place), part) => {
            let from_end = values.len().checked_sub(place.unsigned_abs());
            let at = if place < 0 { from_end } else { usize::try_from(place - 1).ok() };
            at.and_then(|at| values.get(at)).map_or_else(String::new, |value| part_of(value, part))
        }
    };

    vec![all.into_iter().map(text).collect()]
}
