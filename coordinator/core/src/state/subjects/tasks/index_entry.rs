//! The properties of a task from which all its index entries are derived.
//!
//! When a task changes, its entries before and after are compared, and the indexes follow the
//! difference. So no index is stored, and loading rebuilds them by adding every task once.

use crate::state::records::{AwaitedEnd, JobTaskCounts, TaskPlace, TaskRecord};
use lote_types::model::{
    Attempt, AttemptRef, EndCause, FailureInfo, NodeKey, TaskResult, TaskState, Timestamp,
};

/// The properties of a task from which its index entries are derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskIndexEntry {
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

/// The phase of an attempt that occupies a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OccupancyPhase {
    Assigned,
    Running,
    /// The attempt still counts as running, but only stores its results.
    Storing,
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VisibleTaskState {
    Active,
    Running,
    Succeeded,
    Failed,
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

/// The run and wait times of one task, or their sums over many tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskTimes {
    /// The total duration of ended attempts.
    pub took_ms: u64,
    /// The number of running tasks.
    pub running: u64,
    /// The sum of the running tasks' start times.
    pub running_since: u128,
    /// The total time from each task's creation to its latest start.
    pub waited_ms: u64,
    pub retries: u64,
}

impl TaskTimes {
    /// The times of a task, without its earlier attempts.
    pub(in crate::state) fn for_task(task: &TaskRecord) -> TaskTimes {
        let ran_to_its_end =
            task.previous_state.is_some_and(|(state, _)| state == TaskState::Running);
        let mut times = TaskTimes { retries: task.retry_count.into(), ..TaskTimes::default() };
        let Some(started) = task.started else { return times };

        times.waited_ms = started.since_ms(task.created);
        match (task.place, task.ended) {
            (TaskPlace::Running { .. }, _) => {
                (times.running, times.running_since) = (1, started.0.into())
            }
            (TaskPlace::Completed { .. }, Some(ended)) if ran_to_its_end => {
                times.took_ms = ended.since_ms(started);
            }
            _ => {}
        }

        times
    }

    pub fn add(&mut self, other: &TaskTimes) {
        self.took_ms = self.took_ms.saturating_add(other.took_ms);
        self.running = self.running.saturating_add(other.running);
        self.running_since = self.running_since.saturating_add(other.running_since);
        self.waited_ms = self.waited_ms.saturating_add(other.waited_ms);
        self.retries = self.retries.saturating_add(other.retries);
    }

    pub(in crate::state) fn remove(&mut self, other: &TaskTimes) {
        self.took_ms = self.took_ms.saturating_sub(other.took_ms);
        self.running = self.running.saturating_sub(other.running);
        self.running_since = self.running_since.saturating_sub(other.running_since);
        self.waited_ms = self.waited_ms.saturating_sub(other.waited_ms);
        self.retries = self.retries.saturating_sub(other.retries);
    }

    /// The total duration of all attempts, including running attempts.
    pub fn wall_ms(&self, now: Timestamp) -> u64 {
        let running =
            (u128::from(now.0) * u128::from(self.running)).saturating_sub(self.running_since);
        self.took_ms.saturating_add(u64::try_from(running).unwrap_or(u64::MAX))
    }
}

/// Whether a task is on the same node before and after a change.
pub fn stays_on_node(before: Option<&TaskIndexEntry>, after: Option<&TaskIndexEntry>) -> bool {
    let node = |entry: Option<&TaskIndexEntry>| entry?.held.map(|(node, _)| node);
    node(before).is_some() && node(before) == node(after)
}
