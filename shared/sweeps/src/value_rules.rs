//! Refuses the values that would not stay text where their placeholders stand.
//!
//! Lote passes each argument as it is, and quotes values in a line of `--shell`. But a program may
//! parse its argument again: a shell, `ssh`, Python, awk or a reader of JSON. Only the first two
//! are recognised. For all others, the quotes around a placeholder show what would end the value.

use crate::programs::{SHELLS, program_name, remote_code_index, shell_script_index};
use crate::shell_line::{HereDocument, LinePlaceholder, Quoting, ShellLine, is_escaping};
use lote_types::parse::parallel_placeholders::{fill_text, has_placeholder, placeholders};
use lote_types::parse::shell;
use std::collections::BTreeSet;
use std::ops::Range;

/// The characters that a shell interprets anywhere in a word without quotes.
const SHELL_CHARACTERS: &str = " \t\n'\"\\$`;&|<>()*?[{";
/// Shells inside shells are followed to this depth.
const NESTED_SHELLS_MAX: usize = 8;
/// Before a number, this makes bash ignore its leading zeros.
const DECIMAL_PREFIX: &str = "10#";

/// What a command demands of the values of its placeholders.
#[derive(Debug, Default)]
pub struct ValueRules {
    /// Each placeholder with a place in which it stands.
    places: BTreeSet<(String, Place)>,
    /// The lines of here-documents that have placeholders, each with the document's delimiter.
    document_lines: BTreeSet<(String, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// Where Lote does not know how the shell reads a value.
    Unknown,
    /// In shell code that Lote does not quote. `None` is outside of quotes.
    ShellCode(Option<char>),
    /// Between two of these quotes inside an argument.
    Quoted(char),
    /// In a here-document, where the value is pasted as it is.
    Document,
    Arithmetic {
        has_decimal_prefix: bool,
    },
    /// At the start of an argument, where a program looks for options.
    ArgumentStart,
}

impl ValueRules {
    /// The rules for a command that runs without a shell.
    pub fn for_words(words: &[String]) -> ValueRules {
        let mut rules = ValueRules::default();
        rules.add_command(words, 0);
        rules
    }

    /// The rules for a line in which Lote quotes the values.
    pub fn for_line(line: &str) -> ValueRules {
        let mut rules = ValueRules::default();
        rules.add_line(&ShellLine::parse(line), 0);
        rules
    }

    /// Adds the rules for a text that reaches a program as it is.
    pub fn add_text(&mut self, text: &str) {
        for (range, quote) in find_quoted(text) {
            self.add(&text[range], Place::Quoted(quote));
        }
    }

    fn add(&mut self, text: &str, place: Place) {
        self.places.extend(placeholders(text).map(|(text, _)| (text.to_owned(), place)));
    }

    fn add_command(&mut self, words: &[String], depth: usize) {
        let script = shell_script_index(words);
        let remote = remote_code_index(words).filter(|at| script.is_none_or(|script| *at < script));
        let code_words = match (remote, script) {
            (Some(start), _) => start..words.len(),
            (None, Some(script)) => script..script + 1,
            (None, None) => 0..0,
        };
        if !code_words.is_empty() {
            self.add_code(&words[code_words.clone()].join(" "), depth + 1);
        }

        let mut reads_options = true;
        for (_, word) in words.iter().enumerate().filter(|(at, _)| !code_words.contains(at)) {
            self.add_text(word);
            reads_options &= word != "--";
            let first = placeholders(word).next().filter(|(text, _)| word.starts_with(text));
            if let Some((text, _)) = first.filter(|_| reads_options) {
                self.add(text, Place::ArgumentStart);
            }
        }
    }

