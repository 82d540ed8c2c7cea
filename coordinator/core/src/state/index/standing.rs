//! Derives a task's index entries from its record, and updates those entries when the task changes.

use super::{Deadline, Job, ManagerTaskStatus, Node};
use crate::state::cluster::Cluster;
use crate::state::jobs::times::Times;
use crate::state::records::{Ending, TaskCounts, TaskPlace, TaskRecord};
use crate::state::tasks::task_set::TaskSet;
use lote_types::model::{JobKey, NodeKey, TaskKey, TaskResult, Timestamp};

/// The phase of an attempt that occupies a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum Hold {
    Assigned,
    Running,
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum ShownState {
    Active,
    Running,
    Succeeded,
    Failed,
}

/// The properties of a task from which its index entries are derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) struct TaskIndexEntry {
    pub slots: u16,
    pub shown: ShownState,
    pub ready: bool,
    /// Whether the task has started at least once, or is completed.
    pub began: bool,
    /// Whether the task waits for other tasks.
    pub dependent: bool,
    pub held: Option<(NodeKey, Hold)>,
    pub due: Option<Timestamp>,
    /// When the task finally failed.
    pub failed: Option<Timestamp>,
    pub times: Times,
}

impl TaskIndexEntry {
    pub fn of(task: &TaskRecord) -> TaskIndexEntry {
        let closing = task.ending == Some(Ending::Closed);
        let mut standing = TaskIndexEntry {
            slots: task.slots,
            shown: ShownState::Active,
            ready: false,
            began: task.started.is_some(),
            dependent: task.place == TaskPlace::Dependent,
            held: task.last_node.filter(|_| closing).map(|node| (node, Hold::Closing)),
            due: None,
            failed: None,
            times: Times::of(task),
        };

        match task.place {
            TaskPlace::Ready => standing.ready = !closing,
            TaskPlace::Dependent => {}
            // A task that waits for ever has no deadline.
            TaskPlace::Waiting { until } => {
                standing.due = Some(until).filter(|until| *until < Timestamp::MAX)
            }
            TaskPlace::Assigned { node, .. } => standing.held = Some((node, Hold::Assigned)),
            TaskPlace::Preparing { node, .. } => {
                standing.shown = ShownState::Running;
                standing.held = Some((node, Hold::Assigned));
            }
            TaskPlace::Coordinating { node, .. } | TaskPlace::Running { node } => {
                standing.shown = ShownState::Running;
                standing.held = Some((node, Hold::Running));
            }
            TaskPlace::Completed { result: TaskResult::Success } => {
                standing.shown = ShownState::Succeeded
            }
            TaskPlace::Completed { result: TaskResult::Failure } => {
                standing.shown = ShownState::Failed;
                standing.failed = Some(task.ended.unwrap_or_default());
            }
        }

        standing.began |= matches!(task.place, TaskPlace::Completed { .. });
        standing
    }
}

impl TaskCounts {
    pub(in crate::state) fn shift(&mut self, shown: ShownState, slots: u16, enter: bool) {
        let (tasks, needs) = match shown {
            ShownState::Active => (&mut self.active, &mut self.active_slots),
            ShownState::Running => (&mut self.running, &mut self.running_slots),
            ShownState::Succeeded => (&mut self.succeeded, &mut self.succeeded_slots),
            ShownState::Failed => (&mut self.failed, &mut self.failed_slots),
        };

        if enter {
            *tasks += 1;
            *needs += u64::from(slots);
        } else {
            *tasks = tasks.saturating_sub(1);
            *needs = needs.saturating_sub(u64::from(slots));
        }
    }

    pub fn completed(&self) -> u64 {
        self.succeeded + self.failed
    }
}

