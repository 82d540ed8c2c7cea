//! Chooses the queued tasks whose directories and small inputs are made ready in advance, so that
//! only the start of a process is left when a slot becomes free.
//!
//! A prepared task stays in the queue. So it starts in its turn, its time limit does not run yet,
//! and whatever removes a task from the queue also reaches this one. Its directory is then removed.

use super::{JournalRecord, NodeEffect, NodeMachine};
use crate::attempt::assigned_attempt::{AssignedAttempt, Preparation};
use crate::machine::clock::HostTime;
use crate::node::retention::{DirectoryName, RetainedDirectory};
use lote_types::model::AttemptRef;
use lote_types::protocol::host::AttemptRole;
use std::sync::Arc;

/// The maximum number of tasks in a batch. The next batch begins once no more than this are left.
const BATCH_TASKS_MAX: usize = 32;
/// A task that has waited longer is prepared again when it starts, because its inputs and its right
/// to read them may have changed.
const PREPARATION_VALID_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct PreparedTasks {
    pub is_enabled: bool,
    /// The first tasks of the queue, in its order. Those of the running batch stay until it ends.
    tasks: Vec<ExaminedTask>,
    /// When the running batch began.
    batch_since_ms: Option<u64>,
}

#[derive(Debug)]
struct ExaminedTask {
    attempt: AttemptRef,
    directory: DirectoryName,
    state: PreparationState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreparationState {
    /// Nothing is done for the task, and its directory is not touched.
    Unsuitable,
    Running,
    /// The task has left the queue during its batch.
    Abandoned,
    /// The preparation is `None` if it has failed.
    Ended {
        preparation: Option<Preparation>,
        expires_ms: u64,
    },
}

impl ExaminedTask {
    fn is_in_batch(&self) -> bool {
        matches!(self.state, PreparationState::Running | PreparationState::Abandoned)
    }
}

impl PreparedTasks {
    pub fn has_running_batch(&self) -> bool {
        self.batch_since_ms.is_some()
    }

    /// Whether a task's preparation has made this directory, or may do so.
    pub fn has_directory(&self, directory: &DirectoryName) -> bool {
        let mut tasks = self.tasks.iter().filter(|task| task.directory == *directory);
        tasks.any(|task| task.state != PreparationState::Unsuitable)
    }

    pub fn is_writing_to(&self, directory: &DirectoryName) -> bool {
        self.tasks.iter().any(|task| task.is_in_batch() && task.directory == *directory)
    }

    /// Hands a directory to the attempt that starts in it, and returns what that attempt may use.
    pub fn take(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        directory: &DirectoryName,
    ) -> Option<Preparation> {
        let mut usable = None;
        for task in self.tasks.iter_mut().filter(|task| task.directory == *directory) {
            if let PreparationState::Ended { preparation, expires_ms } = task.state
                && task.attempt == attempt
                && now.ms < expires_ms
            {
                usable = preparation;
            }
            task.state = PreparationState::Unsuitable;
        }

        self.tasks.retain(|task| task.attempt != attempt);
        usable
    }
}

impl NodeMachine {
    /// Lets the node prepare queued tasks. That is wrong where a prolog has to come first.
    pub fn enable_early_preparation(&mut self) {
        self.prepared.is_enabled = true;
    }

    /// Begins a batch, if one is due.
    pub(super) fn prepare_queued(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let examined_count = self.prepared.tasks.len();
        let is_due = examined_count <= BATCH_TASKS_MAX && examined_count < self.queue.len();
        let may_begin = self.prepared.is_enabled && !self.prepared.has_running_batch();
        if !is_due || !may_begin || !self.accepts_tasks() {
            return;
        }

        let last = self.prepared.tasks.last().map(|task| task.attempt);
        let position =
            last.and_then(|last| self.queue.iter().position(|work| work.launch.attempt == last));
        let first = position.map_or(0, |position| position + 1);

        let mut batch = Vec::new();
        for work in self.queue.iter().skip(first).take(BATCH_TASKS_MAX) {
            let directory = work.directory_name();
            let mut state = PreparationState::Unsuitable;
            if self.may_prepare(work, &directory) {
                // A restarted worker has no queue, and would otherwise never remove the directory.
                let expires = work.launch.retention_ms.map(|kept_ms| now.time.plus_ms(kept_ms));
                let retained = RetainedDirectory { task: work.owner(), expires };
                self.notes.push(JournalRecord::Kept(directory.clone(), retained));

                state = PreparationState::Running;
                batch.push(Arc::clone(work));
            }
            self.prepared.tasks.push(ExaminedTask {
                attempt: work.launch.attempt,
                directory,
                state,
            });
        }

        if !batch.is_empty() {
            self.prepared.batch_since_ms = Some(now.ms);
            effects.push(NodeEffect::Prepare(batch));
        }
    }

    /// Ends the batch. Its other tasks prepare themselves when they start.
    pub fn on_tasks_prepared(
        &mut self,
        now: HostTime,
        prepared: &[(AttemptRef, Preparation)],
    ) -> Vec<NodeEffect> {
        let Some(since_ms) = self.prepared.batch_since_ms.take() else { return Vec::new() };
        let expires_ms = since_ms + PREPARATION_VALID_MS;

        for task in self.prepared.tasks.iter_mut().filter(|task| task.is_in_batch()) {
            let is_wanted = task.state == PreparationState::Running;
            let found = prepared.iter().find(|(attempt, _)| is_wanted && *attempt == task.attempt);
            let preparation = found.map(|(_, preparation)| *preparation);
            task.state = PreparationState::Ended { preparation, expires_ms };
        }
        self.finish_step(now, Vec::new())
    }

    /// What was done in advance for an attempt that has just been started.
    pub fn preparation_of(&self, attempt: AttemptRef) -> Option<Preparation> {
        self.running.get(&attempt)?.preparation
    }

    fn may_prepare(&self, work: &AssignedAttempt, directory: &DirectoryName) -> bool {
        let is_ordinary = work.launch.part == AttemptRole::Whole && work.launch.slots > 0;
        let runs_once = work.launch.spec.assignment.as_ref().is_some_and(|task| task.runs_once);

        // A job may read the results of the job before it.
        let follows_own_job =
            self.running.values().any(|running| running.directory.job_id == directory.job_id);
        // The files of an earlier attempt stay until the next one is sure to run here.
        let is_directory_used = self.retention.contains(directory)
            || self.prepared.has_directory(directory)
            || self.running.values().any(|running| running.directory == *directory);

        is_ordinary && !runs_once && follows_own_job && !is_directory_used
    }

    /// Forgets the tasks that have left the queue without starting, and removes their directories.
    pub(super) fn discard_preparations(&mut self, effects: &mut Vec<NodeEffect>) {
        let mut removed = Vec::new();
        let mut unseen = self.queue.iter();

        self.prepared.tasks.retain_mut(|task| {
            let mut rest = unseen.clone();
            if rest.any(|work| work.launch.attempt == task.attempt) {
                unseen = rest;
                return true;
            }

            match task.state {
                PreparationState::Unsuitable => {}
                PreparationState::Running | PreparationState::Abandoned => {
                    task.state = PreparationState::Abandoned;
                }
                PreparationState::Ended { .. } => removed.push(task.directory.clone()),
            }
            task.is_in_batch()
        });

        if !removed.is_empty() {
            self.notes.extend(removed.iter().cloned().map(JournalRecord::Removed));
            effects.push(NodeEffect::RemoveDirectories(removed));
        }
    }
}
