//! The exit of a multi-node task counts only once its other nodes have confirmed that their
//! subtasks lived to the end.
//!
//! A script often survives the loss of a machine, and exits with 0. So the task stays running after
//! the exit, while its subtasks are asked to end. A subtask that is killed on that request confirms
//! the exit. Any other end of a subtask turns the exit into an interruption.
//!
//! Azure's multi-instance tasks need no confirmation, and neither do subtasks on the workers of
//! releases.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::records::{AwaitedEnd, SubtaskPlace, SubtaskRecord, TaskPlace};
use crate::state::stored_formats::protocols::SHUTDOWN_PROTOCOL;
use crate::state::stored_formats::since;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeKey, RestartCause, TaskKey, Timestamp};
use lote_types::protocol::host::AttemptEnd;
use lote_types::spec::folder_snapshot::NOT_STORED;

/// Why a subtask with this outcome did not live to the end; `None` if its machine is not to blame.
fn loss_cause(outcome: &AttemptOutcome, was_asked: bool) -> Option<RestartCause> {
    match outcome {
        AttemptOutcome::Interrupted { cause, .. } => Some(*cause),
        // A killed subtask reports exit code 0 if it could not store its files.
        AttemptOutcome::Killed { exit_code: Some(_) }
        | AttemptOutcome::Exited { exit_code: 0, .. }
            if was_asked =>
        {
            None
        }
        AttemptOutcome::Killed { exit_code: Some(_) } => Some(RestartCause::NodeTakenOut),
        AttemptOutcome::OverMemory { .. } | AttemptOutcome::WallClock { .. } => None,
        _ => Some(RestartCause::NodeFault),
    }
}

/// Rewrites the end of a task's command after the loss of a subtask.
fn as_interrupted(end: &AttemptEnd, cause: RestartCause, version: ClusterVersion) -> AttemptEnd {
    let exit_code = match end.outcome {
        AttemptOutcome::Exited { exit_code, .. } => Some(exit_code),
        AttemptOutcome::Killed { exit_code: exit_code @ Some(_) }
        | AttemptOutcome::Interrupted { exit_code, .. } => exit_code,
        _ => return end.clone(),
    };

    let outcome = match cause {
        // Lost attempts are counted, so a job that kills its own subtasks does not start again for
        // ever.
        RestartCause::NodeFault => {
            AttemptOutcome::Lost { reason: StoredMessage::SubtaskLost.text(version) }
        }
        cause => AttemptOutcome::Interrupted { exit_code, cause },
    };
    AttemptEnd { at: end.at, outcome }
}

impl Cluster {
    /// Whether the task's command has exited, and the task waits for its other nodes.
    pub fn is_exit_unconfirmed(&self, task: TaskKey) -> bool {
        self.tasks.gang_end(task).is_some_and(|end| end.exit.is_some())
    }

    /// The primary node needs no confirmation: it has reported the exit.
    fn must_confirm(&self, subtask: &SubtaskRecord) -> bool {
        self.version() >= since::CONFIRMED_GANG_ENDS
            && subtask.number > 0
            && self.job(subtask.job).is_some_and(|job| job.spec.faults.is_native())
            && self
                .node(subtask.node)
                .is_some_and(|node| self.host_speaks(node.host, SHUTDOWN_PROTOCOL))
    }

    fn unconfirmed_subtasks(&self, task: TaskKey) -> impl Iterator<Item = TaskKey> {
        let open = self.subtasks_of(task).filter(|subtask| subtask.is_open());
        open.filter(|subtask| self.must_confirm(subtask)).map(|subtask| subtask.key)
    }

