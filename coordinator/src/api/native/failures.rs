//! `/lote/jobs/{job}/failures`: a job's failed tasks, grouped by cause. Signed like a Batch
//! request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::jobs::{FailedTasks, FailureGroupList, FailureSummary};
use lote_core::state::Cluster;
use lote_types::model::{AccountId, JobId, JobKey, TaskKey};
use serde::Deserialize;

/// Maximum number of tasks on a page.
const PAGE_SIZE: usize = 1_000;
/// Maximum number of example tasks named for each failure group.
const EXAMPLE_TASKS_MAX: usize = 5;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(
        RouteAccess::May(Right::Read),
        Method::GET,
        "/lote/jobs/{job}/failures",
        list_groups,
    );
    config.page(
        RouteAccess::May(Right::Read),
        Method::GET,
        "/lote/jobs/{job}/failures/{group}",
        list_tasks,
    );
}

fn summarize_failures(cluster: &Cluster, job: JobKey) -> FailureGroupList {
    let failed = cluster.job(job).map_or(0, |job| cluster.latest_counts(job).failed);
    let summaries = cluster.failure_groups(job).map(|(number, group, count)| {
        let tasks: Vec<_> = cluster
            .tasks_in_failure_group(job, number, TaskKey::default())
            .take(EXAMPLE_TASKS_MAX)
            .collect();
        FailureSummary {
            group: number,
            count,
            exit_code: group.exit_code,
            code: group.code.clone(),
            end_cause: tasks.first().and_then(|task| task.failure.as_ref()?.end_cause()),
            said: group.line.clone(),
            tasks: tasks.iter().map(|task| task.id.as_str().to_owned()).collect(),
            names: None,
        }
    });

    let mut groups: Vec<FailureSummary> = summaries.collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    FailureGroupList { failed, groups }
}

fn find_job(api: &BatchApi, account: AccountId, job: &str) -> Result<JobKey, Error> {
    let found = JobId::new(job).ok().and_then(|id| {
        api.engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key))
    });
    found.ok_or_else(|| Error::new(Code::JobNotFound).because(format!("There is no job `{job}`.")))
}

async fn list_groups(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match find_job(&api, caller.account, &job) {
        Ok(job) => {
            HttpResponse::Ok().json(api.engine.read(|cluster| summarize_failures(cluster, job)))
        }
        Err(error) => refuse(&error),
    }
}

#[derive(Debug, Default, Deserialize)]
struct FailedTasksQuery {
    #[serde(default)]
    after: u64,
}

/// Returns a page of a failure group's task ids, and the start of the next page.
async fn list_tasks(
    caller: BatchCaller,
    path: web::Path<(String, u32)>,
    query: web::Query<FailedTasksQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (job, group) = path.into_inner();
    let key = match find_job(&api, caller.account, &job) {
        Ok(key) => key,
        Err(error) => return refuse(&error),
    };

    let page: Vec<(TaskKey, String)> = api.engine.read(|cluster| {
        let group_tasks = cluster.tasks_in_failure_group(key, group, TaskKey(query.after));
        group_tasks.take(PAGE_SIZE).map(|task| (task.key, task.id.as_str().to_owned())).collect()
    });

    let next = page.last().filter(|_| page.len() == PAGE_SIZE).map(|(key, _)| key.0);
    let ids: Vec<String> = page.into_iter().map(|(_, id)| id).collect();
    HttpResponse::Ok().json(FailedTasks { tasks: ids, next })
}
