//! Decides whether the packages of a virtualenv's base Python travel with a job. They are often
//! most of a snapshot. Blocking.
//!
//! The virtualenv itself does not see them. So they stay here unless something else of the job
//! leads to them.

use super::home_dir;
use super::mentions::{self, expand_home, script_and_arguments};
use super::python_environments::{self, list_folder, site_packages};
use super::scan::FolderScan;
use lote_api::job_control::submission::Submission;
use std::path::{Path, PathBuf};

/// The paths in a job's variables, command and script.
pub fn paths_named_by(submission: &Submission, folder: &Path) -> Vec<PathBuf> {
    let variables = submission.environment.iter().chain(&submission.process.inherited_variables);
    let values = variables.map(|setting| &setting.value);
    let from_variables = values.flat_map(std::env::split_paths);

    let (script, arguments) = script_and_arguments(submission, folder);
    let texts = arguments.iter().chain(&script);
    let words = texts.flat_map(|text| mentions::words(text.strip_prefix("#!").unwrap_or(text)));
    let home = home_dir();
    let from_command =
        words.map(|word| expand_home(&word, home.as_deref()).unwrap_or_else(|| word.into()));

    from_variables.chain(from_command).filter(|path| path.is_absolute()).collect()
}

/// The folders that an environment adds to Python's search path.
fn added_search_paths(environment: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for folder in site_packages(environment) {
        for file in list_folder(folder.clone())
            .filter(|path| path.extension().is_some_and(|extension| extension == "pth"))
        {
            paths.extend(
                python_environments::read_text(&file).lines().map(|line| folder.join(line.trim())),
            );
        }
    }
    paths
}

/// Returns the package folders of the Python at `prefix`, unless the `named_paths` paths or the
/// job's other folders lead to them.
pub fn unused_packages(
    prefix: &Path,
    named_paths: &[PathBuf],
    other_scans: &[FolderScan],
) -> Vec<PathBuf> {
    let packages: Vec<PathBuf> = site_packages(prefix).collect();
    let canonical = |path: &Path| path.canonicalize().ok();
    let canonical_packages: Vec<PathBuf> =
        packages.iter().filter_map(|folder| canonical(folder)).collect();
    let is_package = |path: &Path| canonical_packages.iter().any(|folder| path.starts_with(folder));
    let bin_folder = canonical(&prefix.join("bin"));

    // Resolve a program's folder and not the program, because the virtualenv's `python` is a link
    // to the base's.
    let is_named = named_paths
        .iter()
        .filter_map(|path| canonical(if path.is_dir() { path } else { path.parent()? }))
        .any(|folder| is_package(&folder) || Some(&folder) == bin_folder.as_ref());

    let is_linked = other_scans.iter().any(|scan| {
        let search_paths =
            added_search_paths(&scan.root).into_iter().filter_map(|path| canonical(&path));
        scan.links_out_of(other_scans)
            .map(|(_, target)| target)
            .chain(search_paths)
            .any(|path| is_package(&path))
    });

    if is_named || is_linked { Vec::new() } else { packages }
}
