//! Jobs: their states and the operations on them (`jobs-and-tasks.md` §2, §3).
//!
//! [`Cluster::settle_job`] ends the transitional states: `disabling` when no task has an attempt on
//! a node any more, `terminating` when every node has confirmed that its attempts ended, `deleting`
//! when the last task is removed. A job is never in state `enabling`.

pub(super) mod auto_pools;
mod cluster_holds;
pub(super) mod dependencies;
pub(super) mod element_numbers;
mod eligible;
pub(super) mod failures;
pub mod folders;
pub(super) mod following;
pub(super) mod gates;
mod managers;
pub(super) mod names;
mod partial;
mod patch;
pub mod retention;
pub(super) mod retries;
pub(super) mod schedules;
pub(super) mod search;
pub(super) mod start;
pub(super) mod times;
pub(super) mod timetable;
pub(super) mod unfit_hosts;
mod whole;
pub(super) mod wishes;

use super::cluster::{Cluster, Event, LoadError};
use super::command::{Condition, CursorKey};
use super::cursors::{CursorRecord, Work};
use super::index::{Deadline, Job};
use super::people::quotas::Queued;
use super::records::JobRecord;
use super::reply::{Outcome, Refusal, RefusalCode, Reply, Version};
use super::rows::JobChange;
use super::step::Step;
use super::tasks::leftovers;
use super::version::ClusterVersion;
use super::{keys, people};
use lote_types::model::{
    AccountId, AllTasksAction, DisableTasks, ExitJobAction, JobId, JobKey, JobState, ScheduleId,
    ScheduleKey, TaskFailureAction, Timestamp,
};
use lote_types::spec::{JobSpec, StartConditions};
use std::sync::Arc;
use wishes::JobHostsAndStart;

/// Maximum number of jobs per account that are neither completed nor being deleted.
pub const JOBS_ACTIVE_MAX: u32 = 20_000;
/// The value of `JOBS_ACTIVE_MAX` before cluster version 10.
const JOBS_ACTIVE_ONCE: u32 = 1_000;
/// How long a job created with `terminatejob` and no tasks waits for its first task before it
/// terminates (spec §3.9).
pub const EMPTY_GRACE_MS: u64 = 60_000;

const REASON_USER: &str = "UserTerminate";
const REASON_WALL_CLOCK: &str = "MaxWallClockTimeExpiry";
const REASON_ALL_COMPLETE: &str = "AllTasksComplete";
const REASON_TASK_FAILED: &str = "TaskFailed";

/// Whether a job counts for the quota. A job that a schedule made does not; the schedule counts
/// instead.
pub(super) fn counts_as_active(record: &JobRecord) -> bool {
    !matches!(record.state, JobState::Completed | JobState::Deleting)
        && record.id.schedule().is_none()
}

/// Returns the refusal that most operations get if the job is terminating, completed or being
/// deleted.
fn ended(state: JobState) -> Result<(), Refusal> {
    match state {
        JobState::Terminating => Err(RefusalCode::JobBeingTerminated.into()),
        JobState::Completed => Err(RefusalCode::JobCompleted.into()),
        JobState::Deleting => Err(RefusalCode::JobBeingDeleted.into()),
        JobState::Active | JobState::Disabling | JobState::Disabled | JobState::Enabling => Ok(()),
    }
}

/// Returns the job's deadlines: its time limit, the end of its wait for tasks, the removal of its
/// preparation directories, the time at which it is enabled automatically, and its begin time.
fn deadlines(job: &Job) -> [Option<(Timestamp, Deadline)>; 5] {
    let record = &job.record;
    let limit = record.spec.constraints.max_wall_clock.as_limit_ms();
    let wall_clock =
        limit.filter(|_| ended(record.state).is_ok()).map(|ms| record.created.plus_ms(ms));
    let enable_at = job.wishes.enable_at.filter(|_| record.state == JobState::Disabled);
    [
        wall_clock.map(|at| (at, Deadline::JobWallClock(record.key))),
        record.empty_grace_until.map(|at| (at, Deadline::JobEmptyGrace(record.key))),
        leftovers::removal(record),
        enable_at.map(|at| (at, Deadline::JobEnable(record.key))),
        record.begins_at().map(|at| (at, Deadline::JobBegin(record.key))),
    ]
}

