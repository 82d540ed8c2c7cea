//! `/lote/queue` of release 8974e15: combines the pages of `/lote/queue/jobs` into one response.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::job_status::queue;
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::auth::rights::Right;
use actix_web::{HttpResponse, web};
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::job_status::job_views::{JobList, JobStatus, JobView, WaitCause};
use lote_api::routes;
use lote_types::model::JobState;
use lote_types::versions::slurm::metadata_item;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Number of jobs after which the response is truncated, at the end of an internal page.
/// `/lote/queue` itself is not paginated.
const JOBS_MAX: usize = 20_000;
/// Number of tasks after which ended array tasks are left out. The response is truncated at twice
/// this number.
const TASKS_MAX: usize = 100_000;

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::WHOLE_QUEUE, RouteAccess::May(Right::See), get_queue);
}

/// The query of `/lote/queue` in 8974e15.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct QueueQuery {
    /// Comma-separated job numbers.
    numbers: String,
    /// Comma-separated job ids.
    ids: String,
    owner: Option<String>,
    name: Option<String>,
    open: bool,
    since: u64,
    used: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct LegacyQueueResponse {
    now: u64,
    jobs: Vec<JobView>,
    /// Whether the response is truncated. `/lote/queue/jobs` returns all jobs and tasks.
    is_cut: bool,
}

async fn get_queue(
    caller: BatchCaller,
    parameters: web::Query<QueueQuery>,
    api: web::Data<BatchApi>,
) -> Result<CustomAnswer<Value>, Error> {
    let QueueQuery { numbers, ids, owner, name, open, since, used } = parameters.into_inner();
    let split_list = |text: &str| {
        text.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect::<Vec<_>>()
    };
    let filter = QueueFilter {
        // An entry that is not a number matches no job.
        numbers: split_list(&numbers)
            .iter()
            .map(|number| number.parse().unwrap_or(u64::MAX))
            .collect(),
        ids: split_list(&ids),
        users: owner.into_iter().collect(),
        with_unowned: true,
        names: name.into_iter().collect(),
        open,
        since,
        ..QueueFilter::default()
    };

    api.engine.linearize().await?;

    let mut query = filter.with(if used { TaskDetail::Usage } else { TaskDetail::All });
    let mut list = JobList::default();
    let mut job_count = 0;
    let mut task_count = 0;
    let mut is_cut = false;
    loop {
        let page = queue::build_page(&api.engine, &caller, &query).await;
        job_count += page.jobs.len();
        task_count += page.jobs.iter().map(|job| job.tasks.len()).sum::<usize>();
        query.after = list.add(page);

        let Some(after) = query.after.as_mut() else { break };
        if job_count >= JOBS_MAX {
            is_cut = true;
            break;
        }
        // Keep listing jobs after reaching the task limit, as release 8974e15 did.
        if task_count >= TASKS_MAX {
            (is_cut, after.task, query.tasks) = (true, None, TaskDetail::Open);
        }
        if task_count >= 2 * TASKS_MAX {
            break;
        }
    }

    let response = LegacyQueueResponse {
        now: list.now,
        jobs: list.into_jobs().map(as_released).collect(),
        is_cut,
    };
    Ok(CustomAnswer::untyped(HttpResponse::Ok().json(response)))
}

/// Converts a job to the release's format. In that release, a job with a begin time was held, and
/// `startsAt` was that time and never an estimate.
fn as_released(mut job: JobView) -> JobView {
    let is_disabled = matches!(job.state, JobState::Disabled | JobState::Disabling);
    job.starts_at = job.start.not_before.map(|at| at.0);
    if is_disabled && job.starts_at.is_some() && job.after.is_empty() {
        job.standing = JobStatus::Disabled;
    }

    job.metadata
        .extend(job.slurm.take().as_ref().map(metadata_item).map(|item| (item.name, item.value)));

    for range in &mut job.waiting {
        range.why = match range.why {
            WaitCause::HeldByCluster => WaitCause::Held,
            WaitCause::Backoff if is_disabled => WaitCause::Held,
            WaitCause::Never => WaitCause::Dependency,
            cause => cause,
        };
    }
    job
}
