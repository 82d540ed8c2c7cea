//! Which tasks of a job wait for others (`jobs-and-tasks.md` §6.1).
//!
//! A job records its *satisfied* dependencies permanently: integer ids as ranges, and other ids
//! individually. A waiting task *watches* only the last unsatisfied dependency in its list, because
//! tasks tend to be added and to end in order. When that dependency is satisfied, the task watches
//! the previous unsatisfied dependency. No edges are counted, so memory grows only with the number
//! of tasks and listed ids: a range of a million dependencies costs as much as a range of two.
//!
//! Many tasks may watch the same dependency. Its satisfaction is *delivered* to them in key order,
//! up to one command's limit of changed records; `Continue` delivers the rest. Until it is
//! delivered to a task, the dependency counts as unsatisfied for that task
//! ([`TaskDependencies::is_unsatisfied`]), so the stored rows alone determine which task watches
//! which dependency.

use super::Jobs;
use super::indexed_job::IndexedJob;
use crate::state::applying::apply_context::{ApplyContext, ROW_VERSION};
use crate::state::collections::interval_set::Intervals;
use crate::state::collections::lazy_box::ConstEmpty;
use crate::state::persistence::keys;
use crate::state::persistence::keys::RowKey;
use crate::state::persistence::stored_row::LoadError;
use crate::state::records::{Dependency, TaskPlace, canonical_number};
use crate::state::subjects::tasks::Tasks;
use lote_types::model::{AccountId, DependsOn, JobKey, TaskDependencyRules, TaskId, TaskKey};
use lote_types::protocol::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

/// The stored form of satisfied dependencies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SatisfiedRow {
    /// A range of satisfied integer ids, in any spelling (`7` or `007`).
    Numbers(i32, i32),
    /// A range of satisfied integer ids in canonical form (`7`, but not `007`).
    Canonical(i32, i32),
    Id(TaskId),
}

impl SatisfiedRow {
    fn key(&self, account: AccountId, job: JobKey) -> RowKey {
        match self {
            SatisfiedRow::Numbers(start, _) => keys::satisfied_range(account, job, 0, *start),
            SatisfiedRow::Canonical(start, _) => keys::satisfied_range(account, job, 1, *start),
            SatisfiedRow::Id(id) => keys::satisfied_id(account, job, id),
        }
    }
}

/// The dependencies that a job's tasks have satisfied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct SatisfiedDependencies {
    numbers: Intervals,
    canonical: Intervals,
    ids: BTreeSet<TaskId>,
}

impl SatisfiedDependencies {
    fn has_id(&self, id: &TaskId) -> bool {
        match canonical_number(id) {
            Some(number) => self.canonical.contains(number),
            None => self.ids.contains(id),
        }
    }

    /// Removes and returns any one entry; `None` if none is left.
    fn pop(&mut self) -> Option<SatisfiedRow> {
        let number = |range: (i32, i32)| SatisfiedRow::Numbers(range.0, range.1);
        let canonical = |range: (i32, i32)| SatisfiedRow::Canonical(range.0, range.1);
        let first = self.numbers.pop().map(number).or_else(|| self.canonical.pop().map(canonical));
        first.or_else(|| self.ids.pop_first().map(SatisfiedRow::Id))
    }
}

/// The unsatisfied dependency that a task currently waits on, and its position in the task's
/// dependency list.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WatchedDependency {
    dependency: Dependency,
    /// Index into the list, ids first and then ranges. All later entries are satisfied.
    position: usize,
}

/// Progress of notifying the tasks that wait on a dependency which is now satisfied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NotificationProgress {
    /// The last task that was notified.
    last_notified: TaskKey,
    /// Whether this progress has been written to the store.
    is_stored: bool,
}

/// The dependencies of one job's tasks.
#[derive(Debug, Clone, Default)]
pub struct TaskDependencies {
    ties: BTreeMap<TaskKey, Arc<TaskDependencyRules>>,
    /// Interns dependency lists and exit conditions, so that tasks with equal values share one
    /// copy.
    interned: BTreeSet<Arc<TaskDependencyRules>>,
    satisfied: SatisfiedDependencies,
    watched: BTreeMap<TaskKey, WatchedDependency>,
    watchers: BTreeMap<Dependency, BTreeSet<TaskKey>>,
    deliveries: BTreeMap<Dependency, NotificationProgress>,
}

