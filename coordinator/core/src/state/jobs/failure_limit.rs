//! `--max-failures`: terminates a job when too many of its tasks have failed. Only a job of cluster
//! version 13 or later can have such a limit.
//!
//! A task counts when it has failed for good, after its retries. Cancelled and skipped tasks do not
//! count. Each run of a job has a count of its own, which leaves out the tasks that failed in an
//! earlier run. Otherwise a few bad inputs would stop every retry before it reached the rest.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::records::{JobRecord, TaskPlace, TaskRecord};
use lote_types::model::{EndCause, FailureInfo, JobKey, TaskKey, TaskResult};
use lote_types::spec::FailureLimit;

/// Whether the task has failed, and was neither cancelled nor skipped.
fn has_failed_by_itself(task: &TaskRecord) -> bool {
    let Some(failure) = &task.failure else { return false };
    task.place == TaskPlace::Completed { result: TaskResult::Failure }
        && failure.code != FailureInfo::SKIPPED
        && failure.end_cause() != Some(EndCause::Cancelled)
}

impl Cluster {
    /// Counts a task that has just failed towards its job's limit.
    pub(in crate::state) fn count_failure(&mut self, context: &mut ApplyContext, task: TaskKey) {
        self.change_failure_count(context, task, 1);
    }

    /// Takes back the count of a failed task that is about to be reactivated.
    pub(in crate::state) fn uncount_failure(&mut self, context: &mut ApplyContext, task: TaskKey) {
        self.change_failure_count(context, task, -1);
    }

    fn change_failure_count(&mut self, context: &mut ApplyContext, task: TaskKey, change: i32) {
        let Some(task) = self.task(task) else { return };
        let Some(job) = self.job(task.job) else { return };
        let Some(mut limit) = job.spec.failure_limit else { return };
        if !has_failed_by_itself(task) || self.has_failed_in_earlier_run(job, task) {
            return;
        }

        let key = job.key;
        limit.counted = limit.counted.saturating_add_signed(change);
        self.change_job(context, key, |record| record.spec_mut().failure_limit = Some(limit));
    }

    fn has_failed_in_earlier_run(&self, job: &JobRecord, task: &TaskRecord) -> bool {
        let earlier_runs = self.runs(job.first_run()).take_while(|run| run.key != job.key);
        earlier_runs.filter_map(|run| self.task_by_id(run.key, &task.id)).any(has_failed_by_itself)
    }

