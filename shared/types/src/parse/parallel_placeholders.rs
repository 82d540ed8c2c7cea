//! Expands a command template for each element of a list, by the rules of GNU parallel.
//!
//! Every placeholder is filled here: in commands, in lines of shell, in variables and in paths.
//! Doubled braces escape a placeholder, so `{{3}}` is the text `{3}`, and `{{{}}}` is a value in
//! braces.

use super::braces::{Braced, find_braced, replace_braced};
use super::file_templates::EntryFiles;
use crate::model::{EnvironmentSetting, OutputTo};
use crate::spec::table_row::TableRow;
use serde::{Deserialize, Serialize};

/// A command template, and the list of values to run it with.
#[derive(Debug, PartialEq, Eq)]
pub struct SweepList {
    pub command: Vec<String>,
    /// The values of each task, one from each source or column.
    pub entries: Vec<Vec<String>>,
    /// Whether a command without a placeholder gets the values as its last arguments.
    pub appends_values: bool,
}

/// The command of one task, and its input.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepEntry {
    pub command: Vec<String>,
    pub name: String,
    /// The task's own output files, in place of the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Box<OutputTo>>,
    /// The entry's row, if it comes from the file of `--table`.
    #[serde(default, rename = "tableRow", skip_serializing_if = "Option::is_none")]
    pub table_row: Option<Box<TableRow>>,
    /// The task's own inputs and results, in place of the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Box<EntryFiles>>,
    /// The task's own variables, in place of the job's variables with the same names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variables: Vec<EnvironmentSetting>,
}

impl SweepList {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// The command with the `{}` that stands for appended values.
    pub fn template(&self) -> Vec<String> {
        let mut words = self.command.clone();
        if self.appends_values && !words.iter().any(|word| has_placeholder(word)) {
            words.push("{}".to_owned());
        }
        words
    }

    pub fn entries(&self) -> impl Iterator<Item = SweepEntry> + '_ {
        let template = self.template();
        (1..).zip(&self.entries).map(move |(number, values)| SweepEntry {
            command: template.iter().flat_map(|word| fill(word, values, number)).collect(),
            name: values.join(" "),
            ..SweepEntry::default()
        })
    }
}

/// What a text in braces stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placeholder<'a> {
    /// `{#}`: the task's number.
    Number,
    /// `{}`, `{2}`, `{-1}`, `{.}`, `{2/.}`: the column of the value, and the modifier that selects
    /// a part of it.
    Value(Option<isize>, &'a str),
}

