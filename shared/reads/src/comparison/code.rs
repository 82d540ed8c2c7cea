//! Finds out whether a task's code names a variable, a module or an ending.

use super::paths::{Location, PathComparison, module_name};
use super::{Change, Found, LocalFiles, Origin, StageCommand};
use crate::list::{Entry, Fact, ListPart};
use crate::words::{self, Edges};
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::{Digest, ListId};
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const PROGRAM_MAGIC: &[u8] = b"\x7fELF";
/// The only searches of subfolders that version 19 knew. No later result depends on them.
const SEARCHES_OF_VERSION_19: [&str; 6] =
    ["find .", "**/", "rglob(", "walk(", "recursive=", "recursive ="];

/// Where a word is searched for, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Question {
    /// A variable, in all that the task has read.
    Variable,
    /// A variable, in all but installed software.
    UserVariable,
    /// A module, in all Python code.
    Module,
    /// A module, in the lines of all Python code that import something.
    Import,
    /// This and the following questions concern only the user's own code.
    FirstWord,
    OwnName,
    /// A module, in the lines that import something.
    OwnImport,
    Ending,
    /// An ending, in code that has one of the [`SEARCHES_OF_VERSION_19`].
    EndingInKnownSearch,
    /// A whole argument or string, such as the pattern `sample_*`.
    Argument,
}

/// The changes that count only if the code has their words.
#[derive(Clone, Default)]
pub struct Suspects(BTreeMap<Question, BTreeMap<String, Change>>);

impl Suspects {
    pub(super) fn add(&mut self, question: Question, word: &str, change: Change) {
        self.0.entry(question).or_default().entry(word.to_owned()).or_insert(change);
    }

    pub(super) fn extend(&mut self, others: Suspects) {
        for (question, changes) in others.0 {
            for (word, change) in changes {
                self.add(question, &word, change);
            }
        }
    }

    /// A new module in a folder that Python's import has listed.
    pub fn of_module(path: PathBuf) -> Suspects {
        let name = module_name(path.file_name().unwrap_or_default().as_encoded_bytes());
        let mut suspects = Suspects::default();
        suspects.add(Question::Import, &name, Change::Appeared(path));
        suspects
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a change that a line of shell names.
    pub fn find_in_line(&self, line: &str) -> Option<&Change> {
        let mut questions = self.0.iter();
        questions.find_map(|(question, changes)| {
            question.find_change(Some(line.as_bytes()), changes, CodeKind::Own)
        })
    }

    /// Returns a change that a file names. `read_text` is called only if the file may name one.
    pub fn find_in_file(
        &self,
        entry: &Entry,
        read_text: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Change> {
        let text = LazyCell::new(read_text);
        let mut questions = self.0.iter().filter(|(question, _)| question.concerns(entry));
        let change = questions.find_map(|(question, changes)| {
            question.find_change(text.as_deref(), changes, CodeKind::of(entry))
        })?;
        Some(with_file(change, Some(as_path(&entry.path))))
    }
}

/// Adds to a changed variable the file that has its name.
fn with_file(change: &Change, file: Option<&Path>) -> Change {
    match change {
        Change::Variable { name, .. } => {
            Change::Variable { name: name.clone(), named_in: file.map(Path::to_owned) }
        }
        other => other.clone(),
    }
}

#[derive(Clone)]
struct FoundWord {
    word: String,
    /// `None` for the command's own text.
    file: Option<PathBuf>,
}

/// One question about some words, with its answers so far.
struct Search {
    question: Question,
    words: Vec<String>,
    in_command: Option<FoundWord>,
    by_part: BTreeMap<Digest, Option<FoundWord>>,
    by_file: BTreeMap<PathBuf, Option<String>>,
}

pub(super) struct CodeSearch<'a> {
    parts: &'a BTreeMap<Digest, ListPart>,
    paths: &'a PathComparison<'a>,
    command: Option<&'a StageCommand>,
    /// Many parts have the same suspects, so these are few.
    searches: Vec<Search>,
    /// The position in `searches` of each question that a part has.
    positions: BTreeMap<(Digest, Question), usize>,
    pub has_searched: bool,
}

impl<'a> CodeSearch<'a> {
    pub fn new(
        parts: &'a BTreeMap<Digest, ListPart>,
        paths: &'a PathComparison<'a>,
        command: Option<&'a StageCommand>,
    ) -> CodeSearch<'a> {
        let positions = BTreeMap::new();
        CodeSearch { parts, paths, command, searches: Vec::new(), positions, has_searched: false }
    }

