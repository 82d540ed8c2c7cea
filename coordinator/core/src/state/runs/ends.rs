//! Decides what the end of an attempt means for its task: it completes, is retried, or goes back to
//! the queue (`task-execution.md` §9).

use super::exits::{FinalEnd, consequence};
use crate::state::cluster::{Cluster, Event};
use crate::state::records::{Ending, PastOutcome, TaskPlace, TaskRecord};
use crate::state::reply::{Outcome, Reply};
use crate::state::step::Step;
use crate::state::tasks::task_events::TaskEventKind;
use crate::state::version::ClusterVersion;
use lote_types::model::{
    AttemptOutcome, DependencyAction, ExitJobAction, FailureInfo, NodeKey, RestartCause, TaskKey,
    TaskResult, Timestamp,
};
use lote_types::protocol::host::AttemptEnd;

/// A task fails after this number of consecutive internal faults (attempts that a reachable node
/// reported as lost).
pub const INTERNAL_FAULTS_MAX: u8 = 10;
const BACKOFF_MAX_MS: u64 = 30_000;

/// Delay before the `n`th retry (from 1): none, then 1, 2, 4 … 30 s.
pub(in crate::state) fn backoff_ms(retry: u32) -> u64 {
    match retry {
        0 | 1 => 0,
        _ => 1_000_u64
            .checked_shl(retry - 2)
            .filter(|ms| *ms > 0)
            .unwrap_or(u64::MAX)
            .min(BACKOFF_MAX_MS),
    }
}

pub(super) fn clamp(time: Timestamp, from: Timestamp, to: Timestamp) -> Timestamp {
    time.max(from).min(to.max(from))
}

/// The effect of an attempt's end on its task.
pub(in crate::state) enum Verdict {
    Complete {
        exit_code: Option<i32>,
        failure: Option<FailureInfo>,
    },
    Retry,
    /// The task goes back to the queue; `requeued` is true if a user requested the requeue.
    Again {
        requeued: bool,
        fault: bool,
    },
}

/// The final result that is recorded when a task completes.
pub(super) struct Completion {
    pub at: Timestamp,
    pub exit_code: Option<i32>,
    pub failure: Option<FailureInfo>,
    pub ending: Option<Ending>,
    pub end: FinalEnd,
}

/// Decides whether a task is retried after an attempt ends. A task that is not retried is completed
/// or requeued.
fn judge(task: &TaskRecord, end: &AttemptEnd, started: bool) -> Verdict {
    let was_seen = started || matches!(task.place, TaskPlace::Preparing { .. });
    let requeued = matches!(task.ending, Some(Ending::Requeue | Ending::Again)) && was_seen;
    if task.ending == Some(Ending::Again) {
        return Verdict::Again { requeued, fault: false };
    }

    match &end.outcome {
        AttemptOutcome::Exited { exit_code: 0, upload } => {
            Verdict::Complete { exit_code: Some(0), failure: upload.as_deref().cloned() }
        }
        AttemptOutcome::Exited { exit_code, upload } => {
            if !task.constraints.is_last_try(task.retry_count) {
                return Verdict::Retry;
            }

            let mut failure = FailureInfo::exit_code(*exit_code);
            if let Some(upload) = upload {
                failure =
                    failure.with("UploadError", format!("{}: {}", upload.code, upload.message));
            }
            Verdict::Complete { exit_code: Some(*exit_code), failure: Some(failure) }
        }
        AttemptOutcome::OverMemory { exit_code, used_mib, limit_mib } => {
            if task.constraints.is_last_try(task.retry_count) {
                Verdict::Complete {
                    exit_code: Some(*exit_code),
                    failure: Some(FailureInfo::over_memory(*used_mib, *limit_mib)),
                }
            } else {
                Verdict::Retry
            }
        }
        AttemptOutcome::NotStarted(failure) => {
            Verdict::Complete { exit_code: None, failure: Some(*failure.clone()) }
        }
        AttemptOutcome::WallClock { exit_code } => {
            Verdict::Complete { exit_code: *exit_code, failure: Some(FailureInfo::wall_clock()) }
        }
        AttemptOutcome::SetupFailed(_) => judge(task, &end.clone().without_causes(), started),
        AttemptOutcome::Killed { .. } | AttemptOutcome::Interrupted { .. } => {
            Verdict::Again { requeued, fault: false }
        }
        AttemptOutcome::Lost { reason } => {
            let fault = task.ending.is_none();
            if fault && task.internal_faults.saturating_add(1) >= INTERNAL_FAULTS_MAX {
                let message = "The task could not be run because of repeated internal faults";
                let failure = FailureInfo::server("MaxInternalRetryCountReached", message)
                    .with("Message", reason.clone());
                return Verdict::Complete { exit_code: None, failure: Some(failure) };
            }
            Verdict::Again { requeued, fault }
        }
    }
}

