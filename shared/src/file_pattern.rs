//! The pattern language of output files (`files-and-storage.md` §5).
//!
//! `*` matches any characters within a name, `?` one character, `[a-c]` and `[!a-c]` a set, and
//! `**` any number of directories. Brackets escape special characters. A wildcard never matches a
//! leading dot. A pattern is split into a *base*, its longest leading part without wildcards, and
//! the rest; names of matches are relative to the base.

use crate::file_names::as_text;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// The search stops after this many matches.
const MATCHES_MAX: usize = 100_000;
/// The maximum number of search errors to report.
const OBSTACLES_MAX: usize = 20;
/// The search stops after this many steps, because symlinks can make a small tree arbitrarily
/// large.
const STEPS_MAX: usize = 500_000;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Character(char),
    /// `?`: matches one character.
    One,
    /// `*`: matches any number of characters within a name.
    Run,
    Set {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Name(String),
    Wild(Vec<Token>),
    /// `**`: matches any number of directories.
    Any,
}

/// A parsed pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The absolute path before the first wildcard; the file itself if the pattern has no wildcard.
    pub base: PathBuf,
    rest: Vec<Part>,
}

/// A file that matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Match {
    pub path: PathBuf,
    /// The file's path relative to the pattern's base, `/`-separated; the file name if the pattern
    /// has no wildcard.
    pub name: String,
}

/// The matches and errors of a search.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    /// The matching files, sorted by name.
    pub matches: Vec<Match>,
    /// Why matches may be missing: unreadable directories, or a search that hit a limit.
    pub obstacles: Vec<Obstacle>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub path: PathBuf,
    pub why: String,
}

impl Pattern {
    /// Parses a pattern whose variables are already expanded. Relative patterns start at `working`.
    pub fn parse(text: &str, working: &Path) -> Pattern {
        let mut base = if text.starts_with('/') { PathBuf::from("/") } else { working.to_owned() };
        let mut rest: Vec<Part> = Vec::new();
        for part in text.split('/').filter(|part| !part.is_empty() && *part != ".") {
            match (parse_part(part), rest.is_empty()) {
                (Part::Name(name), true) if name == ".." => {
                    base.pop();
                }
                (Part::Name(name), true) => base.push(name),
                // Collapse `**/**` into `**`.
                (Part::Any, false) if rest.last() == Some(&Part::Any) => {}
                (other, _) => rest.push(other),
            }
        }
        Pattern { base, rest }
    }

    pub fn has_wildcard(&self) -> bool {
        !self.rest.is_empty()
    }

    /// The regular files that match now. A dangling symlink matches if `is_lost` says that its
    /// target may exist for the link's creator.
    pub fn find(&self, is_lost: &dyn Fn(&Path) -> bool) -> SearchResult {
        let first = Step { path: self.base.clone(), name: String::new(), part: 0 };
        let mut search = Search {
            rest: &self.rest,
            is_lost,
            waiting: Vec::new(),
            found: SearchResult::default(),
            seen: BTreeSet::new(),
        };

        if self.rest.is_empty() {
            let name =
                self.base.file_name().map(|name| as_text(name).into_owned()).unwrap_or_default();
            search.take_file(self.base.clone(), name);
            return search.found;
        }

        search.waiting.push(first);
        while let Some(step) = search.waiting.pop() {
            if search.found.matches.len() >= MATCHES_MAX || search.seen.len() >= STEPS_MAX {
                let why = format!(
                    "more than {MATCHES_MAX} files, or {STEPS_MAX} directories, are to be looked \
                     at"
                );
                search.found.obstacles.push(Obstacle { path: self.base.clone(), why });
                break;
            }

            if search.seen.insert((step.part, step.name.clone())) {
                search.take(step);
            }
        }

        search.found.matches.sort();
        search.found
    }
}

/// A directory to search, and the first part of the pattern that remains to be matched there.
struct Step {
    path: PathBuf,
    /// The directory's path relative to the pattern's base; empty for the base itself.
    name: String,
    part: usize,
}

struct Search<'a> {
    rest: &'a [Part],
    is_lost: &'a dyn Fn(&Path) -> bool,
    waiting: Vec<Step>,
    found: SearchResult,
    /// The visited steps. Several `**` can reach the same directory in exponentially many ways.
    seen: BTreeSet<(usize, String)>,
}

