//! Splits long operations, such as deleting a large job, into steps. A *cursor* records the
//! progress of an operation that may change more records than one command is allowed to. Each step
//! is called a *slice*. The first step runs at once, and the leader proposes a `Continue` command
//! for each further step, between other commands.
//!
//! A cursor is persisted with its position, so the operation survives a change of leader. The job's
//! state decides what the operation does to a job, so a stronger request (a delete during a
//! disable) simply restarts the operation.

use super::cluster::{Cluster, Event};
use super::command::CursorKey;
use super::keys;
use super::records::Ending;
use super::reply::{Outcome, Reply};
use super::runs::exits::FinalEnd;
use super::step::Step;
use super::tasks::task_set::TaskSet;
use lote_types::model::{
    DeallocationOption, DisableTasks, JobKey, JobState, NodeKey, PoolKey, TaskKey,
};
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// Maximum number of records that one step of a long operation changes. Other commands wait for one
/// or two such steps at most.
const SLICE_MAX: usize = 250;

/// Why the attempts of a node end. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeWork {
    /// The node leaves; its `leaving` option says what happens to its tasks.
    Leaving,
    /// The node reported that it cannot work.
    Unusable,
    /// The lease of the node's host expired.
    Lost,
    /// The node's host came back with another boot id.
    Rebooted,
    /// The host has wiped the node. The node's record is removed once all its attempts have been
    /// ended.
    Gone,
    /// A user disabled scheduling on the node.
    Unscheduled(DeallocationOption),
    /// Like `Lost`, but spares the tasks that may keep running after the lease expires. Since
    /// cluster version 11.
    Expired,
}

