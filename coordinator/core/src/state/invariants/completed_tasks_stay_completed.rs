//! Checks that a completed task stays unchanged until a user deletes it or reactivates it, which
//! changes its version (`task-execution.md` §15.5). No late report, lost node or multi-step
//! operation may reopen the task.

use super::super::cluster::Cluster;
use super::super::records::TaskPlace;
use super::{PreviousState, TaskRecord, TaskSummary};
use crate::state::subjects::ensure;

pub(super) fn check(
    _: &PreviousState,
    _: &Cluster,
    previous: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let completed =
        previous.filter(|previous| matches!(previous.place, TaskPlace::Completed { .. }));
    let Some(previous) = completed else { return Ok(()) };

    let is_unchanged = task.place == previous.place && task.state_changed == previous.state_changed;
    ensure(is_unchanged || task.version != previous.version, || {
        let key = task.key;
        let old_state = previous.place;
        let new_state = task.place;
        format!("task {key} was {old_state:?} and is {new_state:?} without having been reactivated")
    })
}