impl Search<'_> {
    fn take(&mut self, step: Step) {
        let part = &self.rest[step.part];
        let is_last = step.part + 1 == self.rest.len();
        let names = match part {
            Part::Name(name) => return self.take_name(&step, OsStr::new(name), is_last),
            Part::Wild(_) | Part::Any => self.names(&step.path),
        };

        if let Part::Wild(tokens) = part {
            let wanted = names.iter().filter(|name| matches(tokens, &name.to_string_lossy()));
            return wanted.for_each(|name| self.take_name(&step, name, is_last));
        }

        let visible: Vec<OsString> =
            names.into_iter().filter(|name| !name.as_encoded_bytes().starts_with(b".")).collect();
        // First let `**` match zero directories.
        if is_last {
            visible.iter().for_each(|name| self.take_name(&step, name, true));
        } else {
            let path = step.path.clone();
            let name = step.name.clone();
            self.waiting.push(Step { path, name, part: step.part + 1 });
        }

        // Then let `**` match one more directory. Do not follow symlinks here, because they may
        // form a cycle.
        for name in visible {
            let path = step.path.join(&name);
            if self.look(&path, fs::symlink_metadata(&path)).is_some_and(|found| found.is_dir()) {
                self.waiting.push(Step { path, name: below(&step.name, &name), part: step.part });
            }
        }
    }

    /// Handles a matching name: records a match, or queues a directory to search.
    fn take_name(&mut self, step: &Step, name: &OsStr, is_last: bool) {
        let path = step.path.join(name);
        let name = below(&step.name, name);
        if !is_last && self.look(&path, fs::metadata(&path)).is_some_and(|found| found.is_dir()) {
            self.waiting.push(Step { path, name, part: step.part + 1 });
        } else if is_last || (self.is_lost)(&path) {
            self.take_file(path, name);
        }
    }

    fn take_file(&mut self, path: PathBuf, name: String) {
        if self.look(&path, fs::metadata(&path)).is_some_and(|found| found.is_file())
            || (self.is_lost)(&path)
        {
            self.found.matches.push(Match { path, name });
        }
    }

    fn names(&mut self, directory: &Path) -> Vec<OsString> {
        let read = || {
            fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()
        };
        self.look(directory, read()).unwrap_or_default()
    }

    /// Returns the value, or records the error as an obstacle. A missing file is not an obstacle.
    fn look<T>(&mut self, path: &Path, found: io::Result<T>) -> Option<T> {
        let error = match found {
            Ok(found) => return Some(found),
            Err(error) => error,
        };

        let is_nothing = matches!(
            Errno::from_io_error(&error),
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
        );

        let known = &self.found.obstacles;
        if !is_nothing
            && known.len() < OBSTACLES_MAX
            && known.iter().all(|known| known.path != path)
        {
            self.found.obstacles.push(Obstacle { path: path.to_owned(), why: error.to_string() });
        }
        None
    }
}

fn below(prefix: &str, name: &OsStr) -> String {
    if prefix.is_empty() {
        as_text(name).into_owned()
    } else {
        format!("{prefix}/{}", as_text(name))
    }
}

fn parse_part(text: &str) -> Part {
    if text == "**" {
        return Part::Any;
    }

    let mut tokens = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '?' => tokens.push(Token::One),
            '*' if tokens.last() == Some(&Token::Run) => {}
            '*' => tokens.push(Token::Run),
            '[' => match parse_set(characters.as_str()) {
                Some((token, rest)) => {
                    tokens.push(token);
                    characters = rest.chars();
                }
                None => tokens.push(Token::Character('[')),
            },
            other => tokens.push(Token::Character(other)),
        }
    }

    let plain: Option<String> = tokens
        .iter()
        .map(|token| match token {
            Token::Character(c) => Some(*c),
            _ => None,
        })
        .collect();
    plain.map_or(Part::Wild(tokens), Part::Name)
}

/// Parses the text after `[`, and returns the set and the text after its `]`. A `]` in first place
/// stands for itself. A set of one character is that character: this is how special characters are
/// escaped.
fn parse_set(text: &str) -> Option<(Token, &str)> {
    let (negated, body) = match text.strip_prefix('!') {
        Some(body) => (true, body),
        None => (false, text),
    };

    let first = body.chars().next()?.len_utf8();
    let end = first + body.get(first..)?.find(']')?;
    let inner = body.get(..end)?;
    let rest = body.get(end + 1..)?;

    let mut ranges = Vec::new();
    let mut characters = inner.chars().peekable();
    while let Some(low) = characters.next() {
        let mut ahead = characters.clone();
        match (ahead.next(), ahead.next()) {
            (Some('-'), Some(high)) => {
                ranges.push((low, high));
                characters = ahead;
            }
            _ => ranges.push((low, low)),
        }
    }

    match ranges.as_slice() {
        [(low, high)] if !negated && low == high => Some((Token::Character(*low), rest)),
        _ => Some((Token::Set { negated, ranges }, rest)),
    }
}

fn matches(tokens: &[Token], name: &str) -> bool {
    if name.starts_with('.') && tokens.first() != Some(&Token::Character('.')) {
        return false;
    }

    let name: Vec<char> = name.chars().collect();
    // Greedy matching that backtracks only to the last `*`.
    let mut token = 0;
    let mut at = 0;
    let mut back: Option<(usize, usize)> = None;
    loop {
        let one = match (tokens.get(token), name.get(at)) {
            (None, None) => return true,
            (Some(Token::Run), _) => {
                back = Some((token + 1, at));
                token += 1;
                continue;
            }
            (Some(Token::One), Some(_)) => true,
            (Some(Token::Character(wanted)), Some(found)) => wanted == found,
            (Some(Token::Set { negated, ranges }), Some(found)) => {
                ranges.iter().any(|(low, high)| low <= found && found <= high) != *negated
            }
            _ => false,
        };

        if one {
            (token, at) = (token + 1, at + 1);
            continue;
        }

        match &mut back {
            Some((resume, from)) if *from < name.len() => {
                *from += 1;
                (token, at) = (*resume, *from);
            }
            _ => return false,
        }
    }
}