    /// Terminates a job that has reached its limit and has tasks left. Returns true if it did.
    pub(super) fn settle_failure_limit(&mut self, context: &mut ApplyContext, key: JobKey) -> bool {
        let Some(job) = self.job(key) else { return false };
        if !job.spec.failure_limit.is_some_and(FailureLimit::is_reached) {
            return false;
        }

        let has_tasks_left = job.counts.active + job.counts.running > 0;
        // A terminated job gets no further tasks of its array, and a retry could not run those.
        let has_all_tasks = !self.operations.is_unfinished(CursorKey::Array(key));
        if job.takes_tasks().is_err() || !has_tasks_left || !has_all_tasks {
            return false;
        }

        self.begin_terminate(context, key, FailureLimit::TERMINATE_REASON, false);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::command::{FirstTasks, SteppedRange, TaskArray};
    use crate::state::command::{JobWithTasks, TaskAdd};
    use crate::state::invariants::InvariantChecker;
    use crate::state::testing::*;
    use lote_types::model::{AllTasksAction, JobState};
    use lote_types::spec::{
        DependencyEvent, DependencyTarget, JobDependency, JobSpec, StartConditions,
    };

    fn world() -> World {
        let mut w = World::new();
        w.pool("p", 1, 4);
        w
    }

    fn limited(id: &str, max: u32) -> JobSpec {
        JobSpec {
            failure_limit: Some(FailureLimit::new(max.try_into().unwrap())),
            on_all_tasks_complete: AllTasksAction::TerminateJob,
            ..job_spec(id, "p")
        }
    }

    /// The command that makes a job with the tasks 1 to `count`.
    fn sweep(spec: JobSpec, count: u32, task: TaskAdd) -> Action {
        let array = TaskArray { numbers: SteppedRange { first: 1, step: 1, count }, task };
        let tasks = FirstTasks::Array(Box::new(array));
        Action::JobsMake { jobs: vec![JobWithTasks { spec, after: Vec::new(), tasks }] }
    }

    fn run_to_exit(w: &mut World, job: &str, task: &str, exit_code: i32) {
        let node = w.nodes("p")[0];
        let attempt = w.run(node, w.task_named(job, task).key);
        w.exit(node, attempt, exit_code);
    }

    /// Also checks the invariants, and that a restart comes to the same state.
    fn has_stopped(w: &World, job: &str) -> bool {
        InvariantChecker::now_and_then().check(&w.cluster).unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.job_record(job).terminate_reason.as_deref() == Some(FailureLimit::TERMINATE_REASON)
    }

    #[test]
    fn the_last_allowed_failure_cancels_running_tasks_and_starts_no_others() {
        let mut w = world();
        w.ok(sweep(limited("j", 2), 6, task_add("any")));
        let running = w.task_named("j", "4").key;
        w.run(w.nodes("p")[0], running);

        run_to_exit(&mut w, "j", "1", 1);
        run_to_exit(&mut w, "j", "2", 0);
        assert!(!has_stopped(&w, "j"));

        run_to_exit(&mut w, "j", "3", 1);
        w.obey();
        assert!(has_stopped(&w, "j"));
        assert_eq!(w.job_record("j").state, JobState::Completed);
        assert_eq!(w.job_record("j").counts.active, 2);
        assert_eq!(w.record(running).failure.as_deref(), Some(&FailureInfo::ended_by_user()));
    }

    #[test]
    fn only_the_failure_after_the_last_retry_counts() {
        let mut w = world();
        w.ok(sweep(limited("j", 1), 3, TaskAdd { max_retry_count: Some(1), ..task_add("any") }));

        run_to_exit(&mut w, "j", "1", 1);
        assert!(!has_stopped(&w, "j"));

        run_to_exit(&mut w, "j", "1", 1);
        assert!(has_stopped(&w, "j"));
    }

    #[test]
    fn cancelled_and_skipped_tasks_do_not_count() {
        let mut w = world();
        w.ok(sweep(job_spec("first", "p"), 3, task_add("any")));
        let each = JobDependency::new(DependencyTarget::Id(job_id("first")), DependencyEvent::Each);
        let start = StartConditions { after: vec![each], ..StartConditions::default() }.for_spec();
        w.ok(sweep(JobSpec { start, ..limited("j", 1) }, 3, task_add("any")));

        run_to_exit(&mut w, "first", "1", 1);
        w.terminate_task("j", "2").unwrap();

        assert_eq!(w.job_record("j").counts.failed, 2);
        assert!(!has_stopped(&w, "j"));

        let job = w.job_record("j").key;
        assert_eq!((w.cluster.cancelled_count(job), w.reload().cancelled_count(job)), (1, 1));
        w.reactivate("j", "2").unwrap();
        assert_eq!(w.cluster.cancelled_count(job), 0);
    }

    #[test]
    fn a_job_without_tasks_left_ends_as_usual() {
        let mut w = world();
        w.ok(sweep(limited("j", 1), 1, task_add("any")));

        run_to_exit(&mut w, "j", "1", 1);

        assert_eq!(w.job_record("j").terminate_reason.as_deref(), Some("AllTasksComplete"));
    }

    #[test]
    fn a_reactivated_task_counts_once() {
        let mut w = world();
        w.ok(sweep(limited("j", 2), 4, task_add("any")));

        run_to_exit(&mut w, "j", "1", 1);
        w.reactivate("j", "1").unwrap();
        run_to_exit(&mut w, "j", "1", 1);
        assert!(!has_stopped(&w, "j"));

        run_to_exit(&mut w, "j", "2", 1);
        assert!(has_stopped(&w, "j"));
    }

    #[test]
    fn a_retry_counts_only_tasks_that_had_not_failed_before() {
        let mut w = world();
        w.ok(sweep(limited("j", 1), 4, task_add("any")));
        w.run(w.nodes("p")[0], w.task_named("j", "2").key);
        run_to_exit(&mut w, "j", "1", 1);
        w.obey();

        let retry = JobSpec { retry_of: Some(w.job_record("j").key), ..limited("retry", 1) };
        w.ok(sweep(retry, 4, task_add("any")));
        run_to_exit(&mut w, "retry", "1", 1);
        assert!(!has_stopped(&w, "retry"));

        // The first run only cancelled this task.
        run_to_exit(&mut w, "retry", "2", 1);
        assert!(has_stopped(&w, "retry"));
    }

    #[test]
    fn a_growing_array_gets_all_its_tasks_before_the_job_stops() {
        const TASKS: u32 = 20_000;
        let mut w = world();
        w.ok(sweep(limited("j", 1), TASKS, task_add("any")));
        let job = w.job_record("j").key;

        run_to_exit(&mut w, "j", "1", 1);
        assert!(w.cluster.array_left(job) > 0);
        while w.cluster.array_left(job) > 0 {
            w.ok(Action::Continue { cursor: CursorKey::Array(job) });
        }

        assert!(has_stopped(&w, "j"));
        assert_eq!(w.job_record("j").counts.active, u64::from(TASKS - 1));
    }
}