impl ConstEmpty for TaskDependencies {
    const EMPTY: &'static Self = &TaskDependencies {
        ties: BTreeMap::new(),
        interned: BTreeSet::new(),
        satisfied: SatisfiedDependencies {
            numbers: Intervals::NONE,
            canonical: Intervals::NONE,
            ids: BTreeSet::new(),
        },
        watched: BTreeMap::new(),
        watchers: BTreeMap::new(),
        deliveries: BTreeMap::new(),
    };
}

impl TaskDependencies {
    pub fn ties(&self, task: TaskKey) -> Option<&Arc<TaskDependencyRules>> {
        self.ties.get(&task)
    }

    /// Returns the dependency that a waiting task watches.
    pub fn watched(&self, task: TaskKey) -> Option<&Dependency> {
        self.watched.get(&task).map(|watched| &watched.dependency)
    }

    /// How many tasks wait for others.
    pub fn waiting_count(&self) -> usize {
        self.watched.len()
    }

    /// Returns the waiting tasks, grouped by the dependency they watch.
    pub fn watchers(&self) -> impl Iterator<Item = &BTreeSet<TaskKey>> {
        self.watchers.values()
    }

    pub fn insert(&mut self, task: TaskKey, ties: Arc<TaskDependencyRules>) {
        let ties = match self.interned.get(&ties) {
            Some(interned) => interned.clone(),
            None => {
                self.interned.insert(ties.clone());
                ties
            }
        };
        self.ties.insert(task, ties);
    }

    fn remove(&mut self, task: TaskKey) -> bool {
        self.unwatch(task);
        let Some(ties) = self.ties.remove(&task) else { return false };

        // Drop the interned copy if no other task uses it: the two references are `ties` and the
        // entry in `interned`.
        if Arc::strong_count(&ties) == 2 {
            self.interned.remove(&ties);
        }
        true
    }

    /// Whether `task` still has to wait for `dependency`.
    fn is_unsatisfied(&self, task: TaskKey, dependency: &Dependency) -> bool {
        let satisfied = match dependency {
            Dependency::Number(number) => self.satisfied.numbers.contains(*number),
            Dependency::Id(id) => self.satisfied.has_id(id),
        };
        !satisfied
            || self.deliveries.get(dependency).is_some_and(|delivery| delivery.last_notified < task)
    }

    /// Returns the greatest id in `start..=end` for which `task` still has to wait.
    fn last_unsatisfied_number(&self, task: TaskKey, start: i32, end: i32) -> Option<i32> {
        if start > end {
            return None;
        }

        let gap = self.satisfied.numbers.last_gap(start, end);
        let bounds = Dependency::Number(start)..=Dependency::Number(end);
        let undelivered =
            self.deliveries.range(bounds).rev().find(|(_, delivery)| delivery.last_notified < task);
        let undelivered = undelivered.and_then(|(dependency, _)| match dependency {
            Dependency::Number(number) => Some(*number),
            Dependency::Id(_) => None,
        });

        gap.max(undelivered)
    }

    /// Returns the last dependency in `list` that `task` still waits for, searching from `position`
    /// downwards.
    fn last_unsatisfied(
        &self,
        task: TaskKey,
        list: &DependsOn,
        position: usize,
    ) -> Option<WatchedDependency> {
        (0..=position.min((list.ids.len() + list.ranges.len()).checked_sub(1)?)).rev().find_map(
            |position| {
                let dependency = match position.checked_sub(list.ids.len()) {
                    Some(range) => {
                        let range = list.ranges.get(range)?;
                        Dependency::Number(self.last_unsatisfied_number(
                            task,
                            range.start,
                            range.end,
                        )?)
                    }
                    None => {
                        let id = Dependency::Id(list.ids.get(position)?.clone());
                        Some(id).filter(|id| self.is_unsatisfied(task, id))?
                    }
                };
                Some(WatchedDependency { dependency, position })
            },
        )
    }

    /// Registers a task as waiting on its last unsatisfied dependency. Returns false if it has
    /// none.
    fn watch(&mut self, task: TaskKey, from_position: usize) -> bool {
        let Some(ties) = self.ties.get(&task) else { return false };
        let Some(watched) = self.last_unsatisfied(task, &ties.depends_on, from_position) else {
            return false;
        };

        self.watchers.entry(watched.dependency.clone()).or_default().insert(task);
        self.watched.insert(task, watched);
        true
    }