impl Cluster {
    /// Applies the end of an attempt. `began` is its start time, if the start was not reported
    /// earlier.
    pub(super) fn attempt_ended(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        node_key: NodeKey,
        began: Option<Timestamp>,
        end: &AttemptEnd,
    ) {
        if let Some(reason) = self.note_start_failure(step, key, node_key, &end.outcome) {
            self.note_past(
                step,
                key,
                node_key,
                began,
                end.at.min(step.now),
                PastOutcome::CannotStart { reason },
            );
            return self.give_back(step, key, None, false, |_| ());
        }

        let Some(task) = self.tasks.get(key) else { return };
        // Ignore the start time of an attempt interrupted without an exit code: the worker reports
        // a start before the process exists.
        let began = began.filter(|_| {
            !matches!(end.outcome, AttemptOutcome::Interrupted { exit_code: None, .. })
        });
        let started = began.is_some()
            || matches!(task.place, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. });
        // Do not count the start of a lost attempt that reports a late result: its start was
        // already counted.
        let newly = began.is_some() && task.ending != Some(Ending::Lost);

        let grows_to = self.grows_to(key, &end.outcome).filter(|_| !self.runs_once(task));
        let verdict = match self.judge_gang(task, &end.outcome) {
            Some(verdict) => verdict,
            None if grows_to.is_some() => Verdict::Again { requeued: false, fault: false },
            None => judge(task, end, started),
        };

        if newly {
            self.tell_task_with(step, key, TaskEventKind::Start, |event| event.started = began);
        }

        let succeeded = matches!(verdict, Verdict::Complete { failure: None, .. });
        if newly {
            self.note_start(step, node_key, key);
        }
        if let Some(node) = self.nodes.get_mut(node_key) {
            node.record.tasks_succeeded =
                node.record.tasks_succeeded.saturating_add(u32::from(succeeded));
            step.node_rows.insert(node_key);
        }

