//! Job schedules: their states, the operations on them, and the jobs they make
//! (`jobs-and-tasks.md` §10).
//!
//! The [`Timetable`] decides when a job may be created. [`Cluster::settle_schedule`] consults it
//! whenever the schedule changes, one of its jobs ends or is deleted, or a deadline passes
//! (`Deadline::Schedule`).

use super::timetable::Timetable;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::{CursorKey, Precondition, ScheduleOperation};
use crate::state::events::StateEvent;
use crate::state::persistence::spec_rows::ScheduleRowChange;
use crate::state::records::{ScheduleRecord, owner_of};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use crate::state::subjects::schedules::{check_not_ended, deadline};
use lote_types::model::{
    AccountId, JobId, JobKey, JobState, MetadataItem, NOTIFY_METADATA, NOTIFY_SUFFIX, ScheduleId,
    ScheduleKey, ScheduleState, Timestamp,
};
use lote_types::spec::{
    DependencyEvent, DependencyTarget, JobDependency, JobSpec, SchedulePatch, ScheduleSpec,
    StartConditions,
};
use std::ops::Bound;
use std::sync::Arc;

pub(super) const REASON_SCHEDULE: &str = "TerminateJobSchedule";

impl ScheduleRecord {
    fn timetable(&self) -> Timetable {
        Timetable { recurrence: self.spec.recurrence, created: self.created, served: self.served }
    }

    /// The next time at which the schedule will create a job, if nothing stops it.
    pub fn next_run(&self, now: Timestamp) -> Option<Timestamp> {
        check_not_ended(self.state).ok()?;
        self.timetable().next_run(now)
    }

    fn move_to(&mut self, state: ScheduleState, now: Timestamp) {
        if self.state == state {
            return;
        }

        if matches!(
            self.state,
            ScheduleState::Active | ScheduleState::Disabled | ScheduleState::Completed
        ) {
            self.previous_state = Some((self.state, self.state_changed));
        }

        self.state = state;
        self.state_changed = now;
    }
}

impl Cluster {
    pub(in crate::state) fn add_schedule(
        &mut self,
        context: &mut ApplyContext,
        spec: &ScheduleSpec,
    ) -> Reply {
        self.accounts.find(context.account)?;
        if let Some(existing) = self.schedules.key_of(context.account, &spec.id) {
            let is_deleting = self
                .schedules
                .get(&existing)
                .is_some_and(|schedule| schedule.record.state == ScheduleState::Deleting);
            let code = if is_deleting {
                RefusalCode::JobScheduleBeingDeleted
            } else {
                RefusalCode::JobScheduleExists
            };
            return Err(code.into());
        }

        let is_id_taken = JobId::new(spec.id.as_str())
            .is_ok_and(|id| self.job_by_id(context.account, &id).is_some());
        if is_id_taken {
            return Err(RefusalCode::JobWithSameIdExists.into());
        }

        self.check_open_jobs(context.account, owner_of(&spec.job).as_deref(), 1)?;
        self.check_manager(context.account, &spec.job)?;

        let key = self.schedules.issue_key(context);
        let version = self.next_version(context);
        let record = ScheduleRecord {
            key,
            account: context.account,
            id: spec.id.clone(),
            spec: Arc::new(spec.clone()),
            version,
            created: context.now,
            state: ScheduleState::Active,
            state_changed: context.now,
            previous_state: None,
            ended: None,
            shared_pool: None,
            jobs_made: 0,
            served: None,
            latest: None,
            wake: None,
        };

        self.schedules.add(context, record, &mut self.jobs);
        context.schedules.insert(key);

        Ok(CommandOutcome::Record(version))
    }

    fn change_schedule(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        change: impl FnOnce(&mut ScheduleRecord),
    ) {
        if self.schedules.get(&key).is_some() {
            self.schedules.change(context, key, ScheduleRowChange::Record, &mut self.jobs, change);
            // The next deadline may have changed: code that sleeps until then must recheck.
            context.event(StateEvent::ScheduleChanged(key));
        }
    }

