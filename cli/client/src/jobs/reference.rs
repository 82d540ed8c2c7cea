//! How a command line names a job: by its id, as `@17` by its number, or as `@last`. No id contains
//! `@`.

use crate::{Client, code_of, part};
use anyhow::{Context, bail};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_api::jobs::NewestJobs;
use lote_types::model::{JobId, NOTIFY_METADATA};

/// The latest job is looked for among this many, and then among the larger number.
const LAST_AMONG: [usize; 2] = [20, lote_api::jobs::SHOWN_MAX];

/// Returns the id for a command that only reads. A bare number that is no job's id counts as a
/// job's number.
pub async fn to_read(client: &Client, word: &str) -> anyhow::Result<String> {
    if word.parse::<u64>().is_ok() {
        return Ok(probably_meant(client, word).await.unwrap_or_else(|| word.to_owned()));
    }
    exact(client, word).await
}

/// Returns the id for a command that changes something. A bare word stays an id, so that a script
/// never hits another job by chance.
pub async fn exact(client: &Client, word: &str) -> anyhow::Result<String> {
    if let Some(reference) = word.strip_prefix('@') {
        let found = find(client, reference).await?;
        return found
            .with_context(|| format!("there is no job {word}; `lote queue` shows the jobs"));
    }

    if let Some(id) = probably_meant(client, word).await {
        eprintln!("lote: `{word}` is read as an id; write `@{word}` for the job {id}");
    }
    Ok(word.to_owned())
}

/// The job that `@word` would name, if no job has the id `word`. A failed request is left to the
/// command's own request to report.
async fn probably_meant(client: &Client, word: &str) -> Option<String> {
    if word != "last" && word.parse::<u64>().is_err() {
        return None;
    }
    match client.get(&format!("/jobs/{}?$select=id", part(word))).await {
        Err(error) if code_of(&error) == "JobNotFound" => find(client, word).await.ok()?,
        _ => None,
    }
}

/// Looks up the text after an `@`.
pub async fn find(client: &Client, reference: &str) -> anyhow::Result<Option<String>> {
    if reference == "last" {
        return own_latest(client).await;
    }
    let Ok(number) = reference.parse() else {
        bail!("`@{reference}` names no job; write a number as in `@17`, or `@last`");
    };

    let query =
        JobFilter { numbers: vec![number], ..JobFilter::default() }.with(TaskDetail::Counts);
    // The number of one task of a Slurm array also finds the array, but must not stand for all of
    // it.
    Ok(client.jobs(query).await?.into_jobs().find(|job| job.number == number).map(|job| job.id))
}

/// The job that the caller submitted last. Retries, notifications and the jobs of schedules do not
/// count.
async fn own_latest(client: &Client) -> anyhow::Result<Option<String>> {
    for most in LAST_AMONG {
        let newest: NewestJobs =
            client.fetch(&format!("/lote/inspect/jobs?mine=true&most={most}")).await?;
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
    let job = client.get(&format!("/jobs/{}", part(job))).await?;
    Ok(job["metadata"].as_array().into_iter().flatten().any(|item| item["name"] == NOTIFY_METADATA))
}
