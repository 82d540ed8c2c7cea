//! `--resume`: compares a submission's commands with the job's existing tasks, and keeps only the
//! commands that still have to run.

mod earlier_stages;
mod kept_results;
mod program_record;
#[cfg(test)]
mod tests;

pub use kept_results::warn_about_newer_script;
pub use program_record::ProgramRecord;

use super::expansion::task_set::list_entries;
use super::{LocalJob, TasksToSubmit};
use anyhow::{Context, ensure};
use earlier_stages::EarlierStage;
use lote_api::errors::Code;
use lote_api::job_control::submission::{
    NextRun, ResumeTarget, Submission, SubmissionTasks, append_number,
};
use lote_api::routes;
use lote_api::task_details::task_views::{TaskStatus, TaskView};
use lote_client::jobs::{labels, views};
use lote_client::{Client, has_code};
use lote_files::sent_files::origin_record::renew_dependent_files;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::RemoteChoice;
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_number};
use lote_types::parse::shell;
use lote_types::spec::JobDependency;
use lote_types::spec::process::SCRIPT_FILE;
use lote_types::spec::table_row::RowKey;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An additional run of an existing job.
#[derive(Debug)]
pub struct ResumedJob {
    run: NextRun,
    resume: ResumeTarget,
    dependencies: Vec<JobDependency>,
}

impl ResumedJob {
    /// Removes the tasks that need not run from `task_set`. `None`: the job is new.
    pub async fn find(
        client: &Client,
        id: &str,
        job: &LocalJob,
        task_set: &mut TasksToSubmit,
    ) -> anyhow::Result<Option<ResumedJob>> {
        let Some(run) = fetch_next_run(client, id).await? else { return Ok(None) };

        let rows = views::task_table(client, id).await?;
        let has_table = list_entries(&task_set.tasks).iter().any(|entry| entry.table_row.is_some());
        let stages =
            if has_table { EarlierStage::fetch_all(client, &job.after).await? } else { Vec::new() };

        let total = task_set.tasks.count();
        let mut matcher = TaskMatcher::new(&rows, &stages);
        let ids = matcher
            .retain_pending(task_set)
            .with_context(|| format!("could not resume the job `{id}`"))?;

        let warnings =
            kept_results::check(client, job, &task_set.templates, &run, &matcher.done).await?;

        let done = matcher.done.len() as u64;
        let remaining = task_set.tasks.count();
        note!(
            "resuming {}: {done} done, {} waiting or running, {remaining} to run",
            labels::label(id),
            total - done - remaining
        );

        for note in matcher.notes(has_table) {
            note!("{}", one_line(&note));
        }

        for warning in warnings {
            note!("warning: {}", one_line(&warning));
        }

        let entries = list_entries(&task_set.tasks);
        let dependencies =
            stages.iter().flat_map(|stage| stage.dependencies(entries, &ids)).collect();
        let resume = ResumeTarget { job: id.to_owned(), ids };
        Ok(Some(ResumedJob { run, resume, dependencies }))
    }

    /// What the run has to wait for besides the jobs of `--after`.
    pub(super) fn dependencies(&self) -> &[JobDependency] {
        &self.dependencies
    }

    /// The remotes that the run keeps unless `--remote` names others.
    pub fn remotes(&self) -> Option<&RemoteChoice> {
        self.run.remotes.as_ref()
    }

    /// The id of each remaining task of a list.
    pub(super) fn task_ids(&self) -> &[u64] {
        &self.resume.ids
    }

    /// Makes the submission a run of this job, and sends the changed files of its skipped
    /// dependents.
    pub async fn apply(self, client: &Client, submission: &mut Submission) -> anyhow::Result<()> {
        if !submission.dry_run {
            submission.dependent_files =
                renew_dependent_files(client, &self.run.dependent_containers).await?;
        }
        submission.id = self.run.id;
        submission.resumes = Some(self.resume);
        Ok(())
    }
}

/// Names the run that would resume the job; `None` if the job does not exist. Call this before
/// listing the job's tasks, so that a concurrent run that the list misses causes an id conflict.
pub async fn fetch_next_run(client: &Client, job: &str) -> anyhow::Result<Option<NextRun>> {
    match client.ask(routes::NEXT_RUN.at([job])).await {
        Err(error) if has_code(&error, Code::JobNotFound) => Ok(None),
        response => response.map(Some),
    }
}

