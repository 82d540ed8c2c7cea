//! User operations on tasks: add, update, terminate, reactivate, delete (`jobs-and-tasks.md` §5).
//! `attempts` covers how nodes run tasks.

pub(super) mod arrays;
pub(super) mod directory_cleanup;
mod indexing;
pub(super) mod stuck;
pub(super) mod task_events;
pub(super) mod wait_reason;
pub mod warm_tasks;

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::attempts::exit_conditions::FinalEnd;
use super::cluster::Cluster;
use super::cluster_version::ClusterVersion;
use super::command::{CursorKey, Precondition, TaskAdd};
use super::events::StateEvent;
use super::persistence::keys;
use super::records::{AwaitedEnd, GangRecord, JobRecord, TaskPlace, TaskRecord};
use super::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use super::subjects::jobs::arrays::StoredTaskRows;
use super::subjects::jobs::indexed_job::IndexedJob;
use super::subjects::tasks::TaskRunTimes;
use super::subjects::tasks::index_entry::TaskTimes;
use lote_types::model::{
    ExitOptions, JobId, JobKey, JobState, NodeKey, RestartCause, Span, TaskConstraints,
    TaskDependencyRules, TaskFailureAction, TaskId, TaskKey, TaskResult,
};
use lote_types::protocol::host::{KillReason, TaskDirectory};

/// Maximum tasks that one command may add.
pub(crate) const TASKS_PER_ADD_MAX: usize = 100;
/// The prefix before the node id in an `affinityId`.
const AFFINITY_PREFIX: &str = "TVM:";

/// A task's new constraints. Without `retries`, the task gets its job's number of retries.
pub(super) struct RequestedConstraints {
    pub max_wall_clock: Span,
    pub retention: Span,
    pub retries: Option<i32>,
}

impl Cluster {
    pub(super) fn add_tasks(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        tasks: &[TaskAdd],
    ) -> Reply {
        check_task_count(tasks.len(), self.version())?;
        let key = self.find_job_accepting_tasks(context, job)?;
        self.check_waiting_tasks(context.account, self.owner(key), tasks.len() as u64)?;

        let mut results = Vec::with_capacity(tasks.len());
        for task in tasks {
            let result = self.add_task(context, key, task);
            results.push((task.spec.id.clone(), result));
        }

        if results.iter().any(|(_, result)| result.is_ok()) {
            self.on_tasks_added(context, key);
        }
        Ok(CommandOutcome::TasksAdded(results))
    }

    /// Refuses a task that the job cannot accept.
    pub(super) fn check_task(&self, job: &IndexedJob, task: &TaskAdd) -> Result<(), Refusal> {
        let is_reserved = self.is_reserved_by_array(job.record.key, &task.spec.id);
        if is_reserved || job.tasks.contains(&task.spec.id) {
            return Err(RefusalCode::TaskExists.into());
        }

        job.check_task_id(&task.spec.id)?;
        self.check_packages(job.record.account, &task.spec.packages)?;
        self.check_request(job, &task.spec)?;
        self.check_time_limit(job, task.max_wall_clock)?;
        check_dependencies_and_exits(&job.record, &task.ties)
    }

    pub(super) fn add_task(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        task: &TaskAdd,
    ) -> Result<RecordVersion, Refusal> {
        let job = self.jobs.get(&job_key).ok_or_else(|| Refusal::new(RefusalCode::JobNotFound))?;
        self.check_task(job, task)?;
        self.insert_task(context, job_key, task)
    }

