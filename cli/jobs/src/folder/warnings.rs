//! Finds the parts of a job that work in a shared folder, but not in a snapshot. Blocking.
//!
//! Paths are found by their look, in any language, so the findings are warnings and never refusals.

use super::environments::{self, tidy};
use super::snapshot::Listed;
use super::{first_command, home, program, scan, shown, some_of};
use crate::script::script;
use lote_api::submission::{Submission, Tasks};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const HOME_PREFIXES: [&str; 3] = ["~/", "$HOME/", "${HOME}/"];
const SEPARATORS: &str = "\"'`=<>|&;:,()[]";

pub fn of(submission: &Submission, listed: &Listed) -> Vec<String> {
    let of_job =
        [outside_paths(submission, listed), outside_output(submission, listed), chain(submission)];
    listed.warnings(program(submission)).into_iter().chain(of_job.into_iter().flatten()).collect()
}

/// Says how tasks can read these paths outside `project`. Names `--with` only for a folder that it
/// accepts.
pub fn how_to_bring<'a>(project: &Path, paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
    let mut folders =
        paths.into_iter().filter_map(|path| path.ancestors().find(|folder| folder.is_dir()));
    match folders.find(|folder| !project.starts_with(folder) && scan::check(folder).is_ok()) {
        Some(folder) => {
            format!("`--with {0}` or LOTE_WITH={0} sends that folder for reading", shown(folder))
        }
        None => format!("move inputs into {}", shown(project)),
    }
}

/// The text of the script that a job in `folder` runs, if it has one, and the job's arguments.
pub fn script_and_arguments<'a>(
    submission: &'a Submission,
    folder: &Path,
) -> (Option<String>, &'a [String]) {
    let command = first_command(submission);
    if submission.process.start.is_script() {
        return (submission.process.text.clone(), command.get(1..).unwrap_or_default());
    }

    let file = script(command).map(|name| folder.join(name));
    let file = file.filter(|file| file.starts_with(folder) && file.is_file());
    (file.map(|file| environments::read(&file)), command)
}

fn outside_paths(submission: &Submission, listed: &Listed) -> Option<String> {
    let folder = listed.folder();
    let home = home();
    let (script, arguments) = script_and_arguments(submission, folder);

    let mut paths = BTreeSet::new();
    for text in arguments.iter().chain(&script) {
        paths.extend(named_paths(text, folder, home.as_deref()));
    }

    // The user's shell has already replaced `~` in the arguments.
    let expanded = arguments.iter().map(|word| Path::new(word.rsplit('=').next().unwrap_or(word)));
    paths.extend(
        expanded.filter(|path| home.as_ref().is_some_and(|home| path.starts_with(home))).map(tidy),
    );

    paths.retain(|path| !listed.covers(path));
    if paths.is_empty() {
        return None;
    }

    Some(format!(
        "the job names {} outside its snapshot. Another machine may lack such files, and results \
         there do not come back. Write results inside the folder; {}",
        some_of(paths.iter().map(shown)),
        how_to_bring(folder, &paths)
    ))
}

/// The words of a command or script, without its comments.
pub fn words_of(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| line.split(|c: char| c.is_whitespace() || SEPARATORS.contains(c)))
}

/// Expands a word that begins with `~` or `$HOME`.
pub fn in_home(word: &str, home: Option<&Path>) -> Option<PathBuf> {
    let below = HOME_PREFIXES.iter().find_map(|prefix| word.strip_prefix(prefix))?;
    Some(tidy(&home?.join(below)))
}

/// The paths in a command or script that begin above `folder`, or in the home folder.
fn named_paths(text: &str, folder: &Path, home: Option<&Path>) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut has_moved = false;
    for word in words_of(text) {
        has_moved |= ["cd", "pushd"].contains(&word);
        if let Some(path) = in_home(word, home) {
            paths.push(path);
        } else if word.trim_start_matches("./").starts_with("../") {
            let path = tidy(&folder.join(word));
            // After `cd build`, `../src` is inside the folder. So believe only a path whose start
            // exists outside it.
            if !has_moved || path.ancestors().any(|part| !folder.starts_with(part) && part.exists())
            {
                paths.push(path);
            }
        }
    }
    paths
}

fn outside_output(submission: &Submission, listed: &Listed) -> Option<String> {
    let is_outside = |path: &&str| {
        !path.starts_with("/dev/")
            && (!Path::new(path).starts_with(listed.folder()) || path.contains("/../"))
    };

    let output = submission.process.output_of("0").unwrap_or_default();
    let entries =
        if let Tasks::List { entries, .. } = &submission.tasks { &entries[..] } else { &[] };
    let of_entries =
        entries.iter().filter_map(|entry| entry.output.as_deref()).flat_map(|own| own.paths());
    let path = output.paths().chain(of_entries).find(is_outside)?;

    Some(format!(
        "{} is outside the folder, so the output does not come back there; name a file in the \
         folder",
        shown(path)
    ))
}

/// Warns of tasks that run one at a time, because each often goes on from the checkpoint of the one
/// before.
fn chain(submission: &Submission) -> Option<String> {
    if submission.max_parallel != Some(1) || submission.tasks.count() < 2 {
        return None;
    }

    let option =
        if submission.process.slurm.is_some() { "--dependency=singleton" } else { "--after" };
    Some(format!(
        "in a snapshot, the tasks do not see each other's files, even one after the other; to \
         hand on a checkpoint, submit separate jobs with {option}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_above_the_folder_and_in_the_home_are_found() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("data")).unwrap();
        for (text, expected) in [
            ("echo 1 >../results/1", &["results/1"][..]),
            ("glob('../data/*.csv')", &["data/*.csv"]),
            ("source ~/venv/bin/activate; fit --in=\"${HOME}/x\"", &["venv/bin/activate", "x"]),
            ("cd build && ../configure && cmake ../", &[]),
            ("cd $SLURM_SUBMIT_DIR\nwc ./../data/new", &["data/new"]),
            ("  # see ../README\nls a/../b ... {1..3} x~/y", &[]),
        ] {
            let expected: Vec<_> = expected.iter().map(|name| home.path().join(name)).collect();
            assert_eq!(
                named_paths(text, &home.path().join("proj"), Some(home.path())),
                expected,
                "{text}"
            );
        }
    }
}
