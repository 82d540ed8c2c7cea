//! Refuses a stored job whose mistakes can be seen without looking at the storage.

use crate::job_control::submission::{Submission, SubmissionTasks};
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::{SweepEntry, placeholders};
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, StoredFolder, StoredJob, is_folder};
use std::collections::BTreeMap;

pub const RUNS_IN_SCRATCH_FOLDERS: &str = "a job with `lote:` paths runs in scratch folders, so it \
     cannot have --here or --cwd; send your folder with `--with .`, or single files with --file";

/// Checks a whole submission. The error is a message for the user.
pub fn check(submission: &Submission) -> Result<(), String> {
    let Some(stored) = &submission.stored else { return Ok(()) };
    if submission.process.folder.is_some() || submission.snapshot.is_some() {
        return Err(RUNS_IN_SCRATCH_FOLDERS.to_owned());
    }

    if stored.project.is_some() {
        check_project(submission)?;
    }
    for input in &stored.inputs {
        check_input(input)?;
    }
    for pattern in &stored.patterns {
        check_pattern(pattern)?;
    }
    if let Some(results) = &stored.results {
        check_destination(stored, results)?;
    }

    match &submission.tasks {
        SubmissionTasks::One => Ok(()),
        SubmissionTasks::Numbers { .. } => check_array(stored, submission.tasks.count()),
        SubmissionTasks::List { entries, .. } => check_entries(stored, entries),
    }
}

fn check_project(submission: &Submission) -> Result<(), String> {
    if submission.image.is_some() {
        return Err("--with cannot be used with --image, because a container has its own files; \
                    send files with --file or --folder"
            .to_owned());
    }
    if submission.process.output.is_some() || submission.has_output_per_entry {
        return Err(
            "a stored job with --with cannot have --stdout or --stderr, because nothing is \
                    copied back; redirect the output with --shell, and keep it with --store"
                .to_owned(),
        );
    }
    Ok(())
}

fn check_input(input: &str) -> Result<(), String> {
    let InputPath { container, name, .. } = InputPath::parse(input);
    if container.is_empty() || container.contains('{') {
        return Err(format!(
            "--input `{input}` must begin with the name of a storage container, as in \
             `{STORAGE_PREFIX}reads/{{}}`"
        ));
    }
    if name.contains('*') {
        return Err(format!(
            "--input `{input}` cannot have wildcards; name one file, or a folder that ends in `/`"
        ));
    }
    Ok(())
}

fn check_pattern(pattern: &str) -> Result<(), String> {
    if pattern.starts_with('/') || pattern.split('/').any(|part| part == "..") {
        return Err(format!(
            "--store `{pattern}` is outside the task's folder; results keep their paths in that \
             folder, so write them there"
        ));
    }
    Ok(())
}

fn check_destination(stored: &StoredJob, results: &StoredFolder) -> Result<(), String> {
    if placeholders(&results.prefix).next().is_some() || results.prefix.contains("../") {
        return Err(format!(
            "--store-in `{results}` cannot have placeholders or `..`; to give each task a folder, \
             let it write its files into one, and store that, as in --store '{{.}}/'"
        ));
    }

    let each = stored.each.iter().map(|each| (each, true));
    for (input, is_selection) in each.chain(stored.inputs.iter().map(|input| (input, false))) {
        let InputPath { container, name, .. } = InputPath::parse(input);
        let variable_part: &[char] = if is_selection { &['*', '?', '['] } else { &['{'] };
        let start = name.split(variable_part).next().unwrap_or_default();

        let is_inside = start.starts_with(&results.prefix);
        let is_around = if start == name && !is_folder(name) {
            is_selection && results.prefix.starts_with(&format!("{name}/"))
        } else {
            results.prefix.starts_with(start)
        };
        if container == results.container && (is_inside || is_around) {
            return Err(format!(
                "the results in `{results}` would be mixed with the input `{}`; choose another \
                 container or folder with --store-in",
                InputPath::as_typed(input)
            ));
        }
    }
    Ok(())
}

