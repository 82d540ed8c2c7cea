//! Takes attempts of tasks back from their nodes: to return them to the queue, or to end them for
//! good.
//!
//! A recall is only a request to the node. The task stays on its node until the node confirms the
//! end, so that two attempts never run at once.

use super::RunKind;
use super::ends::Completion;
use super::exits::FinalEnd;
use crate::state::cluster::{Cluster, Event};
use crate::state::records::{Ending, TaskPlace};
use crate::state::reply::{Outcome, Reply};
use crate::state::step::Step;
use lote_types::model::{AttemptRef, DeallocationOption, FailureInfo, NodeKey, TaskKey};
use lote_types::protocol::host::KillReason;

impl Cluster {
    /// Asks a node to give an attempt back if it has not started it.
    pub(in crate::state) fn recall_task(&mut self, step: &mut Step, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        if matches!(task.place, TaskPlace::Preparing { launched: false, .. }) {
            self.give_back(step, key, None, false, |_| ());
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
        self.change_task(step, key, |task| task.ending = Some(Ending::Recall));
        step.event(Event::Recall { node, attempt });
    }

    /// Requeues attempts that a node returned unstarted, as if they had never been assigned.
    pub(in crate::state) fn recalled(
        &mut self,
        step: &mut Step,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Reply {
        step.spend_all(attempts.len())?;
        for attempt in attempts {
            let run =
                self.run_on(node, *attempt).filter(|run| run.is_held && run.kind == RunKind::Task);
            let Some(task) = run.and_then(|_| self.tasks.get(attempt.task)) else { continue };
            if matches!(task.place, TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. }) {
                self.give_back(step, attempt.task, None, false, |_| ());
            } else if task.ending == Some(Ending::Closed) {
                self.change_task(step, attempt.task, |task| task.ending = None);
            }
        }

        Ok(Outcome::Done)
    }

    /// Asks a node to return an attempt, started or not. The task is requeued when the node reports
    /// the end.
    pub(in crate::state) fn want_back(&mut self, step: &mut Step, key: TaskKey, ending: Ending) {
        let Some(task) = self.tasks.get(key) else { return };
        if let TaskPlace::Preparing { launched: false, .. }
        | TaskPlace::Coordinating { launched: false, .. } = task.place
        {
            self.give_back(
                step,
                key,
                None,
                matches!(ending, Ending::Requeue | Ending::Again),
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
        if matches!(task.ending, Some(Ending::Requeue | Ending::Again))
            || task.ending == Some(ending)
        {
            return;
        }

        let attempt = task.attempt_ref();
        self.change_task(step, key, |task| task.ending = Some(ending));
        step.event(Event::Kill { node, attempt, reason: KillReason::Requeued });
    }

    /// Terminates a task on request. The task is marked completed at once. If a node holds an
    /// attempt, the node is asked to kill it, and no new attempt is assigned until the node
    /// confirms the end.
    pub(in crate::state) fn end_task(&mut self, step: &mut Step, key: TaskKey, end: FinalEnd) {
        let Some(task) = self.tasks.get(key) else { return };
        let node = task.held_by();
        let attempt = task.attempt_ref();
        let was_closed = task.ending == Some(Ending::Closed);

        let done = Completion {
            at: step.now,
            exit_code: None,
            failure: Some(FailureInfo::ended_by_user()),
            ending: node.map(|_| Ending::Closed),
            end,
        };
        self.complete(step, key, None, done);

        if let Some(node) = node.filter(|_| !was_closed) {
            step.event(Event::Kill { node, attempt, reason: KillReason::Ended });
        }
    }

    /// Completes a waiting task whose start condition can no longer be met.
    pub(in crate::state) fn skip_task(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        failure: FailureInfo,
    ) {
        let Some(task) = self.tasks.get(key) else { return };
        let attempt = task.attempt_ref();
        let ending = task.ending.filter(|ending| *ending == Ending::Closed);

        let done = Completion {
            at: step.now,
            exit_code: None,
            failure: Some(failure),
            ending,
            end: FinalEnd::Ended,
        };
        self.complete(step, key, None, done);
        self.note_failure(step, attempt, "");
    }

    /// Applies the deallocation option of a node action to a task (`task-execution.md` §14).
    pub(in crate::state) fn end_by_option(
        &mut self,
        step: &mut Step,
        task: TaskKey,
        option: DeallocationOption,
    ) {
        match option {
            DeallocationOption::Requeue => self.want_back(step, task, Ending::Requeue),
            DeallocationOption::Terminate => self.end_if_running(step, task, FinalEnd::Stopped),
            DeallocationOption::TaskCompletion | DeallocationOption::RetainedData => {
                self.recall_task(step, task);
            }
        }
    }

    /// Whether the task's job was submitted by a Slurm command. Such jobs exist from cluster
    /// version 11 on.
    pub(super) fn is_of_slurm(&self, task: TaskKey) -> bool {
        self.tasks
            .get(task)
            .and_then(|task| self.job(task.job))
            .is_some_and(|job| job.spec.slurm.is_some())
    }

    /// Terminates a task that is shown as running or preparing. Requeues a task that its node has
    /// not reported as started.
    pub(in crate::state) fn end_if_running(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        end: FinalEnd,
    ) {
        match self.tasks.get(key).map(|task| task.place) {
            Some(
                TaskPlace::Preparing { .. }
                | TaskPlace::Coordinating { .. }
                | TaskPlace::Running { .. },
            ) => self.end_task(step, key, end),
            // Terminate an assigned Slurm task too: it may already be running, and its output must
            // then show the cancellation.
            Some(TaskPlace::Assigned { .. }) if end == FinalEnd::Ended && self.is_of_slurm(key) => {
                self.end_task(step, key, end)
            }
            Some(TaskPlace::Assigned { .. }) => self.want_back(step, key, Ending::Requeue),
            _ => {}
        }
    }
}
