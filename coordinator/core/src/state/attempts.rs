//! The attempts that are assigned to nodes, also called *runs* (`task-execution.md` §2, §9, §15).
//!
//! Three kinds of record have attempts: tasks, the preparations and releases of jobs (*chores*),
//! and the subtasks of multi-node tasks. All three take their keys from one sequence, and hosts do
//! not distinguish them. A [`LatestRun`] is the latest attempt of one such record.
//!
//! A message about an attempt counts only if it names the latest attempt and comes from that
//! attempt's node ([`Cluster::run_on`]); all other messages are outdated and are dropped silently.
//! A record gets its next attempt only when the previous one is known to have ended: the node
//! reported its end or returned it unstarted, or the host's lease expired. The one exception is in
//! `cut_off_workers`.
//!
//! | module | decides |
//! | --- | --- |
//! | `assign` | whether a task may go to a node |
//! | `reports` | what a node's report of a start or an end changes |
//! | `attempt_ends`, `exit_conditions` | retries, and what a final end does to job and dependents |
//! | `recall`, `preemption` | how the state takes attempts back |
//! | `node_loss` | what happens to the runs of a node that leaves, fails or is lost |
//! | `cut_off_workers` | what happens to the runs that outlive their host's lease |
//! | `awaited_copies` | when such a run in a real folder is known to be dead |
//! | `power_cuts` | which successes count as failed after a machine has lost power |
//! | `restarts` | why a task starts again, and whether it may |
//! | `quick_failures` | which machine a retry avoids |
//! | `prepare_release` | the rules that only preparations and releases have |
//! | `gangs` | the rules that only multi-node tasks have |
//! | `divisions` | whether a task may start in unequal parts on several nodes |
//! | `storing` | when a task that only stores its results gives up its slots |
//! | `idle_gpus` | when a task that leaves its GPUs idle is ended |
//! | `gang_ends` | whether the exit of a multi-node task counts |
//!
//! `attempt_details`, `containers` and `earlier_attempts` decide nothing: they store details of
//! attempts for people to read.

pub(super) mod assign;
mod attempt_details;
pub(super) mod attempt_ends;
mod awaited_copies;
pub(super) mod containers;
mod cut_off_workers;
mod earlier_attempts;
pub(super) mod exit_conditions;
pub(super) mod gang_ends;
pub(super) mod gangs;
pub(super) mod idle_gpus;
mod node_loss;
mod node_reports;
mod power_cuts;
pub mod preemption;
pub(super) mod prepare_release;
mod quick_failures;
pub(super) mod rank_divisions;
mod recall;
pub(super) mod restarts;
mod storing;
#[cfg(test)]
mod tests;

use super::cluster::Cluster;
use super::records::{
    AwaitedEnd, ChorePlace, ChoreRecord, SubtaskPlace, SubtaskRecord, TaskPlace, TaskRecord,
};
use lote_types::model::{AccountId, AttemptRef, JobKey, NodeKey, TaskKey};

/// The kind of record that a run belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunRecordKind {
    Task,
    /// A job's preparation or release on one node.
    Chore,
    /// One node's part of a multi-node task.
    Subtask,
}

/// The latest attempt of a task, a subtask, or a preparation or release task. It is derived from
/// that record and is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatestRun {
    pub kind: RunRecordKind,
    pub attempt: AttemptRef,
    pub account: AccountId,
    pub job: JobKey,
    /// The node that the attempt was assigned to; `None` for a task that was never assigned.
    pub node: Option<NodeKey>,
    /// Whether the attempt was launched and its node has not confirmed its end.
    pub is_held: bool,
    /// Whether a held attempt must not be sent again, because the node has started it or has to end
    /// it.
    pub started: bool,
    /// The slots that the attempt takes on its node.
    pub slots: u16,
    pub ending: Option<AwaitedEnd>,
}

impl LatestRun {
    /// Whether the attempt is to be sent to its node, or is on its way there.
    pub(crate) fn is_to_start(&self) -> bool {
        self.is_held && !self.started
    }

    /// Whether the attempt's result would be accepted. A result is accepted even after the lease
    /// expires, until the task is reassigned.
    fn accepts_result(&self) -> bool {
        match self.ending {
            Some(AwaitedEnd::Closed) => false,
            ending => self.is_held || ending == Some(AwaitedEnd::Lost),
        }
    }
}

impl From<&TaskRecord> for LatestRun {
    fn from(task: &TaskRecord) -> LatestRun {
        LatestRun {
            kind: RunRecordKind::Task,
            attempt: task.attempt_ref(),
            account: task.account,
            job: task.job,
            node: task.last_node,
            is_held: task.held_by().is_some(),
            started: !matches!(
                task.place,
                TaskPlace::Assigned { .. }
                    | TaskPlace::Preparing { .. }
                    | TaskPlace::Coordinating { .. }
            ),
            slots: task.slots,
            ending: task.ending,
        }
    }
}

impl From<&ChoreRecord> for LatestRun {
    fn from(chore: &ChoreRecord) -> LatestRun {
        LatestRun {
            kind: RunRecordKind::Chore,
            attempt: chore.attempt_ref(),
            account: chore.account,
            job: chore.job,
            node: Some(chore.node),
            is_held: chore.is_in_flight(),
            started: chore.place != ChorePlace::Assigned,
            slots: 0,
            ending: None,
        }
    }
}

impl From<&SubtaskRecord> for LatestRun {
    fn from(subtask: &SubtaskRecord) -> LatestRun {
        LatestRun {
            kind: RunRecordKind::Subtask,
            attempt: subtask.attempt_ref(),
            account: subtask.account,
            job: subtask.job,
            node: Some(subtask.node),
            is_held: subtask.is_in_flight(),
            started: subtask.place != SubtaskPlace::Assigned,
            // Subtask 0 takes no slot, because the task itself holds the slot on the primary node.
            slots: u16::from(subtask.number > 0),
            ending: (subtask.place == SubtaskPlace::Ending).then_some(AwaitedEnd::Closed),
        }
    }
}

impl Cluster {
    /// The latest attempt of the task, subtask, or preparation or release task with this key.
    pub fn latest_run(&self, key: TaskKey) -> Option<LatestRun> {
        let chore = || self.tasks.chore(key).map(LatestRun::from);
        let subtask = || self.tasks.subtask(key).map(LatestRun::from);
        let task = self.tasks.get(key).map(|task| {
            let slots = if self.is_storing(key) { 0 } else { task.slots };
            LatestRun { slots, ..LatestRun::from(task) }
        });
        task.or_else(chore).or_else(subtask)
    }

    /// The run of this attempt; `None` if a later attempt has replaced it, or its record is
    /// deleted.
    pub fn run(&self, attempt: AttemptRef) -> Option<LatestRun> {
        self.latest_run(attempt.task).filter(|run| run.attempt == attempt)
    }

    /// Returns the run only if `attempt` is the latest attempt and was assigned to `node`. Used to
    /// reject outdated messages.
    fn run_on(&self, node: NodeKey, attempt: AttemptRef) -> Option<LatestRun> {
        self.run(attempt).filter(|run| run.node == Some(node))
    }

    /// The runs that a node holds: its tasks, then its job preparation and release tasks, then its
    /// subtasks.
    pub fn attempts_on(&self, node: NodeKey) -> impl Iterator<Item = LatestRun> + use<'_> {
        let keys = self.pools.node(node).into_iter().flat_map(|node| {
            node.held.iter().chain(node.open_chores.iter().chain(&node.subtasks).copied())
        });
        keys.filter_map(|key| self.latest_run(key)).filter(|run| run.is_held)
    }
}
