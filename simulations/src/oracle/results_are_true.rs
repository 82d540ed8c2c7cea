//! Checks that a completed task stays completed, and that its result is the real outcome of its
//! latest attempt.

use crate::numbered::of_number;
use lote_core::state::{TaskPlace, TaskRecord};
use lote_types::model::{Attempt, AttemptRef, TaskKey, TaskResult};
use smallvec::SmallVec;

#[derive(Debug, Default)]
pub struct Results {
    /// The exit codes of each task's attempts, indexed by task key. They are kept until the task's
    /// result has been checked.
    exits: Vec<SmallVec<[(Attempt, i32); 1]>>,
    /// The attempt that completed each task, indexed by task key.
    completed: Vec<Option<Attempt>>,
}

impl Results {
    pub fn ended(&mut self, attempt: AttemptRef, exit_code: i32) {
        of_number(&mut self.exits, attempt.task.0 as usize).push((attempt.attempt, exit_code));
    }

    /// Checks a task's changed record. `task` is `None` if the record was removed.
    pub fn changed(&mut self, key: TaskKey, task: Option<&TaskRecord>) -> Result<(), String> {
        let Some(task) = task else {
            return Err(format!("task {key} was removed and nobody asked for it"));
        };

        let completed = of_number(&mut self.completed, key.0 as usize);
        let attempt = task.attempt_ref();
        let result = match (task.place, *completed) {
            (TaskPlace::Completed { result }, None) => result,
            (TaskPlace::Completed { .. }, Some(before)) if before == attempt.attempt => {
                return Ok(());
            }
            (TaskPlace::Completed { .. }, Some(before)) => {
                return Err(format!(
                    "task {key} was completed by attempt {before} and then by {attempt}"
                ));
            }
            (_, None) => return Ok(()),
            (place, Some(before)) => {
                return Err(format!(
                    "task {key} was completed by attempt {before} and is {place:?}"
                ));
            }
        };
        *completed = Some(attempt.attempt);

        let exits = std::mem::take(of_number(&mut self.exits, key.0 as usize));
        let exit =
            exits.iter().rfind(|(of, _)| *of == attempt.attempt).map(|(_, exit_code)| *exit_code);
        let success = result == TaskResult::Success;
        let code = task.exit_code;

        if success && exit != Some(0) {
            return Err(format!(
                "task {key} succeeded, but the process of {attempt} ended with {exit:?}"
            ));
        }
        if code.is_some() && code != exit {
            return Err(format!(
                "task {key} has exit code {code:?}, but the process of {attempt} ended with \
                 {exit:?}"
            ));
        }
        Ok(())
    }
}
