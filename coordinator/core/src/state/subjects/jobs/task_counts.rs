//! Keeps each job's indexes and sums in step with its tasks, subtasks and chores.

use super::Jobs;
use super::indexed_job::{IndexedJob, ManagerTaskStatus};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::collections::set_membership;
use crate::state::persistence::keys;
use crate::state::records::{ChoreRecord, SubtaskRecord, TaskRecord};
use crate::state::subjects::tasks::index_entry::{OccupancyPhase, TaskIndexEntry, stays_on_node};
use lote_types::model::{AccountId, JobKey, TaskId, TaskKey, Timestamp, Usage};

impl Jobs {
    /// Enters a new task into its job's index of names.
    pub fn add_task_name(&mut self, job: JobKey, id: &TaskId, key: TaskKey, created: Timestamp) {
        if let Some(job) = self.by_key.get_mut(&job) {
            job.tasks.insert(id, key);
            job.record_manager(id, key, created);
        }
    }

    /// Enters many tasks that were created together or are being loaded. Returns those whose ids
    /// are taken.
    pub fn add_task_names(&mut self, job: JobKey, tasks: Vec<(TaskId, TaskKey)>) -> Vec<TaskKey> {
        self.by_key.get_mut(&job).map(|job| job.tasks.insert_new(tasks)).unwrap_or_default()
    }

    /// Called for each task of [`Jobs::add_task_names`], which may be the job's manager.
    pub fn recognise_manager(
        &mut self,
        job: JobKey,
        id: &TaskId,
        key: TaskKey,
        created: Timestamp,
    ) {
        if let Some(job) = self.by_key.get_mut(&job) {
            job.record_manager(id, key, created);
        }
    }

    /// Forgets a task that is no longer counted.
    pub fn remove_task_name(&mut self, task: &TaskRecord) {
        let Some(job) = self.by_key.get_mut(&task.job) else { return };
        job.tasks.remove(&task.id);
        job.superseded.tasks.remove(task.key);
        job.manager.take_if(|manager| manager.task == task.key);
    }

    /// Follows a task that has changed from `before` to `after`; `None`: the task does not exist.
    pub fn count_task(
        &mut self,
        job: JobKey,
        key: TaskKey,
        before: Option<&TaskIndexEntry>,
        after: Option<&TaskIndexEntry>,
    ) {
        let Some(job) = self.by_key.get_mut(&job) else { return };
        let queued = job.queued();
        let was_on_nodes = !job.held.is_empty();

        let stays_on_node = stays_on_node(before, after);
        if let Some(before) = before {
            job.update_indexes(key, before, false, stays_on_node);
        }
        if let Some(after) = after {
            job.update_indexes(key, after, true, stays_on_node);
        }

        let is_on_nodes = !job.held.is_empty();
        if is_on_nodes != was_on_nodes
            && let Some(account) = self.by_account.get_mut(&job.record.account)
        {
            set_membership(&mut account.jobs_on_nodes, job.record.key, is_on_nodes);
        }
        if job.owner.is_some()
            && let Some(account) = self.by_account.get_mut(&job.record.account)
        {
            account.update_queued_counts(&job.owner, queued, job.queued());
        }
    }

    /// Adds a task to those that wait for several nodes at once, or removes it.
    pub fn count_gang(&mut self, job: JobKey, task: TaskKey, is_added: bool) {
        if let Some(job) = self.by_key.get_mut(&job) {
            set_membership(&mut job.gangs, task, is_added);
        }
    }

    pub fn count_subtask(&mut self, subtask: &SubtaskRecord, is_added: bool) {
        let Some(job) = self.by_key.get_mut(&subtask.job) else { return };
        set_membership(&mut job.open_subtasks, subtask.key, is_added && subtask.is_open());
        if subtask.hold().is_some_and(|phase| phase != OccupancyPhase::Closing) {
            job.used_slots =
                if is_added { job.used_slots + 1 } else { job.used_slots.saturating_sub(1) };
        }
    }

    /// Follows a preparation or release task that is new or has changed.
    pub fn index_chore(&mut self, chore: &ChoreRecord) {
        let Some(job) = self.by_key.get_mut(&chore.job) else { return };
        job.chores.insert((chore.kind, chore.node), chore.key);
        set_membership(&mut job.open_chores, chore.key, chore.is_open());
        set_membership(&mut job.owed_releases, chore.node, chore.owes_release);
    }

    pub fn unindex_chore(&mut self, chore: &ChoreRecord) {
        let Some(job) = self.by_key.get_mut(&chore.job) else { return };
        job.chores.remove(&(chore.kind, chore.node));
        job.open_chores.remove(&chore.key);
        job.owed_releases.remove(&chore.node);
    }

    /// Frees the memory of an ended job's empty indexes.
    pub fn shrink_indexes(&mut self, key: JobKey) {
        if let Some(job) = self.by_key.get_mut(&key) {
            job.shrink_indexes();
        }
    }

    /// Records that a task of the job was assigned, which puts the job behind its equals.
    pub fn take_turn(&mut self, key: JobKey) {
        self.round_robin_counter += 1;
        if let Some(job) = self.by_key.get_mut(&key) {
            job.round_robin_number = self.round_robin_counter;
        }
    }

    /// Adds an attempt's usage to its job. The caller stores the sum once, with
    /// [`Jobs::store_usage`].
    pub fn add_usage(&mut self, key: JobKey, usage: &Usage) {
        if let Some(job) = self.by_key.get_mut(&key) {
            job.usage.add(usage);
        }
    }

