//! `/lote/jobs/{job}/failures`: a job's failed tasks, grouped by cause. Signed like a Batch
//! request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::jobs::{FailedTasks, FailureSummary, Failures};
use lote_core::state::Cluster;
use lote_types::model::{AccountId, JobId, JobKey, TaskKey};
use serde::Deserialize;

/// Maximum number of tasks on a page.
const PAGE: usize = 1_000;
/// Maximum number of example tasks named for each failure group.
const NAMED: usize = 5;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Read), Method::GET, "/lote/jobs/{job}/failures", groups);
    config.page(For::May(Right::Read), Method::GET, "/lote/jobs/{job}/failures/{group}", tasks);
}

fn groups_of(cluster: &Cluster, job: JobKey) -> Failures {
    let failed = cluster.job(job).map_or(0, |job| cluster.latest_counts(job).failed);
    let shown = cluster.failure_groups(job).map(|(number, group, count)| {
        let tasks = cluster.failed_alike(job, number, TaskKey::default()).take(NAMED);
        FailureSummary {
            group: number,
            count,
            exit_code: group.exit_code,
            code: group.code.clone(),
            said: group.line.clone(),
            tasks: tasks.map(|task| task.id.as_str().to_owned()).collect(),
            names: None,
        }
    });

    let mut groups: Vec<FailureSummary> = shown.collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    Failures { failed, groups }
}

fn find(api: &BatchApi, account: AccountId, job: &str) -> Result<JobKey, Error> {
    let found = JobId::new(job).ok().and_then(|id| {
        api.engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key))
    });
    found.ok_or_else(|| Error::new(Code::JobNotFound).because(format!("There is no job `{job}`.")))
}

async fn groups(caller: Caller, job: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    match find(&api, caller.account, &job) {
        Ok(job) => HttpResponse::Ok().json(api.engine.read(|cluster| groups_of(cluster, job))),
        Err(error) => refuse(&error),
    }
}

#[derive(Debug, Default, Deserialize)]
struct After {
    #[serde(default)]
    after: u64,
}

/// Returns a page of a failure group's task ids, and the start of the next page.
async fn tasks(
    caller: Caller,
    path: web::Path<(String, u32)>,
    after: web::Query<After>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (job, group) = path.into_inner();
    let key = match find(&api, caller.account, &job) {
        Ok(key) => key,
        Err(error) => return refuse(&error),
    };

    let found: Vec<(TaskKey, String)> = api.engine.read(|cluster| {
        let of_group = cluster.failed_alike(key, group, TaskKey(after.after));
        of_group.take(PAGE).map(|task| (task.key, task.id.as_str().to_owned())).collect()
    });

    let next = found.last().filter(|_| found.len() == PAGE).map(|(key, _)| key.0);
    let ids: Vec<String> = found.into_iter().map(|(_, id)| id).collect();
    HttpResponse::Ok().json(FailedTasks { tasks: ids, next })
}