    /// Unregisters a task from the dependency that it waits on. Returns that dependency's position
    /// in the task's list.
    fn unwatch(&mut self, task: TaskKey) -> Option<usize> {
        let watched = self.watched.remove(&task)?;
        if let Some(watchers) = self.watchers.get_mut(&watched.dependency) {
            watchers.remove(&task);
            if watchers.is_empty() {
                self.watchers.remove(&watched.dependency);
            }
        }
        Some(watched.position)
    }

    /// Records that the dependency on `id` is satisfied. Returns the changed rows: true to write,
    /// false to delete.
    fn satisfy(&mut self, id: &TaskId) -> Vec<(SatisfiedRow, bool)> {
        let mut rows = Vec::new();
        if let Some(number) = id.number()
            && let Some(grown) = self.satisfied.numbers.insert(number)
        {
            rows.extend(grown.merged_start.map(|old| (SatisfiedRow::Numbers(old, old), false)));
            rows.push((SatisfiedRow::Numbers(grown.run.0, grown.run.1), true));
            self.begin_delivery(Dependency::Number(number));
        }

        if let Some(number) = canonical_number(id) {
            if let Some(grown) = self.satisfied.canonical.insert(number) {
                rows.extend(
                    grown.merged_start.map(|old| (SatisfiedRow::Canonical(old, old), false)),
                );
                rows.push((SatisfiedRow::Canonical(grown.run.0, grown.run.1), true));
                self.begin_delivery(Dependency::Id(id.clone()));
            }
        } else if self.satisfied.ids.insert(id.clone()) {
            rows.push((SatisfiedRow::Id(id.clone()), true));
            self.begin_delivery(Dependency::Id(id.clone()));
        }

        rows
    }

    fn begin_delivery(&mut self, dependency: Dependency) {
        if self.watchers.contains_key(&dependency) {
            self.deliveries.insert(
                dependency,
                NotificationProgress { last_notified: TaskKey(0), is_stored: false },
            );
        }
    }

    /// Returns the first pending delivery and the next task to notify; the task is `None` once all
    /// watchers are notified.
    fn next_watcher_to_notify(&self) -> Option<(Dependency, Option<TaskKey>)> {
        let (dependency, delivery) = self.deliveries.first_key_value()?;
        let after = (Bound::Excluded(delivery.last_notified), Bound::Unbounded);
        let next = self.watchers.get(dependency).and_then(|watchers| watchers.range(after).next());
        Some((dependency.clone(), next.copied()))
    }

    /// Returns all contents, for the state hash.
    pub fn digest_input(&self) -> impl fmt::Debug {
        let deliveries = self
            .deliveries
            .iter()
            .map(|(dependency, delivery)| (dependency, delivery.last_notified));
        (&self.ties, &self.satisfied, &self.watched, &self.watchers, deliveries.collect::<Vec<_>>())
    }

    /// Whether the task has an unsatisfied dependency, computed from its whole list and not from
    /// the watch index; for [`crate::state::invariants`].
    pub fn has_unsatisfied_by_definition(&self, task: TaskKey) -> bool {
        let Some(ties) = self.ties.get(&task) else { return false };
        let list = &ties.depends_on;
        let waits_for_id = list
            .ids
            .iter()
            .any(|waits_for_id| self.is_unsatisfied(task, &Dependency::Id(waits_for_id.clone())));
        waits_for_id
            || list
                .ranges
                .iter()
                .any(|range| self.last_unsatisfied_number(task, range.start, range.end).is_some())
    }
}

/// How far [`Jobs::deliver_dependencies`] has come.
pub enum DeliveryStep {
    /// The last dependency of this task was delivered. The caller makes it ready, and continues.
    Ready(TaskKey),
    /// The command has reached its limit of changed records.
    Paused,
    Done,
}

impl Jobs {
    /// Records a new task's dependencies and exit conditions, and returns its initial state: ready
    /// or dependent.
    pub fn register_task_ties(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        task: TaskKey,
        ties: &TaskDependencyRules,
    ) -> TaskPlace {
        if let Some(record) = self.by_key.get_mut(&job).filter(|_| !ties.is_empty()) {
            context.put(keys::task_ties(context.account, task), ties);
            record.dependencies.insert(task, Arc::new(ties.clone()));
        }

        self.state_from_dependencies(context, job, task)
    }