    pub(in crate::state) fn change_schedule_named(
        &mut self,
        context: &mut ApplyContext,
        id: &ScheduleId,
        condition: &Precondition,
        change: &ScheduleOperation,
    ) -> Reply {
        let missing = || Refusal::new(RefusalCode::JobScheduleNotFound);
        self.accounts.find(context.account)?;
        let key = self.schedules.key_of(context.account, id).ok_or_else(missing)?;
        let record = &self.schedules.get(&key).ok_or_else(missing)?.record;
        condition.check(record.version)?;

        match change {
            ScheduleOperation::Delete | ScheduleOperation::Discard
                if record.state == ScheduleState::Deleting =>
            {
                return Err(RefusalCode::JobScheduleBeingDeleted.into());
            }
            ScheduleOperation::Delete | ScheduleOperation::Discard => {}
            _ => check_not_ended(record.state)?,
        }

        let old_version = record.version;
        let state = record.state;
        if let ScheduleOperation::Patch(patch) = change {
            patch.job.iter().try_for_each(|job| self.check_manager(context.account, job))?;
        }

        let target = match change {
            ScheduleOperation::Patch(_) => None,
            ScheduleOperation::Disable => Some(ScheduleState::Disabled),
            ScheduleOperation::Enable => Some(ScheduleState::Active),
            ScheduleOperation::Terminate { .. } => Some(ScheduleState::Terminating),
            ScheduleOperation::Delete | ScheduleOperation::Discard => Some(ScheduleState::Deleting),
        };
        if target == Some(state) {
            return Ok(CommandOutcome::Record(old_version));
        }

        let version = self.next_version(context);
        let now = context.now;
        self.change_schedule(context, key, |record| {
            record.version = version;
            if let Some(target) = target {
                record.move_to(target, now);
            }
        });

        match change {
            ScheduleOperation::Patch(patch) => self.patch_schedule(context, key, patch),
            ScheduleOperation::Terminate { force } => {
                let unfinished = self.unfinished_job(key);
                let is_deleted = |job: &JobKey| {
                    let state = self.jobs.get(job).map(|job| job.record.state);
                    state == Some(JobState::Deleting)
                };
                if let Some(job) = unfinished.filter(|job| !is_deleted(job)) {
                    self.begin_terminate(context, job, REASON_SCHEDULE, *force);
                }
            }
            ScheduleOperation::Delete | ScheduleOperation::Discard => {
                let is_forced = *change == ScheduleOperation::Discard;
                let work = if is_forced {
                    CursorOperation::Discard
                } else {
                    CursorOperation::ScheduleDelete
                };
                self.advance_cursor(
                    context,
                    CursorRecord { key: CursorKey::Schedule(key), position: 0, work },
                );
            }
            ScheduleOperation::Disable | ScheduleOperation::Enable => {}
        }

        context.schedules.insert(key);
        Ok(CommandOutcome::Record(version))
    }

    /// Applies a patch to a schedule. It affects future jobs only; existing jobs stay unchanged.
    fn patch_schedule(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        patch: &SchedulePatch,
    ) {
        if let Some(recurrence) = patch.recurrence {
            self.change_schedule(context, key, |record| record.spec_mut().recurrence = recurrence);
        }

        let Some(old_spec) = self.schedule(key).map(|schedule| Arc::clone(&schedule.spec)) else {
            return;
        };
        let rows = ScheduleRowChange::Description;
        self.schedules.change(context, key, rows, &mut self.jobs, |schedule| {
            schedule.spec = Arc::new(old_spec.patched(patch));
        });

        if patch.job.is_some() {
            self.replace_schedule_pool(context, key, &old_spec.job);
            self.schedules.store(context, key, ScheduleRowChange::Job);
        }
    }

    /// The schedule's job that is not completed, if any; there is at most one.
    fn unfinished_job(&self, key: ScheduleKey) -> Option<JobKey> {
        let (job, _) = self.schedules.get(&key)?.record.latest.as_ref()?;
        let record = self.jobs.get(job).map(|job| &job.record)?;
        // A job that had ended and is now being deleted does not block the schedule.
        let had_ended = record.ended.is_some();
        (record.state != JobState::Completed && !had_ended).then_some(record.key)
    }

    /// The schedule that created a job, if that schedule still exists.
    pub(in crate::state) fn schedule_of(
        &self,
        account: AccountId,
        job: &JobId,
    ) -> Option<ScheduleKey> {
        self.schedules.key_of(account, &job.schedule()?)
    }

    /// Rechecks a schedule whose deadline has passed; no-op if it has not.
    pub(in crate::state) fn check_schedule(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
    ) -> Reply {
        let due = self.schedules.get(&key).and_then(|schedule| deadline(&schedule.record));
        if due.is_none_or(|(at, _)| at > context.now) {
            return Err(RefusalCode::Fenced.into());
        }

        context.schedules.insert(key);
        Ok(CommandOutcome::Done)
    }

