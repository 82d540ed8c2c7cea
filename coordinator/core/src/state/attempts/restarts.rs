//! Counts task restarts and records their causes, and fails a task that must not run twice.
//!
//! The counters in the task's record are not enough: they follow the Batch API, which omits
//! restarts caused by machine faults.

use super::attempt_ends::Completion;
use super::exit_conditions::FinalEnd;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::records::{AwaitedEnd, TaskRecord};
use crate::state::stored_formats::since;
use lote_types::model::{
    AttemptOutcome, FailureInfo, JobState, NodeKey, RestartCause, SchedulingState, TaskKey,
    Timestamp,
};

impl Cluster {
    /// The number of times that the task has restarted, including a pending restart.
    pub fn restart_count(&self, task: &TaskRecord) -> u32 {
        self.tasks.restart_count(task)
    }

    /// Why the task's previous run ended.
    pub fn restart_cause(&self, task: TaskKey) -> Option<RestartCause> {
        self.tasks.restart_cause(task)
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
            self.pools.node(node).is_none_or(|node| {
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
