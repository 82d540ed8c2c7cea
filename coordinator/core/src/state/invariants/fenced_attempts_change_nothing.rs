//! Checks that attempt numbers only increase, that each attempt belongs to one node, and that a
//! requeued task never runs again under its old attempt number (`task-execution.md` §15.1, §15.3).
//!
//! Not a violation: until the task's next attempt is assigned, an attempt whose lease expired may
//! still *complete* the task. An attempt that may outlive the lease can also be resumed during that
//! time.

use super::super::cluster::Cluster;
use super::super::records::TaskPlace;
use super::{PreviousState, TaskRecord, TaskSummary};
use crate::state::subjects::ensure;

pub(super) fn check(
    _: &PreviousState,
    cluster: &Cluster,
    previous: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let Some(previous) = previous else { return Ok(()) };
    let key = task.key;
    let attempt = task.attempt;

    ensure(attempt >= previous.attempt, || {
        format!("task {key} went back from attempt {} to {attempt}", previous.attempt)
    })?;

    if attempt != previous.attempt {
        return Ok(());
    }

    ensure(task.last_node == previous.last_node, || {
        format!(
            "attempt {attempt} of task {key} moved from {:?} to {:?}",
            previous.last_node, task.last_node
        )
    })?;

    let is_on_node = |state| {
        matches!(
            state,
            TaskPlace::Assigned { .. }
                | TaskPlace::Preparing { .. }
                | TaskPlace::Coordinating { .. }
                | TaskPlace::Running { .. }
        )
    };
    let is_resumed = previous.is_given_up
        && cluster.job(task.job).is_some_and(|job| job.spec.faults.outlives_lease);
    ensure(is_on_node(previous.place) || !is_on_node(task.place) || is_resumed, || {
        format!(
            "attempt {attempt} of task {key} came back from {:?} to {:?}",
            previous.place, task.place
        )
    })
}
