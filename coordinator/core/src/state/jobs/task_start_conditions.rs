//! Per-task start conditions, called *gates*: holds on individual tasks, and `each` dependencies,
//! where a task waits for the task with the same id in another job.
//!
//! A blocked task is in the state `Dependent`. In a job with such conditions every new task starts
//! in that state, until [`Cluster::settle_gate`] releases it. When the conditions change, a
//! multi-step operation rechecks all tasks of the job.

use super::start_conditions::StartObstacle;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use lote_types::model::{FailureInfo, JobKey, JobState, TaskKey};
use lote_types::spec::{DependencyEvent, IfNever, JobDependency, StartConditions};

/// Whether the per-task start conditions allow a task to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum TaskGate<'a> {
    Open,
    Held,
    Awaits(&'a JobDependency),
    Never(&'a JobDependency),
}

impl Cluster {
    pub(in crate::state) fn task_gate<'a>(
        &self,
        start: &'a StartConditions,
        task: &TaskRecord,
    ) -> TaskGate<'a> {
        let mut gate = TaskGate::Open;
        for dependency in start.unmet().filter(|on| on.until == DependencyEvent::Each) {
            let awaited_job = dependency.found.unwrap_or_default();
            let counterpart = self.latest_task(awaited_job, &task.id);
            // A task that has already started once no longer depends on its counterpart, unless it
            // would start again on files that a power cut has taken.
            if task.started.is_some() && !counterpart.is_some_and(TaskRecord::is_hit_by_power_cut) {
                continue;
            }

            let is_deleted =
                self.job(awaited_job).is_none_or(|job| job.state == JobState::Deleting);
            let verdict = match counterpart {
                // The other job's outcome was deleted with it. Count the dependency as met only if
                // this task was already released.
                _ if is_deleted => Some(task.place != TaskPlace::Dependent),
                Some(_) => self.task_verdict(awaited_job, &task.id, DependencyEvent::Succeeded),
                None => self.job_verdict(awaited_job, DependencyEvent::Succeeded),
            };

            match verdict {
                Some(true) => {}
                Some(false) => return TaskGate::Never(dependency),
                None => gate = TaskGate::Awaits(dependency),
            }
        }

        // Only per-task holds block the task here. A hold on the whole job disables the job
        // instead.
        if !start.hold.except.is_empty() && start.hold.covers(&task.id) {
            TaskGate::Held
        } else {
            gate
        }
    }

    /// Returns the per-task start condition that blocks this task.
    pub(in crate::state) fn explain_gate(&self, task: &TaskRecord) -> Option<StartObstacle> {
        let start = self.job(task.job)?.spec.start.as_deref()?;
        Some(match self.task_gate(start, task) {
            TaskGate::Open => StartObstacle::Changing,
            TaskGate::Held => StartObstacle::Held,
            TaskGate::Never(dependency) => {
                StartObstacle::Never(self.describe_counterpart_outcome(dependency, task))
            }
            TaskGate::Awaits(dependency) => {
                let awaited_job = self.job(dependency.found?)?;
                let task = self.latest_task(awaited_job.key, &task.id).map(|task| task.id.clone());
                StartObstacle::Awaits {
                    job: awaited_job.id.clone(),
                    task,
                    until: DependencyEvent::Each,
                }
            }
        })
    }

    /// Describes the outcome of the task with the same id in the awaited job, or of that job if it
    /// has no such task.
    fn describe_counterpart_outcome(
        &self,
        dependency: &JobDependency,
        task: &TaskRecord,
    ) -> String {
        let counterpart = dependency.found.and_then(|other| self.latest_task(other, &task.id));
        self.describe_outcome(&JobDependency {
            task: counterpart.map(|task| task.id.clone()),
            ..dependency.clone()
        })
    }

    /// Blocks, releases or skips an unstarted task, according to its per-task start conditions.
    pub(in crate::state) fn settle_gate(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        let Some(job) = self.jobs.get(&task.job).filter(|job| job.record.takes_tasks().is_ok())
        else {
            return;
        };
        let Some(start) = job.record.spec.start.as_deref() else { return };

        match (task.place, self.task_gate(start, task)) {
            (TaskPlace::Dependent, TaskGate::Open) if job.dependencies.watched(key).is_none() => {
                self.change_task(context, key, |task| task.place = TaskPlace::Ready);
            }
            (_, TaskGate::Open) => {}
            (TaskPlace::Ready | TaskPlace::Dependent, TaskGate::Never(dependency))
                if start.if_never != IfNever::Wait =>
            {
                let failure =
                    FailureInfo::skipped(&self.describe_counterpart_outcome(dependency, task));
                self.skip_task(context, key, failure);
            }
            (TaskPlace::Ready, _) => {
                self.change_task(context, key, |task| task.place = TaskPlace::Dependent)
            }
            (TaskPlace::Assigned { .. }, _) => self.recall_task(context, key),
            _ => {}
        }
    }

    /// Rechecks the per-task start conditions of all tasks of a job, starting again at the first
    /// task.
    pub(in crate::state) fn recheck_gates(&mut self, context: &mut ApplyContext, job: JobKey) {
        self.advance_cursor(
            context,
            CursorRecord { key: CursorKey::Gates(job), position: 0, work: CursorOperation::Gates },
        );
    }

    /// Starts a pending recheck of the job's per-task start conditions now, instead of at the end
    /// of the command.
    pub(super) fn recheck_gates_now(&mut self, context: &mut ApplyContext, job: JobKey) {
        if context.gated_jobs.remove(&job) {
            self.recheck_gates(context, job);
        }
    }

    /// Rechecks the start conditions of the job's next batch of tasks. Returns true when all tasks
    /// are done.
    pub(in crate::state) fn recheck_gates_slice(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        position: &mut u64,
    ) -> bool {
        let Some(job) = self.jobs.get(&key).filter(|job| job.record.takes_tasks().is_ok()) else {
            return true;
        };

        let sets = job.ready.values().chain([&job.ready_gangs, &job.dependent, &job.held]);
        let manager = job.manager.map(|manager| manager.task).filter(|task| task.0 > *position);
        let mut tasks: Vec<TaskKey> = sets
            .flat_map(|set| Self::next_tasks(set, *position, context.budget))
            .chain(manager)
            .collect();
        tasks.sort_unstable();
        tasks.dedup();

        for task in tasks {
            if !context.spend() {
                return false;
            }
            self.settle_gate(context, task);
            *position = task.0;
        }

        true
    }
}
