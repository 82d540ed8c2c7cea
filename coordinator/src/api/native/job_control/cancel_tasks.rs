//! `/lote/jobs/{job}/cancel-tasks` cancels ranges of a job's tasks.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::job_control::task_ranges::TaskRanges;
use lote_api::routes;
use lote_core::state::{Action, Precondition, RECORDS_MAX, RefusalCode};
use lote_types::model::{AccountId, JobId, JobKey, TaskId, TaskState};
use std::ops::ControlFlow;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::CANCEL_TASKS, RouteAccess::May(Right::Change), cancel_tasks);
}

async fn cancel_tasks(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(ranges): SignedJson<TaskRanges>,
) -> Result<u64, Error> {
    api.engine.linearize().await?;
    let runs: Vec<(JobKey, JobId)> = api.engine.read(|cluster| {
        let runs = cluster.runs(lookup::job_key(cluster, caller.account, &job)?);
        let open_runs = runs.filter(|run| run.takes_tasks().is_ok());
        Ok::<_, Error>(open_runs.map(|run| (run.key, run.id.clone())).collect())
    })?;

    let numbers: Vec<u32> = ranges.numbers().collect();
    let mut cancelled = 0;
    for (key, run) in runs {
        for tasks in find_open_tasks(&api, key, &numbers).await.chunks(RECORDS_MAX) {
            terminate(&api, caller.account, &run, tasks.to_vec()).await?;
            cancelled += tasks.len() as u64;
        }
    }
    Ok(cancelled)
}

/// Reads all of the job's tasks, because their ids may have leading zeros. `numbers` is sorted.
async fn find_open_tasks(api: &BatchApi, job: JobKey, numbers: &[u32]) -> Vec<TaskId> {
    let is_selected = |id: &TaskId| {
        let number = id.number().and_then(|number| u32::try_from(number).ok());
        number.is_some_and(|number| numbers.binary_search(&number).is_ok())
    };
    let mut open = Vec::new();
    let mut cursor = None;

    let reading = api.engine.read_in_batches(|cluster, budget| {
        let start_after = cursor.take();
        for task in cluster.tasks_of(job, start_after.as_ref()) {
            if task.state() != TaskState::Completed && is_selected(&task.id) {
                open.push(task.id.clone());
            }
            if budget.is_over() {
                cursor = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    reading.await;

    open
}

async fn terminate(
    api: &BatchApi,
    account: AccountId,
    job: &JobId,
    tasks: Vec<TaskId>,
) -> Result<(), Error> {
    let action = Action::TasksTerminate { job: job.clone(), tasks: tasks.clone() };
    if action.since() <= api.engine.version() {
        api.engine.propose(account, action).await??;
        return Ok(());
    }

    // A cluster that is still being upgraded needs a command for each task.
    for task in tasks {
        let condition = Precondition::default();
        let action = Action::TaskTerminate { job: job.clone(), task, condition };
        if let Err(refusal) = api.engine.propose(account, action).await?
            && !matches!(refusal.code, RefusalCode::TaskCompleted | RefusalCode::TaskNotFound)
        {
            return Err(refusal.into());
        }
    }
    Ok(())
}
