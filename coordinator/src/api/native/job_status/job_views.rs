//! Builds the view of a job, and serves it at `/lote/views/jobs/{job}`. Every answer that has a
//! job begins with [`job_view`], so that they all join its runs in the same way.

use super::job_overview;
use super::jobs::{is_rest_held, job_status};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::api::native::cluster::status::StatusSources;
use crate::auth::rights::Right;
use crate::clock;
use actix_web::web;
use lote_api::job_status::job_views::{JobView, RunView};
use lote_api::job_status::jobs::ReportedTaskCounts;
use lote_api::routes;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::{FILES_METADATA, JobKey, NOTIFY_METADATA};
use serde::Deserialize;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::JOB_VIEW, RouteAccess::May(Right::See), get);
}

/// The query parameters of the routes for a single job.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct JobParameters {
    pub overview: bool,
}

async fn get(
    caller: BatchCaller,
    job: web::Path<String>,
    parameters: web::Query<JobParameters>,
    api: web::Data<BatchApi>,
    sources: web::Data<StatusSources>,
) -> Result<JobView, Error> {
    let mut view = find(&api, &caller, &job)?;
    if parameters.overview {
        let overview = job_overview::with_delays(&api, &sources, &caller, JobKey(view.key()))?;
        view.overview = Some(Box::new(overview));
    }
    Ok(view)
}

/// The view of the job with this id, with its runs.
pub fn find(api: &BatchApi, caller: &BatchCaller, job: &str) -> Result<JobView, Error> {
    api.engine.read(|cluster| {
        let job = lookup::job_record(cluster, caller.account, job)?;
        Ok(view_with_runs(cluster, caller, job))
    })
}

/// Builds the fields that every view has. `may_read` says whether the caller may read the job.
pub fn job_view(cluster: &Cluster, job: &JobRecord, may_read: bool) -> JobView {
    let is_retry = cluster.is_part_of_another(job);
    let is_notification = may_read && find_metadata(job, NOTIFY_METADATA).is_some();
    let job = &*cluster.with_retries(job);
    let awaited = cluster.awaited_jobs(job);

    JobView {
        number: job.key.0.into(),
        id: job.id.to_string(),
        name: shown_name(cluster, job, may_read).to_owned(),
        label: cluster.job_label(job),
        is_retry,
        is_notification,
        owner: cluster.owner(job.key).map(str::to_owned),
        pool: job.spec.pool.to_string(),
        priority: job.spec.priority.into(),
        state: job.state.into(),
        standing: job_status(cluster, job).into(),
        terminate_reason: if may_read { job.terminate_reason.clone() } else { job.public_reason() },
        waits_for: describe_jobs(&awaited, |other| other.id.to_string()),
        waits_for_label: describe_jobs(&awaited, |other| cluster.job_label(other).to_string()),
        results_wait: cluster.results_delay(job.key, None, clock::wall()).is_some(),
        is_rest_held: is_rest_held(cluster, job),
        created: job.created.0,
        ended: job.ended.map(|ended| ended.0),
        active: job.counts.active,
        running: job.counts.running,
        succeeded: job.counts.succeeded,
        failed: job.counts.failed,
        ..JobView::default()
    }
}

/// Builds the view of a single job, which also has its runs.
pub fn view_with_runs(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> JobView {
    let may_read = |run: &JobRecord| caller.may_read(cluster, run.id.as_str());
    let current = cluster.current_run(job).key;
    let runs = cluster.runs(job.key).map(|run| run_view(run, run.key == current, may_read(run)));
    let retried = job.spec.retry_of.and_then(|first| cluster.job(first));

    JobView {
        runs: runs.collect(),
        retry_of: retried.map(|first| first.id.to_string()),
        cancelled: Some(cluster.cancelled_count(job.key)),
        ..job_view(cluster, job, may_read(job))
    }
}

fn run_view(run: &JobRecord, is_current: bool, may_read: bool) -> RunView {
    let counts = run.counts;
    let container = find_metadata(run, FILES_METADATA);
    let sent_files = container.filter(|name| may_read && name.starts_with(FILES_PREFIX));

    RunView {
        id: run.id.to_string(),
        is_current,
        is_resumed: run.spec.is_resumed,
        state: run.state.into(),
        pool: run.spec.pool.to_string(),
        priority: run.spec.priority,
        created: run.created.0,
        ended: run.ended.map(|ended| ended.0),
        counts: ReportedTaskCounts {
            active: counts.active,
            running: counts.running,
            succeeded: counts.succeeded,
            failed: counts.failed,
        },
        task_retries_max: run.spec.constraints.max_task_retry_count.into(),
        sent_files: sent_files.map(str::to_owned),
    }
}

fn find_metadata<'a>(run: &'a JobRecord, name: &str) -> Option<&'a str> {
    run.spec.metadata.iter().find(|item| item.name == name).map(|item| item.value.as_str())
}

/// Names the first of some jobs: `align`, `align and 3 more`.
fn describe_jobs(jobs: &[&JobRecord], name: impl Fn(&JobRecord) -> String) -> Option<String> {
    let (first, others) = jobs.split_first()?;
    Some(match others.len() {
        0 => name(first),
        more => format!("{} and {more} more", name(first)),
    })
}

/// Returns the job name that the caller may see.
pub(in crate::api::native) fn visible_name<'a>(
    cluster: &'a Cluster,
    caller: &BatchCaller,
    job: &'a JobRecord,
) -> &'a str {
    shown_name(cluster, job, caller.may_read(cluster, job.id.as_str()))
}

/// A caller without read access gets the id instead of the name, except for a Slurm job, whose id
/// contains the name anyway.
fn shown_name<'a>(cluster: &'a Cluster, job: &'a JobRecord, may_read: bool) -> &'a str {
    let is_visible = may_read || job.spec.slurm_options().is_some();
    cluster.job_name(job.key).filter(|_| is_visible).unwrap_or(job.id.as_str())
}
