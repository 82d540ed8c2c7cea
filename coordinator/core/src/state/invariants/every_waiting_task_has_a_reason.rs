//! Checks that every active task has a wait reason and no other task does. A task that waits only
//! for the dispatcher must be in the dispatcher's queue.

use super::super::query::WaitReason;
use super::super::records::TaskPlace;
use super::Observation;
use crate::state::subjects::ensure;
use lote_types::model::TaskState;

pub(super) fn check(&Observation { cluster, tasks, .. }: &Observation) -> Result<(), String> {
    let mut queued = Vec::new();
    for pool in cluster.all_pools() {
        let Some(view) = cluster.pool_ready(pool.key) else { continue };
        for job in view.jobs_by_use() {
            queued.extend(view.tasks(job.job).flat_map(|(_, tasks)| tasks.iter()));
            queued.extend(view.gangs(job.job));
            queued.extend(view.manager(job.job).map(|(task, _)| task));
        }
    }

    queued.sort_unstable();
    let mut queued = queued.into_iter().peekable();
    for task in tasks {
        let key = &task.key;
        let state = task.place.state();
        while queued.next_if(|queued| queued < key).is_some() {}
        // A queued task waits for nodes. Skip its exact reason, which is expensive to compute.
        if task.place == TaskPlace::Ready && queued.peek() == Some(key) {
            continue;
        }

        let is_waiting = matches!(state, TaskState::Active | TaskState::Preparing);
        let reason = cluster.explain_task(*key);
        ensure(reason.is_some() == is_waiting, || {
            format!("task {key} is {} and waits because of {reason:?}", state.as_str())
        })?;
        ensure(!matches!(reason, Some(WaitReason::Dispatching | WaitReason::InLine)), || {
            format!("task {key} is in no queue")
        })?;
    }

    Ok(())
}
