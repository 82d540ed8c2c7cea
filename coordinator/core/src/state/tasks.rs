//! User operations on tasks: add, update, terminate, reactivate, delete (`jobs-and-tasks.md` §5).
//! `runs` covers how nodes run tasks.

pub(super) mod all_tasks;
pub(super) mod arrays;
pub(super) mod leftovers;
mod packed;
pub(super) mod stuck;
pub(super) mod task_events;
pub mod task_set;
pub(super) mod wait_reason;

use self::arrays::StoredTaskRows;
use super::cluster::{Cluster, Event};
use super::command::{Condition, TaskAdd};
use super::index::{Job, TaskIndexEntry};
use super::jobs::times::Times;
use super::keys;
use super::people::ledger::TaskRunTimes;
use super::records::{Ending, GangRecord, JobRecord, TaskPlace, TaskRecord};
use super::reply::{Outcome, Refusal, RefusalCode, Reply, Version};
use super::runs::exits::FinalEnd;
use super::step::Step;
use lote_types::model::{
    ExitOptions, JobId, JobKey, JobState, NodeKey, RestartCause, Span, TaskConstraints,
    TaskFailureAction, TaskId, TaskKey, TaskResult, TaskTies,
};
use lote_types::protocol::host::{KillReason, TaskDirectory};

/// Maximum tasks that one command may add.
pub const TASKS_PER_ADD_MAX: usize = 100;
/// The prefix before the node id in an `affinityId`.
const AFFINITY_PREFIX: &str = "TVM:";

impl Cluster {
    pub(super) fn add_tasks(&mut self, step: &mut Step, job: &JobId, tasks: &[TaskAdd]) -> Reply {
        check_count(tasks.len())?;
        let key = self.job_takes_tasks(step, job)?;
        self.check_waiting_tasks(step.account, self.owner(key), tasks.len() as u64)?;

        let mut results = Vec::with_capacity(tasks.len());
        for task in tasks {
            let result = self.add_task(step, key, task);
            results.push((task.spec.id.clone(), result));
        }

        if results.iter().any(|(_, result)| result.is_ok()) {
            self.note_added_tasks(step, key);
        }
        Ok(Outcome::TasksAdded(results))
    }

    /// Refuses a task that the job cannot accept.
    pub(super) fn check_task(&self, job: &Job, task: &TaskAdd) -> Result<(), Refusal> {
        let is_reserved = self.is_of_pending_array(job.record.key, &task.spec.id);
        if is_reserved || job.tasks.has(&task.spec.id) {
            return Err(RefusalCode::TaskExists.into());
        }

        job.check_task_id(&task.spec.id)?;
        self.check_packages(job.record.account, &task.spec.packages)?;
        self.check_request(job, &task.spec)?;
        self.check_time_limit(job, task.max_wall_clock)?;
        check_ties(&job.record, &task.ties)
    }

    pub(super) fn add_task(
        &mut self,
        step: &mut Step,
        job_key: JobKey,
        task: &TaskAdd,
    ) -> Result<Version, Refusal> {
        let job = self.jobs.get(&job_key).ok_or_else(|| Refusal::new(RefusalCode::JobNotFound))?;
        self.check_task(job, task)?;
        self.insert_task(step, job_key, task)
    }

    /// Inserts a task that the caller has already validated.
    pub(super) fn insert_task(
        &mut self,
        step: &mut Step,
        job_key: JobKey,
        task: &TaskAdd,
    ) -> Result<Version, Refusal> {
        let task = &*self.with_slurm_numbers(job_key, task);
        let affinity = self.named_node(job_key, &task.spec.affinity_id);
        let now = step.now;
        let constraints = self.new_constraints(job_key, task);

        let job =
            self.jobs.get_mut(&job_key).ok_or_else(|| Refusal::new(RefusalCode::JobNotFound))?;
        let account = job.record.account;

        self.meta.last_task = self.meta.last_task.next();
        let key = self.meta.last_task;
        job.tasks.insert(&task.spec.id, key);
        job.note_manager(&task.spec.id, key, now);
        if let Some(settings) = &task.spec.multi_instance {
            self.add_gang(
                step,
                GangRecord { task: key, job: job_key, instances: settings.instances },
            );
        }

        let version = self.next_version(step);
        let place = self.tie_task(step, job_key, key, &task.ties);
        let record = TaskRecord {
            place,
            slots: task.slots.max(1),
            constraints,
            affinity,
            ..TaskRecord::new(key, account, job_key, task.spec.id.clone(), version)
        };

        step.put(keys::task(account, key), &record);
        step.put_task_spec(account, key, &task.spec);

        self.move_standing(key, job_key, None, Some(TaskIndexEntry::of(&record)));
        self.tasks.insert(key, record);
        self.note_run(step, job_key, &task.spec.id);
        step.jobs.insert(job_key);
        Ok(version)
    }