    /// Inserts a task that the caller has already validated.
    pub(super) fn insert_task(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        task: &TaskAdd,
    ) -> Result<RecordVersion, Refusal> {
        let task = &*self.with_slurm_numbers(job_key, task);
        let affinity = self.resolve_affinity(job_key, &task.spec.affinity_id);
        let now = context.now;
        let constraints = self.new_constraints(job_key, task);

        let account = self.job(job_key).ok_or(RefusalCode::JobNotFound)?.account;

        let key = self.counters.issue_task();
        self.jobs.add_task_name(job_key, &task.spec.id, key, now);
        if let Some(settings) = &task.spec.multi_instance {
            self.add_gang(
                context,
                GangRecord { task: key, job: job_key, instances: settings.instances },
            );
        }

        let version = self.next_version(context);
        let place = self.jobs.register_task_ties(context, job_key, key, &task.ties);
        let record = TaskRecord {
            place,
            slots: task.slots.max(1),
            constraints,
            affinity,
            ..TaskRecord::new(key, account, job_key, task.spec.id.clone(), version)
        };

        let entry = self.tasks.add(context, record, &task.spec);
        self.update_task_indexes(key, job_key, None, Some(entry));
        self.update_superseded(context, job_key, &task.spec.id);
        context.jobs.insert(job_key);
        Ok(version)
    }

    /// Resolves an affinity id to a node; `None` if the job's pool currently has no such node.
    pub(super) fn resolve_affinity(&self, job: JobKey, affinity: &str) -> Option<NodeKey> {
        let id = affinity.strip_prefix(AFFINITY_PREFIX).unwrap_or(affinity);
        if id.is_empty() {
            return None;
        }

        let job = &self.jobs.get(&job)?.record;
        let pool = self.pool_by_id(job.account, &job.spec.pool)?;
        self.pools.get(&pool.key)?.by_name.get(id).copied()
    }

    /// Looks up a task for an update. Refuses if its job is being deleted or the precondition
    /// fails.
    fn task_to_change(
        &mut self,
        context: &ApplyContext,
        job: &JobId,
        task: &TaskId,
        condition: &Precondition,
    ) -> Result<&TaskRecord, Refusal> {
        let missing = || Refusal::new(RefusalCode::TaskNotFound);
        let job = self.find_job(context, job)?;
        let state = job.record.state;
        let key = job.tasks.get(task);
        if state == JobState::Deleting {
            return Err(RefusalCode::JobBeingDeleted.into());
        }

        let task = self.tasks.get(key.ok_or_else(missing)?).ok_or_else(missing)?;
        condition.check(task.version)?;
        Ok(task)
    }

    pub(super) fn put_task(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        task: &TaskId,
        condition: &Precondition,
        RequestedConstraints { max_wall_clock, retention, retries }: RequestedConstraints,
    ) -> Reply {
        let task = self.task_to_change(context, job, task, condition)?;
        if matches!(task.place, TaskPlace::Completed { .. }) {
            return Err(RefusalCode::TaskCompleted.into());
        }

        let key = task.key;
        let job = task.job;
        let attempt = task.attempt_ref();
        let old_constraints = task.constraints;
        let node = task.held_by();
        let retry_count = task.retry_count;
        let started = task.started;

        let default_retries =
            self.jobs.get(&job).map_or(0, |job| job.record.spec.constraints.max_task_retry_count);
        let version = self.next_version(context);
        let new_constraints = TaskConstraints {
            max_wall_clock,
            retention,
            max_retry_count: retries.unwrap_or(default_retries),
        };
        self.change_task(context, key, |task| {
            task.version = version;
            task.constraints = new_constraints;
        });

        let limit_ms = |limit: Span| limit.as_limit_ms().unwrap_or(u64::MAX);
        if node.is_none() && limit_ms(max_wall_clock) > limit_ms(old_constraints.max_wall_clock) {
            self.restart_waiting(context, job);
        }

        if let Some(node) = node {
            if new_constraints.max_wall_clock != old_constraints.max_wall_clock {
                // A multi-node task's wall clock started with its coordination command, so subtract
                // the time already used.
                let started = started.filter(|_| self.tasks.is_gang(key));
                let used_ms = started.map_or(0, |started| context.now.since_ms(started));
                let wall_clock_ms =
                    max_wall_clock.as_limit_ms().map(|ms| ms.saturating_sub(used_ms));
                context.event(StateEvent::WallClock { node, attempt, wall_clock_ms });
            }

            if (new_constraints.retention, new_constraints.max_retry_count)
                != (old_constraints.retention, old_constraints.max_retry_count)
            {
                let retention_ms = retention.as_limit_ms();
                let last_try = new_constraints.is_last_try(retry_count);
                context.event(StateEvent::Limits { node, attempt, retention_ms, last_try });
            }
        }

        Ok(CommandOutcome::Record(version))
    }