impl Job {
    /// Adds a task to its job's indexes, or removes it. If the task `stays` on its node, `held` is
    /// left unchanged.
    fn shift(&mut self, key: TaskKey, standing: &TaskIndexEntry, enter: bool, stays: bool) {
        self.record.counts.shift(standing.shown, standing.slots, enter);
        if let Some(superseded) = self.superseded.allocated() {
            superseded.shift(key, standing, enter);
        }

        if standing.dependent {
            note(&mut self.dependent, key, enter);
        }
        if enter {
            self.times.add(&standing.times);
        } else {
            self.times.remove(&standing.times);
        }

        if let Some(manager) = self.manager.as_mut().filter(|manager| manager.task == key) {
            if enter {
                let TaskIndexEntry { ready, began, .. } = *standing;
                *manager = ManagerTaskStatus { task: key, ready, began };
            }
        } else if standing.ready && self.gangs.contains(&key) {
            note(&mut self.ready_gangs, key, enter);
        } else if standing.ready {
            if enter {
                self.ready.entry(standing.slots).or_default().insert(key);
            } else if let Some(class) = self.ready.get_mut(&standing.slots) {
                class.remove(key);
                if class.is_empty() {
                    self.ready.remove(&standing.slots);
                }
                // Clear the empty B-tree to free its root node, which would otherwise stay
                // allocated as long as the job is stored.
                if self.ready.is_empty() {
                    self.ready.clear();
                }
            }
        }

        match standing.failed {
            Some(at) if enter => drop(self.failed.insert((at, key))),
            Some(at) => drop(self.failed.remove(&(at, key))),
            None => {}
        }

        let Some((_, hold)) = standing.held else { return };
        let slots = u64::from(standing.slots);
        if !stays {
            note(&mut self.held, key, enter);
        }
        if hold != Hold::Closing {
            self.live = if enter { self.live + 1 } else { self.live.saturating_sub(1) };
            self.used_slots =
                if enter { self.used_slots + slots } else { self.used_slots.saturating_sub(slots) };
        }
    }
}

/// Inserts `task` into the set if `is_there`, else removes it.
fn note(tasks: &mut TaskSet, task: TaskKey, is_there: bool) {
    if is_there {
        tasks.insert(task);
    } else {
        tasks.remove(task);
    }
}

impl Node {
    fn shift(&mut self, key: TaskKey, hold: Hold, slots: u16, enter: bool, stays: bool) {
        if !stays {
            note(&mut self.held, key, enter);
        }
        self.load.shift(hold, slots, enter);
    }
}

impl Cluster {
    /// Updates the indexes after a task changed from `before` to `after`; `None`: the task does not
    /// exist.
    pub(in crate::state) fn move_standing(
        &mut self,
        key: TaskKey,
        job: JobKey,
        before: Option<TaskIndexEntry>,
        after: Option<TaskIndexEntry>,
    ) {
        if before == after {
            return;
        }

        let node = |standing: Option<TaskIndexEntry>| standing?.held.map(|(node, _)| node);
        let stays = node(before).is_some() && node(before) == node(after);
        let held = |standing: Option<TaskIndexEntry>| standing?.held;
        if held(before) != held(after) {
            self.shift_work(key, job, before, false);
            self.shift_work(key, job, after, true);
        }
        if !stays {
            self.shift_taken(key, job, before, false);
            self.shift_taken(key, job, after, true);
        }

        self.note_run_time(key, job, before, after);
        if let Some(job) = self.jobs.get_mut(&job) {
            let queued = job.queued();
            let was_on_nodes = !job.held.is_empty();

            if let Some(before) = &before {
                job.shift(key, before, false, stays);
            }
            if let Some(after) = &after {
                job.shift(key, after, true, stays);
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
                account.note_queued(&job.owner, queued, job.queued());
            }
        }

        for (standing, enter) in [(before, false), (after, true)] {
            let Some(standing) = standing else { continue };
            if let Some((node, hold)) = standing.held
                && let Some(node) = self.nodes.get_mut(node)
            {
                node.shift(key, hold, standing.slots, enter, stays);
            }
            if let Some(due) = standing.due {
                if enter {
                    self.deadlines.insert((due, Deadline::Retry(key)));
                } else {
                    self.deadlines.remove(&(due, Deadline::Retry(key)));
                }
            }
        }
    }
}