/// Whether a path, relative to the pattern's folder, matches by the same rules as in
/// [`Pattern::find`].
pub fn fits(pattern: &str, path: &str) -> bool {
    let parts = pattern.split('/').filter(|part| !part.is_empty() && *part != ".");
    let parts: Vec<Part> = parts.map(parse_part).collect();

    // `at[n]` is true if the path so far can match the first `n` parts.
    let mut at = vec![false; parts.len() + 1];
    at[0] = true;
    for name in path.split('/') {
        let mut next = vec![false; parts.len() + 1];
        for (index, part) in parts.iter().enumerate() {
            // `**` may stand for no directory at all.
            at[index + 1] |= at[index] && *part == Part::Any && index + 1 < parts.len();
            if at[index] {
                next[index] |= *part == Part::Any && !name.starts_with('.');
                next[index + 1] |= match part {
                    Part::Name(wanted) => wanted == name,
                    Part::Wild(tokens) => matches(tokens, name),
                    Part::Any => index + 1 == parts.len() && !name.starts_with('.'),
                };
            }
        }
        at = next;
    }

    at[parts.len()]
}

/// Whether a path, with `.` and `..` resolved by name only, lies in `root`.
pub fn lies_in(path: &Path, root: &Path) -> bool {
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

    fn names_of(pattern: &Pattern) -> Vec<String> {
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
            let names: Vec<String> = Pattern::parse(text, &working)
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
            let found = Pattern::parse(text, task.path()).find(&|_| false).matches;
            let found: BTreeSet<_> = found.into_iter().map(|found| found.path).collect();
            let fitting = paths
                .iter()
                .filter(|path| fits(text, path))
                .map(|path| task.path().join(path))
                .collect();
            assert_eq!(found, fitting, "{text}");
        }
    }

    #[test]
    fn escaped_characters_make_no_wildcard() {
        let working = Path::new("/w");
        assert!(!Pattern::parse("a[*]/b[?].txt", working).has_wildcard());
        assert_eq!(Pattern::parse("a[*]/b[?].txt", working).base, Path::new("/w/a*/b?.txt"));
        assert_eq!(Pattern::parse("a/b*/c", working).base, Path::new("/w/a"));
        assert_eq!(Pattern::parse("../../../../x", working).base, Path::new("/x"));
        assert_eq!(Pattern::parse("[[]x[]]", working).base, Path::new("/w/[x]"));
    }

    #[test]
    fn circles_of_links_end() {
        let task = tree(&["a/file"]);
        std::os::unix::fs::symlink("..", task.path().join("a/up")).unwrap();
        std::os::unix::fs::symlink("a/file", task.path().join("link")).unwrap();
        let find = |text| names_of(&Pattern::parse(text, task.path()));
        assert_eq!(find("**/file"), ["a/file"]);
        assert_eq!(find("*"), ["link"]);
        assert_eq!(find("a/up/a/f*"), ["file"]);
    }

    #[test]
    fn many_ways_to_a_directory_are_one() {
        let deep = "a/".repeat(30);
        let task = tree(&[&format!("{deep}b")]);
        let names = |text: &str| names_of(&Pattern::parse(text, task.path()));
        assert_eq!(names(&format!("{}b", "**/a/".repeat(10))), [format!("{deep}b")]);
        assert_eq!(names(&format!("{}c", "**/a/".repeat(10))), [] as [&str; 0]);
        assert_eq!(names("**/*/**/*"), [format!("{deep}b")]);
    }

    #[test]
    fn neither_depth_nor_spelling_hides_a_match() {
        let task = tree(&[&format!("{}b", "a/".repeat(900))]);
        let bytes = <OsStr as std::os::unix::ffi::OsStrExt>::from_bytes;
        fs::write(task.path().join(bytes(b"gr\xf6sse.csv")), "42").unwrap();
        let find = |text| names_of(&Pattern::parse(text, task.path()));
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
        let found = Pattern::parse("**/*", task.path()).find(&|_| false);
        assert_eq!(found.matches.len(), 1);
        assert!(matches!(&found.obstacles[..], [one] if one.why.contains("too long")), "{found:?}");
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let Part::Wild(tokens) = parse_part("*a*a*a*a*a*a*a*a*a*a*b") else { panic!("wild") };
        assert!(!matches(&tokens, &"a".repeat(2000)));
        assert!(matches(&tokens, &format!("{}b", "a".repeat(2000))));
    }
}
