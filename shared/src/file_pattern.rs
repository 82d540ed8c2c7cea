//! Finds the files that match a pattern ([`lote_types::parse::glob`]).
//!
//! A pattern is split into a *base*, its longest leading part without wildcards, and the rest;
//! names of matches are relative to the base.

use crate::file_names::as_text;
pub use lote_types::parse::glob::matches_path;
use lote_types::parse::glob::{PatternComponent, matches, parse_component};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// The search stops after this many matches.
const MATCHES_MAX: usize = 100_000;
/// The maximum number of search errors to report.
const PROBLEMS_MAX: usize = 20;
/// The search stops after this many steps, because symlinks can make a small tree arbitrarily
/// large.
const STEPS_MAX: usize = 500_000;

/// A parsed pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePattern {
    /// The absolute path before the first wildcard; the file itself if the pattern has no wildcard.
    pub base: PathBuf,
    rest: Vec<PatternComponent>,
}

/// Whether the pattern matches this file or a folder that contains it.
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let working = Path::new("/wd");
    let folder = FilePattern::parse(pattern, working);
    let is_in_folder = || {
        !pattern.is_empty()
            && !folder.has_wildcard()
            && working.join(name).starts_with(&folder.base)
    };
    matches_path(pattern, name) || is_in_folder()
}

/// A file that matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileMatch {
    pub path: PathBuf,
    /// The file's path relative to the pattern's base, `/`-separated; the file name if the pattern
    /// has no wildcard.
    pub name: String,
}

/// The matches and errors of a search.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    /// The matching files, sorted by name.
    pub matches: Vec<FileMatch>,
    /// Why matches may be missing: unreadable directories, or a search that hit a limit.
    pub obstacles: Vec<SearchProblem>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct SearchProblem {
    pub path: PathBuf,
    pub why: String,
}

impl FilePattern {
    /// Parses a pattern whose variables are already expanded. Relative patterns start at
    /// `working_dir`.
    pub fn parse(text: &str, working_dir: &Path) -> FilePattern {
        let mut base =
            if text.starts_with('/') { PathBuf::from("/") } else { working_dir.to_owned() };
        let mut rest: Vec<PatternComponent> = Vec::new();
        for part in text.split('/').filter(|part| !part.is_empty() && *part != ".") {
            match (parse_component(part), rest.is_empty()) {
                (PatternComponent::Name(name), true) if name == ".." => {
                    base.pop();
                }
                (PatternComponent::Name(name), true) => base.push(name),
                // Collapse `**/**` into `**`.
                (PatternComponent::AnyDirectories, false)
                    if rest.last() == Some(&PatternComponent::AnyDirectories) => {}
                (other, _) => rest.push(other),
            }
        }
        FilePattern { base, rest }
    }

    pub fn has_wildcard(&self) -> bool {
        !self.rest.is_empty()
    }

    /// The pattern for all files in the folders that this pattern names. The names of its matches
    /// begin with the folder's own name.
    #[must_use]
    pub fn into_tree(mut self) -> FilePattern {
        let folder = self.base.file_name().and_then(OsStr::to_str).map(str::to_owned);
        if let Some(folder) = folder.filter(|_| self.rest.is_empty()) {
            self.base.pop();
            self.rest.push(PatternComponent::Name(folder));
        }

        self.rest.push(PatternComponent::Tree);
        self
    }

    /// The regular files that match now. A dangling symlink matches if `may_exist` says that its
    /// target may exist for the link's creator.
    pub fn find(&self, may_exist: &dyn Fn(&Path) -> bool) -> SearchResult {
        self.search(may_exist, &|_| false)
    }

    /// Like [`FilePattern::find`], but does not look behind a path that `leads_outside`. Such a
    /// path is a match itself.
    pub fn find_within(&self, leads_outside: &dyn Fn(&Path) -> bool) -> SearchResult {
        self.search(leads_outside, leads_outside)
    }

