//! Tasks and their attempts, with the subtasks of multi-node tasks and the jobs' preparation and
//! release tasks (chores).
//!
//! Which tasks a job or a node has is indexed by those subjects, from the [`TaskIndexEntry`] that
//! each operation here returns.

pub mod attempts;
pub mod gangs;
pub mod index_entry;
mod packed_ended_tasks;
pub mod past_attempts;
mod task_records;

use self::attempts::AttemptFacts;
use self::gangs::Gang;
use self::index_entry::{TaskIndexEntry, VisibleTaskState};
use self::past_attempts::PastAttempts;
use self::task_records::TaskRecords;
use super::ensure;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow};
use crate::state::records::{
    AwaitedEnd, ChorePlace, ChoreRecord, Deadline, Deadlines, SubtaskRecord, TaskPlace, TaskRecord,
};
use lote_types::model::{AccountId, Attempt, AttemptRef, JobKey, NodeKey, TaskKey, Timestamp};
use lote_types::spec::TaskSpec;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub struct Tasks {
    records: TaskRecords,
    chores: BTreeMap<TaskKey, ChoreRecord>,
    /// Multi-node tasks.
    gangs: BTreeMap<TaskKey, Gang>,
    /// The subtasks of multi-node tasks, one per node.
    subtasks: BTreeMap<TaskKey, SubtaskRecord>,
    /// Only the few tasks whose latest attempt has any such fact have an entry.
    attempts: BTreeMap<TaskKey, AttemptFacts>,
    past: PastAttempts,

    /// An index of the tasks of which a part is idle.
    idle: BTreeSet<TaskKey>,
    /// An index of the tasks that each warm attempt has borrowed.
    loans: BTreeMap<(JobKey, AttemptRef), TaskBitSet>,
    deadlines: Deadlines,
}

/// How a task has changed.
pub struct TaskChange {
    pub account: AccountId,
    pub job: JobKey,
    pub before: TaskIndexEntry,
    pub after: TaskIndexEntry,
    pub run: TaskRunTimes,
    pub became_ready: bool,
    /// Whether the attempt that only stored its results has ended.
    pub has_stored: bool,
}

/// The fields of a task that are needed to compute its usage.
#[derive(Debug, Clone, Copy)]
pub struct TaskRunTimes {
    pub task: TaskKey,
    pub job: JobKey,
    pub last_node: Option<NodeKey>,
    pub was_assigned: bool,
    pub started_before: Option<Timestamp>,
    pub started: Option<Timestamp>,
    pub ended: Option<Timestamp>,
}

impl TaskRunTimes {
    /// Copies the fields from a task. `started_before` is the start time of its latest run before
    /// the current change.
    pub fn from_task(task: &TaskRecord, started_before: Option<Timestamp>) -> TaskRunTimes {
        TaskRunTimes {
            task: task.key,
            job: task.job,
            last_node: task.last_node,
            was_assigned: task.attempt.0 > 0,
            started_before,
            started: task.started,
            ended: task.ended,
        }
    }
}

impl Tasks {
    pub fn get(&self, key: impl Borrow<TaskKey>) -> Option<&TaskRecord> {
        self.records.get(key)
    }

    pub fn contains(&self, key: TaskKey) -> bool {
        self.records.contains(key)
    }

