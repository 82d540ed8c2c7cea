//! Warm tasks, which do the work of their job's waiting tasks (`task-execution.md` §18). Since
//! cluster version 19.
//!
//! A task of `lote.Executor` whose own call has succeeded *borrows* tasks that have never started,
//! and runs their calls in its process. A borrowed task is out of the queue, so it starts nowhere
//! else. The loan belongs to one attempt, and ends in one of these ways:
//!
//! | event | the borrowed task |
//! | --- | --- |
//! | the executor reports its call's exit code | ends, in a snapshot only with the warm task |
//! | the executor gives it back | is ready again |
//! | the attempt leaves its node | is ready again after [`RETURN_DELAY_MS`] |
//!
//! An attempt leaves its node only when it counts as dead, so a borrowed call in a real folder gets
//! the same protection from a second copy as the task itself (`awaited_copies`).

use crate::state::applying::apply_context::{ApplyContext, RECORDS_MAX};
use crate::state::attempts::attempt_ends::Completion;
use crate::state::attempts::exit_conditions::FinalEnd;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::events::StateEvent;
use crate::state::records::{AwaitedEnd, TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use crate::state::subjects::jobs::indexed_job::{IndexedJob, OfferedTasks};
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use lote_types::model::{
    AttemptOutcome, AttemptRef, FailureInfo, JobKey, JobState, TaskKey, TaskResult,
};
use lote_types::protocol::host::AttemptEnd;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// How long the loans of an ended attempt stay out of the queue. After a crash, the executor needs
/// a moment to report the calls that had finished.
pub const RETURN_DELAY_MS: u64 = 1_000;

/// A change of the loans of one attempt. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoanChange {
    /// Declares that the attempt's own work has succeeded, and borrows the job's first `count`
    /// ready tasks that are not in `except`.
    Take { count: u32, except: Vec<TaskKey> },
    /// The attempt will not run these tasks.
    GiveBack { tasks: Vec<TaskKey> },
    /// The attempt has run these tasks. With `awaits_files`, they end only if its own task
    /// succeeds, which includes that its files are stored.
    End { tasks: Vec<TaskKey>, exit_code: u8, awaits_files: bool },
}

impl TaskRecord {
    /// Whether the task has never started, and no node may still start it.
    fn is_untouched(&self) -> bool {
        let is_off_nodes = matches!(
            self.place,
            TaskPlace::Ready | TaskPlace::Waiting { .. } | TaskPlace::Borrowed { .. }
        );
        is_off_nodes && self.started.is_none() && self.ending.is_none()
    }
}

/// Queries.
impl Cluster {
    /// Whether this attempt has declared that its own work has succeeded.
    pub fn is_warm(&self, attempt: AttemptRef) -> bool {
        self.tasks.is_warm(attempt)
    }

    /// The warm task in which this task has ended.
    pub fn ran_in(&self, task: TaskKey) -> Option<&TaskRecord> {
        self.task(self.tasks.ran_in(task)?)
    }

    /// The tasks that this attempt has borrowed, and whose calls have not ended.
    pub fn open_loans(&self, borrower: AttemptRef) -> impl Iterator<Item = &TaskRecord> {
        let loans =
            self.task(borrower.task).and_then(|task| self.tasks.loans_of(task.job, borrower));
        let tasks = loans.into_iter().flat_map(|loans| loans.iter());
        let tasks = tasks.filter_map(|key| self.task(key));
        tasks.filter(|task| matches!(task.place, TaskPlace::Borrowed { exit_code: None, .. }))
    }

    /// Whether this attempt may take further work: neither it nor its job or node is being stopped.
    pub fn may_borrow(&self, borrower: AttemptRef) -> bool {
        let Some(task) = self.task(borrower.task) else { return false };
        let Some(job) = self.jobs.get(&task.job) else { return false };
        let node = task.held_by().and_then(|node| self.pools.node(node));

        task.attempt == borrower.attempt
            && matches!(task.ending, None | Some(AwaitedEnd::Recall))
            && node.is_some_and(|node| self.accepts_tasks(node))
            && job.record.state == JobState::Active
            && matches!(job.offered(), OfferedTasks::Tasks(_))
            // A loan that returns may have been begun.
            && !job.record.spec.faults.runs_once
    }