    /// Gives a task of an array the ties of that array, which have no row of their own.
    pub fn share_task_ties(&mut self, job: JobKey, task: TaskKey, ties: Arc<TaskDependencyRules>) {
        if let Some(job) = self.by_key.get_mut(&job) {
            job.dependencies.insert(task, ties);
        }
    }

    /// Returns the state of a task that is about to run or rerun: dependent if a dependency is
    /// still unsatisfied, else ready. If the job has per-task start conditions, the task is
    /// dependent until they have been checked.
    pub fn state_from_dependencies(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        task: TaskKey,
    ) -> TaskPlace {
        let Some(job) = self.by_key.get_mut(&job) else { return TaskPlace::Ready };
        let has_gate = job.record.spec.start.as_ref().is_some_and(|start| start.blocks_tasks());
        context.gates.extend(has_gate.then_some(task));

        if job
            .dependencies
            .allocated()
            .is_some_and(|dependencies| dependencies.watch(task, usize::MAX))
            || has_gate
        {
            TaskPlace::Dependent
        } else {
            TaskPlace::Ready
        }
    }

    /// Unregisters a task from the dependency that it was waiting on.
    pub fn unwatch(&mut self, job: JobKey, task: TaskKey) {
        if let Some(dependencies) =
            self.by_key.get_mut(&job).and_then(|job| job.dependencies.allocated())
        {
            dependencies.unwatch(task);
        }
    }

    /// Removes a task's dependencies and exit conditions. If `has_row`, also deletes their stored
    /// row.
    pub fn remove_task_ties(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        account: AccountId,
        task: TaskKey,
        has_row: bool,
    ) {
        if self.by_key.get_mut(&job).is_some_and(|job| job.dependencies.remove(task)) && has_row {
            context.delete(keys::task_ties(account, task));
        }
    }

    /// Records that a task ended in a way that lets its dependants start.
    pub fn satisfy_dependency(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        task: TaskKey,
        tasks: &Tasks,
    ) {
        let job_with_dependencies =
            self.by_key.get_mut(&job_key).filter(|job| job.record.spec.uses_task_dependencies);
        let Some(job) = job_with_dependencies else { return };
        let Some(task) = tasks.get(task) else { return };

        let account = job.record.account;
        for (row, should_write) in job.dependencies.satisfy(&task.id) {
            let key = row.key(account, job_key);
            if should_write { context.put(key, &row) } else { context.delete(key) }
        }
        if !job.dependencies.deliveries.is_empty() {
            context.deliveries.insert(job_key);
        }
    }

    /// Notifies tasks of their satisfied dependencies, until one has no other left.
    pub fn deliver_dependencies(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
    ) -> DeliveryStep {
        loop {
            let Some(job) = self.by_key.get_mut(&job_key) else { return DeliveryStep::Done };
            let account = job.record.account;
            let dependencies = &mut job.dependencies;

            let Some((dependency, watcher)) = dependencies.next_watcher_to_notify() else {
                return DeliveryStep::Done;
            };
            let Some(task) = watcher else {
                if dependencies
                    .deliveries
                    .remove(&dependency)
                    .is_some_and(|delivery| delivery.is_stored)
                {
                    context.delete(keys::delivery(account, job_key, &dependency));
                }
                continue;
            };

            if !context.spend() {
                self.store_deliveries(context, job_key);
                return DeliveryStep::Paused;
            }

            if let Some(delivery) = dependencies.deliveries.get_mut(&dependency) {
                delivery.last_notified = task;
            }
            let position = dependencies.unwatch(task).unwrap_or(usize::MAX);
            if !dependencies.watch(task, position) {
                return DeliveryStep::Ready(task);
            }
        }
    }

    /// Stores the progress of unfinished dependency notifications, so that it survives a restart.
    pub fn store_deliveries(&mut self, context: &mut ApplyContext, job_key: JobKey) {
        let Some(job) = self.by_key.get_mut(&job_key) else { return };
        let account = job.record.account;
        for (dependency, delivery) in &mut job.dependencies.deliveries {
            if !delivery.is_stored || delivery.last_notified > TaskKey(0) {
                delivery.is_stored = true;
                context.put(
                    keys::delivery(account, job_key, dependency),
                    &(dependency, delivery.last_notified),
                );
            }
        }
    }