    pub fn store_usage(&self, context: &mut ApplyContext, account: AccountId, key: JobKey) {
        if let Some(job) = self.get(&key) {
            context.put(keys::job_usage(account, key), &job.usage);
        }
    }

    /// Records how long an ended task ran, for estimates. Returns the job.
    pub fn record_run_time(
        &mut self,
        key: JobKey,
        took_ms: u64,
        has_succeeded: bool,
    ) -> Option<&IndexedJob> {
        let job = self.by_key.get_mut(&key)?;
        job.longest_run_ms = job.longest_run_ms.max(Some(took_ms));
        if has_succeeded {
            job.longest_success_ms = job.longest_success_ms.max(Some(took_ms));
        }
        Some(job)
    }

    /// Records the duration of an attempt whose task will run again.
    pub fn record_past_time(
        &mut self,
        context: &mut ApplyContext,
        task: &TaskRecord,
        took_ms: u64,
    ) {
        let Some(job) = self.by_key.get_mut(&task.job) else { return };
        let past_ms = job.add_past_time(task.key, took_ms);
        context.put(keys::past_time(task.account, task.key), &past_ms);
    }

    /// Takes back up to `took_ms` of [`Jobs::record_past_time`].
    pub fn undo_past_time(&mut self, context: &mut ApplyContext, task: &TaskRecord, took_ms: u64) {
        let Some(job) = self.by_key.get_mut(&task.job) else { return };
        let Some(past_ms) = job.past_times.allocated().and_then(|times| times.get_mut(&task.key))
        else {
            return;
        };

        let took_ms = took_ms.min(*past_ms);
        *past_ms -= took_ms;
        context.put(keys::past_time(task.account, task.key), past_ms);
        job.times.took_ms = job.times.took_ms.saturating_sub(took_ms);
    }

    pub fn remove_past_time(&mut self, context: &mut ApplyContext, task: &TaskRecord) {
        let Some(job) = self.by_key.get_mut(&task.job) else { return };
        if let Some(took_ms) = job.past_times.remove(&task.key) {
            job.times.took_ms = job.times.took_ms.saturating_sub(took_ms);
            context.delete(keys::past_time(task.account, task.key));
        }
    }
}

impl IndexedJob {
    /// Returns the total duration of the task's earlier attempts.
    pub(super) fn add_past_time(&mut self, task: TaskKey, took_ms: u64) -> u64 {
        self.times.took_ms = self.times.took_ms.saturating_add(took_ms);
        let past_ms = self.past_times.entry(task).or_default();
        *past_ms = past_ms.saturating_add(took_ms);
        *past_ms
    }

    /// Records this task as the job's manager if it has the manager's id and was created with the
    /// job. A later task that reuses the id is not the manager.
    fn record_manager(&mut self, id: &TaskId, key: TaskKey, created: Timestamp) {
        if created == self.record.created
            && self.record.spec.manager.as_deref().is_some_and(|manager| manager.spec.id == *id)
        {
            self.manager = Some(ManagerTaskStatus::new(key));
        }
    }

    /// Adds a task to its job's indexes, or removes it. With `stays_on_node`, `held` is left
    /// unchanged.
    fn update_indexes(
        &mut self,
        key: TaskKey,
        entry: &TaskIndexEntry,
        is_added: bool,
        stays_on_node: bool,
    ) {
        self.record.counts.adjust(entry.visible_state, entry.slots, is_added);
        if let Some(superseded) = self.superseded.allocated() {
            superseded.shift(key, entry, is_added);
        }

        if entry.dependent {
            self.dependent.set_membership(key, is_added);
        }
        if is_added {
            self.times.add(&entry.times);
        } else {
            self.times.remove(&entry.times);
        }

        if let Some(manager) = self.manager.as_mut().filter(|manager| manager.task == key) {
            if is_added {
                let TaskIndexEntry { ready, has_started, .. } = *entry;
                *manager = ManagerTaskStatus { task: key, ready, has_started };
            }
        } else if entry.ready && self.gangs.contains(&key) {
            self.ready_gangs.set_membership(key, is_added);
        } else if entry.ready {
            if is_added {
                self.ready.entry(entry.slots).or_default().insert(key);
            } else if let Some(class) = self.ready.get_mut(&entry.slots) {
                class.remove(key);
                if class.is_empty() {
                    self.ready.remove(&entry.slots);
                }
                // Clear the empty B-tree to free its root node, which would otherwise stay
                // allocated as long as the job is stored.
                if self.ready.is_empty() {
                    self.ready.clear();
                }
            }
        }

        match entry.failed_at {
            Some(at) if is_added => drop(self.failed.insert((at, key))),
            Some(at) => drop(self.failed.remove(&(at, key))),
            None => {}
        }

        if entry.is_cancelled {
            self.cancelled.set_membership(key, is_added);
        }

        let Some((_, phase)) = entry.held else { return };
        let slots = u64::from(entry.held_slots());
        if !stays_on_node {
            self.held.set_membership(key, is_added);
        }
        if phase != OccupancyPhase::Closing {
            self.live = if is_added { self.live + 1 } else { self.live.saturating_sub(1) };
            self.used_slots = if is_added {
                self.used_slots + slots
            } else {
                self.used_slots.saturating_sub(slots)
            };
        }
    }
}
