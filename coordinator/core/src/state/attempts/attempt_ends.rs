//! Decides what the end of an attempt means for its task: it completes, is retried, or goes back to
//! the queue (`task-execution.md` §9).

use super::exit_conditions::{FinalEnd, exit_actions};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::events::{StateEvent, TaskEventKind};
use crate::state::records::{AwaitedEnd, PastOutcome, TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::since;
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
pub(in crate::state) enum AttemptVerdict {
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
pub(in crate::state) struct Completion {
    pub at: Timestamp,
    pub exit_code: Option<i32>,
    pub failure: Option<FailureInfo>,
    pub ending: Option<AwaitedEnd>,
    pub end: FinalEnd,
}

/// Decides whether a task is retried after an attempt ends. A task that is not retried is completed
/// or requeued.
fn judge(
    task: &TaskRecord,
    end: &AttemptEnd,
    started: bool,
    version: ClusterVersion,
) -> AttemptVerdict {
    let was_seen = started || matches!(task.place, TaskPlace::Preparing { .. });
    let requeued = matches!(task.ending, Some(AwaitedEnd::Requeue | AwaitedEnd::Again)) && was_seen;
    if task.ending == Some(AwaitedEnd::Again) {
        return AttemptVerdict::Again { requeued, fault: false };
    }

    match &end.outcome {
        AttemptOutcome::Exited { exit_code: 0, upload } => {
            AttemptVerdict::Complete { exit_code: Some(0), failure: upload.as_deref().cloned() }
        }
        AttemptOutcome::Exited { exit_code, upload } => {
            if !task.constraints.is_last_try(task.retry_count) {
                return AttemptVerdict::Retry;
            }

            let mut failure = FailureInfo::exit_code(*exit_code);
            if let Some(upload) = upload {
                failure =
                    failure.with("UploadError", format!("{}: {}", upload.code, upload.message));
            }
            AttemptVerdict::Complete { exit_code: Some(*exit_code), failure: Some(failure) }
        }
        AttemptOutcome::OverMemory { exit_code, used_mib, limit_mib } => {
            if task.constraints.is_last_try(task.retry_count) {
                let message =
                    StoredMessage::OverMemory { used_mib: *used_mib, limit_mib: *limit_mib };
                let failure = FailureInfo {
                    message: message.text(version),
                    ..FailureInfo::over_memory(*used_mib, *limit_mib)
                };
                AttemptVerdict::Complete { exit_code: Some(*exit_code), failure: Some(failure) }
            } else {
                AttemptVerdict::Retry
            }
        }
        AttemptOutcome::NotStarted(failure) => {
            AttemptVerdict::Complete { exit_code: None, failure: Some(*failure.clone()) }
        }
        AttemptOutcome::WallClock { exit_code } => AttemptVerdict::Complete {
            exit_code: *exit_code,
            failure: Some(FailureInfo::wall_clock()),
        },
        AttemptOutcome::SetupFailed(failure) => {
            let upload = failure.upload.clone();
            let outcome = AttemptOutcome::Exited { exit_code: failure.exit_code, upload };
            judge(task, &AttemptEnd { at: end.at, outcome }, started, version)
        }
        AttemptOutcome::Killed { .. } | AttemptOutcome::Interrupted { .. } => {
            AttemptVerdict::Again { requeued, fault: false }
        }
        AttemptOutcome::Lost { reason } => {
            let fault = task.ending.is_none();
            if fault && task.internal_faults.saturating_add(1) >= INTERNAL_FAULTS_MAX {
                let message = "The task could not be run because of repeated internal faults";
                let failure = FailureInfo::server("MaxInternalRetryCountReached", message)
                    .with("Message", reason.clone());
                return AttemptVerdict::Complete { exit_code: None, failure: Some(failure) };
            }
            AttemptVerdict::Again { requeued, fault }
        }
    }
}

impl Cluster {
    /// Applies the end of an attempt. `started_at` is its start time, if the start was not reported
    /// earlier.
    pub(super) fn attempt_ended(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node_key: NodeKey,
        started_at: Option<Timestamp>,
        end: &AttemptEnd,
    ) {
        let end = &*self.end_of_own_work(key, end);
        if let Some(reason) = self.record_start_failure(context, key, node_key, &end.outcome) {
            return self.try_another_host(context, key, node_key, started_at, end.at, reason);
        }

        let Some(task) = self.tasks.get(key) else { return };
        // Ignore the start time of an attempt interrupted without an exit code: the worker reports
        // a start before the process exists.
        let started_at = started_at.filter(|_| {
            !matches!(end.outcome, AttemptOutcome::Interrupted { exit_code: None, .. })
        });
        let started = started_at.is_some()
            || matches!(task.place, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. });
        // Do not count the start of a lost attempt that reports a late result: its start was
        // already counted.
        let is_new_start = started_at.is_some() && task.ending != Some(AwaitedEnd::Lost);

        let raised_memory_mib =
            self.memory_for_retry(key, &end.outcome).filter(|_| !self.runs_once(task));
        let verdict = match self.judge_gang(task, &end.outcome) {
            Some(verdict) => verdict,
            None if raised_memory_mib.is_some() => {
                AttemptVerdict::Again { requeued: false, fault: false }
            }
            None => judge(task, end, started, context.version),
        };

        if is_new_start {
            self.emit_task_event_with(context, key, TaskEventKind::Start, |event| {
                event.started = started_at
            });
        }

        let succeeded = matches!(verdict, AttemptVerdict::Complete { failure: None, .. });
        if is_new_start {
            self.record_start(context, node_key, key);
        }
        self.pools.change_node(context, node_key, |node| {
            node.tasks_succeeded = node.tasks_succeeded.saturating_add(u32::from(succeeded));
        });

        self.apply_verdict(context, key, node_key, started_at, end, verdict);
        if let Some(memory_mib) = raised_memory_mib {
            self.tasks.raise_memory(context, key, memory_mib);
        }
        self.drain_unfit_hosts_for_task(context, key);
    }

    /// Ends the attempt of a multi-node task because subtask `number` ended before the task's own
    /// command was launched.
    pub(in crate::state) fn coordination_ended(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        number: u16,
        end: &AttemptEnd,
    ) {
        let node = self
            .subtasks_of(key)
            .find(|subtask| subtask.number == number)
            .map(|subtask| subtask.node);

        if let Some(node) = node
            && let Some(reason) =
                self.record_subtask_start_failure(context, key, node, &end.outcome)
        {
            return self.try_another_host(context, key, node, None, end.at, reason);
        }

        let Some(task) = self.tasks.get(key) else { return };
        let Some(primary) = task.last_node else { return };

        let mut verdict = judge(task, end, true, context.version);
        if let AttemptVerdict::Complete { exit_code, failure } = &mut verdict {
            *exit_code = exit_code.filter(|_| number == 0);
            let original = failure.take();
            *failure = original.map(|failure| failure.with("SubtaskId", number.to_string()));
        }

        self.apply_verdict(context, key, primary, None, end, verdict);
    }

    /// Requeues a task that could not start on a node, without counting a retry.
    fn try_another_host(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node: NodeKey,
        started_at: Option<Timestamp>,
        ended_at: Timestamp,
        reason: String,
    ) {
        let outcome = PastOutcome::CannotStart { reason };
        self.record_past_attempt(
            context,
            key,
            node,
            started_at,
            ended_at.min(context.now),
            outcome,
        );
        self.requeue_attempt(context, key, None, false, |_| ());
    }

    fn apply_verdict(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node_key: NodeKey,
        started_at: Option<Timestamp>,
        end: &AttemptEnd,
        verdict: AttemptVerdict,
    ) {
        if !matches!(verdict, AttemptVerdict::Complete { .. })
            && let Some((task, outcome)) =
                self.tasks.get(key).zip(PastOutcome::from_outcome(&end.outcome))
        {
            let cause = self.find_restart_cause(task, node_key, &end.outcome);
            let was_launched = matches!(
                task.place,
                TaskPlace::Running { .. } | TaskPlace::Coordinating { launched: true, .. }
            );
            let had_no_process =
                matches!(end.outcome, AttemptOutcome::Interrupted { exit_code: None, .. });
            let may_have_run = (was_launched || started_at.is_some()) && !had_no_process;
            if may_have_run
                && matches!(verdict, AttemptVerdict::Again { .. })
                && self.runs_once(task)
            {
                return self.fail_interrupted(context, key, started_at, end.at, cause);
            }

            // An exit can also be an interruption: a task may exit by itself when asked to end, or
            // when another of its nodes is lost.
            let is_interrupted = outcome == PastOutcome::Killed
                || matches!(outcome, PastOutcome::Exited { .. }) && cause != RestartCause::Failed;
            let outcome = if is_interrupted && self.version() >= since::RESTART_CAUSES {
                PastOutcome::Interrupted(cause)
            } else {
                outcome
            };
            self.record_past_attempt(
                context,
                key,
                node_key,
                started_at,
                end.at.min(context.now),
                outcome,
            );
        }

        match verdict {
            AttemptVerdict::Complete { exit_code, failure } => {
                let final_end = FinalEnd::from(&end.outcome);
                let completion =
                    Completion { at: end.at, exit_code, failure, ending: None, end: final_end };
                self.complete(context, key, started_at, completion);
                self.record_failure_without_line(context, key, &end.outcome);
            }
            AttemptVerdict::Retry => self.retry(context, key, started_at),
            AttemptVerdict::Again { requeued, fault } => {
                self.requeue_attempt(context, key, started_at, requeued, |task| {
                    task.internal_faults = task.internal_faults.saturating_add(u8::from(fault));
                });
            }
        }
    }

    fn retry(&mut self, context: &mut ApplyContext, key: TaskKey, started_at: Option<Timestamp>) {
        let now = context.now;
        let retry = self.tasks.get(key).map_or(0, |task| task.retry_count.saturating_add(1));
        let until = now.plus_ms(backoff_ms(retry));

        self.change_task(context, key, |task| {
            task.pass_through_running(started_at);
            let place = if until > now { TaskPlace::Waiting { until } } else { TaskPlace::Ready };
            task.move_to(place, now);
            task.retry_count = retry;
            task.last_retry = Some(until);
            task.internal_faults = 0;
            task.ending = None;
        });

        if until > now {
            context.event(StateEvent::RetryAt { task: key, at: until });
        }
    }

    /// Requeues a task at its old queue position and ends its current attempt.
    pub(in crate::state) fn requeue_attempt(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        started_at: Option<Timestamp>,
        requeued: bool,
        adjust: impl FnOnce(&mut TaskRecord),
    ) {
        let now = context.now;
        let is_running = |task: &TaskRecord| matches!(task.place, TaskPlace::Running { .. });
        let has_run = started_at.is_some() || self.tasks.get(key).is_some_and(is_running);

        self.change_task(context, key, |task| {
            task.pass_through_running(started_at);
            task.move_to(TaskPlace::Ready, now);
            task.ending = None;
            if requeued {
                task.requeue_count = task.requeue_count.saturating_add(1);
                task.last_requeue = Some(now);
            }
            adjust(task);
        });

        if has_run {
            self.emit_task_event(context, key, TaskEventKind::Requeue);
        }
    }

    /// Completes a task and applies the consequences to its job and its dependent tasks.
    pub(in crate::state) fn complete(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        started_at: Option<Timestamp>,
        completion: Completion,
    ) {
        let now = context.now;
        let result =
            if completion.failure.is_none() { TaskResult::Success } else { TaskResult::Failure };
        let Some(job) = self.tasks.get(key).map(|task| task.job) else { return };
        self.on_manager_ending(context, job, key, completion.end);

        self.change_task(context, key, |task| {
            task.pass_through_running(started_at);
            task.move_to(TaskPlace::Completed { result }, now);
            task.ended = Some(clamp(completion.at, task.started.unwrap_or(task.created), now));
            task.exit_code = completion.exit_code;
            task.failure = completion.failure.map(Box::new);
            task.internal_faults = 0;
            task.ending = completion.ending;
        });

        self.emit_task_event(context, key, TaskEventKind::Complete);
        if result == TaskResult::Failure {
            self.emit_task_event(context, key, TaskEventKind::Fail);
            self.count_failure(context, key);
        }

        let ties = self.jobs.get(&job).and_then(|job| job.dependencies.ties(key));
        let conditions = ties.and_then(|ties| ties.exit_conditions.as_ref());
        let actions = exit_actions(conditions, completion.end);
        if actions.job > ExitJobAction::None {
            let action = context.exits.entry(job).or_insert(actions.job);
            *action = actions.job.max(*action);
        }

        if actions.dependency == DependencyAction::Satisfy {
            self.jobs.satisfy_dependency(context, job, key, &self.tasks);
        }
    }

    /// Handles expired retry back-offs: an ordinary task becomes ready, and a preparation or
    /// release task is launched again.
    pub(in crate::state) fn retry_due(
        &mut self,
        context: &mut ApplyContext,
        tasks: &[TaskKey],
    ) -> Reply {
        context.spend_all(tasks.len())?;
        for key in tasks {
            let place = self.tasks.get(*key).map(|task| task.place);
            self.retry_chore_if_due(context, *key);
            if matches!(
                place,
                Some(TaskPlace::Waiting { until }) if until <= context.now && until < Timestamp::MAX
            ) {
                self.change_task(context, *key, |task| task.place = TaskPlace::Ready);
            }
        }
        Ok(CommandOutcome::Done)
    }
}
