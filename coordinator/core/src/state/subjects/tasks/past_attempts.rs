//! What a task keeps from its attempts after they have ended.

use super::Tasks;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, StoredRow};
use crate::state::records::{PAST_ATTEMPTS_MAX, TaskRecord};
use crate::state::stored_formats::since;
use lote_types::model::{AccountId, Attempt, AttemptRef, RestartCause, TaskKey, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Each of a million ended tasks may have one of these facts, and few have several. So every fact
/// has a table of its own, which takes a fraction of the memory of a common entry.
#[derive(Debug, Clone, Default)]
pub(super) struct PastAttempts {
    /// The containers of the latest attempts of tasks, subtasks and chores.
    containers: BTreeMap<TaskKey, ContainerRecord>,
    restarts: BTreeMap<TaskKey, RestartRecord>,
    /// The raised memory limit, in MiB, of each task that ran out of memory.
    raised_memory_mib: BTreeMap<TaskKey, u64>,
    /// The warm task in which each borrowed task has ended.
    ran_in: BTreeMap<TaskKey, TaskKey>,
}

/// The container of the latest attempt of a task, a subtask, or a preparation or release task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerRecord {
    pub task: TaskKey,
    pub attempt: Attempt,
    pub id: String,
}

/// The restart count and latest restart cause of one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartRecord {
    count: u32,
    /// The latest attempt whose end was counted as a restart.
    attempt: Attempt,
    /// Why `attempt` ended.
    cause: RestartCause,
    /// When `attempt` ended.
    ended: Timestamp,
    /// The cause of the previous restart. It is restored if `attempt` is resumed.
    cause_before: RestartCause,
    /// The usage ledger has already charged a resumed attempt up to this time.
    charged_until: Timestamp,
}

impl PastAttempts {
    pub fn forget_container(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        key: TaskKey,
    ) {
        if self.containers.remove(&key).is_some() {
            context.delete(keys::task_container(account, key));
        }
    }

    pub fn forget_ran_in(&mut self, context: &mut ApplyContext, account: AccountId, key: TaskKey) {
        if self.ran_in.remove(&key).is_some() {
            context.delete(keys::ran_in(account, key));
        }
    }

    pub fn load_row(&mut self, table: StoreTable, row: &StoredRow) -> Result<(), LoadError> {
        match table {
            StoreTable::TaskContainer => {
                let record: ContainerRecord = row.decode()?;
                self.containers.insert(record.task, record);
            }
            StoreTable::Restarts => _ = self.restarts.insert(row.task()?, row.decode()?),
            StoreTable::TaskMemory => _ = self.raised_memory_mib.insert(row.task()?, row.decode()?),
            StoreTable::RanIn => _ = self.ran_in.insert(row.task()?, row.decode()?),
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }
}

impl Tasks {
    /// The id of the container in which an attempt runs or ran. Only the most recently reported
    /// container of each task is kept.
    pub fn container_of(&self, attempt: AttemptRef) -> Option<&str> {
        let record = self
            .past
            .containers
            .get(&attempt.task)
            .filter(|record| record.attempt == attempt.attempt);
        record.map(|record| record.id.as_str())
    }

    pub fn record_container(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        AttemptRef { task, attempt }: AttemptRef,
        id: &str,
    ) {
        let record = ContainerRecord { task, attempt, id: id.to_owned() };
        context.put(keys::task_container(account, task), &record);
        self.past.containers.insert(task, record);
    }

    /// The warm task in which this task has ended.
    pub fn ran_in(&self, task: TaskKey) -> Option<TaskKey> {
        self.past.ran_in.get(&task).copied()
    }

    pub fn record_ran_in(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
        warm_task: TaskKey,
    ) {
        context.put(keys::ran_in(account, task), &warm_task);
        self.past.ran_in.insert(task, warm_task);
    }

    /// The task's memory limit, if it was raised because the task ran out of memory.
    pub fn raised_memory_mib(&self, task: TaskKey) -> Option<u64> {
        self.past.raised_memory_mib.get(&task).copied()
    }

