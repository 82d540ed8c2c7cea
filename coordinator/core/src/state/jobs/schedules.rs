//! Job schedules: their states, the operations on them, and the jobs they make
//! (`jobs-and-tasks.md` §10).
//!
//! The [`Timetable`] decides when a job may be created. [`Cluster::settle_schedule`] consults it
//! whenever the schedule changes, one of its jobs ends or is deleted, or a deadline passes
//! ([`Deadline::Schedule`]).

use super::timetable::Timetable;
use crate::state::cluster::{Cluster, Event, LoadError};
use crate::state::command::{Condition, CursorKey, ScheduleChange};
use crate::state::cursors::{CursorRecord, Work};
use crate::state::index::{Deadline, Schedule};
use crate::state::people::owner_of;
use crate::state::people::quotas::Queued;
use crate::state::records::ScheduleRecord;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use crate::state::{keys, rows};
use lote_types::model::{
    AccountId, JobId, JobKey, JobState, MetadataItem, NOTIFY_METADATA, NOTIFY_SUFFIX, ScheduleId,
    ScheduleKey, ScheduleState, Timestamp,
};
use lote_types::spec::{
    JobDependency, JobSpec, OtherJob, SchedulePatch, ScheduleSpec, StartConditions, Until,
};
use std::ops::Bound;
use std::sync::Arc;

pub(super) const REASON_SCHEDULE: &str = "TerminateJobSchedule";

/// Refuses if the schedule is terminating, completed or being deleted; most operations check this.
fn ended(state: ScheduleState) -> Result<(), Refusal> {
    match state {
        ScheduleState::Terminating => Err(RefusalCode::JobScheduleBeingTerminated.into()),
        ScheduleState::Completed => Err(RefusalCode::JobScheduleCompleted.into()),
        ScheduleState::Deleting => Err(RefusalCode::JobScheduleBeingDeleted.into()),
        ScheduleState::Active | ScheduleState::Disabled => Ok(()),
    }
}

fn deadline(record: &ScheduleRecord) -> Option<(Timestamp, Deadline)> {
    let wake = record.wake.filter(|_| ended(record.state).is_ok())?;
    Some((wake, Deadline::Schedule(record.key)))
}

impl ScheduleRecord {
    /// Whether the schedule counts towards the quota of active jobs and schedules.
    pub(in crate::state) fn is_counted(&self) -> bool {
        !matches!(self.state, ScheduleState::Completed | ScheduleState::Deleting)
    }

    fn timetable(&self) -> Timetable {
        Timetable { recurrence: self.spec.recurrence, created: self.created, served: self.served }
    }

