//! Groups a job's failed tasks by their cause of failure.
//!
//! Right after a failed attempt ends, its host reports the error line that the attempt wrote. The
//! comparison ignores digits, because frames, line numbers and addresses differ for the same cause.
//! A task leaves its group when it restarts or is removed.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::records::{HostRecord, TaskRecord};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::failures::{FailureGroup, has_failed};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::format::printable;
use lote_types::model::{AttemptOutcome, AttemptRef, FailureInfo, JobKey, TaskKey};

/// The offset that each retry of a job adds to its failure group numbers.
const NUMBERS_PER_RUN: u32 = 1_000;
/// Maximum length of a group's error line, in characters.
const LINE_MAX: usize = 200;

/// The failure's message, with the `--store` pattern as it was typed instead of the task's own. All
/// tasks that one wrong pattern has failed then share a group.
fn with_typed_pattern(failure: &FailureInfo, patterns: &[String]) -> String {
    let filled = match failure.details.iter().find(|(name, _)| name == "FilePattern") {
        Some((_, filled)) if !patterns.contains(filled) => filled,
        _ => return failure.message.clone(),
    };

    let fits = |pattern: &&str| match (pattern.split_once('{'), pattern.rsplit_once('}')) {
        (Some((start, _)), Some((_, end))) => filled.starts_with(start) && filled.ends_with(end),
        _ => false,
    };
    let typed: Vec<&str> = patterns.iter().map(String::as_str).filter(fits).collect();
    if typed.is_empty() {
        return failure.message.clone();
    }
    failure.message.replace(&format!("`{filled}`"), &format!("`{}`", typed.join("` or `")))
}

impl Cluster {
    /// Adds a failed task to its failure group. Ignores an attempt that is not the last one of a
    /// failed task.
    pub(in crate::state) fn record_failure(
        &mut self,
        context: &mut ApplyContext,
        attempt: AttemptRef,
        line: &str,
    ) {
        let attempt = self.attempt_failed_by_subtask(attempt).unwrap_or(attempt);
        let task = self.tasks.get(attempt.task).filter(|task| task.attempt == attempt.attempt);
        let Some(task) = task.filter(|task| has_failed(task)) else { return };

        if self.jobs.failure_group(task).is_some() {
            return;
        }

        let Some(failure) = &task.failure else { return };
        let stored_job = self.job(task.job).and_then(|job| job.spec.stored.as_ref());
        let message = match stored_job {
            Some(job) if self.version() >= since::PATTERN_FAILURES => {
                with_typed_pattern(failure, &job.patterns)
            }
            _ => failure.message.clone(),
        };
        let line = if line.is_empty() { &message } else { line };
        let group = FailureGroup {
            exit_code: task.exit_code,
            code: failure.code.clone(),
            line: printable(line, LINE_MAX),
        };
        self.jobs.add_to_failure_group(context, task.account, task.job, task.key, group);
    }

    /// The attempt of the multi-node task that has failed for the same reason as this subtask.
    fn attempt_failed_by_subtask(&self, attempt: AttemptRef) -> Option<AttemptRef> {
        let subtask = self.subtask(attempt.task)?;
        let is_cause =
            subtask.failure.as_ref()?.code == self.task(subtask.task)?.failure.as_ref()?.code;
        (is_cause && self.version() >= since::SUBTASK_FAILURES)
            .then_some(AttemptRef { task: subtask.task, ..attempt })
    }

    /// Groups a completed task at once if it has failed and its output cannot say why, for example
    /// because its files were not stored.
    pub(in crate::state) fn record_failure_without_line(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        outcome: &AttemptOutcome,
    ) {
        let has_no_line = matches!(
            outcome,
            AttemptOutcome::Exited { exit_code: 0, upload: Some(_) } | AttemptOutcome::Lost { .. }
        );
        if has_no_line
            && self.version() >= since::FAILURES_WITHOUT_LINE
            && let Some(attempt) = self.task(key).map(TaskRecord::attempt_ref)
        {
            self.record_failure(context, attempt, "");
        }
    }

    /// The failure groups of a job and its retries, each with its number and its task count.
    /// Superseded tasks do not count.
    pub fn failure_groups(&self, job: JobKey) -> impl Iterator<Item = (u32, &FailureGroup, u64)> {
        self.groups_of_runs(job).filter_map(move |(number, run, group, group_tasks)| {
            let superseded = &run.superseded.tasks;
            let count =
                if run.record.key == job && !self.jobs.has_retries(job) || superseded.is_empty() {
                    group_tasks.len()
                } else {
                    group_tasks.iter().filter(|task| !superseded.contains(*task)).count()
                };
            (count > 0).then_some((number, group, count as u64))
        })
    }