    /// Adds the rules for shell code into which values are pasted as they are.
    fn add_code(&mut self, code: &str, depth: usize) {
        // With `sh -c {}`, the values are meant as commands.
        if placeholders(code).any(|(text, _)| text == code.trim()) {
            return;
        }

        let line = ShellLine::parse_argument(code);
        for LinePlaceholder { braced, context } in &line.placeholders {
            let place = match context.quoting {
                Quoting::Words | Quoting::Comment => Place::ShellCode(None),
                Quoting::SingleQuotes | Quoting::DollarQuotes => Place::ShellCode(Some('\'')),
                Quoting::DoubleQuotes | Quoting::Document => Place::ShellCode(Some('"')),
                Quoting::LiteralDocument | Quoting::Unknown => continue,
            };
            self.add(braced.text, place);
            // A backtick ends a substitution even between single quotes.
            if context.is_in_backticks {
                self.add(braced.text, Place::ShellCode(Some('`')));
            }
        }
        self.add_line(&line, depth);
    }

    fn add_line(&mut self, line: &ShellLine<'_>, depth: usize) {
        for LinePlaceholder { braced, context } in &line.placeholders {
            if context.is_arithmetic {
                let has_decimal_prefix = braced.before.ends_with(DECIMAL_PREFIX);
                self.add(braced.text, Place::Arithmetic { has_decimal_prefix });
            }
            match context.quoting {
                Quoting::LiteralDocument => self.add(braced.text, Place::Document),
                Quoting::Unknown => self.add(braced.text, Place::Unknown),
                _ => {}
            }
        }

        if depth >= NESTED_SHELLS_MAX {
            self.add(line.text, Place::Unknown);
            return;
        }
        for command in line.commands() {
            self.add_command(command, depth);
        }

        // A document may reach a shell through a pipe or a file, so any shell of the line counts.
        let is_shell = |word: &String| SHELLS.contains(&program_name(word)) || word == "ssh";
        let has_shell = line.commands().iter().flatten().any(is_shell);
        for HereDocument { body, delimiter } in &line.documents {
            let text = &line.text[body.clone()];
            let templates = text.lines().filter(|template| has_placeholder(template));
            self.document_lines
                .extend(templates.map(|template| (template.to_owned(), delimiter.clone())));

            if has_shell {
                self.add_code(text, depth + 1);
            } else {
                self.add_text(text);
            }
        }
    }

    /// Checks the values of a list's tasks. With `are_files`, the first value of each is a file
    /// that Lote has selected. The error is a message for the user.
    pub fn check_list(&self, rows: &[Vec<String>], are_files: bool) -> Result<(), String> {
        rows.iter().try_for_each(|values| self.check(values, are_files))
    }

    /// Checks a number of an array.
    pub fn check_number(&self, number: String) -> Result<(), String> {
        self.check(&[number], false)
    }

    fn check(&self, values: &[String], are_files: bool) -> Result<(), String> {
        for (text, place) in &self.places {
            let Some((_, placeholder)) = placeholders(text).next() else { continue };
            let mut selected = placeholder.select(values, 1);
            if *place == Place::ArgumentStart {
                let is_file = are_files && placeholder.column().is_none_or(|column| column == 1);
                selected.truncate(usize::from(is_file));
            }

            if let Some(value) = selected.iter().find(|value| !place.keeps(value)) {
                return Err(place.explain(text, value));
            }
        }
        self.check_document_ends(values)
    }

    fn check_document_ends(&self, values: &[String]) -> Result<(), String> {
        for (template, delimiter) in &self.document_lines {
            let line = fill_text(template, values, 1);
            // Inside `$( )`, bash also ends a document at a line such as `EOF)`.
            let rest = line.trim_start_matches('\t').strip_prefix(delimiter);
            if rest.is_some_and(|rest| rest.is_empty() || rest.contains(')')) {
                return Err(format!(
                    "the value `{}` would end its here-document; choose another delimiter than \
                     `{delimiter}`",
                    values.join(" ").replace(char::is_control, "\u{fffd}")
                ));
            }
        }
        Ok(())
    }
}

impl Place {
    /// Whether the value stays what it is.
    fn keeps(self, value: &str) -> bool {
        match self {
            Place::Unknown => shell::is_plain(value) && !value.contains('{'),
            // After `<<-`, the shell removes the tabs at the start of a line.
            Place::Document => !value.contains('\n') && !value.starts_with('\t'),
            Place::Quoted('"') | Place::ShellCode(Some('"')) => {
                !value.contains(['"', '\\', '\n', '\r', '$', '`'])
            }
            Place::Quoted(quote) | Place::ShellCode(Some(quote)) => {
                !value.contains([quote, '\\', '\n', '\r'])
            }
            Place::ShellCode(None) => {
                !value.contains(|letter| SHELL_CHARACTERS.contains(letter))
                    && !value.starts_with(['#', '~'])
            }
            Place::Arithmetic { has_decimal_prefix } => {
                let digits = value.trim().strip_prefix(['-', '+']).unwrap_or(value.trim());
                let is_number =
                    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
                let is_octal = digits.len() > 1 && digits.starts_with('0') && !has_decimal_prefix;
                is_number && !is_octal
            }
            Place::ArgumentStart => !value.starts_with('-'),
        }
    }

