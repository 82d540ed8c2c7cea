//! Stores the earlier attempts of tasks that ran more than once.

use crate::state::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::keys;
use crate::state::records::{PAST_ATTEMPTS_MAX, PastAttempt, PastOutcome, TaskPlace};
use lote_types::model::{AttemptOutcome, NodeKey, RestartCause, TaskKey, Timestamp};

impl PastOutcome {
    /// Converts an attempt's outcome to its stored form; `None` for an outcome that always
    /// completes the task.
    pub(in crate::state) fn from_outcome(outcome: &AttemptOutcome) -> Option<PastOutcome> {
        match outcome {
            AttemptOutcome::Exited { exit_code, .. } => {
                Some(PastOutcome::Exited { exit_code: *exit_code })
            }
            AttemptOutcome::OverMemory { used_mib, limit_mib, .. } => {
                Some(PastOutcome::OverMemory { used_mib: *used_mib, limit_mib: *limit_mib })
            }
            AttemptOutcome::Killed { .. } => Some(PastOutcome::Killed),
            AttemptOutcome::Lost { reason } => Some(PastOutcome::Lost { reason: reason.clone() }),
            AttemptOutcome::Interrupted { cause, .. } => Some(PastOutcome::Interrupted(*cause)),
            AttemptOutcome::SetupFailed(failure) => {
                Some(PastOutcome::Exited { exit_code: failure.exit_code })
            }
            AttemptOutcome::NotStarted(_) | AttemptOutcome::WallClock { .. } => None,
        }
    }

    /// The restart cause for this outcome; `None` if the attempt's command never ran.
    fn cause(&self) -> Option<RestartCause> {
        match self {
            PastOutcome::Exited { .. } => Some(RestartCause::Failed),
            PastOutcome::Killed => Some(RestartCause::Unknown),
            PastOutcome::Lost { .. } => Some(RestartCause::NodeFault),
            PastOutcome::HostLost => Some(RestartCause::HostLost),
            PastOutcome::OverMemory { .. } => Some(RestartCause::OverMemory),
            PastOutcome::Interrupted(RestartCause::PrologFailed)
            | PastOutcome::CannotStart { .. } => None,
            PastOutcome::Interrupted(cause) => Some(*cause),
        }
    }
}

impl Cluster {
    /// Stores the end of a task's latest attempt, when another attempt will follow. Call it before
    /// changing the task. `started_at` is the attempt's start time, if the start was not reported
    /// earlier.
    pub(in crate::state) fn record_past_attempt(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node: NodeKey,
        started_at: Option<Timestamp>,
        ended: Timestamp,
        outcome: PastOutcome,
    ) {
        let Some(task) = self.tasks.get(key) else { return };
        let reported_start =
            matches!(task.place, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. })
                .then_some(task.started)
                .flatten();
        let started = started_at.or(reported_start);

        let name = self.nodes.get(node).map(|node| node.record.id.clone());
        let past = PastAttempt {
            attempt: task.attempt,
            node: name.unwrap_or_else(|| node.to_string()),
            started,
            ended: ended.max(started.unwrap_or(ended)),
            outcome,
        };
        context.put(keys::past_attempt(task.account, key, task.attempt), &past);

        let took_ms = past.started.map_or(0, |started| past.ended.since_ms(started));
        self.record_past_time(context, key, took_ms);
        if let Some(cause) = started.and(past.outcome.cause()) {
            self.count_restart(context, key, cause);
        }
    }
}

/// Deletes the rows of the earlier attempts of a task that had `attempts` attempts.
pub(in crate::state) fn delete_rows(
    context: &mut ApplyContext,
    account: lote_types::model::AccountId,
    key: TaskKey,
    attempts: u32,
) {
    for attempt in 1..attempts.min(PAST_ATTEMPTS_MAX + 1) {
        context.delete(keys::past_attempt(account, key, lote_types::model::Attempt(attempt)));
    }
}