    /// Stores a task's increased memory. Call this only after the previous attempt has ended.
    pub fn raise_memory(&mut self, context: &mut ApplyContext, task: TaskKey, memory_mib: u64) {
        let Some(account) = self.records.get(task).map(|task| task.account) else { return };
        context.put(keys::task_memory(account, task), &memory_mib);
        self.past.raised_memory_mib.insert(task, memory_mib);
    }

    /// The number of times that the task has restarted, including a pending restart.
    pub fn restart_count(&self, task: &TaskRecord) -> u32 {
        let counted = task.requeue_count.saturating_add(task.retry_count);
        self.past.restarts.get(&task.key).map_or(counted, |restarts| restarts.count.max(counted))
    }

    /// Why the task's previous run ended.
    pub fn restart_cause(&self, task: TaskKey) -> Option<RestartCause> {
        self.past
            .restarts
            .get(&task)
            .filter(|restarts| restarts.count > 0)
            .map(|restarts| restarts.cause)
    }

    /// When the task's latest attempt failed, if it did and the task is to run again.
    pub fn failed_at(&self, task: &TaskRecord) -> Option<Timestamp> {
        let restart = self.past.restarts.get(&task.key)?;
        (restart.attempt == task.attempt && restart.cause == RestartCause::Failed)
            .then_some(restart.ended)
    }

    pub fn charged_until(&self, task: TaskKey) -> Timestamp {
        self.past.restarts.get(&task).map(|restarts| restarts.charged_until).unwrap_or_default()
    }

    /// Records a restart: the task's latest attempt has run, and another attempt will follow.
    pub fn count_restart(&mut self, context: &mut ApplyContext, key: TaskKey, cause: RestartCause) {
        let Some(task) = self.records.get(key).filter(|_| context.version >= since::RESTART_CAUSES)
        else {
            return;
        };

        let restarts = RestartRecord {
            count: self.restart_count(task).saturating_add(1),
            attempt: task.attempt,
            cause,
            ended: context.now,
            cause_before: self.restart_cause(key).unwrap_or(RestartCause::Unknown),
            charged_until: self.charged_until(key),
        };
        context.put(keys::restarts(task.account, key), &restarts);
        self.past.restarts.insert(key, restarts);
    }

    /// Undoes `count_restart` for an attempt that continued after all. Returns whether a restart
    /// had been counted.
    pub fn undo_restart(&mut self, context: &mut ApplyContext, key: TaskKey) -> bool {
        let Some(task) = self.records.get(key) else { return false };
        let counted =
            self.past.restarts.get_mut(&key).filter(|restarts| restarts.attempt == task.attempt);
        let Some(restarts) = counted else { return false };

        *restarts = RestartRecord {
            count: restarts.count.saturating_sub(1),
            attempt: Attempt(0),
            cause: restarts.cause_before,
            charged_until: restarts.ended,
            ..*restarts
        };
        context.put(keys::restarts(task.account, key), &*restarts);
        true
    }

    pub fn forget_restarts(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        key: TaskKey,
    ) {
        if self.past.restarts.remove(&key).is_some() {
            context.delete(keys::restarts(account, key));
        }
    }

    /// Deletes what a removed task has kept from its attempts.
    pub fn forget_past_attempts(&mut self, context: &mut ApplyContext, task: &TaskRecord) {
        let TaskRecord { account, key, .. } = *task;
        self.forget_restarts(context, account, key);
        delete_usage_rows(context, task);
        self.past.forget_container(context, account, key);
        if self.past.raised_memory_mib.remove(&key).is_some() {
            context.delete(keys::task_memory(account, key));
        }
    }
}

/// Deletes the stored usage, peak memory and results of a task's attempts.
fn delete_usage_rows(context: &mut ApplyContext, task: &TaskRecord) {
    for attempt in (1..=task.attempt.0.min(PAST_ATTEMPTS_MAX)).map(Attempt) {
        context.delete(keys::usage(task.account, task.key, attempt));
        if context.version >= since::PEAK_MEMORY {
            context.delete(keys::peak(task.account, task.key, attempt));
        }
        if context.version >= since::RESULT_ROWS {
            context.delete(keys::result(task.account, task.key, attempt));
        }
    }
}