    /// Applies the end of a launched task's command, or keeps it until the task's other nodes have
    /// confirmed it.
    pub(super) fn command_ended(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node: NodeKey,
        started_at: Option<Timestamp>,
        end: &AttemptEnd,
    ) {
        // The primary node has forgotten the attempt, so it reports it as lost or killed when it is
        // asked again.
        if self.is_exit_unconfirmed(key) {
            return;
        }

        if let Some(cause) = self.tasks.gang_end(key).and_then(|end| end.loss) {
            let end = as_interrupted(end, cause, context.version);
            return self.attempt_ended(context, key, node, started_at, &end);
        }

        let unconfirmed: Vec<TaskKey> = self.unconfirmed_subtasks(key).collect();
        if unconfirmed.is_empty() || !matches!(end.outcome, AttemptOutcome::Exited { .. }) {
            return self.attempt_ended(context, key, node, started_at, end);
        }

        let Some(task) = self.tasks.get(key) else { return };
        // A broken network fails the command although every subtask lives. The silent machine may
        // be back by the time that it confirms.
        let exit = match self.judge_gang(task, &end.outcome) {
            Some(_) if task.ending.is_none() => {
                as_interrupted(end, RestartCause::HostLost, context.version)
            }
            _ => end.clone(),
        };

        if matches!(task.place, TaskPlace::Coordinating { .. }) {
            self.gang_started(context, key, node);
        }

        self.tasks.change_gang_end(context, key, |end| end.exit = Some(exit));
        for subtask in unconfirmed {
            self.end_subtask(context, subtask);
        }
    }

    /// Records whether a subtask's outcome confirms its task's exit. Call it before the subtask is
    /// closed.
    pub(super) fn record_subtask_outcome(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        outcome: &AttemptOutcome,
    ) {
        let was_asked =
            self.tasks.subtask(key).is_some_and(|subtask| subtask.place == SubtaskPlace::Ending);
        self.record_subtask_end(context, key, loss_cause(outcome, was_asked));
    }

    pub(super) fn record_subtask_end(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        loss: Option<RestartCause>,
    ) {
        let Some(subtask) = self.tasks.subtask(key) else { return };
        let task = subtask.task;
        if self.is_exit_unconfirmed(task) {
            context.gangs.insert(task);
        }

        if let Some(cause) = loss.filter(|_| self.must_confirm(subtask)) {
            self.record_gang_loss(context, task, cause);
        }
    }

    /// Makes the exit of a task that still holds its nodes count as an interruption.
    pub(super) fn record_gang_loss(
        &mut self,
        context: &mut ApplyContext,
        task: TaskKey,
        cause: RestartCause,
    ) {
        if self.tasks.get(task).is_some_and(super::gangs::has_nodes) {
            self.tasks.change_gang_end(context, task, |end| end.loss = end.loss.or(Some(cause)));
        }
    }

    /// Keeps the line that explains a failure until the failure is confirmed.
    pub(super) fn keep_failure_line(
        &mut self,
        context: &mut ApplyContext,
        attempt: AttemptRef,
        line: &str,
    ) {
        if self.is_exit_unconfirmed(attempt.task) && self.run(attempt).is_some() {
            self.tasks.change_gang_end(context, attempt.task, |end| {
                end.failure_line = Some(line.to_owned())
            });
        }
    }

    /// Applies a kept exit once all subtasks have confirmed it, or one is lost.
    pub(super) fn settle_gang_end(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(gang_end) = self.tasks.gang_end(key).cloned() else { return };
        let Some(task) = self.tasks.get(key) else { return };
        let account = task.account;
        let attempt = task.attempt_ref();

        if !super::gangs::has_nodes(task) {
            // A cancelled task waits for its node to report the end, which this node has already
            // done.
            if gang_end.exit.is_some() && task.ending == Some(AwaitedEnd::Closed) {
                self.change_task(context, key, |task| task.ending = None);
            }
            return self.tasks.forget_gang_end(context, account, key);
        }

        let Some(exit) = gang_end.exit else { return };
        let Some(node) = task.last_node else { return };
        let end = match gang_end.loss {
            Some(cause) => as_interrupted(&exit, cause, context.version),
            None if self.unconfirmed_subtasks(key).next().is_some() => return,
            None => self.with_unsaved_files(key, exit),
        };

        self.tasks.forget_gang_end(context, account, key);
        self.attempt_ended(context, key, node, None, &end);
        if let Some(line) = gang_end.failure_line {
            self.record_failure(context, attempt, &line);
        }
    }

    /// A task has not succeeded while the files of one of its machines are missing.
    fn with_unsaved_files(&self, task: TaskKey, mut exit: AttemptEnd) -> AttemptEnd {
        if let AttemptOutcome::Exited { upload: upload @ None, .. } = &mut exit.outcome {
            let mut failures = self.subtasks_of(task).filter_map(|subtask| subtask.failure.clone());
            *upload = failures.find(|failure| failure.code == NOT_STORED);
        }
        exit
    }
}