fn must_run(row: &TaskView) -> bool {
    matches!(row.status, TaskStatus::Failed | TaskStatus::NotRun)
}

fn command_words(row: &TaskView) -> Vec<String> {
    shell::split(&row.command).unwrap_or_default()
}

/// Matches commands against the job's existing tasks. Pure.
struct TaskMatcher<'a> {
    rows: &'a [TaskView],
    stages: &'a [EarlierStage],
    unmatched: BTreeMap<&'a str, &'a TaskView>,
    /// The tasks that were made from each row of a table, in any of its versions.
    by_row_key: BTreeMap<&'a RowKey, Vec<&'a TaskView>>,
    /// The successful tasks that the submission keeps.
    done: Vec<&'a TaskView>,
    /// Each failed task that a changed row replaces, with the new row.
    replaced: Vec<(&'a TaskView, String)>,
    /// The tasks that stay although their rows have changed, because they have not failed.
    kept: Vec<&'a TaskView>,
}

impl<'a> TaskMatcher<'a> {
    fn new(rows: &'a [TaskView], stages: &'a [EarlierStage]) -> TaskMatcher<'a> {
        let mut by_row_key: BTreeMap<&RowKey, Vec<&TaskView>> = BTreeMap::new();
        for row in rows {
            if let Some(key) = &row.row_key {
                by_row_key.entry(key).or_default().push(row);
            }
        }

