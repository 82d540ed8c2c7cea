//! `lote wait`: waits for the named jobs, or for all of the caller's.

use super::list::{JobListFilter, fetch_newest};
use crate::times::Since;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::job_status::jobs::LISTED_JOBS_MAX;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client};
use lote_client::connection::outage_retry::with_retries;
use lote_client::jobs::reference;
use lote_jobs::follow::progress::{INTERRUPTED_EXIT_CODE, wait_for_all, wait_for_each};
use lote_stages::stored::StoredJobs;
use lote_terminal::note;
use lote_types::model::Timestamp;
use std::collections::BTreeSet;
use std::process::ExitCode;

/// The states of jobs that have work left. An idle job has none, and may stay open forever.
const UNFINISHED: [JobStatus; 4] =
    [JobStatus::Running, JobStatus::Waiting, JobStatus::Disabled, JobStatus::Ending];

/// Scripts test for an id with `lote job wait`, so only `lote wait` always takes names.
pub(super) async fn wait_for_named(
    common: &ClientOptions,
    jobs: &[String],
    always_takes_names: bool,
) -> anyhow::Result<ExitCode> {
    let client = client(common)?;
    let mut ids = Vec::new();
    for argument in jobs {
        let id = if always_takes_names {
            reference::resolve_any(&client, argument).await
        } else {
            reference::resolve_lenient(&client, argument).await
        };
        ids.push(if jobs.len() > 1 { id.or_else(reference::keep_as_id)? } else { id? });
    }
    wait_for_all(&client, &ids, common.output, &StoredJobs::default()).await
}

/// Waits until none of the caller's jobs is unfinished. Jobs and retries that are submitted in the
/// meantime count too, even if they have ended before their turn.
pub(super) async fn wait_for_own(common: &ClientOptions) -> anyhow::Result<ExitCode> {
    let client = client(common)?;
    let own = JobListFilter { mine: true, ..JobListFilter::default() };
    let (newest, _) = fetch_newest(&client, &own, 1).await?;

    let mut seen = BTreeSet::new();
    let mut exit_code = ExitCode::SUCCESS;
    loop {
        let mut jobs = with_retries(|| fetch_pending(&client, newest.first())).await?;
        jobs.retain(|job| seen.insert(job.number));
        if jobs.is_empty() {
            break;
        }

        let ids: Vec<String> = jobs.into_iter().map(|job| job.id).collect();
        let outcome = wait_for_each(&client, &ids, common.output, &StoredJobs::default()).await;
        if outcome == ExitCode::from(INTERRUPTED_EXIT_CODE) {
            return Ok(outcome);
        }
        if outcome != ExitCode::SUCCESS {
            exit_code = outcome;
        }
    }

    if seen.is_empty() {
        note!("none of your jobs is running or waiting");
    }
    Ok(exit_code)
}

/// Lists the caller's unfinished jobs and those after `newest_at_start`, the oldest first.
async fn fetch_pending(
    client: &Client,
    newest_at_start: Option<&JobView>,
) -> anyhow::Result<Vec<JobView>> {
    let unfinished = JobListFilter { mine: true, ..JobListFilter::of(&UNFINISHED) };
    let (mut jobs, _) = fetch_newest(client, &unfinished, LISTED_JOBS_MAX).await?;
    // The wait for a job includes the retries that it has so far.
    jobs.retain(|job| !job.is_retry);

    let since = newest_at_start.map(|job| Timestamp(job.created));
    let recent = JobListFilter { mine: true, since: since.map(Since), ..JobListFilter::default() };
    let (recent, _) = fetch_newest(client, &recent, LISTED_JOBS_MAX).await?;
    let is_new = |job: &JobView| newest_at_start.is_none_or(|last| job.number > last.number);
    let is_skipped = |job: &JobView| [JobStatus::Idle, JobStatus::Deleting].contains(&job.status());
    jobs.extend(recent.into_iter().filter(|job| is_new(job) && !is_skipped(job)));

    // A task that runs this command must not wait for its own job.
    let enclosing_job = std::env::var("AZ_BATCH_JOB_ID").ok();
    jobs.retain(|job| Some(&job.id) != enclosing_job.as_ref());
    jobs.sort_by_key(|job| job.number);
    Ok(jobs)
}