impl JobRecord {
    /// Returns the terminate reason to show to callers who may not read the job. The default reason
    /// replaces any user-written text.
    pub fn public_reason(&self) -> Option<String> {
        let own = [
            REASON_WALL_CLOCK,
            REASON_ALL_COMPLETE,
            REASON_TASK_FAILED,
            managers::REASON_MANAGER,
            schedules::REASON_SCHEDULE,
        ];

        let reason = self.terminate_reason.as_deref()?;
        Some(
            if self.is_skipped() || own.contains(&reason) { reason } else { REASON_USER }
                .to_owned(),
        )
    }

    /// Creates the record of a new job.
    fn new(key: JobKey, account: AccountId, spec: JobSpec, version: Version) -> JobRecord {
        let now = version.modified;
        let tasks_due = partial::first_due(&spec, now);
        JobRecord {
            key,
            account,
            id: spec.id.clone(),
            spec: Arc::new(spec),
            version,
            created: now,
            state: JobState::Active,
            state_changed: now,
            previous_state: None,
            ended: None,
            terminate_reason: None,
            scheduling_error: None,
            awaited: Vec::new(),
            preparations_removed: None,
            disable_tasks: None,
            empty_grace_until: tasks_due,
            counts: Default::default(),
        }
    }

    /// Refuses to add or reactivate tasks if the job is ending or has ended.
    pub fn takes_tasks(&self) -> Result<(), Refusal> {
        ended(self.state)
    }

    /// Moves to another state. `previous_state` never records a transitional state.
    fn move_to(&mut self, state: JobState, now: Timestamp) {
        if self.state == state {
            return;
        }

        if matches!(self.state, JobState::Active | JobState::Disabled | JobState::Completed) {
            self.previous_state = Some((self.state, self.state_changed));
        }
        self.state = state;
        self.state_changed = now;
    }
}

impl Cluster {
    /// How many active jobs and schedules an account may have.
    pub fn jobs_active_max(&self) -> u32 {
        if self.version() >= ClusterVersion::V10 { JOBS_ACTIVE_MAX } else { JOBS_ACTIVE_ONCE }
    }

    pub(super) fn add_job(&mut self, step: &mut Step, spec: &JobSpec) -> Reply {
        let spec = self.check_new_job(step, spec, &[])?;
        let (_, version) = self.insert_job(step, step.account, spec, None);
        Ok(Outcome::Record(version))
    }

