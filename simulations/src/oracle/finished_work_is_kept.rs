//! Checks that a task whose command has succeeded succeeds too, and that Lote's own faults use none
//! of its retries.
//!
//! Not a violation: the cluster has refused a result, the task was cancelled or has a later
//! attempt, the disk has failed, a stop or a requeue has waited for the upload long enough, or the
//! upload has really stalled. The simulated worker reports these facts itself, so that the check
//! does not depend on Lote's clocks.

use lote_core::state::TaskRecord;
use lote_types::model::{Attempt, AttemptOutcome, AttemptRef, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

/// Much shorter than the real limit, so that outages can outlast it.
pub const STALL_LIMIT_MS: u64 = 12_000;
/// The clock rightly pauses while a file is sent again, and while the worker is frozen.
const STALL_MS_MAX: u64 = 20 * STALL_LIMIT_MS;

/// What has really happened to the upload of an attempt.
#[derive(Debug, Clone, Copy, Default)]
pub struct UploadFacts {
    /// For how long the worker has had a session since the upload last got further.
    pub stalled_ms: u64,
    /// Whether the coordinators have no room for the file.
    pub is_refused: bool,
    /// Whether the cluster has rejected a file, or the disk has failed.
    pub is_rejected: bool,
    pub is_past_stop_deadline: bool,
    /// Whether the attempt is cancelled or outdated, or a requeue has waited long enough.
    pub may_be_killed: bool,
}

pub fn check_running(attempt: AttemptRef, facts: UploadFacts) -> Result<(), String> {
    if facts.stalled_ms > STALL_MS_MAX {
        return Err(format!("{attempt} still uploads after a stall of {} ms", facts.stalled_ms));
    }
    Ok(())
}

/// Checks the end of an attempt whose command has succeeded.
pub fn check_end(
    attempt: AttemptRef,
    outcome: &AttemptOutcome,
    facts: UploadFacts,
) -> Result<(), String> {
    // The clock only samples whether there is a session.
    let has_stalled = facts.stalled_ms >= STALL_LIMIT_MS / 2;
    let is_justified = match outcome {
        AttemptOutcome::Exited { exit_code: 0, upload: None } => true,
        AttemptOutcome::Killed { .. } => facts.may_be_killed,
        AttemptOutcome::Exited { exit_code: 0, upload: Some(_) } => {
            facts.is_rejected || (facts.is_refused && has_stalled)
        }
        AttemptOutcome::Lost { .. } => has_stalled && !facts.is_refused,
        AttemptOutcome::Interrupted { .. } => facts.is_past_stop_deadline,
        _ => false,
    };

    if is_justified {
        return Ok(());
    }
    Err(format!("the command of {attempt} succeeded, but it ended as {outcome:?} with {facts:?}"))
}

#[derive(Debug, Default)]
pub struct RetryChecker {
    succeeded: BTreeSet<AttemptRef>,
    /// The attempt and the retry count in the last record of each task.
    recorded: BTreeMap<TaskKey, (Attempt, u32)>,
}

impl RetryChecker {
    pub fn record_success(&mut self, attempt: AttemptRef) {
        self.succeeded.insert(attempt);
    }

    pub fn check_task(&mut self, task: &TaskRecord) -> Result<(), String> {
        let previous = self.recorded.insert(task.key, (task.attempt, task.retry_count));
        let Some((attempt, retry_count)) = previous else { return Ok(()) };

        let attempt = AttemptRef { task: task.key, attempt };
        if task.retry_count > retry_count && self.succeeded.contains(&attempt) {
            return Err(format!("the command of {attempt} succeeded, but it used a retry"));
        }
        Ok(())
    }
}
