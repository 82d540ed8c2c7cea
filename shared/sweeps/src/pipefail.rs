//! Gives a line the `pipefail` that users mean: a crash before a `|` fails the pipeline, but a
//! reader that stops early does not.
//!
//! With plain `pipefail`, `sort big | head` fails, because `sort` is killed by SIGPIPE. Worse, `if
//! zcat big.gz | grep -q X` takes the wrong branch. So each part before a `|` is wrapped.

use crate::programs::program_name;
use crate::shell_line::{PipeWriter, ShellLine};
use lote_types::parse::shell;

/// The first trap is for a builtin that gets SIGPIPE, and the second for a program. Python and Java
/// ignore that signal, and fail with an ordinary code, so `read -t 0` asks whether the reader has
/// gone. The blank keeps the brace apart from a keyword before it.
const FORGIVE_EARLY_READER: Wrapper = Wrapper {
    before: " { trap 'exit 0' PIPE; \
             trap 'case $? in 0|141) exit 0;; esac; ! read -t 0 <&1 2>/dev/null || exit 0' EXIT; ",
    after: "; } ",
};
const FORGIVE_ALL: Wrapper = Wrapper { before: " { ( ", after: " ) || :; } " };

/// These builtins report the state of their shell, which a wrapper changes.
const STATE_COMMANDS: [&str; 2] = ["jobs", "trap"];
/// The commands of a wrapper would change these variables.
const STATE_VARIABLES: [&str; 4] = ["$?", "${?", "$_", "PIPESTATUS"];

#[derive(Clone, Copy)]
struct Wrapper {
    before: &'static str,
    after: &'static str,
}

/// Rewrites a line that runs with `pipefail`, and whose values have been filled in:
///
/// - In the condition of `if`, `while` or `until`, only the last part of a pipeline counts.
/// - Elsewhere, a part that fails after its reader has ended counts as successful, because the
///   reader had all that it wanted. The exception is `tee`, whose file would be incomplete.
///
/// A line whose structure is not known stays as it is.
pub fn forgive_early_readers(text: &str) -> String {
    if !text.contains('|') {
        return text.to_owned();
    }

    let line = ShellLine::parse_filled(text);
    let mut insertions = Vec::new();
    for writer in &line.pipe_writers {
        if let Some(Wrapper { before, after }) = choose_wrapper(&line, writer) {
            insertions.extend([(writer.range.start, before), (writer.range.end, after)]);
        }
    }
    insertions.sort_by_key(|(position, _)| *position);

    let mut wrapped = String::new();
    let mut copied = 0;
    for (position, insertion) in insertions {
        wrapped.extend([&text[copied..position], insertion]);
        copied = position;
    }
    wrapped + &text[copied..]
}

/// An exported function runs in the line's own shell, and so with its `pipefail`. Returns the
/// command that replaces it there, or `None` if the variable is no function with a pipeline. The
/// variable itself stays, because stages compare it.
pub fn redefine_function(variable: &str, value: &str) -> Option<String> {
    let name = variable.strip_prefix("BASH_FUNC_")?.strip_suffix("%%")?;
    let definition = format!("{name} {value}");
    let rewritten = forgive_early_readers(&definition);
    (rewritten != definition).then(|| format!("eval {}; ", shell::quote_on_one_line(&[rewritten])))
}

fn choose_wrapper(line: &ShellLine<'_>, writer: &PipeWriter) -> Option<Wrapper> {
    let commands = &line.commands()[writer.commands.clone()];
    if commands.iter().any(|words| STATE_COMMANDS.contains(&words[0].as_str())) {
        return None;
    }
    if writer.context.is_in_condition {
        return Some(FORGIVE_ALL);
    }

    let text = &line.text[writer.range.clone()];
    let has_tee = commands.iter().flatten().any(|word| program_name(word) == "tee");
    let reads_state = STATE_VARIABLES.iter().any(|variable| text.contains(variable));
    // Inside a wrapper, `time` would measure one part instead of the pipeline.
    let is_timed = text.split_whitespace().next() == Some("time");
    // In a substitution, bash 5.2 misplaces a `;` that follows a here-document.
    let is_unsafe = writer.has_document && writer.context.is_nested;
    (!(has_tee || reads_state || is_timed || is_unsafe)).then_some(FORGIVE_EARLY_READER)
}

#[cfg(test)]
mod tests;
