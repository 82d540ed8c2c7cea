//! Checks that a task that has succeeded has all its outputs, and that its last attempt wrote them.
//!
//! Not a violation: outputs that a later run of the job has replaced, or whose job is being
//! deleted.

use crate::workflow::storage::{RESULTS, output_content, output_name};
use lote_core::state::{Cluster, TaskPlace, TaskRecord};
use lote_types::model::{TaskKey, TaskResult};
use lote_types::protocol::host::TaskLaunch;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct OutputChecker {
    /// The names of the blobs that each started task is to write.
    expected: BTreeMap<TaskKey, Vec<String>>,
}

impl OutputChecker {
    pub fn record_launch(&mut self, launch: &TaskLaunch) {
        let files = &launch.spec.output_files;
        if !files.is_empty() {
            self.expected.insert(launch.attempt.task, files.iter().map(output_name).collect());
        }
    }

    pub fn check_all(&self, cluster: &Cluster) -> Result<(), String> {
        let mut tasks = self.expected.keys().filter_map(|key| cluster.task(*key));
        tasks.try_for_each(|task| self.check_task(cluster, task))
    }

    pub fn check_task(&self, cluster: &Cluster, task: &TaskRecord) -> Result<(), String> {
        let Some(names) = self.expected.get(&task.key) else { return Ok(()) };
        let has_succeeded = task.place == TaskPlace::Completed { result: TaskResult::Success };
        if !has_succeeded || cluster.is_superseded(task) {
            return Ok(());
        }

        let attempt = task.attempt_ref();
        for name in names {
            let Ok(blob) = cluster.blobs().blob(task.account, RESULTS, name) else {
                return Err(format!("{attempt} succeeded, but its output `{name}` is missing"));
            };
            if blob.content != output_content(attempt) {
                return Err(format!("{attempt} succeeded, but another attempt wrote `{name}`"));
            }
        }
        Ok(())
    }

    /// Stops checking a task that the user is about to delete.
    pub fn forget(&mut self, task: TaskKey) {
        self.expected.remove(&task);
    }
}
