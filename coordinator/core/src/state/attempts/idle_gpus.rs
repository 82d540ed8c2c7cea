//! Takes GPUs back from tasks that leave them idle, in pools with `--reclaim-idle`.
//!
//! Workers report since when each part of a task is idle: its own command, and its subtask on each
//! machine. The planner then treats the task as a victim. A report may be outdated, so `MakeRoom`
//! only asks the workers to look again, and the task ends once all have confirmed. A lost question
//! or answer does no harm, because the next plan asks again.

use super::attempt_ends::Completion;
use super::exit_conditions::FinalEnd;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::records::{AwaitedEnd, TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, Reply};
use lote_types::model::{
    AttemptRef, FailureInfo, IdleQuestion, IdleReport, IdleSpan, JobKey, NodeKey, TaskKey,
    Timestamp,
};
use lote_types::protocol::host::KillReason;

/// A confirmation counts for this long after its question was asked.
const CONFIRMATION_VALID_MS: u64 = 5_000;

impl Cluster {
    /// The attempts that make up a running task, each with its node.
    fn running_parts(&self, task: &TaskRecord) -> impl Iterator<Item = (NodeKey, AttemptRef)> {
        let own = task.held_by().map(|node| (node, task.attempt_ref()));
        let subtasks = self.subtasks_of(task.key).filter(|subtask| subtask.is_open());
        own.into_iter().chain(subtasks.map(|subtask| (subtask.node, subtask.attempt_ref())))
    }

    /// The running task that an attempt on this node is a part of.
    fn running_task_for(&self, node: NodeKey, attempt: AttemptRef) -> Option<&TaskRecord> {
        self.run_on(node, attempt)?;
        let key = self.subtask(attempt.task).map_or(attempt.task, |subtask| subtask.task);
        let task = self.task(key).filter(|_| !self.is_storing(key))?;
        matches!(task.place, TaskPlace::Running { .. }).then_some(task)
    }

    /// Since when all parts of a task are idle, and when it may be ended; `None` if a part is busy
    /// or the rule does not apply.
    pub fn idle_span(&self, task: &TaskRecord) -> Option<IdleSpan> {
        let parts = self.tasks.idle_parts(task.key)?;
        let job = self.jobs.get(&task.job).filter(|job| !job.record.spec.may_idle)?;
        let allowed_ms = u64::from(self.rules_of(job).reclaim_idle_s?) * 1_000;

        let mut since = Timestamp::default();
        let mut until = Timestamp::default();
        for (_, attempt) in self.running_parts(task) {
            let span = parts.get(&attempt)?.span;
            since = since.max(span.since);
            until = until.max(span.until);
        }

        Some(IdleSpan { since, until: until.max(since.plus_ms(allowed_ms)) })
    }

    /// The tasks that will be ended if they stay idle while another job waits.
    pub fn idle_tasks(&self) -> impl Iterator<Item = (&TaskRecord, IdleSpan)> {
        let tasks = self.tasks.with_idle_parts();
        tasks.filter_map(|task| Some((task, self.idle_span(task)?)))
    }

    /// The time from which an idle task may be ended for the job `waiter`.
    pub fn reclaimable_from(&self, task: &TaskRecord, waiter: JobKey) -> Option<Timestamp> {
        let span = self.idle_span(task)?;
        let job = self.jobs.get(&waiter)?;
        (job.may_start() && !job.is_preemptible() && waiter != task.job).then_some(span.until)
    }

    /// Whether the report would change the state. Workers repeat their reports.
    pub fn is_idle_news(&self, node: NodeKey, report: &IdleReport) -> bool {
        let Some(task) = self.running_task_for(node, report.attempt) else { return false };
        let recorded = self.tasks.idle_parts(task.key).and_then(|parts| parts.get(&report.attempt));
        report.answers.is_some() || recorded.map(|part| part.span) != report.idle
    }

    pub(super) fn request_idle_confirmation(
        &self,
        context: &mut ApplyContext,
        task: TaskKey,
        waiter: JobKey,
    ) {
        let Some(task) = self.task(task) else { return };
        let question = IdleQuestion { waiter, asked: context.now };
        for (node, attempt) in self.running_parts(task) {
            context.event(StateEvent::ConfirmIdle { node, attempt, question });
        }
    }

    pub(in crate::state) fn apply_idle_report(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        report: &IdleReport,
    ) -> Reply {
        let Some(&TaskRecord { key, account, .. }) = self.running_task_for(node, report.attempt)
        else {
            return Ok(CommandOutcome::Done);
        };

        self.tasks.record_idleness(context, account, key, report);

        if let Some(question) = report.answers {
            self.reclaim_if_confirmed(context, key, question.waiter);
        }

        Ok(CommandOutcome::Done)
    }

    fn reclaim_if_confirmed(&mut self, context: &mut ApplyContext, key: TaskKey, waiter: JobKey) {
        let Some((task, parts)) = self.task(key).zip(self.tasks.idle_parts(key)) else { return };
        let Some((node, due)) = task.held_by().zip(self.reclaimable_from(task, waiter)) else {
            return;
        };

        let is_confirmed = self.running_parts(task).all(|(_, attempt)| {
            let confirmed = parts.get(&attempt).and_then(|part| part.confirmed);
            confirmed
                .is_some_and(|at| due <= at && context.now.since_ms(at) <= CONFIRMATION_VALID_MS)
        });
        if !is_confirmed || task.ending.is_some() || self.is_exit_unconfirmed(key) {
            return;
        }

        let attempt = task.attempt_ref();
        let completion = Completion {
            at: context.now,
            exit_code: None,
            failure: Some(FailureInfo::idle()),
            ending: Some(AwaitedEnd::Closed),
            end: FinalEnd::Stopped,
        };
        self.complete(context, key, None, completion);
        self.record_failure(context, attempt, "");
        context.event(StateEvent::Kill { node, attempt, reason: KillReason::Idle });
    }
}
