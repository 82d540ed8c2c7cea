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
const LINES_AFTER_ERROR_MAX: usize = 50;
/// The minimum number of digits in a memory address; shorter numbers are ordinary values.
const ADDRESS_DIGITS_MIN: usize = 6;

/// Prefixes of lines that programs print after the reason.
const TRAILER_PREFIXES: [&str; 24] = [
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
const FRAME_PREFIXES: [&str; 3] = ["at ", "from ", "... "];
/// The headings of other stack traces, in lower case.
const TRACE_HEADINGS: [&str; 5] =
    ["stack backtrace:", "stack traceback:", "stacktrace:", "stack trace:", "backtrace:"];
/// Phrases with which programs report a child program's failure.
const CHILD_FAILURE_PHRASES: [&str; 13] = [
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
const LAUNCHER_PREFIXES: [&str; 5] =
    ["MPI_ABORT was invoked", "Primary job ", "mpirun ", "mpiexec ", "prterun "];
const LOG_LEVEL_PHRASES: [&str; 6] = ["arning:", "WARN", "INFO", "DEBUG", "[info]", "[debug]"];
/// Phrases that mark a line as an error.
const ERROR_PHRASES: [&str; 19] = [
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
const ERROR_LABELS: [&str; 8] =
    ["Error", "error", "Exception", "exception", "Fatal", "fatal", "Panic", "panic"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// A line of a stack trace, or advice.
    Trailer,
    /// A warning or a progress message.
    Logged,
    /// A report that a child program failed.
    ChildFailure,
    Text,
    Error,
}

/// The kind of multi-line block that is being parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BlockKind {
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
enum LineRole {
    Frame,
    Exception,
    Text,
}

#[derive(Debug, Clone, Copy)]
struct OutputLine<'a> {
    text: &'a str,
    is_indented: bool,
    is_progress_bar: bool,
    role: LineRole,
}

/// Returns the stderr line that best explains why a command failed, or an empty string.
pub fn from_stderr(stderr: &str, directories: &TaskLayout) -> String {
    best_line(stderr, Weight::Trailer, directories)
}

/// Like [`from_stderr`], for stdout. Most lines there are results, so only a line that names an
/// error counts.
pub fn from_stdout(stdout: &str, directories: &TaskLayout) -> String {
    best_line(stdout, Weight::Error, directories)
}

fn best_line(tail: &str, min_weight: Weight, directories: &TaskLayout) -> String {
    // Strip terminal escape sequences.
    let tail = anstream::adapter::strip_str(tail).to_string();
    let lines = parse_lines(&tail);

    let mut found: Option<(usize, Weight)> = None;
    let mut lines_after = 0;
    for (index, line) in lines.iter().enumerate().rev() {
        let Some(weight) = line.weight() else { continue };
        lines_after += usize::from(weight > Weight::Trailer);
        // Among nested programs, the innermost reports the failure first.
        let is_better =
            |(_, best)| weight > best || (weight == best && weight == Weight::ChildFailure);
        if found.is_none_or(is_better) {
            found = Some((index, weight));
        }
        if weight == Weight::Error || lines_after > LINES_AFTER_ERROR_MAX {
            break;
        }
    }

    let Some((index, _)) = found.filter(|(_, weight)| *weight >= min_weight) else {
        return String::new();
    };
    let mut reason = lines[index].text.to_owned();
    if reason == "Caused by:" {
        let above = lines[..index].iter().rfind(|line| line.weight() == Some(Weight::Error));
        reason = above.map_or(reason, |above| format!("{}:", above.text));
    }
    if let Some(next) = lines.get(index + 1).filter(|_| reason.ends_with(':'))
        && next.weight() > Some(Weight::Trailer)
    {
        reason = format!("{reason} {}", next.text);
    }

    normalize(&reason, directories)
}

/// Splits the output into its meaningful lines.
fn parse_lines(tail: &str) -> Vec<OutputLine<'_>> {
    let mut block = BlockKind::Nothing;
    let mut lines = Vec::new();
    for line in tail.split('\n') {
        let line = without_rank(line.strip_suffix('\r').unwrap_or(line));
        // Strip the tree drawing that Python puts before the lines of an exception group.
        let line = line.trim_start().strip_prefix("| ").unwrap_or(line);
        // Keep only the text after a progress bar: the bar overwrites its line, and an error may
        // follow on the same line.
        let (is_progress_bar, line) = match line.rsplit_once('\r') {
            Some((_, last)) => (true, after_progress_bar(last)),
            None => (false, line),
        };

        let text = line.trim();
        let is_indented = line.starts_with(char::is_whitespace);
        let role;
        (role, block) = classify(text, is_indented, block);
        if text.contains(char::is_alphanumeric) {
            lines.push(OutputLine { text, is_indented, is_progress_bar, role });
        }
    }

    lines
}

fn classify(text: &str, is_indented: bool, block: BlockKind) -> (LineRole, BlockKind) {
    if text.ends_with("Traceback (most recent call last):") {
        return (LineRole::Frame, BlockKind::Traceback);
    }

    match block {
        BlockKind::Traceback | BlockKind::Trace if is_indented => return (LineRole::Frame, block),
        BlockKind::Traceback => return (LineRole::Exception, BlockKind::Nothing),
        BlockKind::Goroutine if !text.is_empty() => return (LineRole::Frame, block),
        BlockKind::Launcher if !text.starts_with("-----") => return (LineRole::Frame, block),
        _ => {}
    }

    if text.starts_with("goroutine ") && text.ends_with("]:") {
        (LineRole::Frame, BlockKind::Goroutine)
    } else if TRACE_HEADINGS.iter().any(|trace| text.eq_ignore_ascii_case(trace)) {
        (LineRole::Frame, BlockKind::Trace)
    } else if LAUNCHER_PREFIXES.iter().any(|launcher| text.starts_with(launcher)) {
        (LineRole::Text, BlockKind::Launcher)
    } else {
        (LineRole::Text, BlockKind::Nothing)
    }
}

impl OutputLine<'_> {
    /// Rates how likely this line is to be the reason for the failure; `None` for a progress bar.
    fn weight(&self) -> Option<Weight> {
        let starts_with_any = |with: &[&str]| with.iter().any(|with| self.text.starts_with(with));
        let contains_any = |parts: &[&str]| parts.iter().any(|part| self.text.contains(part));
        let is_label = |label: &&str| is_before_colon(self.text, label);

        let is_trailer = starts_with_any(&TRAILER_PREFIXES)
            || contains_any(&[": note: "])
            || (self.is_indented && starts_with_any(&FRAME_PREFIXES));
        let weight = if self.role == LineRole::Frame || (self.role == LineRole::Text && is_trailer)
        {
            Weight::Trailer
        } else if contains_any(&CHILD_FAILURE_PHRASES) || self.text == "Aborted" {
            Weight::ChildFailure
        } else if self.role == LineRole::Exception {
            Weight::Error
        } else if contains_any(&LOG_LEVEL_PHRASES) {
            Weight::Logged
        } else if contains_any(&ERROR_PHRASES)
            || starts_with_any(&["Error ", "error["])
            || ERROR_LABELS.iter().any(is_label)
        {
            Weight::Error
        } else if starts_with_any(&LAUNCHER_PREFIXES) {
            Weight::ChildFailure
        } else {
            Weight::Text
        };

        Some(weight).filter(|weight| !self.is_progress_bar || *weight == Weight::Error)
    }
}

