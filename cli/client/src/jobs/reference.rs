//! How a command line names a job: by its id, as `@17` by its number, or as `@last`. No id contains
//! `@`.

use crate::error_report::cluster_error;
use crate::{Client, encode_segment, error_code};
use anyhow::bail;
use lote_api::errors::Code;
use lote_api::job_filter::{QueueFilter, TaskDetail};
use lote_api::jobs::NewestJobs;
use lote_types::model::{JobId, NOTIFY_METADATA};

#[doc(hidden)]
pub use crate::released_paths::jobs_reference::*;

/// The latest job is looked for among this many, and then among the larger number.
const LATEST_SEARCH_LIMITS: [usize; 2] = [20, lote_api::jobs::LISTED_JOBS_MAX];

/// Returns the id for a command that only reads. A bare number that is no job's id counts as a
/// job's number.
pub async fn resolve_lenient(client: &Client, argument: &str) -> anyhow::Result<String> {
    if argument.parse::<u64>().is_ok() {
        return Ok(guess_reference(client, argument).await.unwrap_or_else(|| argument.to_owned()));
    }
    resolve_exact(client, argument).await
}

/// Returns the id for a command that changes something. A bare word stays an id, so that a script
/// never hits another job by chance.
pub async fn resolve_exact(client: &Client, argument: &str) -> anyhow::Result<String> {
    if let Some(reference) = argument.strip_prefix('@') {
        let found = find(client, reference).await?;
        return found.ok_or_else(|| {
            let message = format!("there is no job {argument}; `lote queue` shows the jobs");
            cluster_error(Code::JobNotFound, message)
        });
    }

    if let Some(id) = guess_reference(client, argument).await {
        eprintln!("lote: `{argument}` is read as an id; write `@{argument}` for the job {id}");
    }
    Ok(argument.to_owned())
}

/// The job that `argument` would name with an `@` before it, if no job has that id. A failed
/// request is left to the command's own request to report.
async fn guess_reference(client: &Client, argument: &str) -> Option<String> {
    if argument != "last" && argument.parse::<u64>().is_err() {
        return None;
    }
    match client.get(&format!("/jobs/{}?$select=id", encode_segment(argument))).await {
        Err(error) if error_code(&error) == "JobNotFound" => find(client, argument).await.ok()?,
        _ => None,
    }
}

/// Looks up the text after an `@`.
pub async fn find(client: &Client, reference: &str) -> anyhow::Result<Option<String>> {
    if reference == "last" {
        return find_own_latest(client).await;
    }
    let Ok(number) = reference.parse() else {
        bail!("`@{reference}` names no job; write a number as in `@17`, or `@last`");
    };

    let query =
        QueueFilter { numbers: vec![number], ..QueueFilter::default() }.with(TaskDetail::Counts);
    // The number of one task of a Slurm array also finds the array, but must not stand for all of
    // it.
    Ok(client.jobs(query).await?.into_jobs().find(|job| job.number == number).map(|job| job.id))
}

/// The job that the caller submitted last. Retries, notifications and the jobs of schedules do not
/// count.
async fn find_own_latest(client: &Client) -> anyhow::Result<Option<String>> {
    for limit in LATEST_SEARCH_LIMITS {
        let newest: NewestJobs =
            client.fetch(&format!("/lote/inspect/jobs?mine=true&most={limit}")).await?;
        for job in newest.jobs {
            let is_scheduled = JobId::new(&job.job).is_ok_and(|id| id.schedule().is_some());
            if !job.is_retry && !is_scheduled && !is_notification(client, &job.job).await? {
                return Ok(Some(job.job));
            }
        }
    }
    Ok(None)
}

/// Whether `--notify` made this job.
pub async fn is_notification(client: &Client, job: &str) -> anyhow::Result<bool> {
    let job = client.get(&format!("/jobs/{}", encode_segment(job))).await?;
    Ok(job["metadata"].as_array().into_iter().flatten().any(|item| item["name"] == NOTIFY_METADATA))
}
