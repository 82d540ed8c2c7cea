//! `--resume`: compares a submission's commands with the job's existing tasks, and keeps only the
//! commands that still have to run.

use super::TasksToSubmit;
use anyhow::{Context, ensure};
use lote_api::submission::{NextRun, ResumeTarget, Submission, SubmissionTasks};
use lote_api::task_table::{TaskRow, TaskStatus};
use lote_client::jobs::latest_runs;
use lote_client::{Client, encode_segment, error_code};
use lote_types::parse::array_ranges::NumberRange;
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_plain};
use lote_types::parse::shell;
use lote_types::spec::process::SCRIPT_FILE;
use std::collections::{BTreeMap, VecDeque};

/// An additional run of an existing job.
#[derive(Debug)]
pub(super) struct ResumedJob {
    run: NextRun,
    resume: ResumeTarget,
}

impl ResumedJob {
    /// Removes the tasks that need not run from `task_set`. `None`: the job is new.
    pub(super) async fn find(
        client: &Client,
        job: &str,
        task_set: &mut TasksToSubmit,
    ) -> anyhow::Result<Option<ResumedJob>> {
        // Get the new run's id before listing the tasks, so that a concurrent run that the list
        // misses causes an id conflict.
        let run = match client.get(&format!("/lote/jobs/{}/resume", encode_segment(job))).await {
            Err(error) if error_code(&error) == "JobNotFound" => return Ok(None),
            response => {
                serde_json::from_value(response?).context("reading the cluster's answer")?
            }
        };

        let rows = latest_runs::fetch_task_rows(client, job).await?;
        let total = task_set.tasks.count();
        let mut matcher = TaskMatcher::new(&rows);
        let ids = matcher
            .retain_pending(task_set)
            .with_context(|| format!("resuming the job `{job}`"))?;

        let done = matcher.done;
        let remaining = task_set.tasks.count();
        eprintln!(
            "lote: resuming {job}: {done} done, {} waiting or running, {remaining} to run",
            total - done - remaining
        );

        let unmatched_count = matcher.unmatched.values().filter(|row| must_run(row)).count();
        if unmatched_count > 0 {
            eprintln!(
                "lote: the job still counts {unmatched_count} task(s) that did not succeed and are \
                 not among these commands"
            );
        }

        Ok(Some(ResumedJob { run, resume: ResumeTarget { job: job.to_owned(), ids } }))
    }

    /// The id of each remaining task of a list.
    pub(super) fn task_ids(&self) -> &[u64] {
        &self.resume.ids
    }

    pub(super) fn apply(self, submission: &mut Submission) {
        (submission.id, submission.resumes) = (self.run.id, Some(self.resume));
    }
}

fn must_run(row: &TaskRow) -> bool {
    matches!(row.status, TaskStatus::Failed | TaskStatus::NotRun)
}

fn command_words(row: &TaskRow) -> Vec<String> {
    shell::split(&row.command).unwrap_or_default()
}

/// Matches commands against the job's existing tasks. Pure.
struct TaskMatcher<'a> {
    rows: &'a [TaskRow],
    unmatched: BTreeMap<&'a str, &'a TaskRow>,
    /// The number of commands that have succeeded.
    done: u64,
}

impl<'a> TaskMatcher<'a> {
    fn new(rows: &'a [TaskRow]) -> TaskMatcher<'a> {
        TaskMatcher {
            rows,
            unmatched: rows.iter().map(|row| (row.id.as_str(), row)).collect(),
            done: 0,
        }
    }

    /// Keeps only the tasks that have to run. Returns their ids if the tasks come from a list of
    /// inputs.
    fn retain_pending(&mut self, task_set: &mut TasksToSubmit) -> anyhow::Result<Vec<u64>> {
        let script =
            if task_set.command.is_empty() { vec![SCRIPT_FILE.to_owned()] } else { Vec::new() };
        let command = [&script[..], &task_set.command].concat();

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
                            command.iter().map(|word| fill_plain(word, &id)).collect();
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
            self.done += u64::from(row.status == TaskStatus::Done);
            return Ok(must_run(row));
        }

        ensure!(
            row.input.is_none(),
            "task {id} comes from a list; resume with --each or `:::`, or choose another --id"
        );
        ensure!(
            !row.status.is_open(),
            "task {id} is {} with another command; cancel it, or wait for its end",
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
        let mut settled: BTreeMap<_, Vec<&TaskRow>> = BTreeMap::new();
        let mut failed: BTreeMap<&str, VecDeque<&TaskRow>> = BTreeMap::new();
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

        let mut highest_id =
            self.rows.iter().filter_map(|row| row.id.parse::<u64>().ok()).max().unwrap_or(0);
        let mut ids = Vec::new();
        entries.retain(|entry| {
            let key = (entry.name.clone(), [script, &entry.command].concat());
            if let Some(row) = settled.get_mut(&key).and_then(Vec::pop) {
                self.done += u64::from(row.status == TaskStatus::Done);
                return false;
            }

            // A corrected command replaces the failed task with the same input, so that the job can
            // succeed.
            let replaced = failed.get_mut(entry.name.as_str()).and_then(VecDeque::pop_front);
            let id =
                replaced.and_then(|row| self.unmatched.remove(row.id.as_str())?.id.parse().ok());
            highest_id += u64::from(id.is_none());
            ids.push(id.unwrap_or(highest_id));
            true
        });
        ids
    }
}

/// Adds a number to the ranges. Extends the last range if possible, because a range takes the same
/// space whatever its length.
fn append_number(ranges: &mut Vec<NumberRange>, number: u64) {
    match ranges.last_mut() {
        Some(range)
            if number > range.last && (range.count() == 1 || number - range.last == range.step) =>
        {
            (range.step, range.last) = (number - range.last, number);
        }
        _ => ranges.push(NumberRange { first: number, last: number, step: 1 }),
    }
}
