//! An attempt as the leader has assigned it to a node.

use lote_types::model::TaskKey;
use lote_types::protocol::host::{AttemptRole, SharedJobData, TaskLaunch};
use std::sync::Arc;

/// How many short tasks may store their results for each task that holds slots.
pub(crate) const SHORT_STORING_MAX: u32 = 32;

/// An attempt to run: its launch data and the data shared by its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedAttempt {
    pub job: Arc<SharedJobData>,
    pub launch: TaskLaunch,
}

impl AssignedAttempt {
    /// Whether the attempt may run while another one stores its results. It has to be able to run
    /// again, in case the two fill the disk.
    pub(crate) fn tolerates_overlap(&self) -> bool {
        let assignment = self.launch.spec.assignment.as_ref();
        assignment.is_none_or(|task| task.restarts == 0 && !task.runs_once)
    }

    /// Whether this is a job preparation or release task (a "chore"). Chores take no slot. The main
    /// command of a multi-node task takes none either, but is not a chore.
    pub(crate) fn is_chore(&self) -> bool {
        self.launch.slots == 0 && self.launch.part == AttemptRole::Whole
    }

    /// The task in whose directory the attempt runs.
    pub fn owner(&self) -> TaskKey {
        match self.launch.part {
            AttemptRole::Coordination { task, .. } => task,
            AttemptRole::Whole | AttemptRole::Application => self.launch.attempt.task,
        }
    }
}

/// What has been done for a task besides making its directories.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Preparation {
    /// Whether all its inputs are in its working directory.
    pub has_inputs: bool,
    /// Whether its user cannot enter the `HOME` that the task has from its submitter.
    pub lacks_home: bool,
}