    /// The account and job of an attempt that its task has had. Does not unpack an ended task.
    pub fn job_of(&self, attempt: AttemptRef) -> Option<(AccountId, JobKey)> {
        self.records.job_of(attempt)
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// The number of ended tasks that are kept compressed.
    pub fn packed_len(&self) -> usize {
        self.records.packed_len()
    }

    /// All tasks, in the order of creation.
    pub fn values(&self) -> impl Iterator<Item = &TaskRecord> {
        self.records.values()
    }

    pub fn iter_from(&self, key: TaskKey) -> impl Iterator<Item = &TaskRecord> {
        self.records.iter_from(key)
    }

    /// The tasks that have not ended; `None` if finding them would read more than `limit` tasks.
    pub fn unfinished(&self, limit: usize) -> Option<impl Iterator<Item = &TaskRecord>> {
        self.records.unfinished(limit)
    }

    /// Whether queries have decompressed enough ended tasks that [`Tasks::tidy`] should run.
    pub fn is_untidy(&self) -> bool {
        self.records.has_many_opened_groups()
    }

    /// Compresses ended tasks. `newest` is the last task key that was issued.
    pub fn tidy(&mut self, newest: TaskKey) {
        self.records.tidy(newest);
    }

    pub fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    pub fn index_entry(&self, task: &TaskRecord) -> TaskIndexEntry {
        TaskIndexEntry::new(task, self.storing_attempt(task.key))
    }

    /// The tasks that a warm attempt has borrowed.
    pub fn loans_of(&self, job: JobKey, borrower: AttemptRef) -> Option<&TaskBitSet> {
        self.loans.get(&(job, borrower))
    }

    /// The job's warm attempts that have borrowed tasks, each with these tasks.
    pub fn loans_in(&self, job: JobKey) -> impl Iterator<Item = (AttemptRef, &TaskBitSet)> {
        let first = AttemptRef { task: TaskKey::default(), attempt: Attempt(0) };
        let loans = self.loans.range((job, first)..).take_while(move |((it, _), _)| *it == job);
        loans.map(|((_, borrower), tasks)| (*borrower, tasks))
    }

    /// Adds a task with its row and its spec's.
    pub fn add(
        &mut self,
        context: &mut ApplyContext,
        task: TaskRecord,
        spec: &TaskSpec,
    ) -> TaskIndexEntry {
        context.put(keys::task(task.account, task.key), &task);
        context.put_task_spec(task.account, task.key, spec);
        self.add_array_element(task)
    }

    /// Adds a task of an array. It has no row until it changes.
    pub fn add_array_element(&mut self, task: TaskRecord) -> TaskIndexEntry {
        let entry = self.index_entry(&task);
        self.update_indexes(task.key, task.job, None, Some(&entry));
        self.records.insert(task.key, task);
        entry
    }

    /// Changes a task and writes its row.
    pub fn change(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        change: impl FnOnce(&mut TaskRecord),
    ) -> Option<TaskChange> {
        let storing = self.storing_attempt(key);
        let task = self.records.get_mut(key)?;
        let before = TaskIndexEntry::new(task, storing);
        let started = task.started;
        let was_ready = task.place == TaskPlace::Ready;

        change(task);
        task.record_retry_start(started);
        context.put(keys::task(task.account, key), &*task);

        let after = TaskIndexEntry::new(task, storing);
        // An attempt that was given up may still be resumed, and then takes no slots either.
        let has_left_node = after.held.is_none() && task.ending != Some(AwaitedEnd::Lost);
        let change = TaskChange {
            account: task.account,
            job: task.job,
            before,
            after,
            run: TaskRunTimes::from_task(task, started),
            became_ready: task.place == TaskPlace::Ready && !was_ready,
            has_stored: storing.is_some_and(|attempt| attempt != task.attempt || has_left_node),
        };

        if matches!(after.visible_state, VisibleTaskState::Succeeded | VisibleTaskState::Failed) {
            self.records.mark_changed(key);
        }
        self.update_indexes(key, change.job, Some(&before), Some(&after));
        Some(change)
    }

    /// Takes a task's record out of memory. The facts of its attempts stay, so that the caller can
    /// account for its last run before it forgets them.
    pub fn remove(&mut self, key: TaskKey) -> Option<(Box<TaskRecord>, TaskIndexEntry)> {
        let task = self.records.remove(key)?;
        let entry = self.index_entry(&task);
        self.update_indexes(key, task.job, Some(&entry), None);
        Some((task, entry))
    }

    fn update_indexes(
        &mut self,
        key: TaskKey,
        job: JobKey,
        before: Option<&TaskIndexEntry>,
        after: Option<&TaskIndexEntry>,
    ) {
        if let Some(borrower) = before.and_then(|entry| entry.borrower)
            && let Some(loans) = self.loans.get_mut(&(job, borrower))
        {
            loans.remove(key);
            if loans.is_empty() {
                self.loans.remove(&(job, borrower));
            }
        }
        if let Some(borrower) = after.and_then(|entry| entry.borrower) {
            self.loans.entry((job, borrower)).or_default().insert(key);
        }

        let retry = |entry: &TaskIndexEntry| Some((entry.retry_at?, Deadline::Retry(key)));
        self.deadlines.replace(before.and_then(retry), after.and_then(retry));
    }
}

fn retry_deadline(chore: &ChoreRecord) -> Option<(Timestamp, Deadline)> {
    match chore.place {
        ChorePlace::Waiting { until } => Some((until, Deadline::Retry(chore.key))),
        _ => None,
    }
}

/// Job preparation and release tasks.
impl Tasks {
    pub fn chore(&self, key: TaskKey) -> Option<&ChoreRecord> {
        self.chores.get(&key)
    }

