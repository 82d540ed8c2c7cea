//! Decides whether the packages of a virtualenv's base Python travel with a job. They are often
//! most of a snapshot. Blocking.
//!
//! The virtualenv itself does not see them. So they stay here unless something else of the job
//! leads to them.

use super::environments::{self, entries, site_packages};
use super::home;
use super::scan::Scan;
use super::warnings::{in_home, script_and_arguments, words_of};
use lote_api::submission::Submission;
use std::path::{Path, PathBuf};

/// The paths in a job's variables, command and script.
pub fn paths_named_by(submission: &Submission, folder: &Path) -> Vec<PathBuf> {
    let values = submission.environment.iter().map(|setting| &setting.value);
    let listed = values.flat_map(std::env::split_paths);

    let (script, arguments) = script_and_arguments(submission, folder);
    let texts = arguments.iter().chain(&script);
    let words = texts.flat_map(|text| words_of(text.strip_prefix("#!").unwrap_or(text)));
    let home = home();
    let typed = words.map(|word| in_home(word, home.as_deref()).unwrap_or_else(|| word.into()));

    listed.chain(typed).filter(|path| path.is_absolute()).collect()
}

/// The folders that an environment adds to Python's search path.
fn added_search_paths(environment: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for folder in site_packages(environment) {
        for file in
            entries(folder.clone()).filter(|path| path.extension().is_some_and(|end| end == "pth"))
        {
            paths.extend(environments::read(&file).lines().map(|line| folder.join(line.trim())));
        }
    }
    paths
}

/// Returns the package folders of the Python at `prefix`, unless the `named` paths or the job's
/// other folders lead to them.
pub fn unused_packages(prefix: &Path, named: &[PathBuf], others: &[Scan]) -> Vec<PathBuf> {
    let packages: Vec<PathBuf> = site_packages(prefix).collect();
    let real = |path: &Path| path.canonicalize().ok();
    let real_packages: Vec<PathBuf> = packages.iter().filter_map(|folder| real(folder)).collect();
    let is_package = |path: &Path| real_packages.iter().any(|folder| path.starts_with(folder));
    let programs = real(&prefix.join("bin"));

    // Resolve a program's folder and not the program, because the virtualenv's `python` is a link
    // to the base's.
    let is_named = named
        .iter()
        .filter_map(|path| real(if path.is_dir() { path } else { path.parent()? }))
        .any(|folder| is_package(&folder) || Some(&folder) == programs.as_ref());

    let is_linked = others.iter().any(|scan| {
        let searched = added_search_paths(&scan.root).into_iter().filter_map(|path| real(&path));
        scan.links_out_of(others)
            .map(|(_, target)| target)
            .chain(searched)
            .any(|path| is_package(&path))
    });

    if is_named || is_linked { Vec::new() } else { packages }
}
