//! Checks that a job with start conditions is disabled exactly while a condition blocks it, and
//! that every met or failed dependency has been handled. No held task may be queued, and no task
//! may wait for conditions that are met. These rules are relaxed while a multi-step operation is
//! still applying the conditions to the tasks.

use super::super::command::CursorKey;
use super::super::jobs::gates::Gate;
use super::{Cluster, PreviousState, TaskPlace, TaskRecord, TaskSummary, ensure};
use lote_types::model::JobState;
use lote_types::spec::IfNever;

pub(super) fn check(_: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    for job in cluster.all_jobs().filter(|job| job.takes_tasks().is_ok()) {
        let Some(start) = job.spec.start.as_deref() else { continue };
        let has_cursor = |cursor: CursorKey| cluster.cursors.contains_key(&cursor);
        let what =
            |fault: &str| format!("job {} is {:?} with {start:?}: {fault}", job.key, job.state);

        let is_right = match job.state {
            JobState::Active => !start.blocks_job(),
            _ => start.blocks_job() || has_cursor(CursorKey::Gates(job.key)),
        };
        ensure(is_right, || what("its state does not follow from that"))?;
        ensure(job.awaited.is_empty(), || what("its record has awaited jobs too"))?;
        ensure(cluster.progress(job, start).is_none(), || what("a dependency is met"))?;
        let may_wait = start.if_never == IfNever::Wait || has_cursor(CursorKey::Array(job.key));
        ensure(may_wait || cluster.never_met(start).is_none(), || what("it can never start"))?;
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
        || cluster.cursors.contains_key(&CursorKey::Gates(task.job))
    {
        return Ok(());
    }

    let gate = cluster.gate(start, task);
    let is_right = match (task.place, gate) {
        (TaskPlace::Ready, Gate::Held) => false,
        (TaskPlace::Dependent, Gate::Open) => job.dependencies.watched(task.key).is_some(),
        (TaskPlace::Dependent, Gate::Never(_)) => start.if_never == IfNever::Wait,
        _ => true,
    };
    ensure(is_right, || format!("task {} is {:?} and its gate is {gate:?}", task.key, task.place))
}