    /// Resolves an affinity id to a node; `None` if the job's pool currently has no such node.
    pub(super) fn named_node(&self, job: JobKey, affinity: &str) -> Option<NodeKey> {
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
        step: &Step,
        job: &JobId,
        task: &TaskId,
        condition: &Condition,
    ) -> Result<&TaskRecord, Refusal> {
        let missing = || Refusal::new(RefusalCode::TaskNotFound);
        let job = self.job_named(step, job)?;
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
        step: &mut Step,
        job: &JobId,
        task: &TaskId,
        condition: &Condition,
        (max_wall_clock, retention, retries): (Span, Span, Option<i32>),
    ) -> Reply {
        let task = self.task_to_change(step, job, task, condition)?;
        if matches!(task.place, TaskPlace::Completed { .. }) {
            return Err(RefusalCode::TaskCompleted.into());
        }

        let key = task.key;
        let job = task.job;
        let attempt = task.attempt_ref();
        let before = task.constraints;
        let node = task.held_by();
        let retry_count = task.retry_count;
        let started = task.started;

        let default =
            self.jobs.get(&job).map_or(0, |job| job.record.spec.constraints.max_task_retry_count);
        let version = self.next_version(step);
        let now = TaskConstraints {
            max_wall_clock,
            retention,
            max_retry_count: retries.unwrap_or(default),
        };
        self.change_task(step, key, |task| {
            task.version = version;
            task.constraints = now;
        });

        let limit_ms = |limit: Span| limit.as_limit_ms().unwrap_or(u64::MAX);
        if node.is_none() && limit_ms(max_wall_clock) > limit_ms(before.max_wall_clock) {
            self.restart_waiting(step, job);
        }

        if let Some(node) = node {
            if now.max_wall_clock != before.max_wall_clock {
                // A multi-node task's wall clock started with its coordination command, so subtract
                // the time already used.
                let started = started.filter(|_| self.gangs.contains_key(&key));
                let used_ms = started.map_or(0, |started| step.now.since_ms(started));
                let wall_clock_ms =
                    max_wall_clock.as_limit_ms().map(|ms| ms.saturating_sub(used_ms));
                step.event(Event::WallClock { node, attempt, wall_clock_ms });
            }

            if (now.retention, now.max_retry_count) != (before.retention, before.max_retry_count) {
                let retention_ms = retention.as_limit_ms();
                let last_try = now.is_last_try(retry_count);
                step.event(Event::Limits { node, attempt, retention_ms, last_try });
            }
        }

        Ok(Outcome::Record(version))
    }

    pub(super) fn terminate_task(
        &mut self,
        step: &mut Step,
        job: &JobId,
        task: &TaskId,
        condition: &Condition,
    ) -> Reply {
        let task = self.task_to_change(step, job, task, condition)?;
        if matches!(task.place, TaskPlace::Completed { .. }) {
            return Err(RefusalCode::TaskCompleted.into());
        }

        let key = task.key;
        let version = self.next_version(step);
        self.change_task(step, key, |task| task.version = version);
        self.end_task(step, key, FinalEnd::Ended);
        Ok(Outcome::Record(version))
    }

    pub(super) fn reactivate_task(
        &mut self,
        step: &mut Step,
        job: &JobId,
        task: &TaskId,
        condition: &Condition,
    ) -> Reply {
        self.job_takes_tasks(step, job)?;
        let task = self.task_to_change(step, job, task, condition)?;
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
        let took_ms = Times::of(task).took_ms;
        self.note_past_time(step, key, took_ms);
        self.forget_failure(step, (step.account, job, key));

        let version = self.next_version(step);
        let now = step.now;
        // A task that was terminated while waiting for dependencies waits for them again.
        let place = self.place_by_dependencies(step, job, key);
        self.change_task(step, key, |task| {
            task.version = version;
            task.move_to(place, now);
            task.retry_count = 0;
            task.last_retry = None;
            task.internal_faults = 0;
            task.exit_code = None;
            task.failure = None;
            task.ended = None;
        });

        Ok(Outcome::Record(version))
    }

