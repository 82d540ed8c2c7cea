//! Deletes the oldest runs of a stored job that has nearly as many as a job may have, so that it
//! can be resumed every night for years. Their logs and task counts go; the results stay.

use crate::actors::job_retention;
use crate::api::error::Error;
use crate::api::retries;
use crate::engine::Engine;
use futures::{StreamExt, TryStreamExt, stream};
use lote_core::state::{
    Action, Cluster, JobRecord, Precondition, RETRIES_MAX, TaskPlace, TaskRecord,
};
use lote_types::model::{JobState, TaskConstraints, TaskId, TaskResult, Timestamp};
use std::ops::ControlFlow;

const CONCURRENT_DELETIONS_MAX: usize = 64;

/// Call this after a resume has been accepted, because a refused one must change nothing.
pub(super) async fn trim(engine: &Engine, job: &JobRecord) -> Result<(), Error> {
    let (mut excess, candidates) = engine.read(|cluster| candidates(cluster, job));
    for run in candidates {
        if excess == 0 {
            break;
        }
        let Some(superseded) = superseded_tasks(engine, &run).await else { continue };

        // These go first, or their old failures would count again.
        let propose =
            |action| async { Ok::<_, Error>(engine.propose(job.account, action).await??) };
        let deletions = stream::iter(superseded).map(propose);
        deletions.buffer_unordered(CONCURRENT_DELETIONS_MAX).try_collect::<Vec<_>>().await?;

        let sent = engine.read(|cluster| job_retention::uploaded_container(cluster, &run));
        let sent = sent.map(str::to_owned).into_iter().collect();
        propose(Action::JobDelete {
            job: run.id,
            condition: Precondition::default(),
            force: false,
        })
        .await?;
        job_retention::delete_unused_containers(engine, job.account, sent).await?;
        excess -= 1;
    }
    Ok(())
}

/// How many runs should go, and the ended runs between the first and the latest submission.
fn candidates(cluster: &Cluster, job: &JobRecord) -> (usize, Vec<JobRecord>) {
    let runs = || cluster.runs(job.key).filter(|run| run.state != JobState::Deleting);
    let excess = (runs().count() + 1).saturating_sub(RETRIES_MAX);
    if excess == 0 || job.is_kept() {
        return (0, Vec::new());
    }

    // Without `--store`, the logs may be a run's only output.
    let has_results = |run: &JobRecord| run.spec.stored.iter().any(|job| job.results.is_some());
    let latest = retries::parts(cluster, job.key).next_back().map(|run| run.key);
    let between = runs().skip(1).take_while(|run| Some(run.key) != latest);
    let ended = between.filter(|run| run.state == JobState::Completed);
    (excess, ended.filter(|run| has_results(run) && !run.is_kept()).cloned().collect())
}

/// The deletions of the earlier tasks that this run has replaced; `None` if the run has to stay.
async fn superseded_tasks(engine: &Engine, run: &JobRecord) -> Option<Vec<Action>> {
    let now = engine.age_time();
    let mut deletions = Vec::new();
    let mut is_needed = false;
    let mut cursor: Option<TaskId> = None;

    let scan = engine.read_in_batches(|cluster, budget| {
        let after = cursor.clone();
        for task in cluster.tasks_of(run.key, after.as_ref()) {
            is_needed |= is_unresolved(cluster, run, task) || keeps_output(task, now);

            for earlier in cluster.runs(run.first_run()).take_while(|other| other.key != run.key) {
                let Some(old) = cluster.task_by_id(earlier.key, &task.id) else { continue };
                if earlier.state != JobState::Deleting {
                    is_needed |= keeps_output(old, now);
                    deletions.push(Action::TaskDelete {
                        job: earlier.id.clone(),
                        task: old.id.clone(),
                        condition: Precondition::default(),
                    });
                }
            }

            cursor = Some(task.id.clone());
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });

    scan.await;
    (!is_needed).then_some(deletions)
}

/// Whether the task has not succeeded since, and no later submission has it. `lote retry` then
/// needs this run.
fn is_unresolved(cluster: &Cluster, run: &JobRecord, task: &TaskRecord) -> bool {
    let latest = cluster.latest_of(run.first_run(), task);
    let is_resubmitted =
        latest.job != run.key && cluster.job(latest.job).is_some_and(|later| later.spec.is_resumed);
    latest.place != TaskPlace::Completed { result: TaskResult::Success } && !is_resubmitted
}

/// Whether the task's `--keep-output` has not passed. The default times are no request.
fn keeps_output(task: &TaskRecord, now: Timestamp) -> bool {
    let retention = task.constraints.retention;
    let age_ms = now.since_ms(task.state_changed);
    !TaskConstraints::is_default_retention(retention)
        && retention.as_limit_ms().is_none_or(|limit| age_ms < limit)
}
