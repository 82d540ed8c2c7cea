//! Checks that the state's clock never goes back, that no record has a future timestamp, that a
//! task's `stateTransitionTime` only increases (`jobs-and-tasks.md` §11), and that nothing ends
//! before it starts. These rules no longer apply once an operator has set the time back.

use super::super::cluster::Cluster;
use super::{PreviousState, TaskRecord, TaskSummary};
use crate::state::subjects::ensure;

pub(super) fn check(before: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    if cluster.clock_offset_ms() != 0 {
        return Ok(());
    }

    let now = cluster.clock();
    ensure(now >= before.clock, || format!("the clock went back from {} to {now}", before.clock))?;

    for job in cluster.all_jobs() {
        let times = [Some(job.created), Some(job.state_changed), job.ended];
        ensure(times.into_iter().flatten().all(|time| time <= now), || {
            format!("job {} is ahead", job.key)
        })?;
    }

    for node in cluster.all_nodes() {
        ensure(node.state_changed <= now && node.allocated <= now, || {
            format!("node {} is ahead", node.key)
        })?;
    }
    Ok(())
}

pub(super) fn check_task(
    _: &PreviousState,
    cluster: &Cluster,
    previous: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    if cluster.clock_offset_ms() != 0 {
        return Ok(());
    }

    let now = cluster.clock();
    let key = task.key;
    let times =
        [Some(task.created), Some(task.state_changed), task.started, task.ended, task.last_requeue];
    for time in times.into_iter().flatten() {
        ensure(time <= now, || format!("task {key} knows {time}, the clock says {now}"))?;
        ensure(time >= task.created, || format!("task {key} knows {time}, made {}", task.created))?;
    }

    if let (Some(started), Some(ended)) = (task.started, task.ended) {
        ensure(started <= ended, || {
            format!("task {key} ended {ended} before it started {started}")
        })?;
    }

    if let Some((state, since)) = task.previous_state {
        ensure(since <= task.state_changed, || {
            format!("task {key} was {state:?} since {since}, later than now")
        })?;
    }

    let is_monotonic = previous.is_none_or(|previous| task.state_changed >= previous.state_changed);
    ensure(is_monotonic, || format!("task {key} changed backwards"))
}