    pub(super) fn terminate_task(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        task: &TaskId,
        condition: &Precondition,
    ) -> Reply {
        let task = self.task_to_change(context, job, task, condition)?;
        if matches!(task.place, TaskPlace::Completed { .. }) {
            return Err(RefusalCode::TaskCompleted.into());
        }

        let key = task.key;
        let version = self.next_version(context);
        self.change_task(context, key, |task| task.version = version);
        self.end_task(context, key, FinalEnd::Ended);
        Ok(CommandOutcome::Record(version))
    }

    /// Like `terminate_task` for each task. Skips those that have ended or do not exist.
    pub(super) fn terminate_tasks(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        tasks: &[TaskId],
    ) -> Reply {
        context.spend_all(tasks.len())?;
        if self.find_job(context, job)?.record.state == JobState::Deleting {
            return Err(RefusalCode::JobBeingDeleted.into());
        }

        for task in tasks {
            let _ = self.terminate_task(context, job, task, &Precondition::default());
        }
        Ok(CommandOutcome::Done)
    }

    pub(super) fn reactivate_task(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        task: &TaskId,
        condition: &Precondition,
    ) -> Reply {
        self.find_job_accepting_tasks(context, job)?;
        let task = self.task_to_change(context, job, task, condition)?;
        match task.place {
            TaskPlace::Completed { result: TaskResult::Failure } => {}
            TaskPlace::Completed { result: TaskResult::Success } => {
                return Err(RefusalCode::TaskSucceeded.into());
            }
            _ => return Err(RefusalCode::TaskNotCompleted.into()),
        }

        let key = task.key;
        let job = task.job;
        // The task restarts; keep the time that it has taken so far.
        let took_ms = TaskTimes::for_task(task).took_ms;
        self.record_past_time(context, key, took_ms);
        self.record_failed_attempt(context, key);
        self.jobs.remove_from_failure_group(context, context.account, job, key);
        self.uncount_failure(context, key);
        self.tasks.forget_warm_facts(context, context.account, key);

        let version = self.next_version(context);
        let now = context.now;
        // A task that was terminated while waiting for dependencies waits for them again.
        let place = self.jobs.state_from_dependencies(context, job, key);
        self.change_task(context, key, |task| {
            task.version = version;
            task.move_to(place, now);
            task.retry_count = 0;
            task.last_retry = None;
            task.internal_faults = 0;
            task.exit_code = None;
            task.failure = None;
            task.ended = None;
        });

        Ok(CommandOutcome::Record(version))
    }

