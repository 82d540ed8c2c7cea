//! The failed tasks of each job, grouped by their cause.

use super::Jobs;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::persistence::keys;
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::subjects::tasks::Tasks;
use lote_types::model::{AccountId, JobKey, TaskKey, TaskResult};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum failure groups per job. Beyond that, a failure that matches no existing group stays
/// ungrouped.
const GROUPS_MAX: usize = 200;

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
pub struct FailureIndex {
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

pub fn has_failed(task: &TaskRecord) -> bool {
    task.place == TaskPlace::Completed { result: TaskResult::Failure }
}

impl Jobs {
    /// A job's own failure groups, each with its number and its tasks.
    pub fn failure_groups(
        &self,
        job: JobKey,
    ) -> impl Iterator<Item = (u32, &FailureGroup, &TaskBitSet)> {
        let groups = self.failures.jobs.get(&job).into_iter().flat_map(|failures| &failures.groups);
        groups.map(|(number, (group, tasks))| (*number, group, &tasks.0))
    }

    /// The number of a failed task's failure group.
    pub fn failure_group(&self, task: &TaskRecord) -> Option<u32> {
        self.failures.jobs.get(&task.job)?.tasks.get(&task.key).copied()
    }

    pub fn add_to_failure_group(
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
    pub fn remove_from_failure_group(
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

    /// Checks the failure index and counts against the task records.
    pub fn check_failures(&self, tasks: &Tasks) -> Result<(), String> {
        for (key, job) in &self.by_key {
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
                    tasks.get(*task).filter(|record| has_failed(record) && record.job == *job);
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
