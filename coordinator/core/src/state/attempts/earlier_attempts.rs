//! Stores the earlier attempts of tasks that ran more than once.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::records::{PAST_ATTEMPTS_MAX, PastAttempt, PastOutcome, TaskPlace, TaskRecord};
use crate::state::stored_formats::since;
use lote_types::model::{
    Attempt, AttemptOutcome, FailureInfo, NodeKey, RestartCause, TaskKey, TaskState, Timestamp,
};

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
            PastOutcome::Exited { .. } | PastOutcome::Failed(_) => Some(RestartCause::Failed),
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

        let past = PastAttempt {
            attempt: task.attempt,
            node: self.stored_node_name(node),
            started,
            ended: ended.max(started.unwrap_or(ended)),
            outcome,
        };
        self.store_past_attempt(context, task, &past);

        let took_ms = past.started.map_or(0, |started| past.ended.since_ms(started));
        self.record_past_time(context, key, took_ms);
        if let Some(cause) = started.and(past.outcome.cause()) {
            self.tasks.count_restart(context, key, cause);
        }
    }

    /// Stores the attempt with which a task failed, before a user restarts the task.
    pub(in crate::state) fn record_failed_attempt(&self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.tasks.get(key).filter(|_| self.version() >= since::FAILED_ATTEMPTS)
        else {
            return;
        };
        // A task that was cancelled while it waited has no attempt that is not stored yet.
        if !matches!(task.previous_state, Some((TaskState::Running, _))) {
            return;
        }
        let Some((node, failure)) = task.last_node.zip(task.failure.as_ref()) else { return };

        let outcome = match task.exit_code {
            Some(exit_code) if **failure == FailureInfo::exit_code(exit_code) => {
                PastOutcome::Exited { exit_code }
            }
            _ => PastOutcome::Failed(failure.clone()),
        };
        let past = PastAttempt {
            attempt: task.attempt,
            node: self.stored_node_name(node),
            started: task.started,
            ended: task.ended.unwrap_or(context.now),
            outcome,
        };
        self.store_past_attempt(context, task, &past);
    }

    fn stored_node_name(&self, node: NodeKey) -> String {
        self.pools.node(node).map_or_else(|| node.to_string(), |node| node.record.id.clone())
    }

    fn store_past_attempt(
        &self,
        context: &mut ApplyContext,
        task: &TaskRecord,
        past: &PastAttempt,
    ) {
        context.put(keys::past_attempt(task.account, task.key, past.attempt), past);
        if past.attempt == Attempt(1) && self.version() >= since::FAILED_ATTEMPTS {
            context.put(keys::first_attempt(task.account, task.key), past);
        }
    }

    /// Deletes the rows of a task's earlier attempts.
    pub(in crate::state) fn delete_past_attempts(
        &self,
        context: &mut ApplyContext,
        task: &TaskRecord,
    ) {
        if self.version() < since::FAILED_ATTEMPTS {
            return delete_rows(context, task, task.attempt.0.saturating_sub(1));
        }

        // The latest attempt has a row too, if the task was to run again but never did. That
        // includes an attempt that was given up with its host and completed the task after all,
        // whose row stayed for ever before version 15.
        let skips_latest = self.version() < since::LATE_RESULT_CLEANUP
            && matches!(task.previous_state, Some((TaskState::Running, _)))
            && task.state() == TaskState::Completed;
        let past_attempts = task.attempt.0.saturating_sub(skips_latest.into());
        delete_rows(context, task, past_attempts);
        if past_attempts > 0 {
            context.delete(keys::first_attempt(task.account, task.key));
        }
    }
}

fn delete_rows(context: &mut ApplyContext, task: &TaskRecord, past_attempts: u32) {
    for attempt in 1..=past_attempts.min(PAST_ATTEMPTS_MAX) {
        context.delete(keys::past_attempt(task.account, task.key, Attempt(attempt)));
    }
}