    /// Re-evaluates a schedule: creates a job if one is due, sets the next wake-up time, or
    /// completes or removes the schedule.
    pub(in crate::state) fn settle_schedule(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
    ) {
        let Some(schedule) = self.schedules.get(&key) else { return };
        let has_unfinished_job = self.unfinished_job(key).is_some();
        match schedule.record.state {
            ScheduleState::Active | ScheduleState::Disabled => {
                let mut status = schedule.record.timetable().status_at(context.now);
                let may_create =
                    schedule.record.state == ScheduleState::Active && !has_unfinished_job;
                let due_slot = status.due.filter(|_| may_create);
                if let Some(slot) = due_slot {
                    self.create_scheduled_job(context, key, slot);
                    let Some(schedule) = self.schedules.get(&key) else { return };
                    status = schedule.record.timetable().status_at(context.now);
                }

                if status.is_over() && !has_unfinished_job && due_slot.is_none() {
                    self.complete_schedule(context, key);
                } else if self.schedules.get(&key).is_some_and(|s| s.record.wake != status.next) {
                    self.change_schedule(context, key, |record| record.wake = status.next);
                }
            }
            ScheduleState::Terminating if !has_unfinished_job => {
                self.complete_schedule(context, key)
            }
            ScheduleState::Deleting
                if schedule.jobs.is_empty()
                    && !self.operations.is_unfinished(CursorKey::Schedule(key)) =>
            {
                self.remove_schedule(context, key);
            }
            _ => {}
        }
    }

    fn create_scheduled_job(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        slot: Timestamp,
    ) {
        let Some(schedule) = self.schedules.get(&key) else { return };
        let record = &schedule.record;
        let mut spec = schedule.record.spec.job.clone();
        let number = record.jobs_made.saturating_add(1);
        spec.id = JobId::of_schedule(&record.id, number);
        let account = record.account;
        let id = spec.id.clone();
        let notification = spec.notification.take();

        let (job, _) = self.insert_job(context, account, spec, Some(key));
        if let Some(template) = notification {
            self.create_notification_job(context, job, *template);
        }

        // The first run time (`slot`) may be earlier than the schedule's creation. Record the
        // creation time then, so that a recurrence that is changed later counts from there.
        self.change_schedule(context, key, |record| {
            record.jobs_made = number;
            record.served = Some(slot.max(record.created));
            record.latest = Some((job, id));
        });
    }

    /// Creates the job that reports the end of the schedule's job `reported_job`. It is deleted
    /// with the schedule, and never delays the next job.
    fn create_notification_job(
        &mut self,
        context: &mut ApplyContext,
        reported_job: JobKey,
        template: JobSpec,
    ) {
        let Some(job) = self.job(reported_job) else { return };
        // The API has checked that the schedule's id leaves room for the suffix.
        let Ok(id) = JobId::new(&format!("{}{NOTIFY_SUFFIX}", job.id)) else { return };

        let end = JobDependency::new(DependencyTarget::Id(job.id.clone()), DependencyEvent::Ended);
        let after = vec![JobDependency { found: Some(reported_job), ..end }];
        let mut spec = JobSpec {
            id,
            pool: job.spec.pool.clone(),
            start: StartConditions { after, ..StartConditions::default() }.for_spec(),
            metadata: vec![MetadataItem {
                name: NOTIFY_METADATA.to_owned(),
                value: job.id.to_string(),
            }],
            ..template
        };
        spec.set_owner(job.spec.owner().as_ref());
        self.insert_job(context, job.account, spec, None);
    }

    fn complete_schedule(&mut self, context: &mut ApplyContext, key: ScheduleKey) {
        self.end_schedule_pool(context, key);
        let version = self.next_version(context);
        let now = context.now;
        self.change_schedule(context, key, |record| {
            record.version = version;
            record.ended = Some(now);
            record.wake = None;
            record.move_to(ScheduleState::Completed, now);
        });
    }

    fn remove_schedule(&mut self, context: &mut ApplyContext, key: ScheduleKey) {
        self.end_schedule_pool(context, key);

        self.schedules.remove(context, key);
    }

    /// Deletes the shared pool of an ended schedule, unless the pool is to be kept.
    fn end_schedule_pool(&mut self, context: &mut ApplyContext, key: ScheduleKey) {
        if let Some(spec) =
            self.schedules.get(&key).map(|schedule| Arc::clone(&schedule.record.spec))
        {
            self.delete_schedule_auto_pool(context, key, &spec.job);
        }
    }

    /// Starts deleting the next batch of a schedule's jobs, after job key `position`. Returns
    /// `true` when no jobs remain.
    pub(in crate::state) fn delete_schedule_jobs_slice(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        force: bool,
        position: &mut u64,
    ) -> bool {
        let Some(schedule) = self.schedules.get(&key) else { return true };
        let after = u32::try_from(*position).map_or(JobKey(u32::MAX), JobKey);
        let remaining = schedule.jobs.range((Bound::Excluded(after), Bound::Unbounded));
        let jobs: Vec<_> = remaining.take(context.budget.saturating_add(1)).copied().collect();

        for job in jobs {
            if !context.spend() {
                return false;
            }

            // An empty job is removed at once, so charge this command's record budget for the job's
            // rows and its entry in the schedule.
            context.budget = context.budget.saturating_sub(3);
            if self.jobs.get(&job).is_some_and(|job| job.record.state != JobState::Deleting) {
                self.begin_delete(context, job, force);
            }
            *position = u64::from(job.0);
        }

        true
    }
}
