//! Finds the project's files that a pattern of `--store` matches. Only what a task writes is
//! stored, so a program such as `make`, which skips existing files, would leave them out. Pure.

use crate::snapshot::abbreviated_list;
use crate::snapshot::ignore_rules::IGNORE_FILE;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_shared::file_pattern::matches_path;
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::fill_plain;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// These patterns match the code of every project.
const GENERAL_PATTERNS: [&str; 5] = ["", ".", "*", "**", "**/*"];
/// Limits the work if each task has its own pattern, and all of them begin with the same text.
const SIMILAR_PATTERNS_MAX: usize = 100;

pub fn find<'p>(files: &BTreeSet<&'p str>, patterns: &BTreeSet<String>) -> BTreeSet<&'p str> {
    let mut matched = BTreeSet::new();
    let mut counts_by_start: BTreeMap<&str, usize> = BTreeMap::new();
    for pattern in patterns.iter().map(|pattern| pattern.trim_start_matches("./")) {
        let start = pattern.split(['*', '?', '[']).next().unwrap_or_default();
        let count = counts_by_start.entry(start).or_default();
        *count += 1;
        if *count > SIMILAR_PATTERNS_MAX
            || GENERAL_PATTERNS.contains(&pattern.trim_end_matches('/'))
        {
            continue;
        }

        // A task fails if it does not write a file that is named exactly, so that is left out.
        let later = files.range::<str, _>((Bound::Excluded(start), Bound::Unbounded)).copied();
        let candidates = later.take_while(|file| file.starts_with(start));
        let with_contents = with_folder_contents(pattern);
        matched.extend(candidates.filter(|file| matches_path(&with_contents, file)));
    }
    matched
}

pub fn note(matched: &BTreeSet<&str>) -> Option<String> {
    let names = abbreviated_list(matched.iter().map(|name| (*name).to_owned()));
    (!names.is_empty()).then(|| {
        format!(
            "--store saves these files of the project only if a task writes them: {names}; if they \
             are results of a local run, add them to {IGNORE_FILE}"
        )
    })
}

/// The patterns of all tasks, with their placeholders filled.
pub(super) fn list_patterns(submission: &Submission) -> BTreeSet<String> {
    let common = submission.stored.iter().flat_map(|job| &job.patterns);
    match &submission.tasks {
        SubmissionTasks::One => common.cloned().collect(),
        SubmissionTasks::Numbers { .. } => {
            common.map(|pattern| fill_plain(pattern, "[0-9]*")).collect()
        }
        SubmissionTasks::List { entries, .. } => {
            let own = entries.iter().flat_map(|entry| &entry.files).flat_map(|own| &own.patterns);
            common.chain(own).cloned().collect()
        }
    }
}

/// Extends a pattern that may name a folder to all files below it.
fn with_folder_contents(pattern: &str) -> String {
    if pattern.ends_with('/') || literal_path(pattern).is_some() {
        format!("{}/**/*", pattern.trim_end_matches('/'))
    } else {
        pattern.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_folders_match_but_exact_names_do_not() {
        let files = ["a.o", "build.rs", "build/.gitkeep", "build/deep/a", "src/build/b"].into();
        for (pattern, expected) in [
            ("build", "build/deep/a"),
            ("./build/", "build/deep/a"),
            ("build/**", "build/deep/a"),
            ("build/*.o", ""),
            ("b*/", "build/deep/a"),
            ("*.o", "a.o"),
            ("a.o", ""),
            ("*", ""),
            ("./", ""),
        ] {
            let matched = find(&files, &[pattern.to_owned()].into());
            assert_eq!(Vec::from_iter(matched).join(" "), expected, "{pattern}");
        }
    }
}