    fn search(
        &self,
        may_exist: &dyn Fn(&Path) -> bool,
        leads_outside: &dyn Fn(&Path) -> bool,
    ) -> SearchResult {
        let first = SearchStep { path: self.base.clone(), name: String::new(), part: 0 };
        let mut search = FileSearch {
            rest: &self.rest,
            may_exist,
            leads_outside,
            pending: Vec::new(),
            result: SearchResult::default(),
            visited: BTreeSet::new(),
        };

        if self.rest.is_empty() || leads_outside(&self.base) {
            let name =
                self.base.file_name().map(|name| as_text(name).into_owned()).unwrap_or_default();
            search.visit_file(self.base.clone(), name);
            return search.result;
        }

        search.pending.push(first);
        while let Some(step) = search.pending.pop() {
            if search.result.matches.len() >= MATCHES_MAX || search.visited.len() >= STEPS_MAX {
                let reason = format!(
                    "the search covers more than {MATCHES_MAX} files or {STEPS_MAX} directories; \
                     use a narrower pattern"
                );
                search
                    .result
                    .obstacles
                    .push(SearchProblem { path: self.base.clone(), why: reason });
                break;
            }

            if search.visited.insert((step.part, step.name.clone())) {
                search.visit(step);
            }
        }

        search.result.matches.sort();
        search.result
    }
}

/// A directory to search, and the first part of the pattern that remains to be matched there.
struct SearchStep {
    path: PathBuf,
    /// The directory's path relative to the pattern's base; empty for the base itself.
    name: String,
    part: usize,
}

struct FileSearch<'a> {
    rest: &'a [PatternComponent],
    may_exist: &'a dyn Fn(&Path) -> bool,
    leads_outside: &'a dyn Fn(&Path) -> bool,
    pending: Vec<SearchStep>,
    result: SearchResult,
    /// The visited steps. Several `**` can reach the same directory in exponentially many ways.
    visited: BTreeSet<(usize, String)>,
}

impl FileSearch<'_> {
    fn visit(&mut self, step: SearchStep) {
        let part = &self.rest[step.part];
        let is_last = step.part + 1 == self.rest.len();
        let names = match part {
            PatternComponent::Name(name) => {
                return self.visit_name(&step, OsStr::new(name), is_last);
            }
            PatternComponent::Wildcard(_)
            | PatternComponent::AnyDirectories
            | PatternComponent::Tree => self.list_names(&step.path),
        };

        if let PatternComponent::Wildcard(tokens) = part {
            let matching = names.iter().filter(|name| matches(tokens, &name.to_string_lossy()));
            return matching.for_each(|name| self.visit_name(&step, name, is_last));
        }

        let is_visible = |name: &OsString| {
            *part == PatternComponent::Tree || !name.as_encoded_bytes().starts_with(b".")
        };
        let visible: Vec<OsString> = names.into_iter().filter(is_visible).collect();
        // First let `**` match zero directories.
        if is_last {
            visible.iter().for_each(|name| self.visit_name(&step, name, true));
        } else {
            let path = step.path.clone();
            let name = step.name.clone();
            self.pending.push(SearchStep { path, name, part: step.part + 1 });
        }

        // Then let `**` match one more directory. Do not follow symlinks here, because they may
        // form a cycle.
        for name in visible {
            let path = step.path.join(&name);
            if self
                .ok_or_record(&path, fs::symlink_metadata(&path))
                .is_some_and(|metadata| metadata.is_dir())
            {
                self.pending.push(SearchStep {
                    path,
                    name: join_name(&step.name, &name),
                    part: step.part,
                });
            }
        }
    }

    /// Handles a matching name: records a match, or queues a directory to search.
    fn visit_name(&mut self, step: &SearchStep, name: &OsStr, is_last: bool) {
        let path = step.path.join(name);
        let name = join_name(&step.name, name);
        if !is_last
            && !(self.leads_outside)(&path)
            && self
                .ok_or_record(&path, fs::metadata(&path))
                .is_some_and(|metadata| metadata.is_dir())
        {
            self.pending.push(SearchStep { path, name, part: step.part + 1 });
        } else if is_last || (self.may_exist)(&path) {
            self.visit_file(path, name);
        }
    }

    fn visit_file(&mut self, path: PathBuf, name: String) {
        if self.ok_or_record(&path, fs::metadata(&path)).is_some_and(|metadata| metadata.is_file())
            || (self.may_exist)(&path)
        {
            self.result.matches.push(FileMatch { path, name });
        }
    }

    fn list_names(&mut self, directory: &Path) -> Vec<OsString> {
        let read = || {
            fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()
        };
        self.ok_or_record(directory, read()).unwrap_or_default()
    }

    /// Returns the value, or records the error as a problem. A missing file is not a problem.
    fn ok_or_record<T>(&mut self, path: &Path, outcome: io::Result<T>) -> Option<T> {
        let error = match outcome {
            Ok(outcome) => return Some(outcome),
            Err(error) => error,
        };

        let is_missing = matches!(
            Errno::from_io_error(&error),
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
        );

        let recorded = &self.result.obstacles;
        if !is_missing
            && recorded.len() < PROBLEMS_MAX
            && recorded.iter().all(|recorded| recorded.path != path)
        {
            self.result
                .obstacles
                .push(SearchProblem { path: path.to_owned(), why: error.to_string() });
        }
        None
    }
}

