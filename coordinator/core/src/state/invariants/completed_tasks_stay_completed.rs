//! Checks that a completed task stays unchanged until a user deletes it or reactivates it, which
//! changes its version (`task-execution.md` §15.5). No late report, lost node or multi-step
//! operation may reopen the task.

use super::super::cluster::Cluster;
use super::super::records::TaskPlace;
use super::{PreviousState, TaskRecord, TaskSummary, ensure};

pub(super) fn check(
    _: &PreviousState,
    _: &Cluster,
    seen: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let completed = seen.filter(|seen| matches!(seen.place, TaskPlace::Completed { .. }));
    let Some(seen) = completed else { return Ok(()) };

    let kept = task.place == seen.place && task.state_changed == seen.state_changed;
    ensure(kept || task.version != seen.version, || {
        let key = task.key;
        let was = seen.place;
        let is = task.place;
        format!("task {key} was {was:?} and is {is:?} without having been reactivated")
    })
}