impl<'a> Placeholder<'a> {
    /// Reads the text between the braces.
    pub fn parse(inside: &'a str) -> Option<Placeholder<'a>> {
        let modifier = inside.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-');
        let number = &inside[..inside.len() - modifier.len()];

        match (number, modifier) {
            ("", "#") => Some(Placeholder::Number),
            ("", "" | "." | "/" | "//" | "/.") => Some(Placeholder::Value(None, modifier)),
            (number, "" | "." | "/" | "//" | "/.") => {
                Some(Placeholder::Value(Some(number.parse().ok()?), modifier))
            }
            _ => None,
        }
    }

    /// Like [`Placeholder::parse`], but `${1}` and `${#}` belong to a shell.
    pub fn of(braced: &Braced<'a>) -> Option<Placeholder<'a>> {
        let placeholder = Placeholder::parse(braced.inside)?;
        let is_shell_syntax = braced.is_after('$') && !matches!(placeholder, Self::Value(None, _));
        (!is_shell_syntax).then_some(placeholder)
    }

    pub fn column(self) -> Option<isize> {
        match self {
            Placeholder::Value(column, _) => column,
            Placeholder::Number => None,
        }
    }

    /// The values that replace the placeholder: all of a task's, or one, or none if the task lacks
    /// the column.
    pub fn select(self, values: &[String], number: usize) -> Vec<String> {
        let Placeholder::Value(column, modifier) = self else { return vec![number.to_string()] };
        let selected = match column {
            None => values,
            Some(column) => {
                column_index(column, values.len()).map_or(&[][..], |index| &values[index..=index])
            }
        };
        selected.iter().map(|value| apply_modifier(value, modifier)).collect()
    }
}

/// The index of a placeholder's column among `width` columns. Negative columns count from the end.
pub fn column_index(column: isize, width: usize) -> Option<usize> {
    let index = if column < 0 {
        width.checked_add_signed(column)
    } else {
        column.unsigned_abs().checked_sub(1)
    };
    index.filter(|index| *index < width)
}

/// The placeholders in a word that are not escaped, each with its text.
pub fn placeholders(word: &str) -> impl Iterator<Item = (&str, Placeholder<'_>)> {
    let active = find_braced(word).filter(|braced| !braced.is_escaped());
    active.filter_map(|braced| Some((braced.innermost(), Placeholder::of(&braced)?)))
}

pub fn has_placeholder(word: &str) -> bool {
    placeholders(word).next().is_some()
}

/// Whether the text between two braces is a placeholder that only GNU parallel has, mostly with
/// `--plus`.
pub fn is_unsupported_form(inside: &str) -> bool {
    let column = inside.strip_prefix('-').unwrap_or(inside);
    let modifier = column.trim_start_matches(|letter: char| letter.is_ascii_digit());

    match modifier.split_at_checked(1) {
        Some(("=", expression)) => expression.ends_with('='),
        // A comma belongs to a shell's `{a,b}` or to a regular expression, and a blank to code.
        _ if Placeholder::parse(inside).is_some() || modifier.contains([',', ' ']) => false,
        Some(("%" | "#" | "/" | "^", _)) => true,
        Some(("+", rest)) => ["/", ".", "..", "..."].contains(&rest),
        Some((".", rest)) => rest.bytes().all(|byte| byte == b'.'),
        // Python's `{:.2f}` and `{:03d}` are no such forms.
        Some((":", rest)) => {
            rest.starts_with('-') || rest.split(':').all(|number| number.parse::<u32>().is_ok())
        }
        _ => false,
    }
}

/// The text for which doubled braces stand, if single ones would be replaced or refused.
pub fn unescape(braced: &Braced<'_>) -> Option<String> {
    let is_escape = braced.is_escaped()
        && (Placeholder::parse(braced.inside).is_some() || is_unsupported_form(braced.inside));
    is_escape.then(|| braced.with_value(""))
}

pub fn has_escape(word: &str) -> bool {
    find_braced(word).any(|braced| unescape(&braced).is_some())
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

/// Fills a word of an array's command, in which `{}` is the only placeholder.
pub fn fill_number(word: &str, number: &str) -> String {
    replace_braced(word, |braced| {
        if braced.inside.is_empty() { Some(braced.with_value(number)) } else { unescape(braced) }
    })
}

/// Fills the path of an output file. Its `{}` stays, because there it means the task's id, which
/// the cluster fills in.
pub fn fill_path(path: &str, values: &[String], number: usize) -> String {
    let parts: Vec<String> = path.split("{}").map(|part| fill_text(part, values, number)).collect();
    parts.join("{}")
}

/// Expands the placeholders in a word. Returns several words only if the word is a lone placeholder
/// for several values.
pub fn fill(word: &str, values: &[String], number: usize) -> Vec<String> {
    match placeholders(word).next() {
        Some((text, all @ Placeholder::Value(None, _))) if text == word => {
            all.select(values, number)
        }
        _ => vec![fill_text(word, values, number)],
    }
}

/// Expands the placeholders in a text, and puts spaces between several values.
pub fn fill_text(text: &str, values: &[String], number: usize) -> String {
    fill_with(text, values, number, |value| value)
}

/// Like [`fill_text`], but each value passes through `quote`.
pub fn fill_with(
    text: &str,
    values: &[String],
    number: usize,
    quote: fn(String) -> String,
) -> String {
    replace_braced(text, |braced| {
        let Some(placeholder) = Placeholder::of(braced) else { return unescape(braced) };
        Some(braced.with_value(&quote(placeholder.select(values, number).join(" "))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubled_braces_escape_only_placeholders() {
        for (template, expected) in [
            ("[0-9]{{3}}{1}", "[0-9]{3}a"),
            ("{{}} {{{}}} {{{{}}}} {{%}}", "{} {a} {{}} {%}"),
            (r#"{"x":{"y":{}}}"#, r#"{"x":{"y":a}}"#),
            ("{{.Name}} {{print}} {a,b}", "{{.Name}} {{print}} {a,b}"),
            ("${1} ${#} ${} ${{1}}", "${1} ${#} $a ${1}"),
        ] {
            assert_eq!(fill_text(template, &["a".to_owned()], 1), expected);
        }
        assert_eq!(fill_number("{} {{}} {3} {{3}}", "07"), "07 {} {3} {3}");
    }

    #[test]
    fn forms_of_gnu_parallel_are_told_from_other_braces() {
        let forms = "% ## .. /... +/ 1/.. -1.. /_1/_2 %.fastq.gz 2#in/ 0# ^^a :-none :2:3 =uc=";
        for form in forms.split(' ') {
            assert!(is_unsupported_form(form), "{form}");
        }

        for other in " 2/. # 1..3 2,3 .txt,.csv /a,/b :.2f 0:03d .name é - ++c[$1]".split(' ') {
            assert!(!is_unsupported_form(other), "{other}");
        }
    }
}
