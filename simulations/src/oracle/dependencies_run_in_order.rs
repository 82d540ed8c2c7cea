//! Checks that no task's process starts before all of the task's dependencies have ended.
//!
//! The state's invariant of the same name trusts the recorded dependencies. This check uses the
//! client's requests and the processes that really ran.

use lote_core::state::TaskRecord;
use lote_types::model::{DependsOn, TaskKey};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct DependencyChecker {
    /// The dependencies that the client requested, by numeric task id.
    requested: BTreeMap<i32, DependsOn>,
    numbers: BTreeMap<TaskKey, i32>,
    /// Whether the task of this number is completed.
    completed: BTreeMap<i32, bool>,
}

impl DependencyChecker {
    pub fn record_request(&mut self, task: i32, depends_on: DependsOn) {
        self.requested.insert(task, depends_on);
    }

    /// Records a change of a task's record.
    pub fn record_change(&mut self, task: &TaskRecord, is_completed: bool) {
        if self.requested.is_empty() {
            return;
        }
        if let Some(number) = task.id.number() {
            self.numbers.insert(task.key, number);
            self.completed.insert(number, is_completed);
        }
    }

    pub fn check_start(&self, task: TaskKey) -> Result<(), String> {
        let Some(number) = self.numbers.get(&task) else { return Ok(()) };
        let Some(requested) = self.requested.get(number) else { return Ok(()) };

        let ranges = requested.ranges.iter().flat_map(|range| range.start..=range.end);
        let mut dependencies = ranges.chain(requested.ids.iter().filter_map(|id| id.number()));
        match dependencies.find(|other| self.completed.get(other) != Some(&true)) {
            Some(other) => Err(format!("task {number} started before task {other} had ended")),
            None => Ok(()),
        }
    }
}