fn check_array(stored: &StoredJob, count: u64) -> Result<(), String> {
    let is_shared = |pattern: &&String| !pattern.contains("{}") && literal_path(pattern).is_some();
    match stored.patterns.iter().find(is_shared) {
        Some(pattern) if count > 1 => Err(format!(
            "every task would store its result as `{pattern}`; put `{{}}` into the name, or end \
             the name of a folder with `/`"
        )),
        _ => Ok(()),
    }
}

fn check_entries(stored: &StoredJob, entries: &[SweepEntry]) -> Result<(), String> {
    let mut by_value = BTreeMap::new();
    let mut by_result = BTreeMap::new();

    for (index, entry) in entries.iter().enumerate() {
        let Some(files) = &entry.files else {
            return Err("each entry of a stored job needs its `files`".to_owned());
        };
        if by_value.insert(files.value, index).is_some() {
            return Err(format!(
                "the list has `{}` twice, so two tasks would have the same results; remove one",
                entry.name
            ));
        }
        if files.patterns.len() != stored.patterns.len() {
            return Err("each entry of a stored job needs the job's patterns".to_owned());
        }

        for pattern in &files.patterns {
            check_pattern(pattern)?;
            let Some(path) = literal_path(pattern) else { continue };
            if let Some(other) = by_result.insert(path.clone(), index)
                && other != index
            {
                return Err(format!(
                    "the tasks for `{}` and `{}` would both store `{path}`; give each result a \
                     name of its own, as in --store '{{}}.out', or end the name of a folder with \
                     `/`",
                    entries[other].name, entry.name
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::parse::file_templates::{FileTemplates, RowSource};
    use lote_types::parse::parallel_placeholders::SweepList;

    fn refusal(names: &[&str], pattern: &str) -> String {
        let rows: Vec<Vec<String>> = names.iter().map(|name| vec![(*name).to_owned()]).collect();
        let list = SweepList { command: Vec::new(), entries: rows.clone(), appends_values: true };
        let patterns = vec![pattern.to_owned()];
        let mut entries: Vec<SweepEntry> = list.entries().collect();
        let templates = FileTemplates { inputs: Vec::new(), patterns: patterns.clone() };
        templates.fill(&mut entries, &rows, RowSource::List);

        let submission = Submission {
            tasks: SubmissionTasks::List { first: 1, entries },
            stored: Some(StoredJob { patterns, ..StoredJob::default() }),
            ..Submission::default()
        };
        check(&submission).err().unwrap_or_default()
    }

    #[test]
    fn two_tasks_cannot_have_one_result() {
        let twins = ["a.jpg", "b.jpg", "a.jpeg"];
        assert!(refusal(&twins, "{.}.png").contains("`a.jpg` and `a.jpeg` would both store"));
        assert!(refusal(&["a", "a"], "*.png").contains("has `a` twice"));
        assert!(refusal(&["../a"], "{}.png").contains("outside the task's folder"));
        for pattern in ["{}.png", "*.png", "out/"] {
            assert_eq!(refusal(&twins, pattern), "", "{pattern}");
        }
    }

    #[test]
    fn results_stay_apart_from_inputs() {
        for (input, is_selection, results, overlaps) in [
            ("data", true, "data/out", true),
            ("data/**/*.jpg", true, "data/out", true),
            ("data/in", true, "data/in/out", true),
            ("data/in/", false, "data", true),
            ("data/{1}", false, "data/out", true),
            ("data/out/a.txt", false, "data/out", true),
            ("data/in", true, "data/index", false),
            ("data/in/{1}", false, "data/out", false),
            ("data/ref.fa", false, "data/out", false),
            ("data/", false, "other", false),
        ] {
            let stored = StoredJob {
                each: is_selection.then(|| input.to_owned()),
                inputs: Vec::from_iter((!is_selection).then(|| input.to_owned())),
                ..StoredJob::default()
            };
            let checked = check_destination(&stored, &StoredFolder::parse(results));
            assert_eq!(checked.is_err(), overlaps, "{input} and {results}");
        }
    }
}
