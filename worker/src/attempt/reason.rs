//! Extracts the reason for a failure from the end of a command's output.
//!
//! Many programs print more after the reason: a stack trace, advice, their version. So each line
//! gets a weight, and the last line with the greatest weight is the reason. A report of a child
//! program's failure counts only if the child printed no reason itself.

use crate::disk::layout::TaskLayout;

/// The maximum length of a reason, in characters.
pub const LENGTH_MAX: usize = 200;
/// The maximum number of ordinary lines after an error line. An error with more is ignored, because
/// it did not stop the command.
const TEXTS_AFTER: usize = 50;
/// The minimum number of digits in a memory address; shorter numbers are ordinary values.
const ADDRESS_MIN: usize = 6;

/// Prefixes of lines that programs print after the reason.
const ASIDE: [&str; 24] = [
    // R
    "Execution halted",
    "Calls: ",
    "In addition: Warning message",
    // Node.js
    "Node.js v",
    "Require stack:",
    // Rust, C
    "note: ",
    "For more information about ",
    "compilation terminated",
    // Go
    "[signal ",
    "exit status ",
    // Julia, Perl, Fortran, Octave, PHP
    "in expression starting at ",
    "BEGIN failed--compilation aborted",
    "Error termination. Backtrace",
    "error: called from",
    "#0 ",
    "#1 ",
    // Python with CUDA
    "CUDA kernel errors might ",
    "For debugging consider ",
    "Compile with `TORCH_USE_CUDA_DSA`",
    // Shells: `set -x`, `time`
    "+ ",
    "++ ",
    "real\t",
    "user\t",
    "sys\t",
];
/// Prefixes of indented frames in stack traces that have no heading.
const FRAMES: [&str; 3] = ["at ", "from ", "... "];
/// The headings of other stack traces, in lower case.
const TRACES: [&str; 5] =
    ["stack backtrace:", "stack traceback:", "stacktrace:", "stack trace:", "backtrace:"];
/// Phrases with which programs report a child program's failure.
const OF_OTHERS: [&str; 13] = [
    "*** [",
    "Aborted  ",
    "Aborted (core dumped)",
    "Command exited with non-zero status",
    "ChildFailedError:",
    "CalledProcessError:",
    "aborted due to compilation errors",
    "aborting due to ",
    "collect2: error: ",
    "could not compile `",
    "(See above for error)",
    "Look above for error message",
    "srun: error: ",
];
/// Prefixes of MPI launchers' failure reports, which end at a line of dashes.
const LAUNCHERS: [&str; 5] =
    ["MPI_ABORT was invoked", "Primary job ", "mpirun ", "mpiexec ", "prterun "];
const LOGGED: [&str; 6] = ["arning:", "WARN", "INFO", "DEBUG", "[info]", "[debug]"];
/// Phrases that mark a line as an error.
const ERRORS: [&str; 19] = [
    "ERROR",
    "FATAL",
    "CRITICAL",
    "Caused by",
    "UnhandledPromiseRejection",
    " panicked at ",
    "what():",
    "Assertion ",
    "Abort(",
    "Segmentation fault",
    "Bus error",
    "Illegal instruction",
    "Floating point exception",
    "Killed",
    "Signal: ",
    "exited on signal ",
    "No rule to make target",
    // Treat these R warnings as errors, because only they name the file.
    "cannot open file '",
    "cannot open compressed file '",
];
/// Words that mark a line as an error if a colon follows.
const LABELS: [&str; 8] =
    ["Error", "error", "Exception", "exception", "Fatal", "fatal", "Panic", "panic"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// A line of a stack trace, or advice.
    Aside,
    /// A warning or a progress message.
    Logged,
    /// A report that a child program failed.
    OfOther,
    Text,
    Error,
}

