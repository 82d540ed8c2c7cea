//! Checks that a multi-node task succeeds only if its subtasks on the other nodes outlived its
//! command.
//!
//! Not a violation: a multi-instance task of Azure's interface, whose primary node alone decides
//! the result.

use lote_core::state::{TaskPlace, TaskRecord};
use lote_types::model::{AttemptRef, TaskResult};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct GangChecker {
    /// The subtasks of each attempt whose command has not ended.
    required_subtasks: BTreeMap<AttemptRef, Vec<AttemptRef>>,
    /// The subtasks whose processes have not ended, also those on frozen machines.
    alive: BTreeSet<AttemptRef>,
    /// For an attempt, a subtask that was dead when the command ended.
    dead_subtask: BTreeMap<AttemptRef, AttemptRef>,
}

impl GangChecker {
    pub fn add_subtask(&mut self, primary: AttemptRef, subtask: AttemptRef) {
        self.required_subtasks.entry(primary).or_default().push(subtask);
        self.alive.insert(subtask);
    }

    /// Records the end of any process.
    pub fn record_exit(&mut self, attempt: AttemptRef) {
        self.alive.remove(&attempt);
        let subtasks = self.required_subtasks.remove(&attempt).unwrap_or_default();
        if let Some(dead) = subtasks.into_iter().find(|subtask| !self.alive.contains(subtask)) {
            self.dead_subtask.insert(attempt, dead);
        }
    }

    pub fn check_task(&self, task: &TaskRecord) -> Result<(), String> {
        match (task.place, self.dead_subtask.get(&task.attempt_ref())) {
            (TaskPlace::Completed { result: TaskResult::Success }, Some(dead)) => Err(format!(
                "task {} was reported as successful, but subtask {dead} died before the task's \
                 command ended",
                task.key
            )),
            _ => Ok(()),
        }
    }
}