/// Whether a word ends in `suffix` and a colon follows, as in `ValueError: `.
fn is_before_colon(text: &str, suffix: &str) -> bool {
    text.match_indices(suffix)
        .any(|(index, _)| text[index + suffix.len()..].trim_start().starts_with(':'))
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
fn after_progress_bar(line: &str) -> &str {
    line.rsplit_once(']')
        .map(|(_, rest)| rest)
        .filter(|rest| rest.contains(char::is_alphanumeric))
        .unwrap_or(line)
}

/// Strips the task's directory and memory addresses, so that the same failure reads the same in
/// every task.
fn normalize(reason: &str, directories: &TaskLayout) -> String {
    let reason = reason
        .replace(&format!("{}/", directories.working().display()), "")
        .replace(&format!("{}/", directories.directory.display()), "../");

    let mut parts = reason.split("0x");
    let mut short = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|digit: char| digit.is_ascii_hexdigit());
        let is_address = part.len() - rest.len() >= ADDRESS_DIGITS_MIN;
        short.push_str(if is_address { "0x…" } else { "0x" });
        short.push_str(if is_address { rest } else { part });
    }

    truncate_middle(&short.replace(char::is_control, " "), LENGTH_MAX)
}

/// Shortens a long text to `limit` characters by cutting out its middle.
pub fn truncate_middle(text: &str, limit: usize) -> String {
    let characters: Vec<char> = text.chars().collect();
    if characters.len() <= limit {
        return text.to_owned();
    }
    let tail_length = limit / 2;
    characters[..limit - tail_length - 1]
        .iter()
        .chain(&['…'])
        .chain(&characters[characters.len() - tail_length..])
        .collect()
}

#[cfg(test)]
mod tests;