impl NodeWork {
    /// The precedence of this reason. If a node has two reasons to end its attempts, the higher
    /// value wins.
    fn strength(self) -> u8 {
        match self {
            NodeWork::Unscheduled(_) => 0,
            NodeWork::Leaving => 1,
            NodeWork::Unusable => 2,
            NodeWork::Expired => 3,
            NodeWork::Lost => 4,
            NodeWork::Rebooted => 5,
            NodeWork::Gone => 6,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Work {
    /// Disables, terminates or deletes a job, depending on the job's state. With `force`, the job
    /// does not wait for nodes to confirm.
    Job {
        force: bool,
    },
    /// Makes all nodes of a pool leave.
    PoolDelete,
    /// Cancels the removal of a pool's nodes that are still waiting for their tasks to end.
    PoolKeepNodes,
    Node(NodeWork),
    /// Notifies waiting tasks of satisfied dependencies.
    Deliver,
    /// Deletes all jobs of a schedule.
    ScheduleDelete,
    /// Starts the release task of an ending job on its nodes.
    Release,
    /// Adds the remaining tasks of an array.
    Array,
    /// Deletes a job, or all jobs of a schedule, without waiting for release tasks.
    Discard,
    /// Applies a job's start conditions to each of its tasks.
    Gates,
    /// Releases jobs that the cluster holds.
    Holds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CursorRecord {
    pub key: CursorKey,
    /// The key of the last task or node that the operation has processed.
    pub position: u64,
    pub work: Work,
}

impl CursorRecord {
    /// Whether this operation ends a node's tasks only because scheduling is disabled on that node.
    pub fn is_unscheduling(&self) -> bool {
        matches!(self.work, Work::Node(NodeWork::Unscheduled(_)))
    }
}

impl Cluster {
    pub(super) fn proceed(&mut self, step: &mut Step, key: CursorKey) -> Reply {
        if let Some(record) = self.cursors.get(&key).copied() {
            self.advance(step, record);
        }
        Ok(Outcome::Continued { more: self.cursors.contains_key(&key) })
    }

    pub(super) fn start_job_cursor(&mut self, step: &mut Step, job: JobKey, force: bool) {
        self.advance(
            step,
            CursorRecord { key: CursorKey::Job(job), position: 0, work: Work::Job { force } },
        );
    }

    pub(super) fn start_pool_cursor(&mut self, step: &mut Step, pool: PoolKey, work: Work) {
        self.advance(step, CursorRecord { key: CursorKey::Pool(pool), position: 0, work });
    }

    /// Ends or requeues the attempts that a node holds.
    pub(super) fn end_attempts_of(&mut self, step: &mut Step, node: NodeKey, work: NodeWork) {
        let key = CursorKey::Node(node);
        let running = match self.cursors.get(&key).map(|cursor| cursor.work) {
            Some(Work::Node(running)) if running.strength() > work.strength() => running,
            _ => work,
        };
        self.advance(step, CursorRecord { key, position: 0, work: Work::Node(running) });
    }

    pub(super) fn drop_cursor(&mut self, step: &mut Step, key: CursorKey) {
        if self.cursors.remove(&key).is_some() {
            step.delete(keys::cursor(key));
        }
    }

    /// Runs the next step of a long operation. Persists the progress if the command reaches its
    /// limit of changed records first.
    pub(super) fn advance(&mut self, step: &mut Step, mut record: CursorRecord) {
        // Cap the size of the step to limit the time spent writing rows. Arrays are exempt, because
        // their new tasks have no rows.
        if record.work != Work::Array {
            step.budget = step.budget.min(SLICE_MAX);
        }

        let done = match (record.key, record.work) {
            (CursorKey::Job(job), work) => self.job_slice(step, job, work, &mut record.position),
            (CursorKey::Pool(pool), work) => {
                self.pool_slice(step, pool, work, &mut record.position)
            }
            (CursorKey::Node(node), Work::Node(work)) => {
                self.node_slice(step, node, work, &mut record.position)
            }
            (CursorKey::Node(_), _) => true,
            (CursorKey::Deliveries(job), _) => self.deliver(step, job),
            (CursorKey::Schedule(schedule), work) => {
                self.schedule_slice(step, schedule, work == Work::Discard, &mut record.position)
            }
            (CursorKey::Releases(job), _) => self.release_slice(step, job),
            (CursorKey::Gates(job), _) => self.gate_slice(step, job, &mut record.position),
            (CursorKey::Holds(host), _) => self.release_held_slice(step, host),
            (CursorKey::Array(job), _) => self.array_slice(step, job, &mut record.position),
        };

        if done {
            self.drop_cursor(step, record.key);
            self.finish_cursor(step, record);
        } else {
            step.put(keys::cursor(record.key), &record);
            self.cursors.insert(record.key, record);
            step.event(Event::CursorPending(record.key));
        }
    }

    fn finish_cursor(&mut self, step: &mut Step, record: CursorRecord) {
        match (record.key, record.work) {
            (CursorKey::Job(job), work) => {
                if work == (Work::Job { force: true }) {
                    self.complete_terminating(step, job);
                }
                step.jobs.insert(job);
            }
            (CursorKey::Releases(job) | CursorKey::Gates(job), _) => {
                step.jobs.insert(job);
            }
            (CursorKey::Array(job), _) => {
                self.drop_empty_array(step, job, None);
                self.tell_of_start(step, job);
                step.jobs.insert(job);
            }
            (CursorKey::Pool(pool), _) => {
                step.pools.insert(pool);
            }
            (CursorKey::Deliveries(_) | CursorKey::Holds(_), _) => {}
            (CursorKey::Schedule(schedule), _) => {
                step.schedules.insert(schedule);
            }
            (CursorKey::Node(node), Work::Node(NodeWork::Gone)) => self.remove_node(step, node),
            (CursorKey::Node(node), _) => {
                step.nodes.insert(node);
                if let Some(record) = self.nodes.get(node) {
                    step.freed.insert((node, record.record.pool));
                }
            }
        }
    }

    /// Returns up to `budget + 1` tasks of `set` whose keys follow `after`.
    pub(super) fn next_of(set: &TaskSet, after: u64, budget: usize) -> Vec<TaskKey> {
        set.after(TaskKey(after)).take(budget.saturating_add(1)).collect()
    }

    fn job_slice(&mut self, step: &mut Step, key: JobKey, work: Work, position: &mut u64) -> bool {
        let Some(job) = self.jobs.get(&key) else { return true };
        let state = job.record.state;
        let option = job.record.disable_tasks.unwrap_or(DisableTasks::Wait);
        if matches!(state, JobState::Terminating | JobState::Deleting)
            && !self.end_preparations(step, key)
        {
            return false;
        }

        let Some(job) = self.jobs.get(&key) else { return true };
        // If release tasks are pending, the tasks are only ended now, and removed after the
        // releases have run.
        if state == JobState::Deleting && (work == Work::Discard || !self.has_releases(job)) {
            let tasks: Vec<_> = job
                .tasks
                .iter()
                .take(step.budget.saturating_add(1))
                .map(|(_, task)| task)
                .collect();
            for task in tasks {
                if !step.spend() {
                    return false;
                }
                self.remove_task(step, task);
            }
            return self.forget_satisfied(step, key) && self.forget_chores(step, key);
        }

        for task in Self::next_of(&job.held, *position, step.budget) {
            if !step.spend() {
                return false;
            }
            match (state, option) {
                (JobState::Disabling, DisableTasks::Wait) => self.recall_task(step, task),
                (JobState::Disabling, DisableTasks::Requeue) => {
                    self.want_back(step, task, Ending::Requeue)
                }
                (JobState::Disabling, DisableTasks::Terminate) => {
                    self.end_if_running(step, task, FinalEnd::Stopped)
                }
                (JobState::Terminating | JobState::Deleting, _) => {
                    self.end_if_running(step, task, FinalEnd::Ended);
                }
                _ => return true,
            }
            *position = task.0;
        }

        true
    }

    fn pool_slice(
        &mut self,
        step: &mut Step,
        key: PoolKey,
        work: Work,
        position: &mut u64,
    ) -> bool {
        let Some(pool) = self.pools.get(&key) else { return true };
        let after = u32::try_from(*position).map_or(NodeKey(u32::MAX), NodeKey);
        let start = (Bound::Excluded(after), Bound::Unbounded);
        let nodes: Vec<_> =
            pool.nodes.range(start).take(step.budget.saturating_add(1)).copied().collect();

        for node in nodes {
            if !step.spend() {
                return false;
            }
            if work == Work::PoolDelete {
                // Ignore the result: the call fails only if the node is already leaving.
                let _ = self.revoke_node(step, node, DeallocationOption::Requeue);
            } else {
                self.keep_node(step, node);
            }

            *position = u64::from(node.0);
        }
        true
    }
}