    /// Lists the failure groups of a job and its retries. To keep numbers unique, the first retry's
    /// groups start at 1001, and so on.
    fn groups_of_runs(
        &self,
        job: JobKey,
    ) -> impl Iterator<Item = (u32, &IndexedJob, &FailureGroup, &TaskBitSet)> {
        (0_u32..).zip(self.jobs.runs(job)).flat_map(|(run_index, run)| {
            self.jobs.failure_groups(run.record.key).map(move |(number, group, group_tasks)| {
                (number.saturating_add(run_index * NUMBERS_PER_RUN), run, group, group_tasks)
            })
        })
    }

    /// The tasks of a failure group in creation order, starting after task `after`.
    pub fn tasks_in_failure_group(
        &self,
        job: JobKey,
        group: u32,
        after: TaskKey,
    ) -> impl Iterator<Item = &TaskRecord> {
        let has_retries = self.jobs.has_retries(job);
        let found = self.groups_of_runs(job).find(|(number, ..)| *number == group);
        let group_tasks = found.map(|(_, run, _, group_tasks)| {
            group_tasks
                .after(after)
                .filter(move |task| !has_retries || !run.superseded.tasks.contains(*task))
        });
        group_tasks.into_iter().flatten().filter_map(|task| self.tasks.get(task))
    }

    /// The name of the machine on which all tasks of a failure group have failed. `None` if that
    /// says nothing, because the group has one task or the pool has no other machine.
    pub fn machine_of_failure_group(&self, job: JobKey, group: u32) -> Option<&str> {
        let tasks = self.tasks_in_failure_group(job, group, TaskKey::default());
        let mut hosts = tasks.map(|task| self.host_of_node(task.last_node?)).peekable();
        let first = hosts.next()??;
        hosts.peek()?;

        let machine = self.machine_key(first.key);
        let is_on_machine = |host: Option<&HostRecord>| {
            host.is_some_and(|host| self.machine_key(host.key) == machine)
        };
        let nodes = &self.pools.get(&self.pool_of(job)?)?.nodes;
        let has_other_machine = nodes.iter().any(|node| !is_on_machine(self.host_of_node(*node)));
        (has_other_machine && hosts.all(is_on_machine)).then_some(&first.name)
    }

    /// The number of a failed task's group among the [`Cluster::failure_groups`] of `job`.
    pub fn failure_group_in(&self, job: JobKey, task: &TaskRecord) -> Option<u32> {
        let (run_index, _) = (0_u32..).zip(self.runs(job)).find(|(_, run)| run.key == task.job)?;
        Some(self.failure_group(task)?.saturating_add(run_index * NUMBERS_PER_RUN))
    }

    /// The number of a failed task's failure group.
    pub fn failure_group(&self, task: &TaskRecord) -> Option<u32> {
        self.jobs.failure_group(task)
    }
}

#[cfg(test)]
mod tests {
    use crate::state::Action;
    use crate::state::testing::{World, job_id, killed, task_id};
    use lote_types::model::ReportedAttemptDetails;

    #[test]
    fn equal_failures_are_one_group_until_they_begin_again() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        let job = w.job("j", "p");
        let node = w.nodes("p")[0];
        let said = ["line 17: no brick.png", "line 4: no brick.png", "", "line 17: no brick.png"];
        let mut told = Vec::new();
        for (number, line) in said.iter().enumerate() {
            let task = w.task("j", &number.to_string());
            let attempt = w.run(node, task);
            match number {
                // A killed task did not fail by itself, so it joins no group.
                3 => w.end(node, attempt, killed()),
                _ => w.exit(node, attempt, 1),
            }
            told.push((attempt, (*line).to_owned()));
        }
        w.tell(told.clone(), ReportedAttemptDetails::of_failure);
        w.tell(told, ReportedAttemptDetails::of_failure);
        let shown = |w: &World| -> Vec<(u32, String, u64)> {
            let groups = w.cluster.failure_groups(job);
            groups.map(|(number, group, count)| (number, group.line.clone(), count)).collect()
        };
        let message = "The task exited with an exit code representing a failure";
        assert_eq!(shown(&w), [(1, said[0].to_owned(), 2), (2, message.to_owned(), 1)]);
        assert_eq!(w.reload().digest(), w.cluster.digest());
        let reactivate = |task: &str| Action::TaskReactivate {
            job: job_id("j"),
            task: task_id(task),
            condition: Default::default(),
        };
        w.ok(reactivate("0"));
        w.ok(Action::TaskDelete {
            job: job_id("j"),
            task: task_id("2"),
            condition: Default::default(),
        });
        assert_eq!(shown(&w), [(1, said[0].to_owned(), 1)]);
        let tasks: Vec<&str> = w
            .cluster
            .tasks_in_failure_group(job, 1, Default::default())
            .map(|task| task.id.as_str())
            .collect();
        assert_eq!(tasks, ["1"]);
        w.cluster.jobs.check_failures(&w.cluster.tasks).unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
