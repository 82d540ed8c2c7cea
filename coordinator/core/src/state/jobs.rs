//! Jobs: their states and the operations on them (`jobs-and-tasks.md` §2, §3).
//!
//! [`Cluster::settle_job`] ends the transitional states: `disabling` when no task has an attempt on
//! a node any more, `terminating` when every node has confirmed that its attempts ended, `deleting`
//! when the last task is removed. A job is never in state `enabling`.

pub(super) mod auto_pools;
mod cluster_holds;
mod create;
pub(super) mod element_numbers;
mod eligible_time;
mod failure_limit;
pub(super) mod failures;
pub(super) mod hosts_and_begin;
pub(super) mod job_dependencies;
mod labels;
mod managers;
mod partial_submission;
mod patch;
pub mod results;
pub mod retention;
pub(super) mod retries;
pub(super) mod run_times;
pub(super) mod schedules;
pub(super) mod search_index;
pub(super) mod start_conditions;
pub(super) mod task_dependencies;
pub(super) mod task_start_conditions;
pub(super) mod timetable;
pub(super) mod unfit_hosts;

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::cluster::Cluster;
use super::command::{CursorKey, Precondition};
use super::events::StateEvent;
use super::persistence::spec_rows::JobRowChange;
use super::records::{JobRecord, check_not_ended, owner_of};
use super::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use super::subjects::jobs::indexed_job::IndexedJob;
use super::subjects::operations::cursors::{CursorOperation, CursorRecord};
use crate::state::stored_formats::since;
use lote_types::model::{
    AccountId, AllTasksAction, DisableTasks, ExitJobAction, JobId, JobKey, JobState, ScheduleId,
    ScheduleKey, TaskFailureAction, Timestamp,
};
use lote_types::spec::{FailureLimit, JobSpec, StartConditions};
use std::sync::Arc;

/// Maximum number of jobs per account that are neither completed nor being deleted.
pub const JOBS_ACTIVE_MAX: u32 = 20_000;
/// The value of `JOBS_ACTIVE_MAX` before cluster version 10.
const JOBS_ACTIVE_MAX_BEFORE_V10: u32 = 1_000;
/// How long a job created with `terminatejob` and no tasks waits for its first task before it
/// terminates (spec §3.9).
pub(crate) const EMPTY_GRACE_MS: u64 = 60_000;

const REASON_USER: &str = "UserTerminate";
const REASON_WALL_CLOCK: &str = "MaxWallClockTimeExpiry";
const REASON_ALL_COMPLETE: &str = "AllTasksComplete";
const REASON_TASK_FAILED: &str = "TaskFailed";

impl JobRecord {
    /// Returns the terminate reason to show to callers who may not read the job. The default reason
    /// replaces any user-written text.
    pub fn public_reason(&self) -> Option<String> {
        let built_in_reasons = [
            REASON_WALL_CLOCK,
            REASON_ALL_COMPLETE,
            REASON_TASK_FAILED,
            FailureLimit::TERMINATE_REASON,
            managers::REASON_MANAGER,
            schedules::REASON_SCHEDULE,
        ];

        let reason = self.terminate_reason.as_deref()?;
        Some(
            if self.is_skipped() || built_in_reasons.contains(&reason) {
                reason
            } else {
                REASON_USER
            }
            .to_owned(),
        )
    }

    /// Creates the record of a new job.
    fn new(key: JobKey, account: AccountId, spec: JobSpec, version: RecordVersion) -> JobRecord {
        let now = version.modified;
        let tasks_due = partial_submission::first_task_deadline(&spec, now);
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
        if self.version() >= since::MORE_ACTIVE_JOBS {
            JOBS_ACTIVE_MAX
        } else {
            JOBS_ACTIVE_MAX_BEFORE_V10
        }
    }

    pub(super) fn add_job(&mut self, context: &mut ApplyContext, spec: &JobSpec) -> Reply {
        let spec = self.check_new_job(context, spec, &[])?;
        let (_, version) = self.insert_job(context, context.account, spec, None);
        Ok(CommandOutcome::Record(version))
    }

    /// Checks that the account may create this job, after the `new_jobs` of the same command.
    /// Returns the spec to store.
    pub(super) fn check_new_job(
        &mut self,
        context: &ApplyContext,
        spec: &JobSpec,
        new_jobs: &[(JobId, JobKey)],
    ) -> Result<JobSpec, Refusal> {
        if spec.id.schedule().is_some() {
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(
                StoredMessage::ReservedJobId { id: spec.id.as_str() }.text(context.version),
            ));
        }

        self.accounts.find(context.account)?;
        if let Some(existing) = self.job_by_id(context.account, &spec.id) {
            let deleting = existing.state == JobState::Deleting;
            let code = if deleting { RefusalCode::JobBeingDeleted } else { RefusalCode::JobExists };
            return Err(code.into());
        }

