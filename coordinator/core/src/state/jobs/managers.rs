//! The manager task of a job (`jobs-and-tasks.md` §9). Job preparation and release tasks are in
//! `runs::chores`.

use crate::state::cluster::Cluster;
use crate::state::command::TaskAdd;
use crate::state::index::{Job, ManagerTaskStatus, TaskIndexEntry};
use crate::state::records::{JobRecord, TaskCounts, TaskPlace, TaskRecord};
use crate::state::reply::{Refusal, RefusalCode};
use crate::state::runs::exits::FinalEnd;
use crate::state::step::Step;
use lote_types::model::{
    AccountId, DisableTasks, JobKey, JobState, TaskId, TaskKey, TaskTies, Timestamp,
};
use lote_types::spec::{JobSpec, ManagerTask};

pub(super) const REASON_MANAGER: &str = "JMComplete";

impl Job {
    /// Records this task as the job's manager if it has the manager's id and was created with the
    /// job. A later task that reuses the id is not the manager.
    pub fn note_manager(&mut self, id: &TaskId, key: TaskKey, created: Timestamp) {
        if created == self.record.created
            && self.record.spec.manager.as_deref().is_some_and(|manager| manager.spec.id == *id)
        {
            self.manager = Some(ManagerTaskStatus::new(key));
        }
    }

    /// Refuses a task id that the job's preparation or release task uses.
    pub fn check_task_id(&self, id: &TaskId) -> Result<(), Refusal> {
        if self.record.spec.preparation.as_deref().is_some_and(|task| task.spec.id == *id) {
            return Err(RefusalCode::TaskIdSameAsJobPreparationTask.into());
        }
        if self.record.spec.release.as_deref().is_some_and(|task| task.spec.id == *id) {
            return Err(RefusalCode::TaskIdSameAsJobReleaseTask.into());
        }
        Ok(())
    }

    /// Whether `task` is the job's manager task and has `kill_job_on_completion` set.
    fn ends_with(&self, task: TaskKey) -> bool {
        self.manager.is_some_and(|manager| manager.task == task)
            && self
                .record
                .spec
                .manager
                .as_deref()
                .is_some_and(|manager| manager.kill_job_on_completion)
    }
}

impl Cluster {
    /// Refuses a manager task that needs packages which do not exist.
    pub(in crate::state) fn check_manager(
        &self,
        account: AccountId,
        job: &JobSpec,
    ) -> Result<(), Refusal> {
        job.manager
            .iter()
            .try_for_each(|manager| self.check_packages(account, &manager.spec.packages))
    }

    /// Adds the manager task to a newly created job.
    pub(in crate::state) fn add_manager(
        &mut self,
        step: &mut Step,
        job: JobKey,
        manager: ManagerTask,
    ) {
        let add = TaskAdd {
            spec: manager.spec,
            slots: manager.slots,
            max_wall_clock: manager.max_wall_clock,
            retention: manager.retention,
            max_retry_count: manager.max_retry_count,
            ties: TaskTies::default(),
        };

        // Ignore the result: the job has no other task yet, and the API layer checked for id
        // clashes. If a schedule's packages were deleted in the meantime, the manager task fails on
        // its node and reports the reason.
        let _ = self.insert_task(step, job, &add);
        self.change_job(step, job, |record| record.empty_grace_until = None);
    }

    /// Called before a task completes: if the task is the manager, its job may end with it. A
    /// manager that was stopped because the job is being disabled does not end the job (spec §3.5).
    pub(in crate::state) fn manager_ends(
        &self,
        step: &mut Step,
        job: JobKey,
        task: TaskKey,
        end: FinalEnd,
    ) {
        let Some(record) = self.jobs.get(&job).filter(|record| record.ends_with(task)) else {
            return;
        };

        // Only the `Terminate` disable option stops the manager task. Otherwise a stopped manager
        // has hit its own time limit.
        let is_stopped = record.record.disable_tasks == Some(DisableTasks::Terminate);
        if end != FinalEnd::Stopped || record.record.state != JobState::Disabling || !is_stopped {
            step.managers.insert(job);
        }
    }

    /// Called before a task is removed. Removing the manager counts as its completion.
    pub(in crate::state) fn manager_removed(&mut self, step: &mut Step, task: &TaskRecord) {
        let Some(job) = self.jobs.get_mut(&task.job) else { return };
        let is_manager = job.manager.is_some_and(|manager| manager.task == task.key);
        if !matches!(task.place, TaskPlace::Completed { .. }) && job.ends_with(task.key) {
            step.managers.insert(task.job);
        }
        if is_manager {
            job.manager = None;
        }
    }

    pub(in crate::state) fn manager_ended(&mut self, step: &mut Step, key: JobKey) {
        let state = self.jobs.get(&key).map(|job| job.record.state);
        if matches!(state, Some(JobState::Active | JobState::Disabling | JobState::Disabled)) {
            self.begin_terminate(step, key, REASON_MANAGER, false);
        }
    }

    /// The number of slots that a task requested. An exclusive manager task actually occupies its
    /// whole node.
    pub fn required_slots(&self, task: &TaskRecord) -> u16 {
        self.jobs.get(&task.job).map_or(task.slots, |job| job.needs(task).slots)
    }

    /// Counts a job's tasks, and their required slots, by task state.
    pub fn task_counts(&self, job: &JobRecord) -> TaskCounts {
        let mut counts = job.counts;
        let manager = self.jobs.get(&job.key).and_then(|job| job.manager);
        if let Some(task) = manager.and_then(|manager| self.tasks.get(manager.task)) {
            let shown = TaskIndexEntry::of(task).shown;
            counts.shift(shown, task.slots, false);
            counts.shift(shown, self.required_slots(task), true);
        }
        counts
    }
}