/// The kind of multi-line block that is being parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Within {
    Nothing,
    /// A Python traceback: indented frames, then the exception.
    Traceback,
    /// A stack trace, which ends at the first unindented line.
    Trace,
    /// A Go stack trace, which ends at a blank line.
    Goroutine,
    /// An MPI launcher's report, which ends at a line of dashes.
    Launcher,
}

/// A line's role, given the preceding lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Frame,
    Exception,
    Text,
}

#[derive(Debug, Clone, Copy)]
struct Line<'a> {
    text: &'a str,
    is_indented: bool,
    is_bar: bool,
    part: Part,
}

/// Returns the stderr line that best explains why a command failed, or an empty string.
pub fn reason(stderr: &str, directories: &TaskLayout) -> String {
    best(stderr, Weight::Aside, directories)
}

/// Like [`reason`], for stdout. Most lines there are results, so only a line that names an error
/// counts.
pub fn error(stdout: &str, directories: &TaskLayout) -> String {
    best(stdout, Weight::Error, directories)
}

fn best(end: &str, least: Weight, directories: &TaskLayout) -> String {
    // Strip terminal escape sequences.
    let end = anstream::adapter::strip_str(end).to_string();
    let lines = lines(&end);

    let mut found: Option<(usize, Weight)> = None;
    let mut texts_after = 0;
    for (at, line) in lines.iter().enumerate().rev() {
        let Some(weight) = line.weight() else { continue };
        texts_after += usize::from(weight > Weight::Aside);
        // Among nested programs, the innermost reports the failure first.
        let is_better = |(_, best)| weight > best || (weight == best && weight == Weight::OfOther);
        if found.is_none_or(is_better) {
            found = Some((at, weight));
        }
        if weight == Weight::Error || texts_after > TEXTS_AFTER {
            break;
        }
    }

    let Some((at, _)) = found.filter(|(_, weight)| *weight >= least) else { return String::new() };
    let mut reason = lines[at].text.to_owned();
    if reason == "Caused by:" {
        let above = lines[..at].iter().rfind(|line| line.weight() == Some(Weight::Error));
        reason = above.map_or(reason, |above| format!("{}:", above.text));
    }
    if let Some(next) = lines.get(at + 1).filter(|_| reason.ends_with(':'))
        && next.weight() > Some(Weight::Aside)
    {
        reason = format!("{reason} {}", next.text);
    }

    shortened(&reason, directories)
}

/// Splits the output into its meaningful lines.
fn lines(end: &str) -> Vec<Line<'_>> {
    let mut within = Within::Nothing;
    let mut lines = Vec::new();
    for line in end.split('\n') {
        let line = without_rank(line.strip_suffix('\r').unwrap_or(line));
        // Strip the tree drawing that Python puts before the lines of an exception group.
        let line = line.trim_start().strip_prefix("| ").unwrap_or(line);
        // Keep only the text after a progress bar: the bar overwrites its line, and an error may
        // follow on the same line.
        let (is_bar, line) = match line.rsplit_once('\r') {
            Some((_, last)) => (true, behind_bar(last)),
            None => (false, line),
        };

        let text = line.trim();
        let is_indented = line.starts_with(char::is_whitespace);
        let part;
        (part, within) = follow(text, is_indented, within);
        if text.contains(char::is_alphanumeric) {
            lines.push(Line { text, is_indented, is_bar, part });
        }
    }

    lines
}

fn follow(text: &str, is_indented: bool, within: Within) -> (Part, Within) {
    if text.ends_with("Traceback (most recent call last):") {
        return (Part::Frame, Within::Traceback);
    }

    match within {
        Within::Traceback | Within::Trace if is_indented => return (Part::Frame, within),
        Within::Traceback => return (Part::Exception, Within::Nothing),
        Within::Goroutine if !text.is_empty() => return (Part::Frame, within),
        Within::Launcher if !text.starts_with("-----") => return (Part::Frame, within),
        _ => {}
    }

    if text.starts_with("goroutine ") && text.ends_with("]:") {
        (Part::Frame, Within::Goroutine)
    } else if TRACES.iter().any(|trace| text.eq_ignore_ascii_case(trace)) {
        (Part::Frame, Within::Trace)
    } else if LAUNCHERS.iter().any(|launcher| text.starts_with(launcher)) {
        (Part::Text, Within::Launcher)
    } else {
        (Part::Text, Within::Nothing)
    }
}

