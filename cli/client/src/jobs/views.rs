//! Fetches the views of jobs and tasks. The coordinator has joined their runs, so `job` may be any
//! job, while `run` names exactly one run: the first, by the job's id, or a retry.

use crate::{Client, has_any_code};
use futures::future::LocalBoxFuture;
use lote_api::errors::Code;
use lote_api::job_status::inspect_job_and_task::JobInspection;
use lote_api::job_status::job_overview::JobOverview;
use lote_api::job_status::job_views::JobView;
use lote_api::job_status::jobs::NewestJobs;
use lote_api::routes::{self, RouteRequest};
use lote_api::task_details::task_views::{TaskPart, TaskQuery, TaskView};
use std::cmp::Ordering;

pub async fn job(client: &Client, job: &str) -> anyhow::Result<JobView> {
    client.ask(routes::JOB_VIEW.at([job])).await
}

/// Like [`job`], for a command that follows the job: see [`Client::ask_patiently`].
pub async fn job_patiently(client: &Client, job: &str) -> anyhow::Result<JobView> {
    client.ask_patiently(routes::JOB_VIEW.at([job])).await
}

/// Fails if the coordinator is too old to serve views. A command that will follow its job asks this
/// first, so that it does not report a refusal while the job runs.
pub async fn check_are_served(client: &Client) -> anyhow::Result<()> {
    match job(client, "-").await {
        Err(error) if has_any_code(&error, &[Code::InvalidUri]) => Err(error),
        // The submission reports any other error better.
        _ => Ok(()),
    }
}

pub async fn overview(client: &Client, job: &str) -> anyhow::Result<JobOverview> {
    let view = client.ask(routes::JOB_VIEW.at([job]).query("overview", &true)).await?;
    Ok(*view.overview.unwrap_or_default())
}

pub async fn inspect_job(client: &Client, job: &str) -> anyhow::Result<JobInspection> {
    client.ask(routes::INSPECT_JOB.at([job])).await
}

/// Lists the newest jobs. `query` has the conditions, written as `a=1&b=2`.
pub fn newest_jobs<'a>(
    client: &'a Client,
    query: &str,
    limit: usize,
) -> LocalBoxFuture<'a, anyhow::Result<NewestJobs>> {
    let request = routes::NEWEST_JOBS.request().query("most", &limit).query_text(query);
    Box::pin(async move { client.call(request).await?.read_large() })
}

/// The request for a task in one run, even if a later run has superseded it.
pub fn task_in_run(run: &str, task: &str) -> RouteRequest<(), TaskView> {
    routes::TASK_VIEW.at([run, task]).query("onlyThisRun", &true)
}

/// Returns the id of the job or retry in which a task last ran. For an unknown task that is the
/// job, so that the caller's next request reports it.
pub async fn latest_run(client: &Client, job: &str, task: &str) -> anyhow::Result<String> {
    match client.ask(routes::TASK_VIEW.at([job, task])).await {
        Err(error) if has_any_code(&error, &[Code::TaskNotFound, Code::JobNotFound]) => {
            Ok(job.to_owned())
        }
        found => Ok(found?.run),
    }
}

/// Lists the tasks that a query selects, page by page.
pub fn tasks<'a>(
    client: &'a Client,
    job: &'a str,
    mut query: TaskQuery,
) -> LocalBoxFuture<'a, anyhow::Result<Vec<TaskView>>> {
    Box::pin(async move {
        let mut tasks = Vec::new();
        loop {
            let text = serde_json::to_string(&query)?;
            let request = routes::LIST_TASKS.at([job]).query("query", &text);
            let page = client.call(request).await?.read_large()?;

            query.limit = query.limit.map(|limit| limit.saturating_sub(page.tasks.len()));
            query.after = page.next;
            tasks.extend(page.tasks);
            if query.after.is_none() || query.limit == Some(0) {
                return Ok(tasks);
            }
        }
    })
}

/// Like [`tasks`], but in the order of JSON output: the tasks of each retry follow those of the run
/// before.
pub async fn tasks_by_run(
    client: &Client,
    id: &str,
    query: TaskQuery,
) -> anyhow::Result<Vec<TaskView>> {
    let mut tasks = tasks(client, id, query).await?;
    let runs = job(client, id).await?.runs;
    tasks.sort_by_cached_key(|task| runs.iter().position(|run| run.id == task.run));
    Ok(tasks)
}

/// Lists all tasks of a job with [`TaskPart::Table`], ordered by task number.
pub async fn task_table(client: &Client, job: &str) -> anyhow::Result<Vec<TaskView>> {
    let mut tasks = tasks(client, job, TaskQuery::all(TaskPart::Table)).await?;
    tasks.sort_by(|one, other| compare_task_ids(&one.id, &other.id));
    Ok(tasks)
}

/// The first task of a run, with its spec.
pub async fn first_task(client: &Client, run: &str) -> anyhow::Result<Option<TaskView>> {
    let query = TaskQuery { only_this_run: true, limit: Some(1), ..TaskQuery::all(TaskPart::Spec) };
    Ok(tasks(client, run, query).await?.pop())
}

/// Natural order: numeric ids by value (1, 2, 10), then names.
pub fn compare_task_ids(left: &str, right: &str) -> Ordering {
    match (left.parse::<u64>(), right.parse::<u64>()) {
        (Ok(first), Ok(second)) => first.cmp(&second),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => Ordering::Equal,
    }
    .then_with(|| left.cmp(right))
}
