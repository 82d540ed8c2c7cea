//! Reads a line of shell with placeholders once, into the value that all checks use.
//!
//! ```text
//!   line ─► mask the placeholders ─► tree-sitter-bash ─► reader ─► ShellLine
//! ```
//!
//! The grammar refuses a few valid lines and misreads others. In a line that it refuses, or whose
//! tree is implausible, every placeholder has [`Quoting::Unknown`], and nothing else is found.

mod reader;
mod syntax_tree;
mod words;

use lote_types::parse::braces::{Braced, find_braced};
use lote_types::parse::parallel_placeholders::{Placeholder, unescape};
use std::collections::BTreeSet;
use std::ops::Range;

/// A line of shell with placeholders.
#[derive(Debug, Default)]
pub struct ShellLine<'a> {
    pub(crate) text: &'a str,
    /// In the order of the line.
    pub(crate) placeholders: Vec<LinePlaceholder<'a>>,
    pub(crate) documents: Vec<HereDocument>,
    pub(crate) pipe_writers: Vec<PipeWriter>,
    commands: Vec<Vec<String>>,
    loop_words: Vec<String>,
    redirections: Vec<Redirection>,
    replaced_files: Vec<String>,
    own_variables: BTreeSet<&'a str>,
    has_known_structure: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirection {
    /// The word after the operator, without its quotes.
    pub target: String,
    pub kind: RedirectionKind,
    /// How many of [`ShellLine::commands`] come before the command that has it.
    pub position: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectionKind {
    Read,
    Replace,
    /// It appends, copies a descriptor, or gives the command a text.
    Other,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct LinePlaceholder<'a> {
    pub braced: Braced<'a>,
    pub context: Context,
}

/// What surrounds a part of a line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Context {
    pub quoting: Quoting,
    /// Whether it is inside round brackets or backticks.
    pub is_nested: bool,
    pub is_in_backticks: bool,
    /// Whether bash evaluates it. No quoting protects a value there: a word is the name of a
    /// variable, `010` is 8, and `a[$(command)]` runs the command.
    pub is_arithmetic: bool,
    /// Whether it is in the condition of `if`, `while` or `until`.
    pub is_in_condition: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Quoting {
    Words,
    SingleQuotes,
    /// In `$'…'`, with an escape after the placeholder.
    DollarQuotes,
    DoubleQuotes,
    Comment,
    /// In a here-document in which the shell expands variables.
    Document,
    /// In a here-document with a quoted delimiter, as after `<<'EOF'`.
    LiteralDocument,
    /// Only a value that needs no quotes may stand here.
    #[default]
    Unknown,
}

#[derive(Debug)]
pub(crate) struct HereDocument {
    pub body: Range<usize>,
    pub delimiter: String,
}

/// A part of a pipeline that writes into the next one.
#[derive(Debug)]
pub(crate) struct PipeWriter {
    /// It ends at the `|`.
    pub range: Range<usize>,
    /// The indices of its commands in [`ShellLine::commands`].
    pub commands: Range<usize>,
    pub context: Context,
    pub has_document: bool,
}

/// The parser has refused a line, or has visibly misread it.
#[derive(Debug)]
struct UnclearSyntax;

impl<'a> ShellLine<'a> {
    /// Reads a line in which Lote quotes the values. `${1}` and `${}` belong to the shell.
    pub fn parse(text: &'a str) -> ShellLine<'a> {
        let is_placeholder = |braced: &Braced<'_>| {
            let expands = braced.before.strip_suffix('$').is_some_and(|rest| !is_escaping(rest));
            !expands && !braced.is_escaped() && Placeholder::parse(braced.inside).is_some()
        };
        let mut line = ShellLine::read(text, is_placeholder);

        // Where a backslash is ordinary text, `\${}` is no different from `${}`.
        line.placeholders.retain(|LinePlaceholder { braced, context }| {
            context.quoting.has_escapes() || !braced.before.ends_with('$')
        });
        line
    }

    /// Reads the code of `sh -c` or `ssh`, into which values are pasted as into any argument.
    pub(crate) fn parse_argument(text: &'a str) -> ShellLine<'a> {
        ShellLine::read(text, |braced| !braced.is_escaped() && Placeholder::of(braced).is_some())
    }

    /// Reads a task's line, in which braces are ordinary text.
    pub fn parse_filled(text: &'a str) -> ShellLine<'a> {
        ShellLine::read(text, |_| false)
    }

    fn read(text: &'a str, is_placeholder: impl Fn(&Braced<'a>) -> bool) -> ShellLine<'a> {
        let unread = || {
            let placeholders = find_braced(text)
                .filter(&is_placeholder)
                .map(|braced| LinePlaceholder { braced, context: Context::default() });
            ShellLine { text, placeholders: placeholders.collect(), ..ShellLine::default() }
        };

        let hidden =
            find_braced(text).filter(|braced| is_placeholder(braced) || unescape(braced).is_some());
        let masked = syntax_tree::mask(text, hidden.map(|braced| range_of(&braced)));
        syntax_tree::parse(&masked)
            .and_then(|tree| reader::read(unread(), &masked, tree.root_node()))
            .unwrap_or_else(|UnclearSyntax| unread())
    }

    pub fn has_placeholder(&self) -> bool {
        !self.placeholders.is_empty()
    }

    /// Whether the line's pipelines and redirections were found.
    pub fn has_known_structure(&self) -> bool {
        self.has_known_structure
    }

    /// Whether the line has a pipe outside of brackets, which hides the failure of the command
    /// before it.
    pub fn has_pipe(&self) -> bool {
        self.pipe_writers.iter().any(|writer| !writer.context.is_nested)
    }

    /// The words of each command with its assignments, also of those in substitutions. They have
    /// lost their quotes, but keep their placeholders.
    pub fn commands(&self) -> &[Vec<String>] {
        &self.commands
    }

    /// The values of `for` loops.
    pub fn loop_words(&self) -> &[String] {
        &self.loop_words
    }

    pub fn redirections(&self) -> &[Redirection] {
        &self.redirections
    }

    /// The words of all commands, loops and redirections.
    pub fn words(&self) -> impl Iterator<Item = &String> {
        let targets = self.redirections.iter().map(|redirection| &redirection.target);
        self.commands.iter().flatten().chain(&self.loop_words).chain(targets)
    }

    /// The texts of the here-documents.
    pub fn document_texts(&self) -> impl Iterator<Item = &'a str> {
        self.documents.iter().map(|document| &self.text[document.body.clone()])
    }

    /// The files that every run of the line replaces with its output, with their placeholders.
    ///
    /// These are the literal targets of `>` in the top-level commands, up to the first condition or
    /// command that may change the folder.
    pub fn replaced_files(&self) -> &[String] {
        &self.replaced_files
    }

    /// Whether the line assigns a variable before it reads it.
    pub fn sets_variable(&self, name: &str) -> bool {
        self.own_variables.contains(name)
    }
}

impl Quoting {
    /// Whether a backslash escapes the next character.
    pub fn has_escapes(self) -> bool {
        matches!(
            self,
            Quoting::Words | Quoting::DoubleQuotes | Quoting::Document | Quoting::Unknown
        )
    }
}

pub(crate) fn range_of(braced: &Braced<'_>) -> Range<usize> {
    braced.before.len()..braced.before.len() + braced.text.len()
}

/// Whether the text ends with a backslash that is not escaped itself.
pub(crate) fn is_escaping(text: &str) -> bool {
    let backslashes = text.bytes().rev().take_while(|byte| *byte == b'\\');
    !backslashes.count().is_multiple_of(2)
}

#[cfg(test)]
mod tests;
