//! Job schedules, each with the jobs that it has made.

use super::jobs::Jobs;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::spec_rows::ScheduleRowChange;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::records::{Deadline, Deadlines, JobRecord, ScheduleRecord};
use crate::state::reply::{Refusal, RefusalCode};
use crate::state::stored_formats::rows as released;
use crate::state::stored_formats::rows::JobRows;
use lote_types::model::{AccountId, JobKey, ScheduleId, ScheduleKey, ScheduleState, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

#[derive(Debug, Clone, Default)]
pub struct Schedules {
    by_key: BTreeMap<ScheduleKey, IndexedSchedule>,
    /// The last key given to a schedule. Unlike the other counters, it has a row of its own.
    last_key: ScheduleKey,
    by_account: BTreeMap<AccountId, BTreeMap<ScheduleId, ScheduleKey>>,
    deadlines: Deadlines,
}

#[derive(Debug, Clone)]
pub struct IndexedSchedule {
    pub record: ScheduleRecord,
    /// The data needed to write the schedule's rows in an older release's format; `None` once the
    /// rows use the current format.
    pub legacy_rows: Option<JobRows>,
    /// The schedule's jobs that still exist.
    pub jobs: BTreeSet<JobKey>,
}

impl IndexedSchedule {
    pub fn new(record: ScheduleRecord) -> IndexedSchedule {
        IndexedSchedule { record, legacy_rows: None, jobs: BTreeSet::new() }
    }

    fn store(&mut self, context: &mut ApplyContext, change: ScheduleRowChange) {
        if context.writes_released_rows() {
            return released::put_schedule(context, self, change);
        }

        let record = &self.record;
        let replaced = self.legacy_rows.take().map(|_| released::schedule_side_keys(record));
        context.replace(keys::schedule(record.account, record.key), record, replaced);
    }

    fn delete_rows(&self, context: &mut ApplyContext) {
        match &self.legacy_rows {
            Some(rows) => released::delete_schedule(context, &self.record, rows),
            None => context.delete(keys::schedule(self.record.account, self.record.key)),
        }
    }
}

/// Refuses if the schedule is terminating, completed or being deleted; most operations check this.
pub fn check_not_ended(state: ScheduleState) -> Result<(), Refusal> {
    match state {
        ScheduleState::Terminating => Err(RefusalCode::JobScheduleBeingTerminated.into()),
        ScheduleState::Completed => Err(RefusalCode::JobScheduleCompleted.into()),
        ScheduleState::Deleting => Err(RefusalCode::JobScheduleBeingDeleted.into()),
        ScheduleState::Active | ScheduleState::Disabled => Ok(()),
    }
}

pub fn deadline(record: &ScheduleRecord) -> Option<(Timestamp, Deadline)> {
    let wake = record.wake.filter(|_| check_not_ended(record.state).is_ok())?;
    Some((wake, Deadline::Schedule(record.key)))
}

impl Schedules {
    pub fn get(&self, key: &ScheduleKey) -> Option<&IndexedSchedule> {
        self.by_key.get(key)
    }

    /// Finds a schedule by id, ignoring case.
    pub fn key_of(&self, account: AccountId, id: &ScheduleId) -> Option<ScheduleKey> {
        self.by_account.get(&account)?.get(id).copied()
    }

    pub fn records(&self) -> impl Iterator<Item = &ScheduleRecord> {
        self.by_key.values().map(|schedule| &schedule.record)
    }

    /// An account's schedules in the order of their ids, starting after `position`.
    pub fn of_account(
        &self,
        account: AccountId,
        position: Option<&ScheduleId>,
    ) -> impl Iterator<Item = &ScheduleRecord> {
        let ids = (position.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let keys = self.by_account.get(&account).map(|keys| keys.range::<ScheduleId, _>(ids));
        keys.into_iter().flatten().filter_map(|(_, key)| Some(&self.get(key)?.record))
    }

    pub fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    pub fn open_account(&mut self, account: AccountId) {
        self.by_account.insert(account, BTreeMap::new());
    }

    pub fn close_account(&mut self, account: AccountId) {
        self.by_account.remove(&account);
    }

    pub fn issue_key(&mut self, context: &mut ApplyContext) -> ScheduleKey {
        self.last_key = self.last_key.next();
        context.put(keys::last_schedule(), &self.last_key);
        self.last_key
    }

    /// Adds a schedule to an account that exists.
    pub fn add(&mut self, context: &mut ApplyContext, record: ScheduleRecord, jobs: &mut Jobs) {
        let mut schedule = IndexedSchedule::new(record);
        schedule.store(context, ScheduleRowChange::New);

        // Cannot fail: the caller has found the account.
        let _ = self.insert(schedule, jobs);
    }

    fn insert(&mut self, schedule: IndexedSchedule, jobs: &mut Jobs) -> Result<(), LoadError> {
        let record = &schedule.record;
        let missing = || LoadError::Inconsistent(format!("schedule {} has no account", record.key));
        let account = self.by_account.get_mut(&record.account).ok_or_else(missing)?;

        account.insert(record.id.clone(), record.key);
        jobs.count_schedule(record, false, record.counts_towards_quota());
        self.deadlines.replace(None, deadline(record));
        self.by_key.insert(record.key, schedule);
        Ok(())
    }

    /// Changes a schedule's record, apart from its id, and writes its row.
    pub fn change(
        &mut self,
        context: &mut ApplyContext,
        key: ScheduleKey,
        rows: ScheduleRowChange,
        jobs: &mut Jobs,
        change: impl FnOnce(&mut ScheduleRecord),
    ) {
        let Some(schedule) = self.by_key.get_mut(&key) else { return };
        let deadline_before = deadline(&schedule.record);
        let was_counted = schedule.record.counts_towards_quota();

        change(&mut schedule.record);
        schedule.store(context, rows);

        let record = &schedule.record;
        self.deadlines.replace(deadline_before, deadline(record));
        jobs.count_schedule(record, was_counted, record.counts_towards_quota());
    }

    /// Writes further rows of a schedule that has changed. Older releases spread it over several.
    pub fn store(&mut self, context: &mut ApplyContext, key: ScheduleKey, rows: ScheduleRowChange) {
        if let Some(schedule) = self.by_key.get_mut(&key) {
            schedule.store(context, rows);
        }
    }

    /// Removes a schedule that is being deleted and has no jobs left.
    pub fn remove(&mut self, context: &mut ApplyContext, key: ScheduleKey) {
        let Some(schedule) = self.by_key.remove(&key) else { return };
        schedule.delete_rows(context);
        if let Some(account) = self.by_account.get_mut(&schedule.record.account) {
            account.remove(&schedule.record.id);
        }
    }

    /// Lists a job under the schedule that made it, if one did.
    pub fn attach_job(&mut self, job: &JobRecord) {
        if let Some(schedule) = self.maker_of(job) {
            schedule.jobs.insert(job.key);
        }
    }

    pub fn detach_job(&mut self, job: &JobRecord) {
        if let Some(schedule) = self.maker_of(job) {
            schedule.jobs.remove(&job.key);
        }
    }

    fn maker_of(&mut self, job: &JobRecord) -> Option<&mut IndexedSchedule> {
        let key = self.key_of(job.account, &job.id.schedule()?)?;
        self.by_key.get_mut(&key)
    }

    pub fn load_row(&mut self, row: &StoredRow, jobs: &mut Jobs) -> Result<(), LoadError> {
        match row.kind {
            RowKind::SubTable(SubTable::LastSchedule) => self.last_key = row.decode()?,
            RowKind::Table(StoreTable::Schedule) => {
                self.insert(IndexedSchedule::new(row.decode_with_spec()?), jobs)?
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    /// Called once the jobs are loaded. `released` are the schedules in the format of older
    /// releases.
    pub fn finish_loading(
        &mut self,
        released: Vec<IndexedSchedule>,
        jobs: &mut Jobs,
    ) -> Result<(), LoadError> {
        for schedule in released {
            self.insert(schedule, jobs)?;
        }
        for job in jobs.values() {
            self.attach_job(&job.record);
        }
        Ok(())
    }
}
