//! Checks that a completed task stays completed, and that its result is the real outcome of its
//! latest attempt. Only a client may reactivate or delete a task.

use crate::dense_map::get_or_grow;
use lote_core::state::{Cluster, TaskPlace};
use lote_types::model::{Attempt, AttemptRef, TaskKey, TaskResult};
use smallvec::SmallVec;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct ResultChecker {
    /// The exit codes of each task's attempts, indexed by task key. They are kept until the task's
    /// result has been checked.
    exits: Vec<SmallVec<[(Attempt, i32); 1]>>,
    /// The attempt that completed each task, indexed by task key.
    completed: Vec<Option<Attempt>>,
    /// The failed tasks that a client has asked to run again.
    pub reactivated: BTreeSet<TaskKey>,
    /// The tasks that a client has asked to delete.
    pub deleted: BTreeSet<TaskKey>,
}

impl ResultChecker {
    pub fn record_exit(&mut self, attempt: AttemptRef, exit_code: i32) {
        get_or_grow(&mut self.exits, attempt.task.0 as usize).push((attempt.attempt, exit_code));
    }

    /// Checks a task's changed or removed record.
    pub fn check_task(&mut self, cluster: &Cluster, key: TaskKey) -> Result<(), String> {
        let Some(task) = cluster.task(key) else {
            if self.deleted.contains(&key) {
                return Ok(());
            }
            return Err(format!("task {key} was removed although no client requested that"));
        };

        let completed = get_or_grow(&mut self.completed, key.0 as usize);
        let attempt = task.attempt_ref();
        let result = match (task.place, *completed) {
            (TaskPlace::Completed { result }, None) => result,
            (TaskPlace::Completed { .. }, Some(earlier_attempt))
                if earlier_attempt == attempt.attempt =>
            {
                return Ok(());
            }
            (TaskPlace::Completed { .. }, Some(earlier_attempt)) => {
                return Err(format!(
                    "task {key} was completed by attempt {earlier_attempt} and then by {attempt}"
                ));
            }
            (_, None) => return Ok(()),
            (_, Some(_)) if self.reactivated.remove(&key) => {
                *completed = None;
                return Ok(());
            }
            (state, Some(earlier_attempt)) => {
                return Err(format!(
                    "task {key} was completed by attempt {earlier_attempt}, but its state is \
                     {state:?}"
                ));
            }
        };
        *completed = Some(attempt.attempt);

        let exits = std::mem::take(get_or_grow(&mut self.exits, key.0 as usize));
        // A warm process exits with the code of a borrowed call, and a borrowed task has none.
        if cluster.is_warm(attempt) || cluster.ran_in(key).is_some() {
            return Ok(());
        }

        let actual_code = exits
            .iter()
            .rfind(|(exited_attempt, _)| *exited_attempt == attempt.attempt)
            .map(|(_, exit_code)| *exit_code);
        let success = result == TaskResult::Success;
        let recorded_code = task.exit_code;

        if success && actual_code != Some(0) {
            return Err(format!(
                "task {key} succeeded, but the process of {attempt} ended with {actual_code:?}"
            ));
        }
        if recorded_code.is_some() && recorded_code != actual_code {
            return Err(format!(
                "task {key} has exit code {recorded_code:?}, \
                 but the process of {attempt} ended with {actual_code:?}"
            ));
        }
        Ok(())
    }
}
