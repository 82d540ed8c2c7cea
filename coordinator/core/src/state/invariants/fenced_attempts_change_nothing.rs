//! Checks that attempt numbers only increase, that each attempt belongs to one node, and that a
//! requeued task never runs again under its old attempt number (`task-execution.md` §15.1, §15.3).
//!
//! Not a violation: until the task's next attempt is assigned, an attempt whose lease expired may
//! still *complete* the task. An attempt that may outlive the lease can also be resumed during that
//! time.

use super::super::cluster::Cluster;
use super::super::records::TaskPlace;
use super::{PreviousState, TaskRecord, TaskSummary, ensure};

pub(super) fn check(
    _: &PreviousState,
    cluster: &Cluster,
    seen: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let Some(seen) = seen else { return Ok(()) };
    let key = task.key;
    let attempt = task.attempt;

    ensure(attempt >= seen.attempt, || {
        format!("task {key} went back from attempt {} to {attempt}", seen.attempt)
    })?;

    if attempt != seen.attempt {
        return Ok(());
    }

    ensure(task.last_node == seen.last_node, || {
        format!(
            "attempt {attempt} of task {key} moved from {:?} to {:?}",
            seen.last_node, task.last_node
        )
    })?;

    let is_given = |place| {
        matches!(
            place,
            TaskPlace::Assigned { .. }
                | TaskPlace::Preparing { .. }
                | TaskPlace::Coordinating { .. }
                | TaskPlace::Running { .. }
        )
    };
    let is_resumed =
        seen.is_given_up && cluster.job(task.job).is_some_and(|job| job.spec.faults.outlives_lease);
    ensure(is_given(seen.place) || !is_given(task.place) || is_resumed, || {
        format!(
            "attempt {attempt} of task {key} came back from {:?} to {:?}",
            seen.place, task.place
        )
    })
}