impl Line<'_> {
    /// Rates how likely this line is to be the reason for the failure; `None` for a progress bar.
    fn weight(&self) -> Option<Weight> {
        let begins = |with: &[&str]| with.iter().any(|with| self.text.starts_with(with));
        let has = |parts: &[&str]| parts.iter().any(|part| self.text.contains(part));
        let is_label = |label: &&str| is_before_colon(self.text, label);

        let is_aside =
            begins(&ASIDE) || has(&[": note: "]) || (self.is_indented && begins(&FRAMES));
        let weight = if self.part == Part::Frame || (self.part == Part::Text && is_aside) {
            Weight::Aside
        } else if has(&OF_OTHERS) || self.text == "Aborted" {
            Weight::OfOther
        } else if self.part == Part::Exception {
            Weight::Error
        } else if has(&LOGGED) {
            Weight::Logged
        } else if has(&ERRORS) || begins(&["Error ", "error["]) || LABELS.iter().any(is_label) {
            Weight::Error
        } else if begins(&LAUNCHERS) {
            Weight::OfOther
        } else {
            Weight::Text
        };

        Some(weight).filter(|weight| !self.is_bar || *weight == Weight::Error)
    }
}

/// Whether a word ends in `end` and a colon follows, as in `ValueError: `.
fn is_before_colon(text: &str, end: &str) -> bool {
    text.match_indices(end).any(|(at, _)| text[at + end.len()..].trim_start().starts_with(':'))
}

/// Strips the rank that launchers of parallel programs put before each line: `[rank0]: `,
/// `[host:1234] `, `[1,0]<stderr>:`.
fn without_rank(line: &str) -> &str {
    let Some((rank, rest)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) else {
        return line;
    };
    let is_rank =
        rank.ends_with(|last: char| last.is_ascii_digit()) && !rank.contains(char::is_whitespace);
    let rest = rest.strip_prefix("<stderr>").unwrap_or(rest);
    let text = rest.strip_prefix(": ").or_else(|| rest.strip_prefix([':', ' ']));
    text.filter(|_| is_rank).unwrap_or(line)
}

/// Returns any text after a progress bar that ends in `]`.
fn behind_bar(line: &str) -> &str {
    line.rsplit_once(']')
        .map(|(_, rest)| rest)
        .filter(|rest| rest.contains(char::is_alphanumeric))
        .unwrap_or(line)
}

/// Strips the task's directory and memory addresses, so that the same failure reads the same in
/// every task.
fn shortened(reason: &str, directories: &TaskLayout) -> String {
    let reason = reason
        .replace(&format!("{}/", directories.working().display()), "")
        .replace(&format!("{}/", directories.directory.display()), "../");

    let mut parts = reason.split("0x");
    let mut short = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|digit: char| digit.is_ascii_hexdigit());
        let is_address = part.len() - rest.len() >= ADDRESS_MIN;
        short.push_str(if is_address { "0x…" } else { "0x" });
        short.push_str(if is_address { rest } else { part });
    }

    both_ends(&short.replace(char::is_control, " "), LENGTH_MAX)
}

/// Shortens a long text to `most` characters by cutting out its middle.
pub fn both_ends(text: &str, most: usize) -> String {
    let letters: Vec<char> = text.chars().collect();
    if letters.len() <= most {
        return text.to_owned();
    }
    let end = most / 2;
    letters[..most - end - 1].iter().chain(&['…']).chain(&letters[letters.len() - end..]).collect()
}

#[cfg(test)]
mod tests;
