//! Counts task restarts and records their causes, and fails a task that must not run twice.
//!
//! The counters in the task's record are not enough: they follow the Batch API, which omits
//! restarts caused by machine faults.

use super::attempt_ends::Completion;
use super::exit_conditions::FinalEnd;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::records::{AwaitedEnd, TaskRecord};
use crate::state::stored_formats::since;
use lote_types::model::{
    AccountId, Attempt, AttemptOutcome, FailureInfo, JobState, NodeKey, RestartCause,
    SchedulingState, TaskKey, Timestamp,
};
use serde::{Deserialize, Serialize};

/// The restart count and latest restart cause of one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct RestartRecord {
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

impl Cluster {
    /// The number of times that the task has restarted, including a pending restart.
    pub fn restart_count(&self, task: &TaskRecord) -> u32 {
        let counted = task.requeue_count.saturating_add(task.retry_count);
        self.restarts.get(&task.key).map_or(counted, |restarts| restarts.count.max(counted))
    }

    /// Why the task's previous run ended.
    pub fn restart_cause(&self, task: TaskKey) -> Option<RestartCause> {
        self.restarts
            .get(&task)
            .filter(|restarts| restarts.count > 0)
            .map(|restarts| restarts.cause)
    }

    /// When the task's latest attempt failed, if it did and the task is to run again.
    pub(super) fn failed_at(&self, task: &TaskRecord) -> Option<Timestamp> {
        let restart = self.restarts.get(&task.key)?;
        (restart.attempt == task.attempt && restart.cause == RestartCause::Failed)
            .then_some(restart.ended)
    }

    pub(in crate::state) fn charged_until(&self, task: TaskKey) -> Timestamp {
        self.restarts.get(&task).map(|restarts| restarts.charged_until).unwrap_or_default()
    }

    /// Records a restart: the task's latest attempt has run, and another attempt will follow.
    pub(in crate::state) fn count_restart(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        cause: RestartCause,
    ) {
        let Some(task) = self.tasks.get(key).filter(|_| self.version() >= since::RESTART_CAUSES)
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
        self.restarts.insert(key, restarts);
    }

    /// Undoes `count_restart` for an attempt that continued after all. Returns whether a restart
    /// had been counted.
    pub(super) fn undo_restart(&mut self, context: &mut ApplyContext, key: TaskKey) -> bool {
        let Some(task) = self.tasks.get(key) else { return false };
        let counted =
            self.restarts.get_mut(&key).filter(|restarts| restarts.attempt == task.attempt);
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

    pub(in crate::state) fn forget_restarts(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        key: TaskKey,
    ) {
        if self.restarts.remove(&key).is_some() {
            context.delete(keys::restarts(account, key));
        }
    }

    /// Why the task's attempt on `node` ended with `outcome`, if another attempt is to follow.
    pub(super) fn find_restart_cause(
        &self,
        task: &TaskRecord,
        node: NodeKey,
        outcome: &AttemptOutcome,
    ) -> RestartCause {
        let is_disabled = || self.job(task.job).is_some_and(|job| job.state != JobState::Active);
        let is_taken_out = || {
            self.nodes.get(node).is_none_or(|node| {
                node.record.leaving.is_some()
                    || node.transition.is_some()
                    || node.record.scheduling == SchedulingState::Disabled
            })
        };

        match (task.ending, outcome) {
            (Some(AwaitedEnd::Again), _) => RestartCause::Requeued,
            (_, AttemptOutcome::Interrupted { cause, .. }) => *cause,
            (Some(AwaitedEnd::Recover), _) | (_, AttemptOutcome::Lost { .. }) => {
                RestartCause::NodeFault
            }
            (_, AttemptOutcome::OverMemory { .. }) => RestartCause::OverMemory,
            _ if self.version() >= since::SUBTASK_FAILURES
                && self.judge_gang(task, outcome).is_some() =>
            {
                RestartCause::HostLost
            }
            (_, AttemptOutcome::Exited { .. }) => RestartCause::Failed,
            (Some(AwaitedEnd::Requeue), _) if is_disabled() => RestartCause::JobDisabled,
            _ if is_taken_out() => RestartCause::NodeTakenOut,
            (Some(AwaitedEnd::Requeue), _) => RestartCause::Preempted,
            _ => RestartCause::Unknown,
        }
    }

    pub(in crate::state) fn runs_once(&self, task: &TaskRecord) -> bool {
        self.job(task.job).is_some_and(|job| job.spec.faults.runs_once)
    }

    /// Fails an interrupted task that must not run twice.
    pub(super) fn fail_interrupted(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        started_at: Option<Timestamp>,
        at: Timestamp,
        cause: RestartCause,
    ) {
        let message = StoredMessage::Interrupted { cause }.text(context.version);
        let failure = Some(FailureInfo { message, ..cause.as_failure() });
        self.complete(
            context,
            key,
            started_at,
            Completion { at, exit_code: None, failure, ending: None, end: FinalEnd::Stopped },
        );

        if let Some(attempt) = self.tasks.get(key).map(TaskRecord::attempt_ref) {
            self.record_failure(context, attempt, "");
        }
    }
}