    /// The next time at which the schedule will create a job, if nothing stops it.
    pub fn next_run(&self, now: Timestamp) -> Option<Timestamp> {
        ended(self.state).ok()?;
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
    pub(in crate::state) fn add_schedule(&mut self, step: &mut Step, spec: &ScheduleSpec) -> Reply {
        let account = self.account_mut(step.account)?;
        if let Some(existing) = account.schedules.get(&spec.id).copied() {
            let deleting = self
                .schedules
                .get(&existing)
                .is_some_and(|schedule| schedule.record.state == ScheduleState::Deleting);
            let code = if deleting {
                RefusalCode::JobScheduleBeingDeleted
            } else {
                RefusalCode::JobScheduleExists
            };
            return Err(code.into());
        }

        let taken = JobId::new(spec.id.as_str()).is_ok_and(|id| account.jobs.contains_key(&id));
        if taken {
            return Err(RefusalCode::JobWithSameIdExists.into());
        }

        self.check_open_jobs(step.account, owner_of(&spec.job).as_deref(), 1)?;
        self.check_manager(step.account, &spec.job)?;

        self.last_schedule = self.last_schedule.next();
        step.put(keys::last_schedule(), &self.last_schedule);
        let version = self.next_version(step);
        let record = ScheduleRecord {
            key: self.last_schedule,
            account: step.account,
            id: spec.id.clone(),
            spec: Arc::new(spec.clone()),
            version,
            created: step.now,
            state: ScheduleState::Active,
            state_changed: step.now,
            previous_state: None,
            ended: None,
            shared_pool: None,
            jobs_made: 0,
            served: None,
            latest: None,
            wake: None,
        };

        let key = record.key;
        let mut schedule = Schedule::new(record);
        schedule.store(step, rows::ScheduleChange::New);
        // Cannot fail: the account was found above.
        let _ = self.enter_schedule(schedule);
        step.schedules.insert(key);

        Ok(Outcome::Record(version))
    }

    /// Adds a schedule to the in-memory state and to its account's indexes.
    pub(in crate::state) fn enter_schedule(&mut self, schedule: Schedule) -> Result<(), LoadError> {
        let record = &schedule.record;
        let account = self.accounts.get_mut(&record.account);
        let account = account.ok_or_else(|| {
            LoadError::Inconsistent(format!("schedule {} has no account", record.key))
        })?;

        account.schedules.insert(record.id.clone(), record.key);
        account.note_queued(
            &owner_of(&record.spec.job),
            Queued::default(),
            Queued::of_schedule(record.is_counted()),
        );

        self.deadlines.extend(deadline(record));
        self.schedules.insert(record.key, schedule);
        Ok(())
    }

    fn change_schedule(
        &mut self,
        step: &mut Step,
        key: ScheduleKey,
        change: impl FnOnce(&mut ScheduleRecord),
    ) {
        let Some(schedule) = self.schedules.get_mut(&key) else { return };
        let record = &mut schedule.record;
        let before = (deadline(record), record.is_counted());
        change(record);
        let after = (deadline(record), record.is_counted());
        schedule.store(step, rows::ScheduleChange::Record);

        if before.0 != after.0 {
            if let Some(deadline) = before.0 {
                self.deadlines.remove(&deadline);
            }
            self.deadlines.extend(after.0);
        }

        if before.1 != after.1
            && let Some(account) = self.accounts.get_mut(&schedule.record.account)
        {
            account.note_queued(
                &owner_of(&schedule.record.spec.job),
                Queued::of_schedule(before.1),
                Queued::of_schedule(after.1),
            );
        }

        // The next deadline may have changed: code that sleeps until then must recheck.
        step.event(Event::ScheduleChanged(key));
    }

    pub(in crate::state) fn change_schedule_named(
        &mut self,
        step: &mut Step,
        id: &ScheduleId,
        condition: &Condition,
        change: &ScheduleChange,
    ) -> Reply {
        let missing = || Refusal::new(RefusalCode::JobScheduleNotFound);
        let key = self.account_mut(step.account)?.schedules.get(id).copied().ok_or_else(missing)?;
        let record = &self.schedules.get(&key).ok_or_else(missing)?.record;
        condition.check(record.version)?;

        match change {
            ScheduleChange::Delete | ScheduleChange::Discard
                if record.state == ScheduleState::Deleting =>
            {
                return Err(RefusalCode::JobScheduleBeingDeleted.into());
            }
            ScheduleChange::Delete | ScheduleChange::Discard => {}
            _ => ended(record.state)?,
        }

        let old = record.version;
        let state = record.state;
        if let ScheduleChange::Patch(patch) = change {
            patch.job.iter().try_for_each(|job| self.check_manager(step.account, job))?;
        }

        let target = match change {
            ScheduleChange::Patch(_) => None,
            ScheduleChange::Disable => Some(ScheduleState::Disabled),
            ScheduleChange::Enable => Some(ScheduleState::Active),
            ScheduleChange::Terminate { .. } => Some(ScheduleState::Terminating),
            ScheduleChange::Delete | ScheduleChange::Discard => Some(ScheduleState::Deleting),
        };
        if target == Some(state) {
            return Ok(Outcome::Record(old));
        }

        let version = self.next_version(step);
        let now = step.now;
        self.change_schedule(step, key, |record| {
            record.version = version;
            if let Some(target) = target {
                record.move_to(target, now);
            }
        });

        match change {
            ScheduleChange::Patch(patch) => self.patch_schedule(step, key, patch),
            ScheduleChange::Terminate { force } => {
                let unfinished = self.unfinished_job(key);
                let is_deleted = |job: &JobKey| {
                    let state = self.jobs.get(job).map(|job| job.record.state);
                    state == Some(JobState::Deleting)
                };
                if let Some(job) = unfinished.filter(|job| !is_deleted(job)) {
                    self.begin_terminate(step, job, REASON_SCHEDULE, *force);
                }
            }
            ScheduleChange::Delete | ScheduleChange::Discard => {
                let is_forced = *change == ScheduleChange::Discard;
                let work = if is_forced { Work::Discard } else { Work::ScheduleDelete };
                self.advance(
                    step,
                    CursorRecord { key: CursorKey::Schedule(key), position: 0, work },
                );
            }
            ScheduleChange::Disable | ScheduleChange::Enable => {}
        }

        step.schedules.insert(key);
        Ok(Outcome::Record(version))
    }

    /// Applies a patch to a schedule. It affects future jobs only; existing jobs stay unchanged.
    fn patch_schedule(&mut self, step: &mut Step, key: ScheduleKey, patch: &SchedulePatch) {
        if let Some(recurrence) = patch.recurrence {
            self.change_schedule(step, key, |record| record.spec_mut().recurrence = recurrence);
        }

        let Some(schedule) = self.schedules.get_mut(&key) else { return };
        let old = Arc::clone(&schedule.record.spec);
        schedule.record.spec = Arc::new(old.patched(patch));
        schedule.store(step, rows::ScheduleChange::Description);

        if patch.job.is_some() {
            self.replace_schedule_pool(step, key, &old.job);
            let Some(schedule) = self.schedules.get_mut(&key) else { return };
            schedule.store(step, rows::ScheduleChange::Job);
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
        self.accounts.get(&account)?.schedules.get(&job.schedule()?).copied()
    }

    /// Rechecks a schedule whose deadline has passed; no-op if it has not.
    pub(in crate::state) fn check_schedule(&mut self, step: &mut Step, key: ScheduleKey) -> Reply {
        let due = self.schedules.get(&key).and_then(|schedule| deadline(&schedule.record));
        if due.is_none_or(|(at, _)| at > step.now) {
            return Err(RefusalCode::Fenced.into());
        }

        step.schedules.insert(key);
        Ok(Outcome::Done)
    }

    /// Re-evaluates a schedule: creates a job if one is due, sets the next wake-up time, or
    /// completes or removes the schedule.
    pub(in crate::state) fn settle_schedule(&mut self, step: &mut Step, key: ScheduleKey) {
        let Some(schedule) = self.schedules.get(&key) else { return };
        let unfinished = self.unfinished_job(key).is_some();
        match schedule.record.state {
            ScheduleState::Active | ScheduleState::Disabled => {
                let mut moment = schedule.record.timetable().at(step.now);
                let may_make = schedule.record.state == ScheduleState::Active && !unfinished;
                let made = moment.due.filter(|_| may_make);
                if let Some(slot) = made {
                    self.make_job(step, key, slot);
                    let Some(schedule) = self.schedules.get(&key) else { return };
                    moment = schedule.record.timetable().at(step.now);
                }

                if moment.is_over() && !unfinished && made.is_none() {
                    self.complete_schedule(step, key);
                } else if self.schedules.get(&key).is_some_and(|s| s.record.wake != moment.next) {
                    self.change_schedule(step, key, |record| record.wake = moment.next);
                }
            }
            ScheduleState::Terminating if !unfinished => self.complete_schedule(step, key),
            ScheduleState::Deleting
                if schedule.jobs.is_empty()
                    && !self.cursors.contains_key(&CursorKey::Schedule(key)) =>
            {
                self.remove_schedule(step, key);
            }
            _ => {}
        }
    }

    fn make_job(&mut self, step: &mut Step, key: ScheduleKey, slot: Timestamp) {
        let Some(schedule) = self.schedules.get(&key) else { return };
        let record = &schedule.record;
        let mut spec = schedule.record.spec.job.clone();
        let number = record.jobs_made.saturating_add(1);
        spec.id = JobId::of_schedule(&record.id, number);
        let account = record.account;
        let id = spec.id.clone();
        let notification = spec.notification.take();

        let (job, _) = self.insert_job(step, account, spec, Some(key));
        if let Some(template) = notification {
            self.make_notification(step, job, *template);
        }

        // The first run time (`slot`) may be earlier than the schedule's creation. Record the
        // creation time then, so that a recurrence that is changed later counts from there.
        self.change_schedule(step, key, |record| {
            record.jobs_made = number;
            record.served = Some(slot.max(record.created));
            record.latest = Some((job, id));
        });
    }

    /// Creates the job that reports the end of the schedule's job `about`. It is deleted with the
    /// schedule, and never delays the next job.
    fn make_notification(&mut self, step: &mut Step, about: JobKey, template: JobSpec) {
        let Some(job) = self.job(about) else { return };
        // The API has checked that the schedule's id leaves room for the suffix.
        let Ok(id) = JobId::new(&format!("{}{NOTIFY_SUFFIX}", job.id)) else { return };

        let end = JobDependency::new(OtherJob::Id(job.id.clone()), Until::Ended);
        let after = vec![JobDependency { found: Some(about), ..end }];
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
        self.insert_job(step, job.account, spec, None);
    }

    fn complete_schedule(&mut self, step: &mut Step, key: ScheduleKey) {
        self.end_schedule_pool(step, key);
        let version = self.next_version(step);
        let now = step.now;
        self.change_schedule(step, key, |record| {
            record.version = version;
            record.ended = Some(now);
            record.wake = None;
            record.move_to(ScheduleState::Completed, now);
        });
    }

    fn remove_schedule(&mut self, step: &mut Step, key: ScheduleKey) {
        self.end_schedule_pool(step, key);

        let Some(schedule) = self.schedules.remove(&key) else { return };
        schedule.delete_rows(step);
        if let Some(account) = self.accounts.get_mut(&schedule.record.account) {
            account.schedules.remove(&schedule.record.id);
        }
    }

    /// Deletes the shared pool of an ended schedule, unless the pool is to be kept.
    fn end_schedule_pool(&mut self, step: &mut Step, key: ScheduleKey) {
        if let Some(spec) =
            self.schedules.get(&key).map(|schedule| Arc::clone(&schedule.record.spec))
        {
            self.drop_schedule_pool(step, key, &spec.job);
        }
    }

    /// Starts deleting the next batch of a schedule's jobs, after job key `position`. Returns
    /// `true` when no jobs remain.
    pub(in crate::state) fn schedule_slice(
        &mut self,
        step: &mut Step,
        key: ScheduleKey,
        force: bool,
        position: &mut u64,
    ) -> bool {
        let Some(schedule) = self.schedules.get(&key) else { return true };
        let after = u32::try_from(*position).map_or(JobKey(u32::MAX), JobKey);
        let rest = schedule.jobs.range((Bound::Excluded(after), Bound::Unbounded));
        let jobs: Vec<_> = rest.take(step.budget.saturating_add(1)).copied().collect();

        for job in jobs {
            if !step.spend() {
                return false;
            }

            // An empty job is removed at once, so charge this command's record budget for the job's
            // rows and its entry in the schedule.
            step.budget = step.budget.saturating_sub(3);
            if self.jobs.get(&job).is_some_and(|job| job.record.state != JobState::Deleting) {
                self.begin_delete(step, job, force);
            }
            *position = u64::from(job.0);
        }

        true
    }
}
