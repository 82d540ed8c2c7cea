//! Per-task start conditions, called *gates*: holds on individual tasks, and `each` dependencies,
//! where a task waits for the task with the same id in another job.
//!
//! A blocked task is in the state `Dependent`. In a job with such conditions every new task starts
//! in that state, until [`Cluster::settle_gate`] releases it. When the conditions change, a
//! multi-step operation rechecks all tasks of the job.

use super::start::Obstacle;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::cursors::{CursorRecord, Work};
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::step::Step;
use lote_types::model::{FailureInfo, JobKey, JobState, TaskKey};
use lote_types::spec::{IfNever, JobDependency, StartConditions, Until};

/// Whether the per-task start conditions allow a task to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum Gate<'a> {
    Open,
    Held,
    Awaits(&'a JobDependency),
    Never(&'a JobDependency),
}

impl Cluster {
    pub(in crate::state) fn gate<'a>(
        &self,
        start: &'a StartConditions,
        task: &TaskRecord,
    ) -> Gate<'a> {
        let mut gate = Gate::Open;
        // A task that has already started once no longer depends on its counterpart in the other
        // job.
        for dependency in
            start.unmet().filter(|on| on.until == Until::Each && task.started.is_none())
        {
            let other = dependency.found.unwrap_or_default();
            let is_deleted = self.job(other).is_none_or(|job| job.state == JobState::Deleting);
            let verdict = match self.latest_task(other, &task.id) {
                // The other job's outcome was deleted with it. Count the dependency as met only if
                // this task was already released.
                _ if is_deleted => Some(task.place != TaskPlace::Dependent),
                Some(_) => self.task_verdict(other, &task.id, Until::Succeeded),
                None => self.job_verdict(other, Until::Succeeded),
            };

            match verdict {
                Some(true) => {}
                Some(false) => return Gate::Never(dependency),
                None => gate = Gate::Awaits(dependency),
            }
        }

        // Only per-task holds block the task here. A hold on the whole job disables the job
        // instead.
        if !start.hold.except.is_empty() && start.hold.covers(&task.id) { Gate::Held } else { gate }
    }

    /// Returns the per-task start condition that blocks this task.
    pub(in crate::state) fn explain_gate(&self, task: &TaskRecord) -> Option<Obstacle> {
        let start = self.job(task.job)?.spec.start.as_deref()?;
        Some(match self.gate(start, task) {
            Gate::Open => Obstacle::Changing,
            Gate::Held => Obstacle::Held,
            Gate::Never(dependency) => Obstacle::Never(self.outcome_for(dependency, task)),
            Gate::Awaits(dependency) => {
                let other = self.job(dependency.found?)?;
                let task = self.latest_task(other.key, &task.id).map(|task| task.id.clone());
                Obstacle::Awaits { job: other.id.clone(), task, until: Until::Each }
            }
        })
    }

    /// Describes the outcome of the task with the same id in the awaited job, or of that job if it
    /// has no such task.
    fn outcome_for(&self, dependency: &JobDependency, task: &TaskRecord) -> String {
        let counterpart = dependency.found.and_then(|other| self.latest_task(other, &task.id));
        self.outcome_of(&JobDependency {
            task: counterpart.map(|task| task.id.clone()),
            ..dependency.clone()
        })
    }

    /// Blocks, releases or skips an unstarted task, according to its per-task start conditions.
    pub(in crate::state) fn settle_gate(&mut self, step: &mut Step, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        let Some(job) = self.jobs.get(&task.job).filter(|job| job.record.takes_tasks().is_ok())
        else {
            return;
        };
        let Some(start) = job.record.spec.start.as_deref() else { return };

        match (task.place, self.gate(start, task)) {
            (TaskPlace::Dependent, Gate::Open) if job.dependencies.watched(key).is_none() => {
                self.change_task(step, key, |task| task.place = TaskPlace::Ready);
            }
            (_, Gate::Open) => {}
            (TaskPlace::Ready | TaskPlace::Dependent, Gate::Never(dependency))
                if start.if_never != IfNever::Wait =>
            {
                let failure = FailureInfo::skipped(&self.outcome_for(dependency, task));
                self.skip_task(step, key, failure);
            }
            (TaskPlace::Ready, _) => {
                self.change_task(step, key, |task| task.place = TaskPlace::Dependent)
            }
            (TaskPlace::Assigned { .. }, _) => self.recall_task(step, key),
            _ => {}
        }
    }

    /// Rechecks the per-task start conditions of all tasks of a job, starting again at the first
    /// task.
    pub(in crate::state) fn regate(&mut self, step: &mut Step, job: JobKey) {
        self.advance(
            step,
            CursorRecord { key: CursorKey::Gates(job), position: 0, work: Work::Gates },
        );
    }

    /// Starts a pending recheck of the job's per-task start conditions now, instead of at the end
    /// of the command.
    pub(super) fn regate_now(&mut self, step: &mut Step, job: JobKey) {
        if step.gated_jobs.remove(&job) {
            self.regate(step, job);
        }
    }

    /// Rechecks the start conditions of the job's next batch of tasks. Returns true when all tasks
    /// are done.
    pub(in crate::state) fn gate_slice(
        &mut self,
        step: &mut Step,
        key: JobKey,
        position: &mut u64,
    ) -> bool {
        let Some(job) = self.jobs.get(&key).filter(|job| job.record.takes_tasks().is_ok()) else {
            return true;
        };

        let sets = job.ready.values().chain([&job.ready_gangs, &job.dependent, &job.held]);
        let manager = job.manager.map(|manager| manager.task).filter(|task| task.0 > *position);
        let mut tasks: Vec<TaskKey> = sets
            .flat_map(|set| Self::next_of(set, *position, step.budget))
            .chain(manager)
            .collect();
        tasks.sort_unstable();
        tasks.dedup();

        for task in tasks {
            if !step.spend() {
                return false;
            }
            self.settle_gate(step, task);
            *position = task.0;
        }

        true
    }
}