        let is_schedule_id = ScheduleId::new(spec.id.as_str())
            .is_ok_and(|id| self.schedule_by_id(context.account, &id).is_some());
        if is_schedule_id {
            return Err(RefusalCode::JobScheduleWithSameIdExists.into());
        }

        self.check_open_jobs(
            context.account,
            owner_of(spec).as_deref(),
            new_jobs.len() as u64 + 1,
        )?;
        self.check_manager(context.account, spec)?;

        let request =
            spec.request.as_deref().map(|request| self.read_request(request)).transpose()?;
        let start = spec
            .start
            .clone()
            .map(|start| self.admit_start_conditions(context, *start, new_jobs))
            .transpose()?;
        let retry_of =
            spec.retry_of.map(|job| self.check_retry(context.account, job)).transpose()?;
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
        context: &mut ApplyContext,
        account: AccountId,
        mut spec: JobSpec,
        schedule: Option<ScheduleKey>,
    ) -> (JobKey, RecordVersion) {
        let key = self.counters.issue_job();

        let auto_pool = spec
            .auto_pool
            .as_ref()
            .map(|auto| self.ensure_auto_pool(context, account, auto, key, schedule));
        let (pool, failure) = auto_pool.unwrap_or_default();
        spec.pool = pool.unwrap_or(spec.pool);

        self.apply_default_memory(account, &mut spec);
        self.jobs.allocate_element_numbers(context, &mut spec);
        let has_failed = failure.is_some();
        let manager = spec.manager.clone().filter(|_| !has_failed);
        context.jobs.extend(spec.start.as_ref().map(|_| key));

        let version = self.next_version(context);
        let record = JobRecord::new(key, account, spec, version);
        self.schedules.attach_job(&record);
        self.jobs.add(context, JobRecord { scheduling_error: failure.map(Box::new), ..record });

        if let Some(manager) = manager {
            self.add_manager(context, key, *manager);
        }

        if has_failed {
            let now = context.now;
            self.change_job(context, key, |record| {
                record.ended = Some(now);
                record.empty_grace_until = None;
                record.move_to(JobState::Completed, now);
            });
        }

        context.event(StateEvent::JobChanged(key));
        (key, version)
    }

    /// Changes a job's record, writes its row and updates its indexes. The caller must set the new
    /// version.
    pub(super) fn change_job(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        change: impl FnOnce(&mut JobRecord),
    ) {
        let Some(previous_state) = self.job(key).map(|record| record.state) else { return };
        self.jobs.change(context, key, JobRowChange::Record, change);

        if let Some(record) = self.job(key).filter(|record| record.state != previous_state) {
            // A schedule runs one job at a time, so this job's end may let the next one start.
            context.schedules.extend(self.schedule_of(record.account, &record.id));
            if matches!(record.state, JobState::Completed | JobState::Deleting) {
                self.notify_of_job_end(context, key);
            }
        }

        context.jobs.insert(key);
        context.event(StateEvent::JobChanged(key));
    }

    /// Looks up a job by id in the current command's account.
    pub(super) fn find_job(
        &self,
        context: &ApplyContext,
        id: &JobId,
    ) -> Result<&IndexedJob, Refusal> {
        self.accounts.find(context.account)?;
        self.jobs.named(context.account, id).ok_or_else(|| Refusal::new(RefusalCode::JobNotFound))
    }

    /// Returns the named job, if it is not ending or ended and the condition holds.
    pub(super) fn job_to_change(
        &mut self,
        context: &ApplyContext,
        id: &JobId,
        condition: &Precondition,
    ) -> Result<&JobRecord, Refusal> {
        let record = &self.find_job(context, id)?.record;
        condition.check(record.version)?;
        check_not_ended(record.state)?;
        Ok(record)
    }

    pub(super) fn disable_job(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        condition: &Precondition,
        tasks: DisableTasks,
    ) -> Reply {
        let key = self.job_to_change(context, id, condition)?.key;
        self.hold_disabled(context, key);

        let record = &self.find_job(context, id)?.record;
        let option = match record.state {
            JobState::Disabled => return Ok(CommandOutcome::Record(record.version)),
            JobState::Enabling => return Err(RefusalCode::OperationInvalidForCurrentState.into()),
            // The job is already being disabled: apply the stronger of the old and new options to
            // its running tasks.
            JobState::Disabling => record.disable_tasks.map_or(tasks, |old| old.max(tasks)),
            _ => tasks,
        };
        Ok(CommandOutcome::Record(self.begin_disable(context, key, option)))
    }

    pub(super) fn begin_disable(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        option: DisableTasks,
    ) -> RecordVersion {
        let version = self.next_version(context);
        let now = context.now;
        self.change_job(context, key, |record| {
            record.version = version;
            record.disable_tasks = Some(option);
            record.move_to(JobState::Disabling, now);
        });
        self.start_job_cursor(context, key, false);
        version
    }

    pub(super) fn enable_job(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        condition: &Precondition,
    ) -> Reply {
        let key = self.job_to_change(context, id, condition)?.key;
        self.clear_start_conditions(context, key);

        let record = &self.find_job(context, id)?.record;
        if matches!(record.state, JobState::Active | JobState::Enabling) {
            return Ok(CommandOutcome::Record(record.version));
        }
        Ok(CommandOutcome::Record(self.begin_enable(context, key)))
    }

    pub(super) fn begin_enable(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) -> RecordVersion {
        self.set_awaited(context, key, Vec::new());
        let version = self.next_version(context);
        let now = context.now;
        self.operations.drop_cursor(context, CursorKey::Job(key));
        self.change_job(context, key, |record| {
            record.version = version;
            record.disable_tasks = None;
            record.move_to(JobState::Active, now);
        });
        self.clear_enable_at(context, key);
        version
    }

    pub(super) fn terminate_job(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        condition: &Precondition,
        reason: Option<&str>,
        force: bool,
    ) -> Reply {
        let key = self.job_to_change(context, id, condition)?.key;
        let version = self.begin_terminate(context, key, reason.unwrap_or(REASON_USER), force);
        Ok(CommandOutcome::Record(version))
    }

    pub(super) fn begin_terminate(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        reason: &str,
        force: bool,
    ) -> RecordVersion {
        self.stop_array(context, key);

        let version = self.next_version(context);
        let now = context.now;
        self.change_job(context, key, |record| {
            record.version = version;
            record.terminate_reason.get_or_insert_with(|| reason.to_owned());
            record.disable_tasks = None;
            record.empty_grace_until = None;
            record.move_to(JobState::Terminating, now);
        });
        self.start_job_cursor(context, key, force);
        version
    }

    pub(super) fn delete_job(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        condition: &Precondition,
        force: bool,
    ) -> Reply {
        let record = &self.find_job(context, id)?.record;
        condition.check(record.version)?;
        if record.state == JobState::Deleting {
            return Err(RefusalCode::JobBeingDeleted.into());
        }

        let key = record.key;
        Ok(CommandOutcome::Record(self.begin_delete(context, key, force)))
    }

    pub(super) fn begin_delete(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        force: bool,
    ) -> RecordVersion {
        self.stop_array(context, key);

        let version = self.next_version(context);
        let now = context.now;
        self.change_job(context, key, |record| {
            record.version = version;
            record.disable_tasks = None;
            record.empty_grace_until = None;
            record.move_to(JobState::Deleting, now);
        });

        self.jobs.requeue(key, &self.tasks);
        if force {
            self.operations.drop_cursor(context, CursorKey::Releases(key));
            self.advance_cursor(
                context,
                CursorRecord {
                    key: CursorKey::Job(key),
                    position: 0,
                    work: CursorOperation::Discard,
                },
            );
        } else {
            self.start_job_cursor(context, key, true);
        }
        version
    }

    pub(super) fn expire_job(&mut self, context: &mut ApplyContext, key: JobKey) -> Reply {
        if self.terminate_if_expired(context, key) {
            Ok(CommandOutcome::Done)
        } else {
            Err(RefusalCode::Fenced.into())
        }
    }

    /// Ends a job whose wall clock ran out.
    fn terminate_if_expired(&mut self, context: &mut ApplyContext, key: JobKey) -> bool {
        let deadline = self.job(key).and_then(JobRecord::deadline);
        let is_expired = deadline.is_some_and(|at| at <= context.now);
        if is_expired {
            self.begin_terminate(context, key, REASON_WALL_CLOCK, false);
        }
        is_expired
    }

    /// Terminates or disables a job as a task's exit action demands, if the job opted in
    /// (spec §6.2).
    pub(super) fn exit_job(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        action: ExitJobAction,
    ) {
        let Some(job) = self.jobs.get(&key) else { return };
        let opted_in =
            job.record.spec.on_task_failure == TaskFailureAction::PerformExitOptionsJobAction;
        if !opted_in || check_not_ended(job.record.state).is_err() {
            return;
        }

        match action {
            ExitJobAction::None => {}
            ExitJobAction::Terminate => {
                self.begin_terminate(context, key, REASON_TASK_FAILED, false);
            }
            ExitJobAction::Disable => {
                // A job that is already disabling or disabled keeps its earlier choice of what
                // happens to running tasks.
                if job.record.state == JobState::Active {
                    self.begin_disable(context, key, DisableTasks::Requeue);
                }
                self.hold_disabled(context, key);
            }
        }
    }

    /// Makes the follow-up changes after a job or its tasks changed.
    pub(super) fn settle_job(&mut self, context: &mut ApplyContext, key: JobKey) {
        if self.settle_start(context, key) || self.settle_failure_limit(context, key) {
            return;
        }

        let Some(job) = self.jobs.get(&key) else { return };
        let has_cursor = self.operations.is_unfinished(CursorKey::Job(key));
        let record = &job.record;
        match record.state {
            JobState::Active => {
                let counts = record.counts;
                let is_complete = record.spec.on_all_tasks_complete == AllTasksAction::TerminateJob
                    && record.empty_grace_until.is_none()
                    && counts.active == 0
                    && counts.running == 0
                    && !self.operations.is_unfinished(CursorKey::Array(key));
                if is_complete {
                    self.begin_terminate(context, key, REASON_ALL_COMPLETE, false);
                    return;
                }
            }
            JobState::Disabling if !has_cursor && job.has_no_attempts() => {
                let version = self.next_version(context);
                let now = context.now;
                self.change_job(context, key, |record| {
                    record.version = version;
                    record.disable_tasks = None;
                    record.move_to(JobState::Disabled, now);
                });
                return;
            }
            JobState::Disabled if !job.record.awaited.is_empty() => {
                self.settle_follower(context, key);
            }
            JobState::Terminating if !has_cursor && job.has_no_attempts() => {
                if self.has_unfinished_chores(job) {
                    // While the job's release tasks run, the job offers no tasks to the dispatcher.
                    self.jobs.requeue(key, &self.tasks);
                    self.begin_releases(context, key);
                } else {
                    self.complete_terminating(context, key);
                }
                return;
            }
            JobState::Deleting if !has_cursor => {
                let is_empty = job.tasks.is_empty() && job.chores.is_empty();
                if self.has_unfinished_chores(job) {
                    if job.has_no_attempts() {
                        self.begin_releases(context, key);
                    }
                } else if is_empty {
                    self.remove_job(context, key);
                } else {
                    self.start_job_cursor(context, key, true);
                }
                return;
            }
            _ => {}
        }

        let was_queued = self.jobs.get(&key).is_some_and(|job| job.queued.is_some());
        if !was_queued {
            self.record_eligible_time(context, key);
        }
        self.record_ready_since(context, key);
        self.jobs.requeue(key, &self.tasks);

        let Some(job) = self.jobs.get(&key) else { return };
        if job.queued.is_some()
            && let Some(pool) = self.pool_by_id(job.record.account, &job.record.spec.pool)
        {
            context.dispatch.insert(pool.key);
            if !was_queued && (pool.spec.follows_machines || job.request().is_some()) {
                context.dispatch.extend(self.per_machine_pools());
            }
        }
    }

    /// Moves a terminating job to `completed`, once its nodes have confirmed the end or no
    /// confirmation is needed.
    pub(super) fn complete_terminating(&mut self, context: &mut ApplyContext, key: JobKey) {
        if self.jobs.get(&key).is_none_or(|job| job.record.state != JobState::Terminating) {
            return;
        }

        let version = self.next_version(context);
        let now = context.now;
        self.change_job(context, key, |record| {
            record.version = version;
            record.ended = Some(now);
            record.move_to(JobState::Completed, now);
        });

        self.jobs.shrink_indexes(key);

        // The job does not wait for these release tasks, but they must still start before its auto
        // pool is deleted.
        self.begin_releases(context, key);
        self.delete_job_auto_pool(context, key);
    }

    fn remove_job(&mut self, context: &mut ApplyContext, key: JobKey) {
        self.operations.drop_cursor(context, CursorKey::Job(key));
        self.operations.drop_cursor(context, CursorKey::Deliveries(key));
        self.delete_job_auto_pool(context, key);
        self.operations.drop_cursor(context, CursorKey::Gates(key));
        self.operations.drop_cursor(context, CursorKey::Loans(key));

        self.set_awaited(context, key, Vec::new());

        let had_unfit_hosts = self.jobs.unfit_hosts(key).is_some();
        let Some(record) = self.jobs.remove(context, key) else { return };
        self.schedules.detach_job(&record);

        // The outcome of the original job no longer includes this retry.
        if let Some(original) = record.spec.retry_of {
            self.notify_followers(context, key);
            self.notify_followers(context, original);
        }
        if had_unfit_hosts {
            context.dispatch.extend(self.pools.key_of(record.account, &record.spec.pool));
        }
        context.schedules.extend(self.schedule_of(record.account, &record.id));

        context.event(StateEvent::JobChanged(key));
    }

    /// Returns the named job, if tasks can be added to it or reactivated.
    pub(super) fn find_job_accepting_tasks(
        &mut self,
        context: &ApplyContext,
        id: &JobId,
    ) -> Result<JobKey, Refusal> {
        let record = &self.find_job(context, id)?.record;
        record.takes_tasks()?;
        Ok(record.key)
    }
}