    /// Whether the task is assigned to a node that holds more tasks than it can start.
    pub fn may_be_prefetched(&self, task: &TaskRecord) -> bool {
        let TaskPlace::Assigned { node, .. } = task.place else { return false };
        let node = self.pools.node(node);
        !self.is_warm(task.attempt_ref())
            && node.is_some_and(|node| node.load.slots() > node.record.slots.into())
    }

    /// The number of the job's tasks that wait only for room, in the queue or on a node.
    pub fn count_waiting_for_room(&self, key: JobKey) -> u64 {
        let Some(job) = self.jobs.get(&key) else { return 0 };
        let ready: usize = job.ready.values().map(|tasks| tasks.len()).sum();
        (ready + self.prefetched_tasks(job).count()) as u64
    }

    fn prefetched_tasks(&self, job: &IndexedJob) -> impl Iterator<Item = &TaskRecord> {
        let held = job.held.iter().filter_map(|key| self.task(key));
        held.filter(|task| self.may_be_prefetched(task))
    }

    fn has_succeeded(&self, attempt: AttemptRef) -> bool {
        self.task(attempt.task).is_some_and(|task| {
            task.attempt == attempt.attempt
                && task.place == TaskPlace::Completed { result: TaskResult::Success }
        })
    }

    /// The job's loans whose attempts have left their nodes.
    fn orphaned_loans(&self, job: JobKey) -> impl Iterator<Item = TaskKey> {
        let is_held = |borrower| self.run(borrower).is_some_and(|run| run.is_held);
        let orphaned = self.tasks.loans_in(job).filter(move |(borrower, _)| !is_held(*borrower));
        orphaned.flat_map(|(_, tasks)| tasks.iter())
    }

    /// The end of an attempt as its own task sees it. A warm attempt that crashes or exceeds a
    /// limit does so in the work of others.
    pub(in crate::state) fn end_of_own_work<'a>(
        &self,
        key: TaskKey,
        end: &'a AttemptEnd,
    ) -> Cow<'a, AttemptEnd> {
        if !self.task(key).is_some_and(|task| self.is_warm(task.attempt_ref())) {
            return Cow::Borrowed(end);
        }

        let upload = match &end.outcome {
            AttemptOutcome::Exited { upload, .. } => upload.clone(),
            AttemptOutcome::OverMemory { .. } | AttemptOutcome::WallClock { .. } => None,
            _ => return Cow::Borrowed(end),
        };
        let outcome = AttemptOutcome::Exited { exit_code: 0, upload };
        Cow::Owned(AttemptEnd { at: end.at, outcome })
    }
}

/// Changes.
impl Cluster {
    /// Skips the tasks to which the change does not apply, or no longer does.
    pub(in crate::state) fn change_loans(
        &mut self,
        context: &mut ApplyContext,
        borrower: AttemptRef,
        change: &LoanChange,
    ) -> Reply {
        let task = self.task(borrower.task).filter(|task| task.account == context.account);
        let job = task.ok_or(RefusalCode::TaskNotFound)?.job;

        match change {
            LoanChange::Take { count, except } => {
                context.spend_all(*count as usize)?;
                self.lend(context, job, borrower, *count as usize, except);
            }
            LoanChange::GiveBack { tasks } => {
                context.spend_all(tasks.len())?;
                for &key in tasks {
                    if self.task(key).and_then(TaskRecord::borrower) == Some(borrower) {
                        self.change_task(context, key, |task| task.place = TaskPlace::Ready);
                    }
                }
            }
            LoanChange::End { tasks, exit_code, awaits_files } => {
                context.spend_all(tasks.len())?;
                let is_final = !awaits_files || self.has_succeeded(borrower);
                for &key in tasks {
                    if is_final {
                        self.complete_in(context, job, borrower.task, key, *exit_code);
                    } else {
                        self.note_exit_code(context, borrower, key, *exit_code);
                    }
                }
            }
        }

        Ok(CommandOutcome::Done)
    }

