//! Checks that acknowledged writes persist: a task acknowledged to a client exists, and an attempt
//! whose end was acknowledged to a host is not live in the state.

use lote_core::state::{Cluster, TaskPlace};
use lote_types::model::{AttemptRef, TaskId};

#[derive(Debug, Default)]
pub struct AcknowledgedWrites {
    /// Attempts whose acknowledged end has not been checked against the state yet.
    ends: Vec<AttemptRef>,
    tasks: Vec<TaskId>,
}

impl AcknowledgedWrites {
    pub fn record_end(&mut self, attempt: AttemptRef) {
        self.ends.push(attempt);
    }

    pub fn record_task(&mut self, task: TaskId) {
        self.tasks.push(task);
    }

    /// Checks that attempts with an acknowledged end are not live. Pass the newest state, which
    /// includes all acknowledged writes.
    pub fn check_ends(&mut self, cluster: &Cluster) -> Result<(), String> {
        for attempt in std::mem::take(&mut self.ends) {
            let task = cluster.task(attempt.task).filter(|task| task.attempt == attempt.attempt);
            let is_live = |place| {
                matches!(
                    place,
                    TaskPlace::Assigned { .. }
                        | TaskPlace::Preparing { .. }
                        | TaskPlace::Coordinating { .. }
                        | TaskPlace::Running { .. }
                )
            };
            if task
                .is_some_and(|task| is_live(task.place) && !cluster.is_exit_unconfirmed(task.key))
            {
                return Err(format!(
                    "the result of {attempt} was acknowledged, but is missing from the cluster's \
                     state"
                ));
            }
        }
        Ok(())
    }

    pub fn check_tasks(&mut self, cluster: &Cluster) -> Result<(), String> {
        let mut existing: Vec<&str> = cluster.all_tasks().map(|task| task.id.as_str()).collect();
        existing.sort_unstable();
        self.tasks.sort_unstable_by(|left, other| left.as_str().cmp(other.as_str()));

        let mut existing = existing.into_iter().peekable();
        let is_gone = |id: &&TaskId| {
            while existing.next_if(|other| *other < id.as_str()).is_some() {}
            existing.peek() != Some(&id.as_str())
        };
        match self.tasks.iter().find(is_gone) {
            Some(id) => Err(format!("task `{id}` was acknowledged, but no longer exists")),
            None => Ok(()),
        }
    }
}