    /// Checks that the account may create this job, after the `new` jobs of the same command.
    /// Returns the spec to store.
    pub(super) fn check_new_job(
        &mut self,
        step: &Step,
        spec: &JobSpec,
        new: &[(JobId, JobKey)],
    ) -> Result<JobSpec, Refusal> {
        if spec.id.schedule().is_some() {
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue)
                .because(format!("`{}` is a name that only a job schedule gives", spec.id)));
        }

        let account = self.account_mut(step.account)?;
        if let Some(existing) = account.jobs.get(&spec.id).copied() {
            let deleting =
                self.jobs.get(&existing).is_some_and(|job| job.record.state == JobState::Deleting);
            let code = if deleting { RefusalCode::JobBeingDeleted } else { RefusalCode::JobExists };
            return Err(code.into());
        }

        let taken =
            ScheduleId::new(spec.id.as_str()).is_ok_and(|id| account.schedules.contains_key(&id));
        if taken {
            return Err(RefusalCode::JobScheduleWithSameIdExists.into());
        }

        self.check_open_jobs(
            step.account,
            people::owner_of(spec).as_deref(),
            new.len() as u64 + 1,
        )?;
        self.check_manager(step.account, spec)?;

        let request =
            spec.request.as_deref().map(|request| self.read_request(request)).transpose()?;
        let start =
            spec.start.clone().map(|start| self.admit_start(step, *start, new)).transpose()?;
        let retry_of = spec.retry_of.map(|job| self.check_retry(step.account, job)).transpose()?;
        Ok(JobSpec {
            request,
            start: start.and_then(StartConditions::for_spec),
            retry_of,
            ..spec.clone()
        })
    }

    /// Creates a job. The caller must have checked that its id is unused.
    pub(super) fn insert_job(
        &mut self,
        step: &mut Step,
        account: AccountId,
        mut spec: JobSpec,
        schedule: Option<ScheduleKey>,
    ) -> (JobKey, Version) {
        self.meta.last_job = self.meta.last_job.next();
        let key = self.meta.last_job;

        let made = spec
            .auto_pool
            .as_ref()
            .map(|auto| self.make_auto_pool(step, account, auto, key, schedule));
        let (pool, failure) = made.unwrap_or_default();
        spec.pool = pool.unwrap_or(spec.pool);

        self.give_default_memory(account, &mut spec);
        self.give_element_numbers(step, &mut spec);
        let has_failed = failure.is_some();
        let manager = spec.manager.clone().filter(|_| !has_failed);
        step.jobs.extend(spec.start.as_ref().map(|_| key));

        let version = self.next_version(step);
        let record = JobRecord::new(key, account, spec, version);
        let mut job = Job::new(JobRecord { scheduling_error: failure.map(Box::new), ..record });
        job.store(step, JobChange::New);
        // Cannot fail: the caller has checked that the account exists.
        let _ = self.enter_job(Box::new(job));

        if let Some(manager) = manager {
            self.add_manager(step, key, *manager);
        }

        if has_failed {
            let now = step.now;
            self.change_job(step, key, |record| {
                record.ended = Some(now);
                record.empty_grace_until = None;
                record.move_to(JobState::Completed, now);
            });
        }

        step.event(Event::JobChanged(key));
        (key, version)
    }

    /// Enters a job into the indexes of its account.
    pub(super) fn enter_job(&mut self, mut job: Box<Job>) -> Result<(), LoadError> {
        job.owner = people::owner_of(&job.record.spec);
        job.wishes = JobHostsAndStart::of(&job.record.spec);
        let record = &job.record;

        let account = self.accounts.get_mut(&record.account);
        let account = account
            .ok_or_else(|| LoadError::Inconsistent(format!("job {} has no account", record.key)))?;
        account.jobs.insert(record.id.clone(), record.key);
        account.note_queued(&job.owner, Queued::default(), job.queued());
        account.note_end(record.key, record.state);
        account.groups.note((record, &job.owner), None, Some(search::end_of(record)));

        self.deadlines.extend(deadlines(&job).into_iter().flatten());
        if let Some(schedule) = self.schedule_of(record.account, &record.id)
            && let Some(schedule) = self.schedules.get_mut(&schedule)
        {
            schedule.jobs.insert(record.key);
        }

        let key = record.key;
        self.element_numbers.enter(record);
        self.jobs.insert(key, job);
        self.enter_follower(key);
        self.enter_retry(key);
        Ok(())
    }

    /// Changes a job's record: writes the row and updates deadlines and quota. The caller must set
    /// the new version.
    pub(super) fn change_job(
        &mut self,
        step: &mut Step,
        key: JobKey,
        change: impl FnOnce(&mut JobRecord),
    ) {
        let Some(job) = self.jobs.get_mut(&key) else { return };
        let standing = |job: &Job| (deadlines(job), job.queued(), job.record.state);
        let before = standing(job);
        let end = search::end_of(&job.record);

        change(&mut job.record);
        job.store(step, JobChange::Record);

        let after = standing(job);
        let record = &job.record;
        if before.0 != after.0 {
            for deadline in before.0.into_iter().flatten() {
                self.deadlines.remove(&deadline);
            }
            self.deadlines.extend(after.0.into_iter().flatten());
        }

        if before.1 != after.1
            && let Some(account) = self.accounts.get_mut(&record.account)
        {
            account.note_queued(&job.owner, before.1, after.1);
        }
        if end != search::end_of(record)
            && let Some(account) = self.accounts.get_mut(&record.account)
        {
            account.groups.note((record, &job.owner), Some(end), Some(search::end_of(record)));
        }

        if before.2 != after.2 {
            if let Some(account) = self.accounts.get_mut(&record.account) {
                account.note_end(key, after.2);
            }
            // A schedule runs one job at a time, so recheck it: this job's end may let the next job
            // start.
            let account = record.account;
            let id = record.id.clone();
            step.schedules.extend(self.schedule_of(account, &id));
            if matches!(after.2, JobState::Completed | JobState::Deleting) {
                self.tell_of_end(step, key);
            }
        }

        step.jobs.insert(key);
        step.event(Event::JobChanged(key));
    }

    /// Looks up a job by id in the current command's account.
    pub(super) fn job_named(&mut self, step: &Step, id: &JobId) -> Result<&Job, Refusal> {
        let missing = || Refusal::new(RefusalCode::JobNotFound);
        let key = self.account_mut(step.account)?.jobs.get(id).copied().ok_or_else(missing)?;
        self.jobs.get(&key).map(Box::as_ref).ok_or_else(missing)
    }

    /// Returns the named job, if it is not ending or ended and the condition holds.
    pub(super) fn job_to_change(
        &mut self,
        step: &Step,
        id: &JobId,
        condition: &Condition,
    ) -> Result<&JobRecord, Refusal> {
        let record = &self.job_named(step, id)?.record;
        condition.check(record.version)?;
        ended(record.state)?;
        Ok(record)
    }

    pub(super) fn disable_job(
        &mut self,
        step: &mut Step,
        id: &JobId,
        condition: &Condition,
        tasks: DisableTasks,
    ) -> Reply {
        let key = self.job_to_change(step, id, condition)?.key;
        self.hold_disabled(step, key);

        let record = &self.job_named(step, id)?.record;
        let option = match record.state {
            JobState::Disabled => return Ok(Outcome::Record(record.version)),
            JobState::Enabling => return Err(RefusalCode::OperationInvalidForCurrentState.into()),
            // The job is already being disabled: apply the stronger of the old and new options to
            // its running tasks.
            JobState::Disabling => record.disable_tasks.map_or(tasks, |old| old.max(tasks)),
            _ => tasks,
        };
        Ok(Outcome::Record(self.begin_disable(step, key, option)))
    }

    pub(super) fn begin_disable(
        &mut self,
        step: &mut Step,
        key: JobKey,
        option: DisableTasks,
    ) -> Version {
        let version = self.next_version(step);
        let now = step.now;
        self.change_job(step, key, |record| {
            record.version = version;
            record.disable_tasks = Some(option);
            record.move_to(JobState::Disabling, now);
        });
        self.start_job_cursor(step, key, false);
        version
    }

    pub(super) fn enable_job(
        &mut self,
        step: &mut Step,
        id: &JobId,
        condition: &Condition,
    ) -> Reply {
        let key = self.job_to_change(step, id, condition)?.key;
        self.lift_conditions(step, key);

        let record = &self.job_named(step, id)?.record;
        if matches!(record.state, JobState::Active | JobState::Enabling) {
            return Ok(Outcome::Record(record.version));
        }
        Ok(Outcome::Record(self.begin_enable(step, key)))
    }

    pub(super) fn begin_enable(&mut self, step: &mut Step, key: JobKey) -> Version {
        self.set_awaited(step, key, Vec::new());
        let version = self.next_version(step);
        let now = step.now;
        self.drop_cursor(step, CursorKey::Job(key));
        self.change_job(step, key, |record| {
            record.version = version;
            record.disable_tasks = None;
            record.move_to(JobState::Active, now);
        });
        self.forget_start(step, key);
        version
    }

    pub(super) fn terminate_job(
        &mut self,
        step: &mut Step,
        id: &JobId,
        condition: &Condition,
        reason: Option<&str>,
        force: bool,
    ) -> Reply {
        let key = self.job_to_change(step, id, condition)?.key;
        let version = self.begin_terminate(step, key, reason.unwrap_or(REASON_USER), force);
        Ok(Outcome::Record(version))
    }

    pub(super) fn begin_terminate(
        &mut self,
        step: &mut Step,
        key: JobKey,
        reason: &str,
        force: bool,
    ) -> Version {
        self.stop_array(step, key);

        let version = self.next_version(step);
        let now = step.now;
        self.change_job(step, key, |record| {
            record.version = version;
            record.terminate_reason.get_or_insert_with(|| reason.to_owned());
            record.disable_tasks = None;
            record.empty_grace_until = None;
            record.move_to(JobState::Terminating, now);
        });
        self.start_job_cursor(step, key, force);
        version
    }

    pub(super) fn delete_job(
        &mut self,
        step: &mut Step,
        id: &JobId,
        condition: &Condition,
        force: bool,
    ) -> Reply {
        let record = &self.job_named(step, id)?.record;
        condition.check(record.version)?;
        if record.state == JobState::Deleting {
            return Err(RefusalCode::JobBeingDeleted.into());
        }

        let key = record.key;
        Ok(Outcome::Record(self.begin_delete(step, key, force)))
    }

    pub(super) fn begin_delete(&mut self, step: &mut Step, key: JobKey, force: bool) -> Version {
        self.stop_array(step, key);

        let version = self.next_version(step);
        let now = step.now;
        self.change_job(step, key, |record| {
            record.version = version;
            record.disable_tasks = None;
            record.empty_grace_until = None;
            record.move_to(JobState::Deleting, now);
        });

        self.requeue_job(key);
        if force {
            self.drop_cursor(step, CursorKey::Releases(key));
            self.advance(
                step,
                CursorRecord { key: CursorKey::Job(key), position: 0, work: Work::Discard },
            );
        } else {
            self.start_job_cursor(step, key, true);
        }
        version
    }

    pub(super) fn expire_job(&mut self, step: &mut Step, key: JobKey) -> Reply {
        if self.end_expired(step, key) {
            Ok(Outcome::Done)
        } else {
            Err(RefusalCode::Fenced.into())
        }
    }

    /// Ends a job whose wall clock ran out.
    fn end_expired(&mut self, step: &mut Step, key: JobKey) -> bool {
        let Some(job) = self.jobs.get(&key) else { return false };
        let due = deadlines(job)[0].is_some_and(|(at, _)| at <= step.now);
        if due {
            self.begin_terminate(step, key, REASON_WALL_CLOCK, false);
        }
        due
    }

    /// Terminates or disables a job as a task's exit action demands, if the job opted in
    /// (spec §6.2).
    pub(super) fn exit_job(&mut self, step: &mut Step, key: JobKey, action: ExitJobAction) {
        let Some(job) = self.jobs.get(&key) else { return };
        let opted_in =
            job.record.spec.on_task_failure == TaskFailureAction::PerformExitOptionsJobAction;
        if !opted_in || ended(job.record.state).is_err() {
            return;
        }

        match action {
            ExitJobAction::None => {}
            ExitJobAction::Terminate => {
                self.begin_terminate(step, key, REASON_TASK_FAILED, false);
            }
            ExitJobAction::Disable => {
                // A job that is already disabling or disabled keeps its earlier choice of what
                // happens to running tasks.
                if job.record.state == JobState::Active {
                    self.begin_disable(step, key, DisableTasks::Requeue);
                }
                self.hold_disabled(step, key);
            }
        }
    }

    /// Makes the follow-up changes after a job or its tasks changed.
    pub(super) fn settle_job(&mut self, step: &mut Step, key: JobKey) {
        if self.settle_start(step, key) {
            return;
        }

        let Some(job) = self.jobs.get(&key) else { return };
        let working = self.cursors.contains_key(&CursorKey::Job(key));
        let record = &job.record;
        match record.state {
            JobState::Active => {
                let counts = record.counts;
                let complete = record.spec.on_all_tasks_complete == AllTasksAction::TerminateJob
                    && record.empty_grace_until.is_none()
                    && counts.active == 0
                    && counts.running == 0
                    && !self.cursors.contains_key(&CursorKey::Array(key));
                if complete {
                    self.begin_terminate(step, key, REASON_ALL_COMPLETE, false);
                    return;
                }
            }
            JobState::Disabling if !working && job.is_nowhere() => {
                let version = self.next_version(step);
                let now = step.now;
                self.change_job(step, key, |record| {
                    record.version = version;
                    record.disable_tasks = None;
                    record.move_to(JobState::Disabled, now);
                });
                return;
            }
            JobState::Disabled if !job.record.awaited.is_empty() => {
                self.settle_follower(step, key);
            }
            JobState::Terminating if !working && job.is_nowhere() => {
                if self.has_releases(job) {
                    // While the job's release tasks run, the job offers no tasks to the dispatcher.
                    self.requeue_job(key);
                    self.begin_releases(step, key);
                } else {
                    self.complete_terminating(step, key);
                }
                return;
            }
            JobState::Deleting if !working => {
                let is_empty = job.tasks.is_empty() && job.chores.is_empty();
                if self.has_releases(job) {
                    if job.is_nowhere() {
                        self.begin_releases(step, key);
                    }
                } else if is_empty {
                    self.remove_job(step, key);
                } else {
                    self.start_job_cursor(step, key, true);
                }
                return;
            }
            _ => {}
        }

        let was_queued = self.jobs.get(&key).is_some_and(|job| job.queued.is_some());
        if !was_queued {
            self.note_eligible(step, key);
        }
        self.note_ready(step, key);
        self.requeue_job(key);

        let Some(job) = self.jobs.get(&key) else { return };
        if job.queued.is_some()
            && let Some(pool) = self.pool_by_id(job.record.account, &job.record.spec.pool)
        {
            step.dispatch.insert(pool.key);
            if !was_queued && (pool.spec.follows_machines || job.request().is_some()) {
                step.dispatch.extend(self.pools_of_machines());
            }
        }
    }

    /// Moves a terminating job to `completed`, once its nodes have confirmed the end or no
    /// confirmation is needed.
    pub(super) fn complete_terminating(&mut self, step: &mut Step, key: JobKey) {
        if self.jobs.get(&key).is_none_or(|job| job.record.state != JobState::Terminating) {
            return;
        }

        let version = self.next_version(step);
        let now = step.now;
        self.change_job(step, key, |record| {
            record.version = version;
            record.ended = Some(now);
            record.move_to(JobState::Completed, now);
        });

        if let Some(job) = self.jobs.get_mut(&key) {
            job.release_room();
        }

        // The job does not wait for these release tasks, but they must still start before its auto
        // pool is deleted.
        self.begin_releases(step, key);
        self.drop_job_pool(step, key);
    }

    fn remove_job(&mut self, step: &mut Step, key: JobKey) {
        self.drop_cursor(step, CursorKey::Job(key));
        self.drop_cursor(step, CursorKey::Deliveries(key));
        self.drop_job_pool(step, key);
        self.drop_cursor(step, CursorKey::Gates(key));

        self.set_awaited(step, key, Vec::new());
        self.leave_follower(key);
        self.leave_retries(step, key);
        self.cluster_holds.remove(&key);
        self.change_unfit_hosts(step, key, |unfit| *unfit = Default::default());

        let Some(job) = self.jobs.remove(&key) else { return };
        for deadline in deadlines(&job).into_iter().flatten() {
            self.deadlines.remove(&deadline);
        }

        let record = &job.record;
        self.element_numbers.leave(record);
        if let Some(account) = self.accounts.get_mut(&record.account) {
            account.jobs.remove(&record.id);
            for jobs in &mut account.jobs_by_end {
                jobs.remove(&key);
            }
            account.groups.note((record, &job.owner), Some(search::end_of(record)), None);
            account.leave_queue(key, &job.owner, job.queued.as_deref().cloned());
        }

        if let Some(schedule) = self.schedule_of(record.account, &record.id) {
            if let Some(schedule) = self.schedules.get_mut(&schedule) {
                schedule.jobs.remove(&key);
            }
            step.schedules.insert(schedule);
        }

        job.delete_rows(step);
        job.forget_ready(step);
        self.forget_eligible(step, record);
        if !job.used.is_nothing() {
            step.delete(keys::job_usage(record.account, key));
        }

        step.event(Event::JobChanged(key));
    }

    /// Returns the named job, if tasks can be added to it or reactivated.
    pub(super) fn job_takes_tasks(&mut self, step: &Step, id: &JobId) -> Result<JobKey, Refusal> {
        let record = &self.job_named(step, id)?.record;
        record.takes_tasks()?;
        Ok(record.key)
    }
}