    /// Reruns a task under the same id. A running task restarts once its process has ended; a
    /// waiting task will run anyway.
    pub(super) fn requeue_task(
        &mut self,
        step: &mut Step,
        job: &JobId,
        task: &TaskId,
        condition: &Condition,
    ) -> Reply {
        self.job_takes_tasks(step, job)?;
        let found = self.task_to_change(step, job, task, condition)?;
        let key = found.key;
        let is_completed = matches!(found.place, TaskPlace::Completed { .. });
        if self.tasks.get(key).is_some_and(|task| self.runs_once(task)) {
            let why = format!(
                "The job `{job}` was submitted with --no-requeue; submit it again, or use `lote \
                 job retry`."
            );
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        }

        if is_completed {
            let done = self.reactivate_task(step, job, task, condition)?;
            self.count_restart(step, key, RestartCause::Requeued);
            let now = step.now;
            self.change_task(step, key, |task| {
                task.requeue_count = task.requeue_count.saturating_add(1);
                task.last_requeue = Some(now);
            });
            return Ok(done);
        }

        let version = self.next_version(step);
        self.change_task(step, key, |task| task.version = version);
        self.want_back(step, key, Ending::Again);
        Ok(Outcome::Record(version))
    }

    pub(super) fn delete_task(
        &mut self,
        step: &mut Step,
        job: &JobId,
        task: &TaskId,
        condition: &Condition,
    ) -> Reply {
        let key = self.task_to_change(step, job, task, condition)?.key;
        self.remove_task(step, key);
        Ok(Outcome::Done)
    }

    /// Removes a task; its node kills the task's processes and wipes its directory.
    pub(super) fn remove_task(&mut self, step: &mut Step, key: TaskKey) {
        let Some(task) = self.tasks.remove(key) else { return };
        let held = task.held_by();
        self.manager_removed(step, &task);
        self.note_spent(
            step,
            TaskRunTimes::of(&task, task.started),
            &TaskIndexEntry::of(&task),
            None,
        );
        self.move_standing(key, task.job, Some(TaskIndexEntry::of(&task)), None);

        if let Some(node) = held {
            step.event(Event::Kill {
                node,
                attempt: task.attempt_ref(),
                reason: KillReason::Fenced,
            });
        }

        if let Some(job) = self.jobs.get_mut(&task.job) {
            job.tasks.remove(&task.id);
            job.superseded.tasks.remove(key);
            if let Some(node) = task.last_node.filter(|node| self.nodes.contains_key(node)) {
                let directory = TaskDirectory {
                    job_id: job.record.id.as_str().to_owned(),
                    task_id: task.id.as_str().to_owned(),
                    task: key,
                };
                step.event(Event::Clean { node, directory });
            }
        }

        self.note_run(step, task.job, &task.id);
        self.tell_of_removal(step, task.job, &task.id);
        let rows = self.leave_array(step, &task);
        self.untie_task(step, task.job, task.account, key, rows == StoredTaskRows::All);
        self.forget_gang(step, &task);
        self.forget_idle(step, task.account, key);

        if rows != StoredTaskRows::None {
            step.delete(keys::task(task.account, key));
        }
        if rows == StoredTaskRows::All {
            step.delete_task_spec(task.account, key);
        }

        super::runs::past::forget(step, task.account, key, task.attempt.0);
        self.forget_past_time(step, &task);
        self.forget_restarts(step, task.account, key);
        self.forget_usage(step, task.account, key, task.attempt.0);
        self.forget_container(step, task.account, key);
        self.forget_grown(step, task.account, key);
        self.forget_failure(step, (task.account, task.job, key));

        let place = match task.place {
            TaskPlace::Preparing { node, .. } | TaskPlace::Coordinating { node, .. } => Some(node),
            _ => held,
        };
        self.touch_around(step, task.job, place, None);
    }
}

/// Refuses if one command adds more than `TASKS_PER_ADD_MAX` tasks.
pub(super) fn check_count(tasks: usize) -> Result<(), Refusal> {
    if tasks <= TASKS_PER_ADD_MAX {
        return Ok(());
    }

    let detail = format!("{tasks} tasks in one add; the limit is {TASKS_PER_ADD_MAX}");
    Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(detail))
}

/// Refuses dependencies and exit actions that the job has not opted in to (spec §5.4).
pub(super) fn check_ties(job: &JobRecord, ties: &TaskTies) -> Result<(), Refusal> {
    if !job.spec.uses_task_dependencies && !ties.depends_on.is_empty() {
        return Err(RefusalCode::TaskDependenciesNotSpecifiedOnJob.into());
    }

    let says = |what: fn(&ExitOptions) -> bool| {
        ties.exit_conditions.as_ref().is_some_and(|conditions| conditions.options().any(what))
    };
    let invalid =
        |detail: &str| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(detail));

    if !job.spec.uses_task_dependencies && says(|options| options.dependency.is_some()) {
        return invalid(
            "exitConditions with a dependencyAction need usesTaskDependencies = true on the job",
        );
    }

    if job.spec.on_task_failure == TaskFailureAction::NoAction
        && says(|options| options.job.is_some())
    {
        return invalid(
            "exitConditions with a jobAction need onTaskFailure = performexitoptionsjobaction on \
             the job",
        );
    }

    Ok(())
}