    /// Removes a deleted job's pending notifications and satisfied dependencies, up to the record
    /// budget. Returns whether all are removed.
    pub fn forget_satisfied(&mut self, context: &mut ApplyContext, job_key: JobKey) -> bool {
        let Some(job) = self.by_key.get_mut(&job_key) else { return true };
        let account = job.record.account;

        while let Some((dependency, delivery)) = job.dependencies.deliveries.pop_first() {
            if delivery.is_stored {
                context.delete(keys::delivery(account, job_key, &dependency));
            }
            if !context.spend() {
                return false;
            }
        }

        while let Some(row) = job.dependencies.satisfied.pop() {
            context.delete(row.key(account, job_key));
            if !context.spend() {
                return false;
            }
        }

        true
    }

    /// Loads a stored row. All tasks must be loaded first.
    pub fn load_dependency_row(
        &mut self,
        row: DependencyRow,
        tasks: &Tasks,
    ) -> Result<(), LoadError> {
        let task_job = |task| tasks.get(task).map(|task| task.job);
        let job = match &row {
            DependencyRow::Ties(task, _) => task_job(*task),
            DependencyRow::Satisfied(job, _) | DependencyRow::Delivery(job, ..) => Some(*job),
        };

        let Some(dependencies) =
            job.and_then(|job| self.by_key.get_mut(&job)).map(|job| &mut job.dependencies)
        else {
            return Err(LoadError::Inconsistent(format!(
                "a dependency record refers to a job or task that does not exist: {row:?}"
            )));
        };

        let loaded = match row {
            DependencyRow::Satisfied(_, SatisfiedRow::Numbers(start, end)) => {
                dependencies.satisfied.numbers.load(start, end)
            }
            DependencyRow::Satisfied(_, SatisfiedRow::Canonical(start, end)) => {
                dependencies.satisfied.canonical.load(start, end)
            }
            DependencyRow::Satisfied(_, SatisfiedRow::Id(id)) => {
                dependencies.satisfied.ids.insert(id);
                Ok(())
            }
            DependencyRow::Delivery(_, dependency, last_notified) => {
                dependencies
                    .deliveries
                    .insert(dependency, NotificationProgress { last_notified, is_stored: true });
                Ok(())
            }
            DependencyRow::Ties(task, ties) => {
                dependencies.insert(task, Arc::new(ties));
                Ok(())
            }
        };

        loaded.map_err(LoadError::Inconsistent)
    }

    /// Registers a dependent task with the dependency that it waits on, after the state was loaded.
    pub fn index_dependent_task(&mut self, job: JobKey, task: TaskKey) -> Result<(), LoadError> {
        let waits = |job: &mut IndexedJob| {
            job.dependencies.watch(task, usize::MAX) || job.record.spec.start.is_some()
        };
        if self.by_key.get_mut(&job).map(Box::as_mut).is_some_and(waits) {
            return Ok(());
        }

        Err(LoadError::Inconsistent(format!(
            "task {task} is marked as waiting for other tasks, but has no unmet dependencies"
        )))
    }
}

/// A decoded row about dependencies, ready to be loaded.
#[derive(Debug)]
pub enum DependencyRow {
    Ties(TaskKey, TaskDependencyRules),
    Satisfied(JobKey, SatisfiedRow),
    Delivery(JobKey, Dependency, TaskKey),
}

impl DependencyRow {
    /// Decodes a row. `rest` is the part of the key after account and table.
    pub fn read(
        table: keys::StoreTable,
        rest: &[u8],
        value: &[u8],
    ) -> Result<DependencyRow, String> {
        if table == keys::StoreTable::TaskTies {
            let task = rest.try_into().map_err(|_| "the key has the wrong length".to_owned())?;
            return Ok(DependencyRow::Ties(TaskKey(u64::from_be_bytes(task)), decode(value)?));
        }

        let (job, _) = rest.split_first_chunk().ok_or("the key has the wrong length")?;
        let job = JobKey(u32::from_be_bytes(*job));
        if table == keys::StoreTable::Satisfied {
            return Ok(DependencyRow::Satisfied(job, decode(value)?));
        }

        let (dependency, last_notified) = decode(value)?;
        Ok(DependencyRow::Delivery(job, dependency, last_notified))
    }
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, String> {
    codec::decode(ROW_VERSION, value, codec::LIMIT_DEFAULT).map_err(|error| error.to_string())
}