    /// Returns a suspect of the part `source` that the code of the whole list names.
    pub fn confirm(
        &mut self,
        list: ListId,
        source: Digest,
        suspects: &Suspects,
        files: &mut dyn LocalFiles,
    ) -> Option<Change> {
        for (question, changes) in &suspects.0 {
            let position = match self.positions.get(&(source, *question)) {
                Some(position) => *position,
                None => self.begin(*question, changes.keys().cloned().collect(), files),
            };
            self.positions.insert((source, *question), position);

            let Some(found) = self.search_list(position, list, files) else { continue };
            match changes.get(&found.word) {
                Some(Change::Lacked(path)) if files.look(path) == Found::Missing => {}
                Some(change) => return Some(with_file(change, found.file.as_deref())),
                None => {}
            }
        }
        None
    }

    /// Whether the code of the whole list has this word.
    pub fn has_word(
        &mut self,
        list: ListId,
        question: Question,
        word: &str,
        files: &mut dyn LocalFiles,
    ) -> bool {
        let position = self.begin(question, vec![word.to_owned()], files);
        self.search_list(position, list, files).is_some()
    }

    fn search_list(
        &mut self,
        position: usize,
        list: ListId,
        files: &mut dyn LocalFiles,
    ) -> Option<FoundWord> {
        (self.searches[position].in_command.clone())
            .or_else(|| self.search_part(position, list.own, files))
            .or_else(|| self.search_part(position, list.common, files))
    }

    /// Searches the command, unless that has been done. Returns the position of the search.
    fn begin(
        &mut self,
        question: Question,
        words: Vec<String>,
        files: &mut dyn LocalFiles,
    ) -> usize {
        let is_same = |search: &Search| search.question == question && search.words == words;
        if let Some(position) = self.searches.iter().position(is_same) {
            return position;
        }

        let in_command = self.command.and_then(|it| search_command(it, question, &words, files));
        self.has_searched = true;
        self.searches.push(Search {
            question,
            words,
            in_command,
            by_part: BTreeMap::new(),
            by_file: BTreeMap::new(),
        });
        self.searches.len() - 1
    }

    fn search_part(
        &mut self,
        position: usize,
        digest: Digest,
        files: &mut dyn LocalFiles,
    ) -> Option<FoundWord> {
        let Search { question, words, by_part, by_file, .. } = &mut self.searches[position];
        if let Some(known) = by_part.get(&digest) {
            return known.clone();
        }

        let part = self.parts.get(&digest)?;
        let origin = Origin::of(part, self.paths.surroundings);
        let mut entries = part.entries.iter().filter(|entry| question.concerns(entry));
        let found = entries.find_map(|entry| {
            let Location::At(path) = self.paths.locate(entry, origin, files) else { return None };
            let kind = CodeKind::of(entry);
            let search =
                |path: &PathBuf| question.find(files.text(Path::new(path)).as_deref(), words, kind);
            let word = by_file.entry(path.clone()).or_insert_with_key(search).clone()?;
            Some(FoundWord { word, file: Some(path) })
        });
        by_part.insert(digest, found.clone());
        found
    }
}

