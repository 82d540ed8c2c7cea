//! Derives a task's index entries from its record, and updates those entries when the task changes.

use super::{Deadline, IndexedJob, IndexedNode, ManagerTaskStatus};
use crate::state::cluster::Cluster;
use crate::state::jobs::run_times::TaskTimes;
use crate::state::records::{AwaitedEnd, JobTaskCounts, TaskPlace, TaskRecord};
use crate::state::tasks::task_set::TaskBitSet;
use lote_types::model::{
    Attempt, AttemptRef, EndCause, FailureInfo, JobKey, NodeKey, TaskKey, TaskResult, Timestamp,
};

/// The phase of an attempt that occupies a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum OccupancyPhase {
    Assigned,
    Running,
    /// The attempt still counts as running, but only stores its results.
    Storing,
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum VisibleTaskState {
    Active,
    Running,
    Succeeded,
    Failed,
}

/// The properties of a task from which its index entries are derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) struct TaskIndexEntry {
    pub slots: u16,
    pub visible_state: VisibleTaskState,
    pub ready: bool,
    /// Whether the task has started at least once, or is completed.
    pub has_started: bool,
    /// Whether the task waits for other tasks.
    pub dependent: bool,
    pub held: Option<(NodeKey, OccupancyPhase)>,
    pub borrower: Option<AttemptRef>,
    /// Whether the attempt has given up its slots and its part of the machine. It does not take
    /// them again when it is cancelled.
    pub is_storing: bool,
    pub retry_at: Option<Timestamp>,
    /// When the task finally failed.
    pub failed_at: Option<Timestamp>,
    pub is_cancelled: bool,
    pub times: TaskTimes,
}

impl TaskIndexEntry {
    /// `storing` is the task's attempt that has given up its slots, if any.
    pub fn new(task: &TaskRecord, storing: Option<Attempt>) -> TaskIndexEntry {
        let is_storing = storing == Some(task.attempt);
        let closing = task.ending == Some(AwaitedEnd::Closed);
        let mut entry = TaskIndexEntry {
            slots: task.slots,
            visible_state: VisibleTaskState::Active,
            ready: false,
            has_started: task.started.is_some(),
            dependent: task.place == TaskPlace::Dependent,
            held: task.last_node.filter(|_| closing).map(|node| (node, OccupancyPhase::Closing)),
            borrower: task.borrower(),
            is_storing,
            retry_at: None,
            failed_at: None,
            is_cancelled: false,
            times: TaskTimes::for_task(task),
        };

        match task.place {
            TaskPlace::Ready => entry.ready = !closing,
            TaskPlace::Dependent | TaskPlace::Borrowed { .. } => {}
            // A task that waits for ever has no deadline.
            TaskPlace::Waiting { until } => {
                entry.retry_at = Some(until).filter(|until| *until < Timestamp::MAX)
            }
            TaskPlace::Assigned { node, .. } => entry.held = Some((node, OccupancyPhase::Assigned)),
            TaskPlace::Preparing { node, .. } => {
                entry.visible_state = VisibleTaskState::Running;
                entry.held = Some((node, OccupancyPhase::Assigned));
            }
            TaskPlace::Coordinating { node, .. } | TaskPlace::Running { node } => {
                entry.visible_state = VisibleTaskState::Running;
                let phase =
                    if is_storing { OccupancyPhase::Storing } else { OccupancyPhase::Running };
                entry.held = Some((node, phase));
            }
            TaskPlace::Completed { result: TaskResult::Success } => {
                entry.visible_state = VisibleTaskState::Succeeded
            }
            TaskPlace::Completed { result: TaskResult::Failure } => {
                entry.visible_state = VisibleTaskState::Failed;
                entry.failed_at = Some(task.ended.unwrap_or_default());
                let cause = task.failure.as_deref().and_then(FailureInfo::end_cause);
                entry.is_cancelled = cause == Some(EndCause::Cancelled);
            }
        }

        entry.has_started |= matches!(task.place, TaskPlace::Completed { .. });
        entry
    }

    /// The slots that the task takes while it is on a node.
    pub fn held_slots(&self) -> u16 {
        if self.is_storing { 0 } else { self.slots }
    }
}

