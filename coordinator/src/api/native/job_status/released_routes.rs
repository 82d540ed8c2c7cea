//! The routes for jobs and tasks that the commands of version 19 call. Clients are upgraded last,
//! so a coordinator serves the commands of the release before its own. Each answer is a projection
//! of a view.

use super::job_names::{self, WordQuery};
use super::job_views::{self, JobParameters};
use super::jobs::{self, JobsQuery};
use super::{inspect, job_overview};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::cluster::status::StatusSources;
use crate::api::native::task_details::task_views;
use crate::auth::rights::Right;
use actix_web::{HttpResponse, web};
use lote_api::job_status::job_names::JobMatches;
use lote_api::job_status::job_overview::JobOverview;
use lote_api::job_status::jobs::NewestJobs;
use lote_api::job_status::released_shapes::{
    JobDetails, JobRuns, JobSummary, TaskDetails, TaskRow,
};
use lote_api::routes;
use lote_api::task_details::task_views::TaskPage;
use serde::Deserialize;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::RELEASED_JOBS, RouteAccess::May(Right::See), list_jobs);
    config.serve(routes::RELEASED_JOB, RouteAccess::May(Right::See), get_job);
    config.serve(routes::RELEASED_NAMES, RouteAccess::May(Right::See), match_name);
    config.serve(routes::RELEASED_OVERVIEW, RouteAccess::May(Right::See), get_overview);
    config.serve(routes::RELEASED_RUNS, RouteAccess::May(Right::See), get_runs);
    config.serve(routes::RELEASED_TASKS, RouteAccess::May(Right::Read), list_tasks);
    config.serve(routes::RELEASED_TASK, RouteAccess::May(Right::See), get_task);
}

fn project<V, P: From<V>>(views: Vec<V>) -> Vec<P> {
    views.into_iter().map(P::from).collect()
}

async fn list_jobs(
    caller: BatchCaller,
    query: web::Query<JobsQuery>,
    api: web::Data<BatchApi>,
) -> Result<NewestJobs<JobSummary>, Error> {
    let NewestJobs { jobs, more } = jobs::list(caller, query, api).await?;
    Ok(NewestJobs { jobs: project(jobs), more })
}

async fn get_job(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    sources: web::Data<StatusSources>,
) -> Result<JobDetails, HttpResponse> {
    let parameters = web::Query(JobParameters::default());
    inspect::get_job(caller, job, parameters, api, sources).await.map(JobDetails::from)
}

async fn match_name(
    caller: BatchCaller,
    query: web::Query<WordQuery>,
    api: web::Data<BatchApi>,
) -> Result<JobMatches<JobSummary>, Error> {
    let JobMatches { by_id, by_name, has_more } = job_names::get(caller, query, api).await?;
    Ok(JobMatches { by_id: by_id.map(JobSummary::from), by_name: project(by_name), has_more })
}

async fn get_overview(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    sources: web::Data<StatusSources>,
) -> Result<JobOverview, Error> {
    let key = api.engine.read(|cluster| lookup::job_key(cluster, caller.account, &job))?;
    job_overview::with_delays(&api, &sources, &caller, key)
}

async fn get_runs(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<JobRuns, Error> {
    job_views::find(&api, &caller, &job).map(JobRuns::from)
}

#[derive(Debug, Deserialize)]
struct TableQuery {
    after: Option<String>,
}

async fn list_tasks(
    caller: BatchCaller,
    job: web::Path<String>,
    query: web::Query<TableQuery>,
    api: web::Data<BatchApi>,
) -> Result<TaskPage<TaskRow>, Error> {
    let after = query.into_inner().after;
    let page = web::block(move || task_views::table_page(&api.engine, &caller, &job, after));
    let TaskPage { tasks, next } = page.await.map_err(|_| Code::InternalError)??;
    Ok(TaskPage { tasks: project(tasks), next })
}

async fn get_task(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    sources: web::Data<StatusSources>,
) -> Result<TaskDetails, HttpResponse> {
    let (job, task) = path.into_inner();
    inspect::inspect_task(&sources, &caller, &job, &task, true).await.map(TaskDetails::from)
}
