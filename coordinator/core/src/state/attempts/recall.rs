//! Takes attempts of tasks back from their nodes: to return them to the queue, or to end them for
//! good.
//!
//! A recall is only a request to the node. The task stays on its node until the node confirms the
//! end, so that two attempts never run at once.

use super::RunRecordKind;
use super::attempt_ends::Completion;
use super::exit_conditions::FinalEnd;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::records::{AwaitedEnd, TaskPlace};
use crate::state::reply::{CommandOutcome, Reply};
use lote_types::model::{AttemptRef, DeallocationOption, FailureInfo, NodeKey, TaskKey};
use lote_types::protocol::host::KillReason;

impl Cluster {
    /// Asks a node to give an attempt back if it has not started it.
    pub(in crate::state) fn recall_task(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        if matches!(task.place, TaskPlace::Preparing { launched: false, .. }) {
            self.requeue_attempt(context, key, None, false, |_| ());
            return;
        }

        let (TaskPlace::Assigned { node, .. } | TaskPlace::Preparing { node, .. }) = task.place
        else {
            return;
        };
        if task.ending.is_some() {
            return;
        }

        let attempt = task.attempt_ref();
        self.change_task(context, key, |task| task.ending = Some(AwaitedEnd::Recall));
        context.event(StateEvent::Recall { node, attempt });
    }

    /// Requeues attempts that a node returned unstarted, as if they had never been assigned.
    pub(in crate::state) fn requeue_recalled(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Reply {
        context.spend_all(attempts.len())?;
        for attempt in attempts {
            let run = self
                .run_on(node, *attempt)
                .filter(|run| run.is_held && run.kind == RunRecordKind::Task);
            let Some(task) = run.and_then(|_| self.tasks.get(attempt.task)) else { continue };
            if matches!(task.place, TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. }) {
                self.requeue_attempt(context, attempt.task, None, false, |_| ());
            } else if task.ending == Some(AwaitedEnd::Closed) {
                self.change_task(context, attempt.task, |task| task.ending = None);
            }
        }

        Ok(CommandOutcome::Done)
    }

    /// Asks a node to return an attempt, started or not. The task is requeued when the node reports
    /// the end.
    pub(in crate::state) fn request_requeue(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        ending: AwaitedEnd,
    ) {
        let Some(task) = self.tasks.get(key) else { return };
        if let TaskPlace::Preparing { launched: false, .. }
        | TaskPlace::Coordinating { launched: false, .. } = task.place
        {
            self.requeue_attempt(
                context,
                key,
                None,
                matches!(ending, AwaitedEnd::Requeue | AwaitedEnd::Again),
                |_| (),
            );
            return;
        }

        let (TaskPlace::Assigned { node, .. }
        | TaskPlace::Preparing { node, .. }
        | TaskPlace::Coordinating { node, .. }
        | TaskPlace::Running { node }) = task.place
        else {
            return;
        };
        if matches!(task.ending, Some(AwaitedEnd::Requeue | AwaitedEnd::Again))
            || task.ending == Some(ending)
        {
            return;
        }

        let attempt = task.attempt_ref();
        self.change_task(context, key, |task| task.ending = Some(ending));
        context.event(StateEvent::Kill { node, attempt, reason: KillReason::Requeued });
    }

    /// Terminates a task on request. The task is marked completed at once. If a node holds an
    /// attempt, the node is asked to kill it, and no new attempt is assigned until the node
    /// confirms the end.
    pub(in crate::state) fn end_task(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        end: FinalEnd,
    ) {
        let Some(task) = self.tasks.get(key) else { return };
        let node = task.held_by();
        let attempt = task.attempt_ref();
        let was_closed = task.ending == Some(AwaitedEnd::Closed);

        let completion = Completion {
            at: context.now,
            exit_code: None,
            failure: Some(FailureInfo::ended_by_user()),
            ending: node.map(|_| AwaitedEnd::Closed),
            end,
        };
        self.complete(context, key, None, completion);

        if let Some(node) = node.filter(|_| !was_closed) {
            context.event(StateEvent::Kill { node, attempt, reason: KillReason::Ended });
        }
    }

    /// Completes a waiting task whose start condition can no longer be met.
    pub(in crate::state) fn skip_task(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        failure: FailureInfo,
    ) {
        let Some(task) = self.tasks.get(key) else { return };
        let attempt = task.attempt_ref();
        let ending = task.ending.filter(|ending| *ending == AwaitedEnd::Closed);

        let completion = Completion {
            at: context.now,
            exit_code: None,
            failure: Some(failure),
            ending,
            end: FinalEnd::Ended,
        };
        self.complete(context, key, None, completion);
        self.record_failure(context, attempt, "");
    }

    /// Applies the deallocation option of a node action to a task (`task-execution.md` §14).
    pub(in crate::state) fn end_by_option(
        &mut self,
        context: &mut ApplyContext,
        task: TaskKey,
        option: DeallocationOption,
    ) {
        match option {
            DeallocationOption::Requeue => self.request_requeue(context, task, AwaitedEnd::Requeue),
            DeallocationOption::Terminate => self.end_if_running(context, task, FinalEnd::Stopped),
            DeallocationOption::TaskCompletion | DeallocationOption::RetainedData => {
                self.recall_task(context, task);
            }
        }
    }

    /// Whether the task's job was submitted by a Slurm command. Such jobs exist from cluster
    /// version 11 on.
    pub(super) fn is_slurm_task(&self, task: TaskKey) -> bool {
        self.tasks
            .get(task)
            .and_then(|task| self.job(task.job))
            .is_some_and(|job| job.spec.slurm.is_some())
    }

    /// Terminates a task that is shown as running or preparing. Requeues a task that its node has
    /// not reported as started.
    pub(in crate::state) fn end_if_running(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        end: FinalEnd,
    ) {
        match self.tasks.get(key).map(|task| task.place) {
            Some(
                TaskPlace::Preparing { .. }
                | TaskPlace::Coordinating { .. }
                | TaskPlace::Running { .. },
            ) => self.end_task(context, key, end),
            // Terminate an assigned Slurm task too: it may already be running, and its output must
            // then show the cancellation.
            Some(TaskPlace::Assigned { .. })
                if end == FinalEnd::Ended && self.is_slurm_task(key) =>
            {
                self.end_task(context, key, end)
            }
            Some(TaskPlace::Assigned { .. }) => {
                self.request_requeue(context, key, AwaitedEnd::Requeue)
            }
            _ => {}
        }
    }
}