        self.carry_out(step, (key, node_key), began, end, verdict);
        if let Some(memory_mib) = grows_to {
            self.grow(step, key, memory_mib);
        }
        self.drain_unfit_hosts_of(step, key);
    }

    /// Ends the attempt of a multi-node task because subtask `number` ended before the task's own
    /// command was launched.
    pub(in crate::state) fn coordination_ended(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        number: u16,
        end: &AttemptEnd,
    ) {
        let node = self
            .subtasks_of(key)
            .find(|subtask| subtask.number == number)
            .map(|subtask| subtask.node);

        if let Some(node) = node
            && let Some(reason) = self.note_subtask_start_failure(step, key, node, &end.outcome)
        {
            self.note_past(
                step,
                key,
                node,
                None,
                end.at.min(step.now),
                PastOutcome::CannotStart { reason },
            );
            return self.give_back(step, key, None, false, |_| ());
        }

        let Some(task) = self.tasks.get(key) else { return };
        let Some(primary) = task.last_node else { return };

        let mut verdict = judge(task, end, true);
        if let Verdict::Complete { exit_code, failure } = &mut verdict {
            *exit_code = exit_code.filter(|_| number == 0);
            let found = failure.take();
            *failure = found.map(|failure| failure.with("SubtaskId", number.to_string()));
        }

        self.carry_out(step, (key, primary), None, end, verdict);
    }

    fn carry_out(
        &mut self,
        step: &mut Step,
        (key, node_key): (TaskKey, NodeKey),
        began: Option<Timestamp>,
        end: &AttemptEnd,
        verdict: Verdict,
    ) {
        if !matches!(verdict, Verdict::Complete { .. })
            && let Some((task, outcome)) = self.tasks.get(key).zip(PastOutcome::of(&end.outcome))
        {
            let cause = self.cause_of(task, node_key, &end.outcome);
            let was_launched = matches!(
                task.place,
                TaskPlace::Running { .. } | TaskPlace::Coordinating { launched: true, .. }
            );
            let had_no_process =
                matches!(end.outcome, AttemptOutcome::Interrupted { exit_code: None, .. });
            let may_have_run = (was_launched || began.is_some()) && !had_no_process;
            if may_have_run && matches!(verdict, Verdict::Again { .. }) && self.runs_once(task) {
                return self.fail_interrupted(step, key, began, end.at, cause);
            }

            // An exit can also be an interruption: a task may exit by itself when asked to end, or
            // when another of its nodes is lost.
            let is_interrupted = outcome == PastOutcome::Killed
                || matches!(outcome, PastOutcome::Exited { .. }) && cause != RestartCause::Failed;
            let outcome = if is_interrupted && self.version() >= ClusterVersion::V11 {
                PastOutcome::Interrupted(cause)
            } else {
                outcome
            };
            self.note_past(step, key, node_key, began, end.at.min(step.now), outcome);
        }

        match verdict {
            Verdict::Complete { exit_code, failure } => {
                let how = FinalEnd::from(&end.outcome);
                let done = Completion { at: end.at, exit_code, failure, ending: None, end: how };
                self.complete(step, key, began, done);
                self.note_failure_without_line(step, key, &end.outcome);
            }
            Verdict::Retry => self.retry(step, key, began),
            Verdict::Again { requeued, fault } => {
                self.give_back(step, key, began, requeued, |task| {
                    task.internal_faults = task.internal_faults.saturating_add(u8::from(fault));
                });
            }
        }
    }

    fn retry(&mut self, step: &mut Step, key: TaskKey, began: Option<Timestamp>) {
        let now = step.now;
        let retry = self.tasks.get(key).map_or(0, |task| task.retry_count.saturating_add(1));
        let until = now.plus_ms(backoff_ms(retry));

        self.change_task(step, key, |task| {
            task.pass_through_running(began);
            let place = if until > now { TaskPlace::Waiting { until } } else { TaskPlace::Ready };
            task.move_to(place, now);
            task.retry_count = retry;
            task.last_retry = Some(until);
            task.internal_faults = 0;
            task.ending = None;
        });

        if until > now {
            step.event(Event::RetryAt { task: key, at: until });
        }
    }

    /// Requeues a task at its old queue position and ends its current attempt.
    pub(in crate::state) fn give_back(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        began: Option<Timestamp>,
        requeued: bool,
        more: impl FnOnce(&mut TaskRecord),
    ) {
        let now = step.now;
        let running = |task: &TaskRecord| matches!(task.place, TaskPlace::Running { .. });
        let ran = began.is_some() || self.tasks.get(key).is_some_and(running);

        self.change_task(step, key, |task| {
            task.pass_through_running(began);
            task.move_to(TaskPlace::Ready, now);
            task.ending = None;
            if requeued {
                task.requeue_count = task.requeue_count.saturating_add(1);
                task.last_requeue = Some(now);
            }
            more(task);
        });

        if ran {
            self.tell_task(step, key, TaskEventKind::Requeue);
        }
    }

    /// Completes a task and applies the consequences to its job and its dependent tasks.
    pub(super) fn complete(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        began: Option<Timestamp>,
        done: Completion,
    ) {
        let now = step.now;
        let result = if done.failure.is_none() { TaskResult::Success } else { TaskResult::Failure };
        let Some(job) = self.tasks.get(key).map(|task| task.job) else { return };
        self.manager_ends(step, job, key, done.end);

        self.change_task(step, key, |task| {
            task.pass_through_running(began);
            task.move_to(TaskPlace::Completed { result }, now);
            task.ended = Some(clamp(done.at, task.started.unwrap_or(task.created), now));
            task.exit_code = done.exit_code;
            task.failure = done.failure.map(Box::new);
            task.internal_faults = 0;
            task.ending = done.ending;
        });

        self.tell_task(step, key, TaskEventKind::Complete);
        if result == TaskResult::Failure {
            self.tell_task(step, key, TaskEventKind::Fail);
        }

        let ties = self.jobs.get(&job).and_then(|job| job.dependencies.ties(key));
        let conditions = ties.and_then(|ties| ties.exit_conditions.as_ref());
        let follows = consequence(conditions, done.end);
        if follows.job > ExitJobAction::None {
            let action = step.exits.entry(job).or_insert(follows.job);
            *action = follows.job.max(*action);
        }

        if follows.dependency == DependencyAction::Satisfy {
            self.satisfy(step, job, key);
        }
    }

    /// Handles expired retry back-offs: an ordinary task becomes ready, and a preparation or
    /// release task is launched again.
    pub(in crate::state) fn retry_due(&mut self, step: &mut Step, tasks: &[TaskKey]) -> Reply {
        step.spend_all(tasks.len())?;
        for key in tasks {
            let place = self.tasks.get(*key).map(|task| task.place);
            self.chore_again(step, *key);
            if matches!(place, Some(TaskPlace::Waiting { until }) if until <= step.now && until < Timestamp::MAX)
            {
                self.change_task(step, *key, |task| task.place = TaskPlace::Ready);
            }
        }
        Ok(Outcome::Done)
    }
}