impl JobTaskCounts {
    pub(in crate::state) fn adjust(&mut self, state: VisibleTaskState, slots: u16, is_added: bool) {
        let (tasks, total_slots) = match state {
            VisibleTaskState::Active => (&mut self.active, &mut self.active_slots),
            VisibleTaskState::Running => (&mut self.running, &mut self.running_slots),
            VisibleTaskState::Succeeded => (&mut self.succeeded, &mut self.succeeded_slots),
            VisibleTaskState::Failed => (&mut self.failed, &mut self.failed_slots),
        };

        if is_added {
            *tasks += 1;
            *total_slots += u64::from(slots);
        } else {
            *tasks = tasks.saturating_sub(1);
            *total_slots = total_slots.saturating_sub(u64::from(slots));
        }
    }

    pub fn completed(&self) -> u64 {
        self.succeeded + self.failed
    }
}

impl IndexedJob {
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
            set_membership(&mut self.dependent, key, is_added);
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
            set_membership(&mut self.ready_gangs, key, is_added);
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
            set_membership(&mut self.cancelled, key, is_added);
        }

        let Some((_, phase)) = entry.held else { return };
        let slots = u64::from(entry.held_slots());
        if !stays_on_node {
            set_membership(&mut self.held, key, is_added);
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

/// Inserts `task` into the set if `is_member`, else removes it.
fn set_membership(tasks: &mut TaskBitSet, task: TaskKey, is_member: bool) {
    if is_member {
        tasks.insert(task);
    } else {
        tasks.remove(task);
    }
}

impl IndexedNode {
    fn update_indexes(
        &mut self,
        key: TaskKey,
        phase: OccupancyPhase,
        slots: u16,
        is_added: bool,
        stays_on_node: bool,
    ) {
        if !stays_on_node {
            set_membership(&mut self.held, key, is_added);
        }
        self.load.adjust(phase, slots, is_added);
    }
}

impl Cluster {
    pub(in crate::state) fn index_entry(&self, task: &TaskRecord) -> TaskIndexEntry {
        TaskIndexEntry::new(task, self.storing.get(&task.key).copied())
    }

    /// Updates the indexes after a task changed from `before` to `after`; `None`: the task does not
    /// exist.
    pub(in crate::state) fn update_task_indexes(
        &mut self,
        key: TaskKey,
        job: JobKey,
        before: Option<TaskIndexEntry>,
        after: Option<TaskIndexEntry>,
    ) {
        if before == after {
            return;
        }

        let node = |entry: Option<TaskIndexEntry>| entry?.held.map(|(node, _)| node);
        let stays_on_node = node(before).is_some() && node(before) == node(after);
        let held = |entry: Option<TaskIndexEntry>| entry?.held;
        let is_storing = |entry: Option<TaskIndexEntry>| entry.is_some_and(|it| it.is_storing);
        if held(before) != held(after) {
            self.update_held_amounts(key, job, before, false);
            self.update_held_amounts(key, job, after, true);
        }
        if !stays_on_node || is_storing(before) != is_storing(after) {
            self.update_task_claim(key, job, before, false);
            self.update_task_claim(key, job, after, true);
        }

        self.record_run_time(key, job, before, after);
        if let Some(job) = self.jobs.get_mut(&job) {
            let queued = job.queued();
            let was_on_nodes = !job.held.is_empty();

            if let Some(before) = &before {
                job.update_indexes(key, before, false, stays_on_node);
            }
            if let Some(after) = &after {
                job.update_indexes(key, after, true, stays_on_node);
            }

            let is_on_nodes = !job.held.is_empty();
            if is_on_nodes != was_on_nodes
                && let Some(account) = self.accounts.get_mut(&job.record.account)
            {
                if is_on_nodes {
                    account.jobs_on_nodes.insert(job.record.key);
                } else {
                    account.jobs_on_nodes.remove(&job.record.key);
                }
            }
            if job.owner.is_some()
                && let Some(account) = self.accounts.get_mut(&job.record.account)
            {
                account.update_queued_counts(&job.owner, queued, job.queued());
            }
        }

        for (entry, is_added) in [(before, false), (after, true)] {
            let Some(entry) = entry else { continue };
            if let Some((node, phase)) = entry.held
                && let Some(node) = self.nodes.get_mut(node)
            {
                node.update_indexes(key, phase, entry.held_slots(), is_added, stays_on_node);
            }
            if let Some(borrower) = entry.borrower {
                let loans = self.loans.entry((job, borrower)).or_default();
                set_membership(loans, key, is_added);
                if loans.is_empty() {
                    self.loans.remove(&(job, borrower));
                }
            }
            if let Some(retry_at) = entry.retry_at {
                if is_added {
                    self.deadlines.insert((retry_at, Deadline::Retry(key)));
                } else {
                    self.deadlines.remove(&(retry_at, Deadline::Retry(key)));
                }
            }
        }
    }
}