    /// Reruns a task under the same id. A running task restarts once its process has ended; a
    /// waiting task will run anyway.
    pub(super) fn requeue_task(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        task: &TaskId,
        condition: &Precondition,
    ) -> Reply {
        self.find_job_accepting_tasks(context, job)?;
        let record = self.task_to_change(context, job, task, condition)?;
        let key = record.key;
        let is_completed = matches!(record.place, TaskPlace::Completed { .. });
        if self.tasks.get(key).is_some_and(|task| self.runs_once(task)) {
            let reason = format!(
                "The job `{job}` was submitted with --no-requeue; submit it again, or use `lote \
                 job retry`."
            );
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        if is_completed {
            let outcome = self.reactivate_task(context, job, task, condition)?;
            self.tasks.count_restart(context, key, RestartCause::Requeued);
            let now = context.now;
            self.change_task(context, key, |task| {
                task.requeue_count = task.requeue_count.saturating_add(1);
                task.last_requeue = Some(now);
            });
            return Ok(outcome);
        }

        let version = self.next_version(context);
        self.change_task(context, key, |task| task.version = version);
        self.request_requeue(context, key, AwaitedEnd::Again);
        Ok(CommandOutcome::Record(version))
    }

    pub(super) fn delete_task(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        task: &TaskId,
        condition: &Precondition,
    ) -> Reply {
        let key = self.task_to_change(context, job, task, condition)?.key;
        self.remove_task(context, key);
        Ok(CommandOutcome::Done)
    }

    /// Removes a task; its node kills the task's processes and wipes its directory.
    pub(super) fn remove_task(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some((task, entry)) = self.tasks.remove(key) else { return };
        let held_by = task.held_by();
        self.on_manager_removed(context, &task);
        self.record_task_usage(context, TaskRunTimes::from_task(&task, task.started), &entry, None);
        self.update_task_indexes(key, task.job, Some(entry), None);

        if let Some(node) = held_by {
            context.event(StateEvent::Kill {
                node,
                attempt: task.attempt_ref(),
                reason: KillReason::Fenced,
            });
        }

        self.jobs.remove_task_name(&task);
        if let Some(job) = self.job(task.job)
            && let Some(node) = task.last_node.filter(|node| self.pools.has_node(node))
        {
            let directory = TaskDirectory {
                job_id: job.id.as_str().to_owned(),
                task_id: task.id.as_str().to_owned(),
                task: key,
            };
            context.event(StateEvent::Clean { node, directory });
        }

        self.update_superseded(context, task.job, &task.id);
        self.notify_of_task_removal(context, task.job, &task.id);
        let is_array_growing = self.operations.is_unfinished(CursorKey::Array(task.job));
        let rows = self.jobs.leave_array(context, &task, is_array_growing);
        self.jobs.remove_task_ties(
            context,
            task.job,
            task.account,
            key,
            rows == StoredTaskRows::All,
        );
        self.forget_gang(context, &task);
        self.tasks.forget_latest_attempt(context, &task);

        if rows != StoredTaskRows::None {
            context.delete(keys::task(task.account, key));
        }
        if rows == StoredTaskRows::All {
            context.delete_task_spec(task.account, key);
        }

        self.delete_past_attempts(context, &task);
        self.jobs.remove_past_time(context, &task);
        self.tasks.forget_past_attempts(context, &task);
        self.jobs.remove_from_failure_group(context, task.account, task.job, key);

        let node_to_recheck = match task.place {
            TaskPlace::Preparing { node, .. } | TaskPlace::Coordinating { node, .. } => Some(node),
            _ => held_by,
        };
        self.mark_job_and_nodes(context, task.job, node_to_recheck, None);
    }
}

/// Refuses if one command adds more than `TASKS_PER_ADD_MAX` tasks.
pub(super) fn check_task_count(tasks: usize, version: ClusterVersion) -> Result<(), Refusal> {
    if tasks <= TASKS_PER_ADD_MAX {
        return Ok(());
    }

    let detail =
        StoredMessage::TooManyTasksAdded { count: tasks, max: TASKS_PER_ADD_MAX }.text(version);
    Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(detail))
}

/// Refuses dependencies and exit actions that the job has not opted in to (spec §5.4).
pub(super) fn check_dependencies_and_exits(
    job: &JobRecord,
    ties: &TaskDependencyRules,
) -> Result<(), Refusal> {
    if !job.spec.uses_task_dependencies && !ties.depends_on.is_empty() {
        return Err(RefusalCode::TaskDependenciesNotSpecifiedOnJob.into());
    }

    let any_exit_option = |predicate: fn(&ExitOptions) -> bool| {
        ties.exit_conditions.as_ref().is_some_and(|conditions| conditions.options().any(predicate))
    };
    let invalid =
        |detail: &str| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(detail));

    if !job.spec.uses_task_dependencies && any_exit_option(|options| options.dependency.is_some()) {
        return invalid(
            "exitConditions with a dependencyAction need usesTaskDependencies = true on the job",
        );
    }

    if job.spec.on_task_failure == TaskFailureAction::NoAction
        && any_exit_option(|options| options.job.is_some())
    {
        return invalid(
            "exitConditions with a jobAction need onTaskFailure = performexitoptionsjobaction on \
             the job",
        );
    }

    Ok(())
}
