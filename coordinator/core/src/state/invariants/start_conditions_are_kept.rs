//! Checks that a job with start conditions is disabled exactly while a condition blocks it, and
//! that every met or failed dependency has been handled. No held task may be queued, and no task
//! may wait for conditions that are met. These rules are relaxed while a multi-step operation is
//! still applying the conditions to the tasks.

use super::super::command::CursorKey;
use super::super::jobs::task_start_conditions::TaskGate;
use super::{Cluster, PreviousState, TaskPlace, TaskRecord, TaskSummary};
use crate::state::subjects::ensure;
use lote_types::model::JobState;
use lote_types::spec::IfNever;

pub(super) fn check(_: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    for job in cluster.all_jobs().filter(|job| job.takes_tasks().is_ok()) {
        let Some(start) = job.spec.start.as_deref() else { continue };
        let has_cursor = |cursor: CursorKey| cluster.operations.is_unfinished(cursor);
        let describe =
            |fault: &str| format!("job {} is {:?} with {start:?}: {fault}", job.key, job.state);

        let is_consistent = match job.state {
            JobState::Active => !start.blocks_job(),
            _ => start.blocks_job() || has_cursor(CursorKey::Gates(job.key)),
        };
        ensure(is_consistent, || describe("its state does not follow from that"))?;
        ensure(job.awaited.is_empty(), || describe("its record has awaited jobs too"))?;
        ensure(cluster.reevaluate_dependencies(job, start).is_none(), || {
            describe("a dependency is met")
        })?;
        let may_wait = start.if_never == IfNever::Wait || has_cursor(CursorKey::Array(job.key));
        ensure(may_wait || cluster.find_failed_dependency(start).is_none(), || {
            describe("it can never start")
        })?;
    }
    Ok(())
}

pub(super) fn check_task(
    _: &PreviousState,
    cluster: &Cluster,
    _: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let Some(job) = cluster.jobs.get(&task.job) else { return Ok(()) };
    let Some(start) = job.record.spec.start.as_deref() else { return Ok(()) };
    if job.record.takes_tasks().is_err()
        || cluster.operations.is_unfinished(CursorKey::Gates(task.job))
    {
        return Ok(());
    }

    let gate = cluster.task_gate(start, task);
    let is_consistent = match (task.place, gate) {
        (TaskPlace::Ready, TaskGate::Held) => false,
        (TaskPlace::Dependent, TaskGate::Open) => job.dependencies.watched(task.key).is_some(),
        (TaskPlace::Dependent, TaskGate::Never(_)) => start.if_never == IfNever::Wait,
        _ => true,
    };
    ensure(is_consistent, || {
        format!("task {} is {:?} and its gate is {gate:?}", task.key, task.place)
    })
}
