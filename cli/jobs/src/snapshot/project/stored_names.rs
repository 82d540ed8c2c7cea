//! Recognises local copies of a job's inputs and results by their names. Pure.

use lote_api::submission::{Submission, SubmissionTasks};
use lote_shared::file_pattern::matches_path;
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::stored_job::InputPath;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// How many folders may precede the stored name in the path of a file's local copy.
const COPY_DEPTH_MAX: usize = 2;
/// Limits the work for each file if the patterns of all tasks begin with the same text.
const SIMILAR_PATTERNS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct StoredNames {
    /// Files, and folders without their final `/`.
    exact: BTreeSet<String>,
    /// By the text before their first wildcard, because each task may have its own.
    patterns: BTreeMap<String, BTreeSet<String>>,
}

impl StoredNames {
    pub fn of(submission: &Submission) -> StoredNames {
        let mut names = StoredNames::default();
        if let Some(job) = &submission.stored {
            job.inputs.iter().for_each(|input| names.add_input(input));
            for pattern in &job.patterns {
                if matches!(submission.tasks, SubmissionTasks::Numbers { .. }) {
                    names.add_result(&fill_plain(pattern, "[0-9]*"));
                } else {
                    names.add_result(pattern);
                }
            }
        }

        if let SubmissionTasks::List { entries, .. } = &submission.tasks {
            for files in entries.iter().filter_map(|entry| entry.files.as_ref()) {
                files.inputs.iter().for_each(|input| names.add_input(input));
                files.patterns.iter().for_each(|pattern| names.add_result(pattern));
            }
        }
        names
    }

    fn add_input(&mut self, text: &str) {
        let InputPath { container, name, .. } = InputPath::parse(text);
        let name = if name.is_empty() { container } else { name.trim_end_matches('/') };
        self.exact.insert(name.to_owned());
    }

    fn add_result(&mut self, pattern: &str) {
        let pattern = pattern.trim_start_matches("./");
        if let Some(path) = literal_path(pattern.trim_end_matches('/')) {
            self.exact.insert(path);
            return;
        }
        // These patterns match the code of every project.
        if ["*", "**", "**/*"].contains(&pattern) {
            return;
        }

        let start = pattern.split(['*', '?', '[']).next().unwrap_or_default();
        let similar = self.patterns.entry(start.to_owned()).or_default();
        if similar.len() < SIMILAR_PATTERNS_MAX {
            let contents = if pattern.ends_with('/') { "**" } else { "" };
            similar.insert(format!("{pattern}{contents}"));
        }
    }

    /// If a local file looks like a copy of a stored one, returns the folder with such copies, or
    /// else the file or its top folder.
    pub fn find_copies<'p>(&self, path: &'p str) -> Option<&'p str> {
        if self.contains(path) {
            return path.split('/').next();
        }

        let mut slashes = path.match_indices('/').take(COPY_DEPTH_MAX);
        slashes.find(|(at, _)| self.contains(&path[at + 1..])).map(|(at, _)| &path[..at])
    }

    fn contains(&self, name: &str) -> bool {
        let mut with_folders = Path::new(name).ancestors().filter_map(Path::to_str);
        let starts = (0..=name.len()).filter_map(|end| name.get(..end));
        let mut patterns = starts.filter_map(|start| self.patterns.get(start)).flatten();

        with_folders.any(|part| self.exact.contains(part))
            || patterns.any(|pattern| matches_path(pattern, name))
    }
}
