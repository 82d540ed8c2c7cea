//! The words with which a job's command and script may mention files, in any language.

use super::first_command;
use super::python_environments::{self, normalize};
use crate::find_script::find_script;
use lote_api::job_control::submission::Submission;
use std::path::{Path, PathBuf};

const HOME_PREFIXES: [&str; 3] = ["~/", "$HOME/", "${HOME}/"];
const SEPARATORS: &str = "\"'`=<>|&;:,()[]";

/// The text of the script that a job in `folder` runs, if it has one, and the job's arguments.
pub fn script_and_arguments<'a>(
    submission: &'a Submission,
    folder: &Path,
) -> (Option<String>, &'a [String]) {
    let command = first_command(submission);
    if submission.process.start.is_script() {
        return (submission.process.text.clone(), command.get(1..).unwrap_or_default());
    }

    let file = find_script(command).map(|name| folder.join(name));
    let file = file.filter(|file| file.starts_with(folder) && file.is_file());
    (file.map(|file| python_environments::read_text(&file)), command)
}

/// The words of a command or script, without its comments.
pub fn uncommented_words(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| line.split(|c: char| c.is_whitespace() || SEPARATORS.contains(c)))
}

/// Expands a word that begins with `~` or `$HOME`.
pub fn expand_home(word: &str, home: Option<&Path>) -> Option<PathBuf> {
    let relative = HOME_PREFIXES.iter().find_map(|prefix| word.strip_prefix(prefix))?;
    Some(normalize(&home?.join(relative)))
}
