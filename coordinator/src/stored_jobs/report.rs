//! Turns the verdict on a stage into counts, lists of leftover files, and problems. Pure.

use super::problem::{Cause, Leftovers, StageProblem, UserFile};
use lote_api::file_storage::job_files::{StoredResults, count_files};
use lote_api::stored_jobs::problems::SkippedInputs;
use lote_api::stored_jobs::pruning::is_prunable;
use lote_api::stored_jobs::state::{Finding, JudgedFile, OldStartNode, ResultState, Verdict};
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::stored_job::StoredJob;
use std::collections::BTreeSet;

pub(crate) struct StageReport<'a> {
    pub job: &'a StoredJob,
    pub verdict: &'a Verdict<'a>,
    /// The values of the tasks that are known to have failed, or to be still ahead. Their files are
    /// from earlier runs, which needs no warning.
    pub unfinished: &'a BTreeSet<Digest>,
}

impl StageReport<'_> {
    /// Accounts for the job's own files. Returns `None` for a job without `--store`.
    pub fn results(&self) -> Option<StoredResults> {
        let folder = self.job.results.as_ref()?;
        let mut results = StoredResults {
            folder: folder.to_string(),
            patterns: self.job.patterns.clone(),
            tasks: self.job.values,
            ..StoredResults::default()
        };

        let mut last_counted = None;
        for judged in &self.verdict.files {
            let value = judged.file.stamp.task.value;
            let has_finished = judged.is_selected() && !self.unfinished.contains(&value);
            if has_finished && judged.is_of_latest_run() {
                let is_first = last_counted.replace(value) != Some(value);
                results.tasks_with_results += u64::from(is_first && judged.latest_run.is_complete);
                results.files += 1;
                results.bytes += judged.file.bytes;
                continue;
            }

            results.older_files += 1;
            match judged.finding {
                Finding::Edited => {}
                Finding::LeftOut => _ = results.left_out.insert(self.path(judged)),
                _ if has_finished => results.outdated.push(self.path(judged)),
                _ if !judged.is_selected() => results.orphaned.push(self.path(judged)),
                _ => {}
            }
        }

        results.orphaned.extend(results.left_out.iter().cloned());
        results.outdated.sort();
        results.orphaned.sort();
        Some(results)
    }

    /// The problems with the files that [`StageReport::results`] lists.
    pub fn leftover_problems(&self) -> Vec<StageProblem> {
        let Some(results) = self.results() else { return Vec::new() };
        let mut causes = Vec::new();
        let orphaned = results.orphaned.iter().filter(|path| !results.left_out.contains(*path));
        causes.extend(self.leftovers(&results, orphaned.cloned().collect()).map(Cause::Orphaned));
        causes.extend(self.leftovers(&results, results.outdated.clone()).map(Cause::Outdated));
        causes.into_iter().map(|cause| StageProblem::new(&self.job.id, cause)).collect()
    }

    /// Returns `None` if there are no `paths`.
    fn leftovers(&self, results: &StoredResults, paths: Vec<String>) -> Option<Box<Leftovers>> {
        let first = paths.first()?;
        let judged = self.verdict.files.iter().find(|judged| self.path(judged) == *first);
        let state = judged.map_or(ResultState::Unknown, |judged| judged.finding.state());
        Some(Box::new(Leftovers { results: results.clone(), paths, state }))
    }

    /// All other reasons why the results may differ from those of a fresh run.
    pub fn problems(&self) -> Vec<StageProblem> {
        let Verdict { due, left_out, new_inputs, old_starts, old_start_node, .. } = self.verdict;
        let mut causes = Vec::new();

        let due = due.iter().filter(|(task, _)| !self.unfinished.contains(&task.value));
        if let Some(((task, reason), count)) = first_and_count(due) {
            causes.push(Cause::Due { count, task: task.name.clone(), reason: *reason });
        }
        if let Some(node) = old_start_node
            && !old_starts.is_empty()
        {
            let node = OldStartNode { pool: node.pool.clone(), node: node.node.clone() };
            causes.push(Cause::OldStart { count: old_starts.len() as u64, node });
        }
        if let Some((input, count)) = first_and_count(new_inputs.iter()) {
            causes.push(Cause::NewInputs { count, input: (*input).to_owned() });
        }
        if let Some((task, count)) = first_and_count(left_out.iter()) {
            let paths = self.paths_with(Finding::LeftOut);
            causes.push(Cause::LeftOut { count, task: task.name.clone(), paths });
        }

        if let Some((path, count)) = self.find(|judged| judged.finding == Finding::InputGoneLater) {
            causes.push(Cause::InputsGone { count, path });
        }
        let edited = self.verdict.files.iter().filter(|judged| judged.finding == Finding::Edited);
        let files: Vec<UserFile> = edited
            .map(|judged| UserFile { path: self.path(judged), serial: judged.file.serial })
            .collect();
        if !files.is_empty() {
            causes.push(Cause::Edited { files });
        }
        causes.into_iter().map(|cause| StageProblem::new(&self.job.id, cause)).collect()
    }

    pub fn skipped_inputs(&self) -> Option<SkippedInputs> {
        let tasks = &self.verdict.skipped;
        let named = tasks.iter().take(SkippedInputs::NAMED_MAX);
        (!tasks.is_empty()).then(|| SkippedInputs {
            job: self.job.id.clone(),
            count: tasks.len() as u64,
            inputs: named.map(|task| task.name.clone()).collect(),
        })
    }

    /// A fresh run would skip the same files, so later stages do not repeat this.
    pub fn skipped_warning(&self) -> Option<String> {
        let mut current = self.verdict.files.iter().filter(|file| file.finding == Finding::Current);
        let judged = current.find(|judged| judged.extras.skipped > 0)?;
        Some(format!(
            "--store has skipped folders, {} of them in the task for `{}`. `*` matches only files; \
             write a folder as `FOLDER/`. An empty folder is stored only if you put a file into it",
            judged.extras.skipped, judged.task?.name
        ))
    }

    pub fn pruning_note(&self) -> Option<String> {
        let (_, count) = self.find(is_prunable)?;
        let files = count_files(count);
        Some(format!("with --resume --wait --prune, Lote deletes the obsolete results ({files})"))
    }

    /// The path of the first matching file, and the number of such files.
    fn find(&self, matches: impl Fn(&JudgedFile<'_>) -> bool) -> Option<(String, u64)> {
        let (first, count) = first_and_count(self.verdict.files.iter().filter(|f| matches(f)))?;
        Some((self.path(first), count))
    }

    fn paths_with(&self, finding: Finding) -> Vec<String> {
        let files = self.verdict.files.iter().filter(|judged| judged.finding == finding);
        files.map(|judged| self.path(judged)).collect()
    }

    fn path(&self, judged: &JudgedFile<'_>) -> String {
        let folder = self.job.results.as_ref();
        folder.map(|folder| folder.path_of(&judged.file.name)).unwrap_or_default()
    }
}

pub(super) fn first_and_count<T>(mut items: impl Iterator<Item = T>) -> Option<(T, u64)> {
    let first = items.next()?;
    Some((first, 1 + items.count() as u64))
}
