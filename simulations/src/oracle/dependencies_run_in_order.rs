//! Checks that no task's process starts before all of the task's dependencies have ended.
//!
//! The state's invariant of the same name trusts the recorded dependencies. This check uses the
//! client's requests and the processes that really ran.

use lote_core::state::TaskRecord;
use lote_types::model::{DependsOn, TaskKey};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Dependencies {
    /// The dependencies that the client requested, by numeric task id.
    asked: BTreeMap<i32, DependsOn>,
    numbers: BTreeMap<TaskKey, i32>,
    /// Whether the task of this number is completed.
    completed: BTreeMap<i32, bool>,
}

impl Dependencies {
    pub fn asked(&mut self, task: i32, depends_on: DependsOn) {
        self.asked.insert(task, depends_on);
    }

    /// Records a change of a task's record.
    pub fn changed(&mut self, task: &TaskRecord, is_completed: bool) {
        if self.asked.is_empty() {
            return;
        }
        if let Some(number) = task.id.number() {
            self.numbers.insert(task.key, number);
            self.completed.insert(number, is_completed);
        }
    }

    pub fn born(&self, task: TaskKey) -> Result<(), String> {
        let Some(number) = self.numbers.get(&task) else { return Ok(()) };
        let Some(asked) = self.asked.get(number) else { return Ok(()) };

        let ranges = asked.ranges.iter().flat_map(|range| range.start..=range.end);
        let mut all = ranges.chain(asked.ids.iter().filter_map(|id| id.number()));
        match all.find(|other| self.completed.get(other) != Some(&true)) {
            Some(other) => Err(format!("task {number} started before task {other} had ended")),
            None => Ok(()),
        }
    }
}