    pub fn chores(&self) -> impl Iterator<Item = &ChoreRecord> {
        self.chores.values()
    }

    pub fn store_chore(&mut self, context: &mut ApplyContext, chore: ChoreRecord) {
        context.put(keys::chore(chore.account, chore.key), &chore);
        self.insert_chore(chore);
    }

    fn insert_chore(&mut self, chore: ChoreRecord) {
        self.deadlines
            .replace(self.chore(chore.key).and_then(retry_deadline), retry_deadline(&chore));
        self.chores.insert(chore.key, chore);
    }

    pub fn remove_chore(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
    ) -> Option<ChoreRecord> {
        let chore = self.chores.remove(&key)?;
        self.deadlines.replace(retry_deadline(&chore), None);
        context.delete(keys::chore(chore.account, key));
        self.past.forget_container(context, chore.account, key);
        Some(chore)
    }
}

/// Loading and checking.
impl Tasks {
    pub fn load_row(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        let RowKind::Table(table) = row.kind else { return Err(row.unknown_kind()) };
        match table {
            StoreTable::Task => self.records.load(row.decode()?),
            StoreTable::Chore => self.insert_chore(row.decode()?),
            StoreTable::Gang => self.insert_gang(row.decode()?),
            StoreTable::Subtask => {
                // A gang's row comes before those of its subtasks.
                let subtask: SubtaskRecord = row.decode()?;
                if !self.is_gang(subtask.task) {
                    return Err(row.missing("multi-node task"));
                }
                self.insert_subtask(subtask);
            }

            StoreTable::Storing => self.facts_mut(row.task()?).storing = Some(row.decode()?),
            StoreTable::WarmAttempt => self.facts_mut(row.task()?).warm = Some(row.decode()?),
            StoreTable::GangEnd => self.facts_mut(row.task()?).gang_end = Some(row.decode()?),
            StoreTable::Division => self.facts_mut(row.task()?).division = Some(row.decode()?),
            StoreTable::Idle => {
                self.facts_mut(row.task()?).idle_parts = row.decode()?;
                self.idle.insert(row.task()?);
            }
            _ => self.past.load_row(table, row)?,
        }
        Ok(())
    }

    /// Restores a task of an array that has no row.
    pub fn load_array_element(&mut self, task: TaskRecord) {
        self.records.insert(task.key, task);
    }

    /// Enters a task into the indexes once all rows are loaded.
    pub fn index_loaded(&mut self, key: TaskKey, job: JobKey, entry: &TaskIndexEntry) {
        self.update_indexes(key, job, None, Some(entry));
        self.records.mark_changed(key);
    }

    pub fn add_to_digest(&self, digest: &mut DigestWriter) {
        let Tasks { records, chores, gangs, subtasks, attempts, past, idle, loans, deadlines } =
            self;
        records.values().for_each(|task| digest.add_row(task));
        digest.add((chores, gangs, subtasks, attempts, past, idle, loans, deadlines));
    }

    /// Checks the deadlines of retries against those that the tasks imply, and the chores'.
    pub fn check_retries(
        &self,
        mut expected: BTreeSet<(Timestamp, Deadline)>,
    ) -> Result<(), String> {
        expected.extend(self.chores().filter_map(retry_deadline));
        let actual: BTreeSet<_> = self.deadlines.iter().collect();
        ensure(actual == expected, || format!("retries due {actual:?}, tasks give {expected:?}"))
    }
}
