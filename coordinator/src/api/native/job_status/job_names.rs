//! `/lote/job-matches`: finds a job by its id or name, and labels jobs as a caller may see them.

use super::job_views::job_view;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::engine::Engine;
use actix_web::web;
use lote_api::job_status::job_mentions;
use lote_api::job_status::job_names::JobMatches;
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_core::state::{Cluster, JobFilter, JobRecord};
use lote_types::model::{JobId, JobLabel, JobState, Timestamp};
use serde::Deserialize;
use std::cmp::Reverse;
use std::ops::ControlFlow;

/// Maximum number of jobs that are listed for an ambiguous name.
const NAMESAKES_MAX: usize = 10;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::MATCH_JOB_NAME, RouteAccess::May(Right::See), get);
}

/// The label of a job, with its whole name if the caller may read the job. A retry has the label
/// of the job that it is a part of.
pub fn label(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> JobLabel {
    let job = cluster.listed_job(job);
    match cluster.job_name(job.key) {
        Some(name) if caller.may_read(cluster, job.id.as_str()) => JobLabel::new(job.key.0, name),
        _ => cluster.job_label(job),
    }
}

/// The label of exactly the job with this id. A retry has its own number and id, so that a message
/// about it is not taken to concern the whole job.
pub fn label_by_id(cluster: &Cluster, caller: &BatchCaller, id: &str) -> Option<JobLabel> {
    let job = cluster.job_by_id(caller.account, &JobId::new(id).ok()?)?;
    if cluster.is_part_of_another(job) {
        return Some(JobLabel::new(job.key.0, job.id.as_str()));
    }
    Some(label(cluster, caller, job))
}

/// Replaces the job ids in one of the cluster's messages with labels.
pub fn label_jobs(cluster: &Cluster, caller: &BatchCaller, message: &str) -> String {
    job_mentions::label_jobs(message, |id| label_by_id(cluster, caller, id))
}

#[derive(Debug, Deserialize)]
pub(super) struct WordQuery {
    word: String,
}

pub(super) async fn get(
    caller: BatchCaller,
    query: web::Query<WordQuery>,
    api: web::Data<BatchApi>,
) -> Result<JobMatches, Error> {
    let word = query.word.as_str();
    let find_by_id = || {
        api.engine.read(|cluster| {
            let job = cluster.job_by_id(caller.account, &JobId::new(word).ok()?)?;
            let label = label_by_id(cluster, &caller, word)?;
            Some(JobView { label, ..job_view(cluster, job, caller.may_read(cluster, word)) })
        })
    };

    // An id comes before a name, so catch up with the leader before concluding that it is unused.
    if find_by_id().is_none() {
        api.engine.linearize().await?;
    }

    Ok(match find_by_id() {
        Some(job) => JobMatches { by_id: Some(job), ..JobMatches::default() },
        None => find_by_name(&api.engine, &caller, word).await,
    })
}

async fn find_by_name(engine: &Engine, caller: &BatchCaller, name: &str) -> JobMatches {
    let mut found = Vec::new();
    let mut position = None;
    let scan = engine.read_in_batches(|cluster, budget| {
        let jobs = cluster.jobs_in(caller.account, JobFilter::Named(name), Timestamp(0), position);
        for (end, job) in jobs {
            position = Some((end, job.key));
            // A job that ends during the scan comes up a second time.
            let is_new = found.iter().all(|other: &JobView| other.key() != job.key.0);
            if is_new && is_own_job_named(cluster, caller, job, name) {
                let label = label(cluster, caller, job);
                found.push(JobView { label, ..job_view(cluster, job, true) });
            }

            if found.len() > NAMESAKES_MAX {
                break;
            }
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    let has_more = found.len() > NAMESAKES_MAX;
    found.truncate(NAMESAKES_MAX);
    found.sort_by_key(|job| Reverse(job.number));
    JobMatches { by_id: None, by_name: found, has_more }
}

fn is_own_job_named(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord, name: &str) -> bool {
    cluster.job_name(job.key) == Some(name)
        && cluster.owner(job.key) == caller.person_name()
        && job.state != JobState::Deleting
        && !cluster.is_part_of_another(job)
        && caller.may_read(cluster, job.id.as_str())
}
