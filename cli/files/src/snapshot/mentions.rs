//! The words with which a job's command and script may mention files, in any language.

use super::first_command;
use super::python_environments::{self, normalize};
use crate::find_script::find_script;
use lote_api::job_control::submission::Submission;
use lote_sweeps::shell_line::ShellLine;
use std::path::{Path, PathBuf};

const HOME_PREFIXES: [&str; 3] = ["~/", "$HOME/", "${HOME}/"];
/// Besides blanks, these end a path in most languages, and in an argument such as `--in=a,b`.
const SEPARATORS: &str = "\"'`=<>|&;:,()";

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

/// The parts of an argument or a script that may be paths, without its comments. A text that parses
/// as shell is read as the shell reads it; any other is only searched.
pub fn words(text: &str) -> Vec<String> {
    if !text.contains(is_separator) {
        return path_like_parts(text).collect();
    }

    let line = ShellLine::parse(text);
    if !line.has_known_structure() {
        return path_like_parts(text).collect();
    }

    let texts = line.words().flat_map(|word| path_like_parts(word));
    texts.chain(line.document_texts().flat_map(path_like_parts)).collect()
}

fn path_like_parts(text: &str) -> impl Iterator<Item = String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let parts = lines.flat_map(|line| line.split(is_separator));
    parts.filter(|part| !part.is_empty()).map(str::to_owned)
}

fn is_separator(letter: char) -> bool {
    letter.is_whitespace() || SEPARATORS.contains(letter)
}

/// Expands a word that begins with `~` or `$HOME`.
pub fn expand_home(word: &str, home: Option<&Path>) -> Option<PathBuf> {
    let relative = HOME_PREFIXES.iter().find_map(|prefix| word.strip_prefix(prefix))?;
    Some(normalize(&home?.join(relative)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_is_parsed_and_other_code_is_searched() {
        for (text, expected) in [
            ("cat ../'a'.csv >b # not ../c", "cat ../a.csv b"),
            ("files=(a b); wc $(ls c)", "files a b ls c wc $_"),
            ("python3 <<'E'\nopen('a')\nE", "python3 open a"),
            ("# a\nx = open('b').read()", "x open b .read"),
        ] {
            assert_eq!(words(text).join(" "), expected, "{text}");
        }
    }
}
