//! The manager task of a job (`jobs-and-tasks.md` §9). Job preparation and release tasks are in
//! `attempts::prepare_release`.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::attempts::exit_conditions::FinalEnd;
use crate::state::cluster::Cluster;
use crate::state::command::TaskAdd;
use crate::state::records::{JobRecord, JobTaskCounts, TaskPlace, TaskRecord};
use crate::state::reply::{Refusal, RefusalCode};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{
    AccountId, DisableTasks, JobKey, JobState, TaskDependencyRules, TaskId, TaskKey,
};
use lote_types::spec::{JobSpec, ManagerTask};

pub(super) const REASON_MANAGER: &str = "JMComplete";

impl IndexedJob {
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
    fn ends_with_task(&self, task: TaskKey) -> bool {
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
        context: &mut ApplyContext,
        job: JobKey,
        manager: ManagerTask,
    ) {
        let add = TaskAdd {
            spec: manager.spec,
            slots: manager.slots,
            max_wall_clock: manager.max_wall_clock,
            retention: manager.retention,
            max_retry_count: manager.max_retry_count,
            ties: TaskDependencyRules::default(),
        };

        // Ignore the result: the job has no other task yet, and the API layer checked for id
        // clashes. If a schedule's packages were deleted in the meantime, the manager task fails on
        // its node and reports the reason.
        let _ = self.insert_task(context, job, &add);
        self.change_job(context, job, |record| record.empty_grace_until = None);
    }

    /// Called before a task completes: if the task is the manager, its job may end with it. A
    /// manager that was stopped because the job is being disabled does not end the job (spec §3.5).
    pub(in crate::state) fn on_manager_ending(
        &self,
        context: &mut ApplyContext,
        job: JobKey,
        task: TaskKey,
        end: FinalEnd,
    ) {
        let Some(record) = self.jobs.get(&job).filter(|record| record.ends_with_task(task)) else {
            return;
        };

        // Only the `Terminate` disable option stops the manager task. Otherwise a stopped manager
        // has hit its own time limit.
        let is_stopped = record.record.disable_tasks == Some(DisableTasks::Terminate);
        if end != FinalEnd::Stopped || record.record.state != JobState::Disabling || !is_stopped {
            context.managers.insert(job);
        }
    }

    /// Called before a task is removed. Removing the manager counts as its completion.
    pub(in crate::state) fn on_manager_removed(
        &mut self,
        context: &mut ApplyContext,
        task: &TaskRecord,
    ) {
        let ends_job = self.jobs.get(&task.job).is_some_and(|job| job.ends_with_task(task.key));
        if ends_job && !matches!(task.place, TaskPlace::Completed { .. }) {
            context.managers.insert(task.job);
        }
    }

    pub(in crate::state) fn on_manager_ended(&mut self, context: &mut ApplyContext, key: JobKey) {
        let state = self.jobs.get(&key).map(|job| job.record.state);
        if matches!(state, Some(JobState::Active | JobState::Disabling | JobState::Disabled)) {
            self.begin_terminate(context, key, REASON_MANAGER, false);
        }
    }

    /// The number of slots that a task requested. An exclusive manager task actually occupies its
    /// whole node.
    pub fn required_slots(&self, task: &TaskRecord) -> u16 {
        self.jobs.get(&task.job).map_or(task.slots, |job| job.node_requirements(task).slots)
    }

    /// Counts a job's tasks, and their required slots, by task state.
    pub fn task_counts(&self, job: &JobRecord) -> JobTaskCounts {
        let mut counts = job.counts;
        let manager = self.jobs.get(&job.key).and_then(|job| job.manager);
        if let Some(task) = manager.and_then(|manager| self.tasks.get(manager.task)) {
            let shown_state = self.tasks.index_entry(task).visible_state;
            counts.adjust(shown_state, task.slots, false);
            counts.adjust(shown_state, self.required_slots(task), true);
        }
        counts
    }
}