fn search_command(
    command: &StageCommand,
    question: Question,
    words: &[String],
    files: &mut dyn LocalFiles,
) -> Option<FoundWord> {
    let find = |text: Option<&[u8]>, file: Option<&PathBuf>| {
        Some(FoundWord { word: question.find(text, words, CodeKind::Own)?, file: file.cloned() })
    };
    let inputs = if question.is_about_variable() { &command.local_inputs[..] } else { &[] };
    let mut local_files = command.files.iter().chain(inputs);

    (command.texts.iter().find_map(|text| find(Some(text.as_bytes()), None)))
        .or_else(|| command.input_code.iter().find_map(|(path, text)| find(Some(text), Some(path))))
        .or_else(|| local_files.find_map(|path| find(files.text(path).as_deref(), Some(path))))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CodeKind {
    Own,
    Library,
    Other,
}

impl CodeKind {
    fn of(entry: &Entry) -> CodeKind {
        if entry.is_sent() && !entry.is_installed() {
            CodeKind::Own
        } else if entry.path.windows(3).any(|part| part == b".so") {
            CodeKind::Library
        } else {
            CodeKind::Other
        }
    }
}

impl Question {
    /// Asks whether the code may search subfolders for an ending. A list does not show that, so the
    /// answer is a guess, and a result of version 19 keeps the guess by which it was judged.
    pub(super) fn ending_below(part: &ListPart) -> Question {
        if part.is_of_version_19 { Question::EndingInKnownSearch } else { Question::Ending }
    }

    fn is_about_variable(self) -> bool {
        matches!(self, Question::Variable | Question::UserVariable)
    }

    fn concerns(self, entry: &Entry) -> bool {
        let is_file = matches!(entry.fact, Fact::Content(_) | Fact::File(_) | Fact::Library);
        match self {
            _ if !is_file => false,
            Question::Variable => true,
            Question::UserVariable => !entry.is_installed(),
            // A script in `PATH` has no ending.
            Question::Module | Question::Import => {
                entry.path.ends_with(b".py") || !entry.is_installed()
            }
            _ => CodeKind::of(entry) == CodeKind::Own,
        }
    }

    fn find_change<'c>(
        self,
        text: Option<&[u8]>,
        changes: &'c BTreeMap<String, Change>,
        kind: CodeKind,
    ) -> Option<&'c Change> {
        changes.get(&self.find(text, &Vec::from_iter(changes.keys().cloned()), kind)?)
    }

    /// Code without a text may name any variable.
    fn find(self, text: Option<&[u8]>, words: &[String], kind: CodeKind) -> Option<String> {
        let Some(text) = text else {
            return words.first().filter(|_| self.is_about_variable()).cloned();
        };

        let is_compiled = text.starts_with(PROGRAM_MAGIC);
        let edges = match (self, kind) {
            (Question::Variable, CodeKind::Own) if is_compiled => Edges::Any,
            (Question::Variable, CodeKind::Other) if is_compiled => Edges::Capitals,
            (Question::Variable | Question::UserVariable | Question::OwnName, _) => {
                Edges::Identifier
            }
            _ if is_compiled => return None,
            (Question::Module | Question::Import | Question::OwnImport, _) => Edges::Identifier,
            (Question::FirstWord, _) => Edges::Part,
            (Question::Ending, _) => Edges::Pattern,
            (Question::EndingInKnownSearch, _) => {
                words::find(text, &SEARCHES_OF_VERSION_19, Edges::Any)?;
                Edges::Pattern
            }
            (Question::Argument, _) => Edges::Argument,
        };

        let words = Vec::from_iter(words.iter().map(String::as_str));
        let found = if matches!(self, Question::Import | Question::OwnImport) {
            let lines = text.split(|byte| *byte == b'\n');
            let mut imports =
                lines.filter(|line| words::find(line, &["import"], Edges::Part).is_some());
            imports.find_map(|line| words::find(line, &words, edges))
        } else if matches!(self, Question::OwnName | Question::Argument) {
            words::find_in_statements(text, &words, edges)
        } else {
            words::find(text, &words, edges)
        };
        found.map(str::to_owned)
    }
}
