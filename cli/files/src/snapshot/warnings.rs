//! Finds the parts of a job that work in a shared folder, but not in a snapshot. Blocking.
//!
//! Paths are found by their look, in any language, so the findings are warnings and never refusals.

use super::ignore_rules::IGNORE_FILE;
use super::mentions::{self, expand_home, script_and_arguments};
use super::python_environments::normalize;
use super::sendable::advice_for_outside_paths;
use super::take_snapshot::SnapshotListing;
use super::{abbreviated_list, display_path, first_program, hash_cache, home_dir};
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub fn for_job(submission: &Submission, listing: &SnapshotListing) -> Vec<String> {
    let job_warnings = [
        outside_paths_warning(submission, listing),
        outside_output_warning(submission, listing),
        serial_tasks_warning(submission),
        git_warning(submission, listing),
        hidden_data_warning(submission, listing.folder()),
    ];
    listing
        .warnings(first_program(submission))
        .into_iter()
        .chain(job_warnings.into_iter().flatten())
        .collect()
}

fn outside_paths_warning(submission: &Submission, listing: &SnapshotListing) -> Option<String> {
    let folder = listing.folder();
    let home = home_dir();
    let (script, arguments) = script_and_arguments(submission, folder);

    let mut paths = BTreeSet::new();
    for text in arguments.iter().chain(&script) {
        paths.extend(named_paths(text, folder, home.as_deref()));
    }

    // The user's shell has already replaced `~` in the arguments.
    let expanded = arguments.iter().map(|word| Path::new(word.rsplit('=').next().unwrap_or(word)));
    paths.extend(
        expanded
            .filter(|path| home.as_ref().is_some_and(|home| path.starts_with(home)))
            .map(normalize),
    );

    paths.retain(|path| !listing.covers(path));
    if paths.is_empty() {
        return None;
    }

    Some(format!(
        "the job refers to {} outside the folder that is copied. Other machines may not have these \
         files, and results that are written outside the folder are not copied back. Write results \
         inside the folder; {}",
        abbreviated_list(paths.iter().map(display_path)),
        advice_for_outside_paths(folder, &paths)
    ))
}

/// The paths in a command or script that begin above `folder`, or in the home folder.
pub fn named_paths(text: &str, folder: &Path, home: Option<&Path>) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut has_changed_folder = false;
    for word in &mentions::words(text) {
        has_changed_folder |= ["cd", "pushd"].contains(&word.as_str());
        if let Some(path) = expand_home(word, home) {
            paths.push(path);
        } else if word.trim_start_matches("./").starts_with("../") {
            let path = normalize(&folder.join(word));
            // After `cd build`, `../src` is inside the folder. So believe only a path whose start
            // exists outside it.
            if !has_changed_folder
                || path
                    .ancestors()
                    .any(|ancestor| !folder.starts_with(ancestor) && ancestor.exists())
            {
                paths.push(path);
            }
        }
    }
    paths
}

fn outside_output_warning(submission: &Submission, listing: &SnapshotListing) -> Option<String> {
    let is_outside = |path: &&str| {
        !path.starts_with("/dev/")
            && (!Path::new(path).starts_with(listing.folder()) || path.contains("/../"))
    };

    let output = submission.process.output_of("0").unwrap_or_default();
    let entries = if let SubmissionTasks::List { entries, .. } = &submission.tasks {
        &entries[..]
    } else {
        &[]
    };
    let entry_paths =
        entries.iter().filter_map(|entry| entry.output.as_deref()).flat_map(|own| own.paths());
    let path = output.paths().chain(entry_paths).find(is_outside)?;

    Some(format!(
        "{} is outside the folder that is copied, so the output will not be copied back; choose a \
         path inside the folder",
        display_path(path)
    ))
}

/// A user who leaves a data set out may expect the remote's copy of it to show through. This is
/// only a guess, so it is said only at the folder's first upload.
fn hidden_data_warning(submission: &Submission, folder: &Path) -> Option<String> {
    submission.remotes.as_ref()?;
    if !folder.join(IGNORE_FILE).exists() || hash_cache::exists_for(folder) {
        return None;
    }

    Some(format!(
        "if the remote has its own {}, the snapshot hides it, including the files that \
         {IGNORE_FILE} leaves out; `lote docs remotes` shows how to use data on the remote",
        display_path(folder)
    ))
}

fn git_warning(submission: &Submission, listing: &SnapshotListing) -> Option<String> {
    let folder = listing.folder();
    let (script, arguments) = script_and_arguments(submission, folder);
    if !reads_repository(arguments) && !reads_repository(script.as_slice()) {
        return None;
    }

    let remedy = if listing.lacks_repository() {
        format!("to include it, add a line `!.git` to {IGNORE_FILE}")
    } else {
        let top = folder.ancestors().find(|ancestor| ancestor.join(".git").exists());
        let top = top.filter(|top| *top != folder)?;
        format!("submit from {}, and add a line `!.git` to {IGNORE_FILE}", display_path(top))
    };
    Some(format!("the job uses git, but the copy of your folder does not include `.git`; {remedy}"))
}

/// Whether a command or script calls git for more than a repository that it creates itself.
fn reads_repository(texts: &[String]) -> bool {
    let words = Vec::from_iter(texts.iter().flat_map(|text| mentions::words(text)));
    let first_call = words.windows(2).find(|pair| pair[0] == "git");
    first_call.is_some_and(|call| !["clone", "init"].contains(&call[1].as_str()))
}

/// Warns of tasks that run one at a time, because each often goes on from the checkpoint of the one
/// before.
fn serial_tasks_warning(submission: &Submission) -> Option<String> {
    if submission.max_parallel != Some(1) || submission.tasks.count() < 2 {
        return None;
    }

    let option =
        if submission.process.slurm.is_some() { "--dependency=singleton" } else { "--after" };
    Some(format!(
        "each task runs in its own copy of your folder, so the tasks do not see each other's \
         files, even if they run one after the other; to pass on a checkpoint, submit separate \
         jobs with {option}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_git_are_found_unless_the_job_makes_its_own_repository() {
        for (text, expected) in [
            ("echo $(git rev-parse HEAD) >commit", true),
            ("check_output(['git', 'describe'])", true),
            ("git clone $URL lib && git -C lib checkout v2", false),
            ("# git pull first\npip install git+https://example.org/x", false),
        ] {
            assert_eq!(reads_repository(&[text.to_owned()]), expected, "{text}");
        }
    }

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
