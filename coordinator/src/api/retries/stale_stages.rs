//! Names the later stages of a pipeline that have used results which a retry now replaces. Only
//! their owner knows whether that matters, so they do not run again by themselves.

use crate::engine::Engine;
use lote_api::job_control::retry::RetrySelection;
use lote_core::state::{Cluster, JobRecord, TaskRecord};
use lote_types::model::{JobKey, JobState, NOTIFY_METADATA, TaskId};
use lote_types::spec::DependencyEvent;
use std::ops::ControlFlow;

/// Maximum number of stages that are named.
const STAGES_MAX: usize = 20;
/// Maximum number of tasks that a suggested command lists.
const LISTED_TASKS_MAX: usize = 20;

/// Returns a warning for each stage that has run after `job`, directly or indirectly.
pub(super) async fn warnings(
    engine: &Engine,
    job: &JobRecord,
    selection: &RetrySelection,
) -> Vec<String> {
    let tasks = match selection {
        RetrySelection::Tasks(tasks) => tasks.as_slice(),
        RetrySelection::Failed | RetrySelection::Group(_) => &[],
    };

    let mut cursor = job.first_run();
    let mut stages = vec![cursor];
    let mut warnings = Vec::new();
    let search =
        engine.read_in_batches(|cluster, budget| {
            for run in cluster.jobs_after(cursor) {
                cursor = run.key;
                let stage = cluster.job(run.first_run()).unwrap_or(run);
                if run.account == job.account
                    && !stages.contains(&stage.key)
                    && stages.iter().any(|earlier| has_used(cluster, run, *earlier, tasks))
                    && cluster.exact_owner(stage.key) == cluster.exact_owner(job.key)
                {
                    stages.push(stage.key);
                    warnings.push(format!(
                    "job `{}` has already run, so its results may be stale; when the jobs before \
                     it have finished, {}", stage.id, advice(cluster, stage, tasks)));
                }

                if warnings.len() == STAGES_MAX {
                    break;
                }
                if budget.is_over() {
                    return ControlFlow::Continue(());
                }
            }
            ControlFlow::Break(())
        });
    search.await;

    warnings
}

/// Whether `run` has results that were made from those of `earlier`.
fn has_used(cluster: &Cluster, run: &JobRecord, earlier: JobKey, tasks: &[String]) -> bool {
    let is_notification = run.spec.metadata.iter().any(|item| item.name == NOTIFY_METADATA);
    if run.counts.succeeded == 0 || run.state == JobState::Deleting || is_notification {
        return false;
    }

    let Some(earlier) = cluster.job(earlier) else { return false };
    let is_earlier = |word: &str| {
        word.eq_ignore_ascii_case(earlier.id.as_str()) || word.parse() == Ok(earlier.key.0)
    };
    if run.past_dependencies().any(is_earlier) {
        return true;
    }

    // A dependency on each task stays unmet while any of them has not succeeded.
    let mut unmet = run.spec.start.iter().flat_map(|start| start.unmet());
    let has_run =
        |id: &String| find_task(cluster, run, id).is_some_and(|task| task.started.is_some());
    unmet.any(|dependency| {
        dependency.until == DependencyEvent::Each && dependency.found == Some(earlier.key)
    }) && tasks.iter().any(has_run)
}

/// Suggests the command that repeats a stage.
fn advice(cluster: &Cluster, stage: &JobRecord, tasks: &[String]) -> String {
    let has_task = |id: &String| find_task(cluster, stage, id).is_some();
    let counts = cluster.latest_counts(stage);
    let count = counts.active + counts.running + counts.completed();

    let (selection, effect) =
        if (1..=LISTED_TASKS_MAX).contains(&tasks.len()) && tasks.iter().all(has_task) {
            (tasks.join(","), "its tasks with the same ids")
        } else if [1, count].iter().all(|number| has_task(&number.to_string())) {
            (if count == 1 { "1".to_owned() } else { format!("1-{count}") }, "it")
        } else {
            ("TASKS".to_owned(), "the tasks that you name")
        };
    format!("`lote retry {} --tasks {selection}` repeats {effect}", stage.id)
}

fn find_task<'a>(cluster: &'a Cluster, job: &JobRecord, id: &str) -> Option<&'a TaskRecord> {
    cluster.latest_task(job.key, &TaskId::new(id).ok()?)
}