fn join_name(prefix: &str, name: &OsStr) -> String {
    if prefix.is_empty() {
        as_text(name).into_owned()
    } else {
        format!("{prefix}/{}", as_text(name))
    }
}

/// Whether a path, with `.` and `..` resolved by name only, lies in `root`.
pub fn is_within(path: &Path, root: &Path) -> bool {
    path.starts_with(root) && !path.components().any(|c| c == Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(paths: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for path in paths {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        directory
    }

    fn names_of(pattern: &FilePattern) -> Vec<String> {
        let found = pattern.find(&|_| false);
        assert_eq!(found.obstacles, []);
        found.matches.into_iter().map(|found| found.name).collect()
    }

    #[test]
    fn the_table_of_the_specification() {
        let task = tree(&[
            "stdout.txt",
            "stderr.txt",
            "fileuploadout.txt",
            "wd/out.txt",
            "wd/a.txt",
            "wd/d/a.txt",
            "wd/d/e/a.txt",
            "wd/d/.hidden/a.txt",
            "wd/.dot.txt",
            "wd/.profile",
            "wd/log-3.txt",
            "wd/log-12.txt",
            "wd/log-x.txt",
            "wd/star*.txt",
            "wd/res/a/b.csv",
            "wd/res/c.csv",
            "wd/a-b",
        ]);
        let working = task.path().join("wd");
        let check = |text: &str, expected: &[&str]| {
            let names: Vec<String> = FilePattern::parse(text, &working)
                .find(&|_| false)
                .matches
                .into_iter()
                .map(|found| found.name)
                .collect();
            assert_eq!(names, expected, "{text}");
        };
        check("out.txt", &["out.txt"]);
        check("./d//a.txt", &["a.txt"]);
        check("missing.txt", &[]);
        check("d", &[]);
        check("o*.txt", &["out.txt"]);
        check("**/a.txt", &["a.txt", "d/a.txt", "d/e/a.txt"]);
        check("d/**", &["a.txt", "e/a.txt"]);
        check("d/**/e/*", &["e/a.txt"]);
        check("**/**/b.*", &["res/a/b.csv"]);
        check("../std*.txt", &["stderr.txt", "stdout.txt"]);
        check("../fileupload*.txt", &["fileuploadout.txt"]);
        check("log-[0-9].txt", &["log-3.txt"]);
        check("log-[!0-9].txt", &["log-x.txt"]);
        check("log-??.txt", &["log-12.txt"]);
        check("log-[0-9x].txt", &["log-3.txt", "log-x.txt"]);
        check(".*", &[".dot.txt", ".profile"]);
        check(
            "*",
            &["a-b", "a.txt", "log-12.txt", "log-3.txt", "log-x.txt", "out.txt", "star*.txt"],
        );
        check("star[*].txt", &["star*.txt"]);
        check("res/**/*.csv", &["a/b.csv", "c.csv"]);
        check("*/c.csv", &["res/c.csv"]);
        check("a[-x]b", &["a-b"]);
        check("[", &[]);
        check("", &[]);
        let absolute = working.join("res/*.csv");
        check(absolute.to_str().unwrap(), &["c.csv"]);
    }

    #[test]
    fn paths_fit_as_files_are_found() {
        let paths = [
            "a.txt",
            "d/a.txt",
            "d/e/a.txt",
            "d/.hidden/a.txt",
            ".dot.txt",
            "d/b.csv",
            "d/e/b.csv",
        ];
        let task = tree(&paths);
        for text in [
            "a.txt",
            "*.txt",
            "**/a.txt",
            "d/**",
            "**",
            "d/**/*.csv",
            "**/e/*",
            "*/b.*",
            ".*",
            "d",
            "**/**/b.csv",
            "./d//a.txt",
        ] {
            let found = FilePattern::parse(text, task.path()).find(&|_| false).matches;
            let found: BTreeSet<_> = found.into_iter().map(|found| found.path).collect();
            let fitting = paths
                .iter()
                .filter(|path| matches_path(text, path))
                .map(|path| task.path().join(path))
                .collect();
            assert_eq!(found, fitting, "{text}");
        }
    }

    #[test]
    fn escaped_characters_make_no_wildcard() {
        let working = Path::new("/w");
        assert!(!FilePattern::parse("a[*]/b[?].txt", working).has_wildcard());
        assert_eq!(FilePattern::parse("a[*]/b[?].txt", working).base, Path::new("/w/a*/b?.txt"));
        assert_eq!(FilePattern::parse("a/b*/c", working).base, Path::new("/w/a"));
        assert_eq!(FilePattern::parse("../../../../x", working).base, Path::new("/x"));
        assert_eq!(FilePattern::parse("[[]x[]]", working).base, Path::new("/w/[x]"));
    }

    #[test]
    fn circles_of_links_end() {
        let task = tree(&["a/file"]);
        std::os::unix::fs::symlink("..", task.path().join("a/up")).unwrap();
        std::os::unix::fs::symlink("a/file", task.path().join("link")).unwrap();
        let find = |text| names_of(&FilePattern::parse(text, task.path()));
        assert_eq!(find("**/file"), ["a/file"]);
        assert_eq!(find("*"), ["link"]);
        assert_eq!(find("a/up/a/f*"), ["file"]);
    }

    #[test]
    fn many_ways_to_a_directory_are_one() {
        let deep = "a/".repeat(30);
        let task = tree(&[&format!("{deep}b")]);
        let names = |text: &str| names_of(&FilePattern::parse(text, task.path()));
        assert_eq!(names(&format!("{}b", "**/a/".repeat(10))), [format!("{deep}b")]);
        assert_eq!(names(&format!("{}c", "**/a/".repeat(10))), [] as [&str; 0]);
        assert_eq!(names("**/*/**/*"), [format!("{deep}b")]);
    }

    #[test]
    fn neither_depth_nor_spelling_hides_a_match() {
        let task = tree(&[&format!("{}b", "a/".repeat(900))]);
        let bytes = <OsStr as std::os::unix::ffi::OsStrExt>::from_bytes;
        fs::write(task.path().join(bytes(b"gr\xf6sse.csv")), "42").unwrap();
        let find = |text| names_of(&FilePattern::parse(text, task.path()));
        assert_eq!(find("**/b"), [format!("{}b", "a/".repeat(900))]);
        assert_eq!(find("gr?sse.*"), ["gr%F6sse.csv"]);
    }

    #[test]
    fn what_could_not_be_looked_at_is_told() {
        let task = tree(&["a/b"]);
        // Build a path that is too long to open.
        let mut directory = fs::File::open(task.path().join("a")).unwrap();
        for _ in 0..20 {
            let here = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&directory));
            let below = Path::new(&here).join("d".repeat(250));
            fs::create_dir(&below).unwrap();
            directory = fs::File::open(&below).unwrap();
        }
        let found = FilePattern::parse("**/*", task.path()).find(&|_| false);
        assert_eq!(found.matches.len(), 1);
        assert!(matches!(&found.obstacles[..], [one] if one.why.contains("too long")), "{found:?}");
    }
}