    fn explain(self, placeholder: &str, value: &str) -> String {
        let is_number = value.trim().parse::<i128>().is_ok();
        let value = value.replace(char::is_control, "\u{fffd}");
        match self {
            Place::Unknown => format!(
                "the value `{value}` needs quotes, but Lote cannot parse the shell syntax around \
                 `{placeholder}`; check that syntax, or pass the value with --env \
                 'VALUE={placeholder}' and write \"$VALUE\""
            ),
            Place::Document => format!(
                "the value `{value}` would not stay text in a here-document; remove the quotes of \
                 the delimiter, or pass the value as an argument, as in python3 - {placeholder} \
                 <<'EOF'"
            ),
            Place::Quoted(quote) => format!(
                "the value `{value}` would not stay text between the quotes of \
                 {quote}{placeholder}{quote}; pass the value as an argument of its own, as in \
                 python3 -c 'import sys; print(sys.argv[1])' {placeholder}, or remove those \
                 quotes if the program does not need them"
            ),
            Place::ShellCode(_) => format!(
                "the shell of `sh -c` or `ssh` would split or interpret the value `{value}`; pass \
                 it as an argument, as in sh -c 'COMMAND \"$1\"' sh {placeholder}, or for ssh, \
                 write --shell 'ssh HOST COMMAND \"$(printf %q {placeholder})\"'. To split the \
                 value into words, write $1 without quotes; to run it, write eval \"$1\""
            ),
            Place::Arithmetic { .. } if is_number => format!(
                "the shell would read the value `{value}` as an octal number, because of its \
                 leading zero; write `10#{placeholder}` in arithmetic"
            ),
            Place::Arithmetic { .. } => format!(
                "the shell would evaluate the value `{value}` as an expression in `$(( ))` or `[[ \
                 ]]`, which can run commands; `[ {placeholder} -gt 1 ]` and `expr` accept only \
                 whole numbers"
            ),
            Place::ArgumentStart => format!(
                "a program would take the file name `{value}` for an option; write \
                 `./{placeholder}`"
            ),
        }
    }
}

/// The parts of an argument between paired quotes, each with its quote. A quote that is not closed
/// is an apostrophe. Quotes inside quotes count too, because the argument's language is unknown.
fn find_quoted(text: &str) -> Vec<(Range<usize>, char)> {
    let mut quoted = Vec::new();
    let mut position = 0;
    while let Some(open) = find_unescaped(text, position, &['\'', '"']) {
        let quote = char::from(text.as_bytes()[open]);
        let close = find_unescaped(text, open + 1, &[quote]);
        position = close.unwrap_or(open) + 1;

        let Some(close) = close else { continue };
        quoted.push((open..close, quote));
        let inner = find_quoted(&text[open + 1..close]).into_iter();
        quoted.extend(
            inner.map(|(range, quote)| (open + 1 + range.start..open + 1 + range.end, quote)),
        );
    }
    quoted
}

/// The position of the first of the quotes from `start` on that no backslash escapes.
fn find_unescaped(text: &str, start: usize, quotes: &[char]) -> Option<usize> {
    let mut positions = text[start..].match_indices(quotes).map(|(offset, _)| start + offset);
    positions.find(|position| !is_escaping(&text[..*position]))
}

#[cfg(test)]
mod tests;
