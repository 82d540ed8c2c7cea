//! Turns the verdict on a stage into counts, lists of leftover files, and warnings. Pure.

use lote_api::job_files::{StoredResults, count_files};
use lote_api::stored_jobs::pruning::is_prunable;
use lote_api::stored_jobs::state::{Finding, JudgedFile, OldStartNode, Verdict};
use lote_types::model::result_stamp::Digest;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredJob};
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

    /// The warnings about the files that [`StageReport::results`] lists.
    pub fn leftover_warnings(&self) -> Vec<String> {
        let Some(results) = self.results() else { return Vec::new() };
        let job = &self.job.id;
        results.orphaned_message(job).into_iter().chain(results.outdated_message(job)).collect()
    }

    /// All other reasons why the results may differ from those of a fresh run.
    pub fn warnings(&self) -> Vec<String> {
        let job = &self.job.id;
        let Verdict { due, left_out, new_inputs, old_starts, old_start_node, files: _ } =
            self.verdict;
        let mut warnings = Vec::new();

        let due = due.iter().filter(|(task, _)| !self.unfinished.contains(&task.value));
        if let Some(((task, reason), count)) = first_and_count(due) {
            warnings.push(format!(
                "job `{job}` lacks current results for {count} of its tasks, such as `{}` ({}); \
                 submit it again with --resume",
                task.name,
                reason.text()
            ));
        }
        if let Some(node) = old_start_node
            && !old_starts.is_empty()
        {
            warnings.push(format!(
                "job `{job}` may have used an old version of an application for {} of its tasks: \
                 {}, and then resume the job",
                old_starts.len(),
                old_start_advice(node)
            ));
        }
        if let Some((input, count)) = first_and_count(new_inputs.iter()) {
            warnings.push(format!(
                "job `{job}` has no task yet for {count} of its inputs, such as \
                 `{STORAGE_PREFIX}{input}`; submit it again with --resume"
            ));
        }
        if let Some((task, count)) = first_and_count(left_out.iter()) {
            warnings.push(format!(
                "job `{job}` no longer has {count} of its tasks, such as `{}`, although their \
                 inputs exist; select them again. To leave them out for good, delete their results \
                 with `lote storage rm`, run `lote job delete {job}`, and resume the job",
                task.name
            ));
        }

        if let Some((path, files)) = self.find(|judged| judged.finding == Finding::InputGoneLater) {
            warnings.push(format!(
                "job `{job}` made {files} from inputs that have been deleted since, such as \
                 `{path}`; to delete such results, submit the job with --resume --wait --prune"
            ));
        }
        if let Some((path, files)) = self.find(|judged| judged.finding == Finding::Edited) {
            warnings.push(format!(
                "a user or program has changed or renamed {files} of job `{job}`, such as \
                 `{path}`. Lote never replaces or deletes such a file; to make it again, save your \
                 changes, delete it with `lote storage rm`, and resume the job"
            ));
        }
        warnings
    }

    /// A fresh run would skip the same links and folders, so later stages do not repeat this.
    pub fn skipped_warning(&self) -> Option<String> {
        let mut current = self.verdict.files.iter().filter(|file| file.finding == Finding::Current);
        let judged = current.find(|judged| judged.extras.skipped > 0)?;
        Some(format!(
            "--store has skipped links or folders, for example {} in the task for `{}`. It does \
             not follow links to folders, and `*` matches only files; copy what is linked, and end \
             a folder's name with `/`",
            judged.extras.skipped, judged.task?.name
        ))
    }

    pub fn pruning_note(&self) -> Option<String> {
        let (_, files) = self.find(is_prunable)?;
        Some(format!("with --resume --wait --prune, Lote deletes the obsolete results ({files})"))
    }

    /// The path of the first matching file, and the number of such files in words.
    fn find(&self, matches: impl Fn(&JudgedFile<'_>) -> bool) -> Option<(String, String)> {
        let (first, count) = first_and_count(self.verdict.files.iter().filter(|f| matches(f)))?;
        Some((self.path(first), count_files(count)))
    }

    fn path(&self, judged: &JudgedFile<'_>) -> String {
        let folder = self.job.results.as_ref();
        folder.map(|folder| folder.path_of(&judged.file.name)).unwrap_or_default()
    }
}

pub(crate) fn old_start_advice(OldStartNode { pool, node }: &OldStartNode) -> String {
    format!(
        "nodes of pool `{pool}` ran their start task before its applications changed. Reboot them, \
         as in `lote node reboot {pool} {node}`"
    )
}

fn first_and_count<T>(mut items: impl Iterator<Item = T>) -> Option<(T, u64)> {
    let first = items.next()?;
    Some((first, 1 + items.count() as u64))
}
