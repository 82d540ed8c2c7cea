//! Tells the submitter what a project leaves out, and which of its files probably should not be
//! sent. Lote omits none of those by itself, because a missing optional file would change results
//! silently. Blocking.

use crate::snapshot::ignore_rules::{BYTECODE_FOLDER, Exclusion, IGNORE_FILE};
use crate::snapshot::python_environments::is_installation;
use crate::snapshot::scan::FolderScan;
use crate::snapshot::take_snapshot::SnapshotListing;
use crate::snapshot::{abbreviated_list, display_path, first_names};
use lote_api::submission::{Submission, SubmissionTasks};
use lote_shared::file_pattern::matches_path;
use lote_shared::snapshots::index::{as_path, split};
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::stored_job::InputPath;
use std::collections::BTreeSet;
use std::path::Path;

const LEFT_OUT_SHOWN_MAX: usize = 12;
/// How many folders may precede the stored name in the path of a file's local copy.
const COPY_DEPTH_MAX: usize = 2;

/// A path relative to the current folder, if it is below it.
pub(super) fn short_path(path: &Path) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    display_path(path.strip_prefix(current).unwrap_or(path))
}

/// The line of an ignore file that matches only this relative path.
pub(super) fn ignore_line(path: &Path) -> String {
    let mut line = String::from("/");
    for letter in display_path(path).chars() {
        line.extend("\\*?[]{}".contains(letter).then_some('\\'));
        line.push(letter);
    }
    line
}

fn outside_environments(listing: &SnapshotListing) -> impl Iterator<Item = &FolderScan> {
    listing.scans.iter().filter(|scan| !is_installation(&scan.root))
}

pub(super) fn left_out(listing: &SnapshotListing) -> Option<String> {
    // What the user has ignored comes last, because it is no surprise.
    let mut names = BTreeSet::new();
    for (path, exclusion) in outside_environments(listing).flat_map(|scan| &scan.excludable) {
        if *exclusion != Exclusion::Internal && !listing.has(path) {
            let is_bytecode = path.ends_with(BYTECODE_FOLDER);
            let name = if is_bytecode { BYTECODE_FOLDER.to_owned() } else { short_path(path) };
            names.insert((*exclusion == Exclusion::Ignored, name));
        }
    }
    if names.is_empty() {
        return None;
    }

    let list = first_names(names.into_iter().map(|(_, name)| name), LEFT_OUT_SHOWN_MAX);
    Some(format!("left out of the project: {list}; a line `!NAME` in {IGNORE_FILE} sends one"))
}

pub(super) fn warnings(listing: &SnapshotListing, submission: &Submission) -> Vec<String> {
    let stored_names = StoredNames::of(submission);

    let mut warnings = Vec::new();
    for scan in outside_environments(listing) {
        warnings.extend(stored_names.warn_about_copies(scan));
        warnings.extend(warn_about_secrets(scan));
        warnings.extend(listing.outward_links(scan).map(|(links, _)| {
            format!(
                "the targets of these symbolic links are neither sent nor compared: {links}; \
                 add their folders with --with"
            )
        }));
    }
    warnings
}

fn warn_about_secrets(scan: &FolderScan) -> Option<String> {
    let files = scan.files.iter().filter(|(_, metadata)| metadata.is_file());
    let secrets = files.filter(|(name, _)| split(name).1.starts_with(b".env"));
    let list =
        abbreviated_list(secrets.map(|(name, _)| short_path(&scan.root.join(as_path(name)))));

    (!list.is_empty()).then(|| {
        format!(
            "the project includes {list}, and anyone who has the account's key can read it; to \
             keep secrets here, add the line `.env*` to {IGNORE_FILE}"
        )
    })
}

/// The names of a job's inputs and results.
#[derive(Default)]
struct StoredNames {
    /// Files, and folders without their final `/`.
    exact: BTreeSet<String>,
    patterns: Vec<String>,
}

impl StoredNames {
    fn of(submission: &Submission) -> StoredNames {
        let mut names = StoredNames::default();
        if let SubmissionTasks::List { entries, .. } = &submission.tasks {
            for files in entries.iter().filter_map(|entry| entry.files.as_ref()) {
                names.add_exact(&files.inputs, &files.patterns);
            }
        }

        if let Some(job) = &submission.stored {
            names.add_exact(&job.inputs, &job.patterns);

            let is_array = matches!(submission.tasks, SubmissionTasks::Numbers { .. });
            // A pattern without a letter, such as `*`, matches code too.
            let has_letter = |pattern: &&String| pattern.contains(char::is_alphabetic);
            for pattern in job.patterns.iter().filter(has_letter) {
                names.patterns.push(if is_array {
                    fill_plain(pattern, "[0-9]*")
                } else {
                    pattern.clone()
                });
            }
        }
        names
    }

    fn add_exact(&mut self, inputs: &[String], patterns: &[String]) {
        for InputPath { container, name, .. } in inputs.iter().map(|text| InputPath::parse(text)) {
            let name = if name.is_empty() { container } else { name.trim_end_matches('/') };
            self.exact.insert(name.to_owned());
        }
        self.exact.extend(
            patterns.iter().filter_map(|pattern| literal_path(pattern.trim_end_matches('/'))),
        );
    }

    /// If a local file looks like a copy of a stored one, returns the folder with such copies, or
    /// else the file or its top folder.
    fn find_copies<'p>(&self, path: &'p str) -> Option<&'p str> {
        let is_stored = |name: &str| {
            let mut with_folders = Path::new(name).ancestors().filter_map(Path::to_str);
            with_folders.any(|part| self.exact.contains(part))
                || self.patterns.iter().any(|pattern| matches_path(pattern, name))
        };
        if is_stored(path) {
            return path.split('/').next();
        }

        let mut slashes = path.match_indices('/').take(COPY_DEPTH_MAX);
        slashes.find(|(at, _)| is_stored(&path[at + 1..])).map(|(at, _)| &path[..at])
    }

    fn warn_about_copies(&self, scan: &FolderScan) -> Option<String> {
        let files = scan.files.iter().filter(|(_, metadata)| metadata.is_file());
        let names = files.filter_map(|(name, _)| std::str::from_utf8(name).ok());
        let copies: BTreeSet<&str> = names.filter_map(|name| self.find_copies(name)).collect();

        let lines = copies.iter().map(|path| format!("`{}`", ignore_line(Path::new(path))));
        (!copies.is_empty()).then(|| {
            format!(
                "the project seems to contain this job's inputs or results, so each change to them \
                 runs all tasks again; if tasks do not need these copies, add to {}: {}",
                short_path(&scan.root.join(IGNORE_FILE)),
                abbreviated_list(lines)
            )
        })
    }
}