    fn lend(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        borrower: AttemptRef,
        count: usize,
        except: &[TaskKey],
    ) {
        if !self.may_borrow(borrower) {
            return;
        }
        let AttemptRef { task, attempt } = borrower;
        self.tasks.mark_warm(context, borrower);

        let Some(job) = self.jobs.get(&job) else { return };
        let except: BTreeSet<TaskKey> = except.iter().copied().collect();
        let ready = job.ready.values().flat_map(|tasks| tasks.iter());
        let examined = ready.filter(|key| !except.contains(key)).take(count + RECORDS_MAX);
        let lent: Vec<TaskKey> = examined
            .filter(|key| self.task(*key).is_some_and(TaskRecord::is_untouched))
            .take(count)
            .collect();

        // These can be lent once their nodes have confirmed that they have not started.
        let prefetched = self.prefetched_tasks(job).filter(|task| task.ending.is_none());
        let recalled: Vec<TaskKey> =
            prefetched.map(|task| task.key).take(count - lent.len()).collect();

        let place = TaskPlace::Borrowed { task, attempt, exit_code: None };
        for key in lent {
            self.change_task(context, key, |task| task.place = place);
        }
        for key in recalled {
            self.recall_task(context, key);
        }
    }

    fn note_exit_code(
        &mut self,
        context: &mut ApplyContext,
        borrower: AttemptRef,
        key: TaskKey,
        exit_code: u8,
    ) {
        if self.task(key).and_then(TaskRecord::borrower) != Some(borrower) {
            return;
        }

        let AttemptRef { task, attempt } = borrower;
        let place = TaskPlace::Borrowed { task, attempt, exit_code: Some(exit_code) };
        self.change_task(context, key, |task| task.place = place);
    }

    /// Ends a task whose call has run in `warm_task`, even if its loan has returned since. Returns
    /// false if the task has started by itself, or it or its job has ended.
    fn complete_in(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        warm_task: TaskKey,
        key: TaskKey,
        exit_code: u8,
    ) -> bool {
        let Some(task) = self.task(key).filter(|task| task.job == job && task.is_untouched())
        else {
            return false;
        };
        if self.job(job).is_none_or(|job| job.takes_tasks().is_err()) {
            return false;
        }

        let attempt = task.attempt_ref();
        self.tasks.record_ran_in(context, task.account, key, warm_task);

        let code = i32::from(exit_code);
        let completion = Completion {
            at: context.now,
            exit_code: Some(code),
            failure: (code != 0).then(|| FailureInfo::exit_code(code)),
            ending: None,
            end: FinalEnd::Exited { code, upload_failed: false },
        };
        self.complete(context, key, None, completion);
        if code != 0 {
            self.record_failure(context, attempt, "");
        }
        true
    }

    /// Begins to end the loans of the job's attempts that have left their nodes.
    pub(in crate::state) fn settle_loans(&mut self, context: &mut ApplyContext, job: JobKey) {
        let key = CursorKey::Loans(job);
        if self.orphaned_loans(job).next().is_some() && !self.operations.is_unfinished(key) {
            let cursor = CursorRecord { key, position: 0, work: CursorOperation::Loans };
            self.advance_cursor(context, cursor);
        }
    }

    /// Ends the next batch of orphaned loans. Returns true when none is left.
    pub(in crate::state) fn end_orphaned_loans_slice(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
    ) -> bool {
        let orphaned: Vec<TaskKey> = self.orphaned_loans(job).take(context.budget + 1).collect();
        for key in orphaned {
            if !context.spend() {
                return false;
            }

            let place = self.task(key).map(|task| task.place);
            if let Some(TaskPlace::Borrowed { task, attempt, exit_code: Some(code) }) = place
                && self.has_succeeded(AttemptRef { task, attempt })
                && self.complete_in(context, job, task, key, code)
            {
                continue;
            }

            let until = context.now.plus_ms(RETURN_DELAY_MS);
            self.change_task(context, key, |task| task.place = TaskPlace::Waiting { until });
            context.event(StateEvent::RetryAt { task: key, at: until });
        }
        true
    }
}

#[cfg(test)]
mod tests;
