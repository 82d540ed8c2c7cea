//! Checks that a task in the state `Dependent` has an unsatisfied dependency, and that an assigned
//! task has no such dependency.

use super::{Cluster, PreviousState, TaskPlace, TaskRecord, TaskSummary};
use crate::state::subjects::ensure;

pub(super) fn check(
    _: &PreviousState,
    cluster: &Cluster,
    _: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let Some(job) = cluster.jobs.get(&task.job) else { return Ok(()) };
    let is_unsatisfied = job.dependencies.has_unsatisfied_by_definition(task.key);
    let key = task.key;

    match task.place {
        // The task waits for a start condition; the invariant `start_conditions_are_kept` checks
        // this case.
        TaskPlace::Dependent if !is_unsatisfied && job.record.spec.start.is_some() => Ok(()),
        TaskPlace::Dependent => {
            ensure(is_unsatisfied, || {
                format!("task {key} waits for others, all of which satisfied")
            })?;
            let watched = job.dependencies.watched(key);
            ensure(watched.is_some(), || format!("task {key} waits for others and watches none"))
        }
        // Accept a task that was terminated while waiting, because it never ran.
        TaskPlace::Completed { .. } if task.started.is_none() => Ok(()),
        _ => ensure(!is_unsatisfied, || {
            format!("task {key} is {:?} while it depends on others", task.place)
        }),
    }
}