        TaskMatcher {
            rows,
            stages,
            unmatched: rows.iter().map(|row| (row.id.as_str(), row)).collect(),
            by_row_key,
            done: Vec::new(),
            replaced: Vec::new(),
            kept: Vec::new(),
        }
    }

    /// Tells the user about changed rows, and about failed tasks that nothing replaces.
    fn notes(&self, has_table: bool) -> Vec<String> {
        let mut notes = Vec::new();
        for (task, new_row) in &self.replaced {
            let old_row = task.input_or_id();
            notes.push(format!("task {}: the row `{new_row}` replaces `{old_row}`", task.id));
        }

        if let Some(first) = self.kept.first() {
            let rows_run = if self.kept.len() == 1 {
                "row will run as a new task"
            } else {
                "rows will run as new tasks"
            };
            notes.push(format!(
                "{} changed {rows_run}, because a changed row replaces only a failed task, and \
                 task {} (`{}`) is {}",
                self.kept.len(),
                first.id,
                first.input_or_id(),
                first.status.word()
            ));
        }

        let unmatched_count = self.unmatched.values().filter(|row| must_run(row)).count();
        if unmatched_count > 0 {
            let noun = if unmatched_count == 1 { "task" } else { "tasks" };
            notes.push(format!(
                "the job is being resumed, but {unmatched_count} unsuccessful {noun} will not run \
                 again, because this submission has no matching command; use `lote retry` to rerun \
                 failed tasks"
            ));
        }
        if unmatched_count > 0 && has_table {
            let mut rule =
                "a changed row replaces a failed row only if the table has the same path, and the \
                 row's first cell is unchanged and unique in both versions of the table"
                    .to_owned();
            if self.by_row_key.is_empty() {
                rule += "; jobs that were submitted before cluster version 13 do not record this \
                         information";
            }
            notes.push(rule);
        }
        notes
    }

    /// Keeps only the tasks that have to run. Returns their ids if the tasks come from a list of
    /// inputs.
    fn retain_pending(&mut self, task_set: &mut TasksToSubmit) -> anyhow::Result<Vec<u64>> {
        let script = if task_set.templates.command.is_empty() {
            vec![SCRIPT_FILE.to_owned()]
        } else {
            Vec::new()
        };
        let command = [&script[..], &task_set.templates.command].concat();

        match &mut task_set.tasks {
            SubmissionTasks::List { entries, .. } => {
                return Ok(self.retain_pending_entries(entries, &script));
            }
            SubmissionTasks::One if self.must_run_as("1", &command)? => {}
            SubmissionTasks::One => {
                task_set.tasks = SubmissionTasks::List { first: 1, entries: Vec::new() }
            }
            SubmissionTasks::Numbers { ranges, width } => {
                for range in std::mem::take(ranges) {
                    for number in range.numbers() {
                        let id = format!("{number:0width$}", width = *width);
                        let command: Vec<String> =
                            command.iter().map(|word| fill_number(word, &id)).collect();
                        if self.must_run_as(&id, &command)? {
                            append_number(ranges, number);
                        }
                    }
                }
            }
        }
        Ok(Vec::new())
    }

    /// Whether a command with a fixed task id has to run.
    fn must_run_as(&mut self, id: &str, command: &[String]) -> anyhow::Result<bool> {
        let Some(row) = self.unmatched.remove(id) else { return Ok(true) };
        if command_words(row) == command {
            self.done.extend((row.status == TaskStatus::Done).then_some(row));
            return Ok(must_run(row));
        }

        ensure!(
            row.input.is_none(),
            "task {id} was created from a list of inputs; resume with --each or `:::`, or choose \
             another --id"
        );
        ensure!(
            !row.status.is_open(),
            "task {id} is {} with another command; cancel the task, or wait for it to finish",
            row.status.word()
        );
        Ok(true)
    }

    /// Keeps the entries that have to run; a duplicate entry needs its own task. `script` has the
    /// words that precede each entry's command.
    fn retain_pending_entries(
        &mut self,
        entries: &mut Vec<SweepEntry>,
        script: &[String],
    ) -> Vec<u64> {
        let mut settled: BTreeMap<_, Vec<&TaskView>> = BTreeMap::new();
        let mut failed: BTreeMap<&str, VecDeque<&TaskView>> = BTreeMap::new();
        for row in self.rows {
            if must_run(row) {
                failed.entry(row.input_or_id()).or_default().push_back(row)
            } else {
                settled
                    .entry((row.input_or_id().to_owned(), command_words(row)))
                    .or_default()
                    .push(row)
            }
        }

        let mut used_ids: BTreeSet<u64> =
            self.rows.iter().filter_map(|row| row.id.parse().ok()).collect();
        let mut ids = Vec::new();
        entries.retain(|entry| {
            let key = (entry.name.clone(), [script, &entry.command].concat());
            if let Some(row) = settled.get_mut(&key).and_then(Vec::pop) {
                self.done.extend((row.status == TaskStatus::Done).then_some(row));
                return false;
            }

            // A corrected command replaces the failed task with the same input, so that the job can
            // succeed.
            let same_input = failed.get_mut(entry.name.as_str()).and_then(VecDeque::pop_front);
            let replaced = same_input
                .and_then(|row| self.unmatched.remove(row.id.as_str()))
                .or_else(|| self.replace_earlier_row(entry));

            let id = replaced.and_then(|row| row.id.parse().ok());
            let id = id.unwrap_or_else(|| self.new_id(entry, &used_ids));
            used_ids.insert(id);
            ids.push(id);
            true
        });
        ids
    }

    /// Returns the failed task of an earlier version of the entry's row, if there is exactly one.
    fn replace_earlier_row(&mut self, entry: &SweepEntry) -> Option<&'a TaskView> {
        let key = entry.table_row.as_ref()?.key()?;
        let tasks = self.by_row_key.get(&key)?;
        let failed: Vec<&TaskView> = tasks.iter().copied().filter(|task| must_run(task)).collect();

        match failed[..] {
            [task] => {
                self.unmatched.remove(task.id.as_str())?;
                self.replaced.push((task, entry.name.clone()));
                Some(task)
            }
            [] => {
                let latest = tasks.last().copied();
                self.kept.extend(latest.filter(|task| task.input_or_id() != entry.name));
                None
            }
            _ => None,
        }
    }

    /// The id of the entry's row in an earlier stage if that id is free, or else the next id.
    fn new_id(&self, entry: &SweepEntry, used_ids: &BTreeSet<u64>) -> u64 {
        let earlier_id = self.stages.iter().find_map(|stage| stage.id_of(entry));
        let next_id = used_ids.last().map_or(1, |highest| highest + 1);
        earlier_id.filter(|id| !used_ids.contains(id)).unwrap_or(next_id)
    }
}
