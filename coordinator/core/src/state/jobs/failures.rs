//! Groups a job's failed tasks by their cause of failure.
//!
//! Right after a failed attempt ends, its host reports the error line that the attempt wrote. The
//! comparison ignores digits, because frames, line numbers and addresses differ for the same cause.
//! A task leaves its group when it restarts or is removed.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::index::IndexedJob;
use crate::state::persistence::keys;
use crate::state::records::{HostRecord, TaskPlace, TaskRecord};
use crate::state::stored_formats::since;
use crate::state::tasks::task_set::TaskBitSet;
use lote_types::format::printable;
use lote_types::model::{
    AccountId, AttemptOutcome, AttemptRef, FailureInfo, JobKey, TaskKey, TaskResult,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum failure groups per job. Beyond that, a failure that matches no existing group stays
/// ungrouped.
const GROUPS_MAX: usize = 200;
/// The offset that each retry of a job adds to its failure group numbers.
const NUMBERS_PER_RUN: u32 = 1_000;
/// Maximum length of a group's error line, in characters.
const LINE_MAX: usize = 200;

/// The failure that all tasks of a group share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureGroup {
    pub exit_code: Option<i32>,
    /// The failure code, for example `FailureExitCode`.
    pub code: String,
    /// The error line of the group's first task, or its failure message if it wrote none.
    pub line: String,
}

impl FailureGroup {
    fn has_same_cause(&self, other: &FailureGroup) -> bool {
        let without_digits =
            |line: &str| line.chars().filter(|c| !c.is_ascii_digit()).collect::<String>();
        (self.exit_code, &self.code) == (other.exit_code, &other.code)
            && without_digits(&self.line) == without_digits(&other.line)
    }
}

/// The tasks of a failure group. `Debug` prints only their count, so only the count enters the
/// state hash.
#[derive(Clone, Default)]
struct FailureGroupTasks(TaskBitSet);

impl fmt::Debug for FailureGroupTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.len().fmt(f)
    }
}

/// One job's failure groups, indexed both ways: from group number to tasks, and from task to group
/// number.
#[derive(Debug, Clone, Default)]
struct JobFailures {
    groups: BTreeMap<u32, (FailureGroup, FailureGroupTasks)>,
    tasks: BTreeMap<TaskKey, u32>,
}

/// The failure groups of all jobs.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct FailureIndex {
    jobs: BTreeMap<JobKey, JobFailures>,
}

impl FailureIndex {
    /// The stored data, for the state hash; `None` if there are no failure groups.
    pub fn digest_input(&self) -> Option<impl std::fmt::Debug> {
        (!self.jobs.is_empty()).then_some(&self.jobs)
    }

    pub fn load_group(&mut self, job: JobKey, number: u32, group: FailureGroup) {
        self.jobs
            .entry(job)
            .or_default()
            .groups
            .insert(number, (group, FailureGroupTasks::default()));
    }

    /// Loads a task's group membership. The groups must be loaded first.
    pub fn load_task(&mut self, task: TaskKey, job: JobKey, number: u32) {
        let job_failures = self.jobs.entry(job).or_default();
        job_failures.tasks.insert(task, number);
        if let Some((_, group_tasks)) = job_failures.groups.get_mut(&number) {
            group_tasks.0.insert(task);
        }
    }
}

fn has_failed(task: &TaskRecord) -> bool {
    task.place == TaskPlace::Completed { result: TaskResult::Failure }
}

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

        let known = self.failures.jobs.get(&task.job);
        if known.is_some_and(|job_failures| job_failures.tasks.contains_key(&task.key)) {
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
        self.add_to_failure_group(context, task.account, task.job, task.key, group);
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

    fn add_to_failure_group(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        job: JobKey,
        task: TaskKey,
        group: FailureGroup,
    ) {
        let job_failures = self.failures.jobs.entry(job).or_default();
        let existing =
            job_failures.groups.iter().find(|(_, (existing, _))| existing.has_same_cause(&group));
        let number = match existing.map(|(number, _)| *number) {
            Some(number) => number,
            None if job_failures.groups.len() >= GROUPS_MAX => return,
            None => {
                let number = job_failures
                    .groups
                    .last_key_value()
                    .map_or(1, |(last, _)| last.saturating_add(1));
                context.put(keys::failure_group(account, job, number), &group);
                job_failures.groups.insert(number, (group, FailureGroupTasks::default()));
                number
            }
        };

        if let Some((_, group_tasks)) = job_failures.groups.get_mut(&number) {
            group_tasks.0.insert(task);
        }
        context.put(keys::task_failure(account, task), &(job, number));
        job_failures.tasks.insert(task, number);
    }

    /// Takes a task out of its failure group when the task restarts or is removed.
    pub(in crate::state) fn remove_from_failure_group(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        job: JobKey,
        task: TaskKey,
    ) {
        let Some(job_failures) = self.failures.jobs.get_mut(&job) else { return };
        let Some(number) = job_failures.tasks.remove(&task) else { return };
        context.delete(keys::task_failure(account, task));

        let Some((_, group_tasks)) = job_failures.groups.get_mut(&number) else { return };
        group_tasks.0.remove(task);
        if group_tasks.0.is_empty() {
            job_failures.groups.remove(&number);
            context.delete(keys::failure_group(account, job, number));
            if job_failures.groups.is_empty() {
                self.failures.jobs.remove(&job);
            }
        }
    }

    /// The failure groups of a job and its retries, each with its number and its task count.
    /// Superseded tasks do not count.
    pub fn failure_groups(&self, job: JobKey) -> impl Iterator<Item = (u32, &FailureGroup, u64)> {
        self.groups_of_runs(job).filter_map(move |(number, run, group, group_tasks)| {
            let superseded = &run.superseded.tasks;
            let count = if run.record.key == job && !self.retries.contains_key(&job)
                || superseded.is_empty()
            {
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
        (0_u32..).zip(self.run_jobs(job)).flat_map(|(run_index, run)| {
            let groups = self
                .failures
                .jobs
                .get(&run.record.key)
                .into_iter()
                .flat_map(|run_failures| &run_failures.groups);
            groups.map(move |(number, (group, group_tasks))| {
                (number.saturating_add(run_index * NUMBERS_PER_RUN), run, group, &group_tasks.0)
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
        let has_retries = self.retries.contains_key(&job);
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
        self.failures.jobs.get(&task.job)?.tasks.get(&task.key).copied()
    }

    /// Checks the failure index and counts against the task records.
    pub(in crate::state) fn check_failures(&self) -> Result<(), String> {
        for (key, job) in &self.jobs {
            let listed = job.failed.len() as u64;
            let counted = job.record.counts.failed;
            if listed != counted {
                return Err(format!("job {key} counts {counted} failed tasks, and lists {listed}"));
            }
        }

        for (job, job_failures) in &self.failures.jobs {
            let mut expected: BTreeMap<u32, TaskBitSet> = BTreeMap::new();
            for (task, number) in &job_failures.tasks {
                expected.entry(*number).or_default().insert(*task);
                let record =
                    self.tasks.get(*task).filter(|record| has_failed(record) && record.job == *job);
                if record.is_none() {
                    return Err(format!("task {task} is among those that failed, and did not"));
                }
            }

            let actual: BTreeMap<u32, TaskBitSet> = job_failures
                .groups
                .iter()
                .map(|(number, (_, expected))| (*number, expected.0.clone()))
                .collect();
            if actual != expected || actual.is_empty() {
                return Err(format!(
                    "failures of job {job} are {actual:?}, by their tasks {expected:?}"
                ));
            }
        }

        Ok(())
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
        w.cluster.check_failures().unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
