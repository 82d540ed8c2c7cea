//! How a command line names a job: by its id, as `@17` by its number, as `@last`, or by its name.
//! No id contains `@`, and an id comes before a name.
//!
//! A script that tests whether an id exists must not find a job with that name instead, so most
//! commands take names only in a terminal. A script inherits its terminal, so commands that change
//! a job take none.

use super::labels::{self, OPTIONAL_LOOKUP_TIMEOUT};
use super::views;
use crate::common_options::stdout_is_terminal;
use crate::reporting::error_report::cluster_error;
use crate::{Client, has_code};
use anyhow::bail;
use lote_api::errors::Code;
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::job_status::job_names::JobMatches;
use lote_api::job_status::job_views::JobView;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::{JobId, JobLabel};
use tokio::time::timeout;

/// The latest job is looked for among this many, and then among the larger number.
const LATEST_SEARCH_LIMITS: [usize; 2] = [20, lote_api::job_status::jobs::LISTED_JOBS_MAX];

/// A command that takes only ids here was given the name of a job.
#[derive(Debug, thiserror::Error)]
#[error("there is no job with the id `{word}`; {advice}")]
pub(crate) struct NameInsteadOfId {
    word: String,
    advice: String,
}

/// Turns the refusal of a name into a note, for a command that continues without such a job.
pub fn keep_as_id(error: anyhow::Error) -> anyhow::Result<String> {
    let refusal = error.downcast::<NameInsteadOfId>()?;
    note!("{refusal}");
    Ok(refusal.word)
}

/// Returns the id for a command that reads or waits. A bare number that is no job's id counts as a
/// job's number, and in a terminal a name selects its job.
pub async fn resolve_lenient(client: &Client, argument: &str) -> anyhow::Result<String> {
    resolve_to_read(client, argument, stdout_is_terminal()).await
}

/// Like [`resolve_lenient`], but takes a name in a pipe too, as in `lote logs align | less`.
pub async fn resolve_any(client: &Client, argument: &str) -> anyhow::Result<String> {
    resolve_to_read(client, argument, true).await
}

/// Like [`resolve_exact`], but in a terminal a name selects its job.
pub async fn resolve_exact_or_name(client: &Client, argument: &str) -> anyhow::Result<String> {
    if stdout_is_terminal() {
        resolve_dependency(client, argument).await
    } else {
        resolve_exact(client, argument).await
    }
}

/// Like [`resolve_exact`], but a name selects its job, wherever the output goes.
pub async fn resolve_dependency(client: &Client, argument: &str) -> anyhow::Result<String> {
    if let Some(id) = find_by_name(client, argument).await? {
        return Ok(id);
    }
    resolve_exact(client, argument).await
}

async fn resolve_to_read(
    client: &Client,
    argument: &str,
    takes_names: bool,
) -> anyhow::Result<String> {
    let is_number = argument.parse::<u64>().is_ok();
    if is_number && let Some(id) = guess_reference(client, argument).await {
        labels::look_up(client, &id).await;
        return Ok(id);
    }

    if takes_names && let Some(id) = find_by_name(client, argument).await? {
        return Ok(id);
    }
    if is_number { Ok(argument.to_owned()) } else { resolve_exact(client, argument).await }
}

/// Returns the id for a command that changes something. A bare word stays an id, so that a script
/// never hits another job by chance.
pub async fn resolve_exact(client: &Client, argument: &str) -> anyhow::Result<String> {
    if let Some(reference) = argument.strip_prefix('@') {
        let id = find(client, reference).await?.ok_or_else(|| {
            let message = format!("there is no job {argument}; `lote queue` shows the jobs");
            cluster_error(Code::JobNotFound, message)
        })?;
        labels::look_up(client, &id).await;
        return Ok(id);
    }

    if let Some(id) = guess_reference(client, argument).await {
        labels::look_up(client, &id).await;
        let job = labels::label(&id);
        note!("`{argument}` is treated as a job id; write `@{argument}` if you mean the job {job}");
    } else if stdout_is_terminal() || JobLabel::generated_stem(argument).is_none() {
        refuse_name(client, argument).await?;
    }
    Ok(argument.to_owned())
}

/// The id of the job that has `word` as its id, or else of the caller's only job with that name.
async fn find_by_name(client: &Client, word: &str) -> anyhow::Result<Option<String>> {
    if word.starts_with('@') {
        return Ok(None);
    }

    let matches = labels::read_matches(client.ask_patiently(labels::matches_request(word)).await)?;
    match matches.by_name.as_slice() {
        [] => Ok(matches.by_id.is_some().then(|| word.to_owned())),
        [job] => Ok(Some(job.id.clone())),
        _ => {
            let message = format!(
                "several of your jobs are named `{}`; specify one of them by its number: {}",
                one_line(word),
                list_namesakes(&matches)
            );
            Err(cluster_error(Code::JobNotFound, message))
        }
    }
}

/// Says what to write instead, if `word` is a name. The command's own request reports any failure
/// of the cluster.
async fn refuse_name(client: &Client, word: &str) -> Result<(), NameInsteadOfId> {
    let lookup = timeout(OPTIONAL_LOOKUP_TIMEOUT, labels::fetch_matches(client, word));
    let Ok(Ok(matches)) = lookup.await else { return Ok(()) };

    let advice = match matches.by_name.as_slice() {
        [] => return Ok(()),
        [job] => format!("write `@{}` to refer to your job with that name", job.number),
        _ => format!(
            "to refer to a job with that name, use its number: {}",
            list_namesakes(&matches)
        ),
    };
    Err(NameInsteadOfId { word: word.to_owned(), advice })
}

/// Lists jobs that have the same name: `@5 (running), @3 (failed)`.
fn list_namesakes(matches: &JobMatches) -> String {
    let describe = |job: &JobView| format!("@{} ({})", job.number, one_line(job.status_name()));
    let listed: Vec<String> = matches.by_name.iter().map(describe).collect();
    let more = if matches.has_more { ", and more (see `lote queue`)" } else { "" };
    format!("{}{more}", listed.join(", "))
}

/// The job that `argument` would name with an `@` before it, if no job has that id. A failed
/// request is left to the command's own request to report.
async fn guess_reference(client: &Client, argument: &str) -> Option<String> {
    if argument != "last" && argument.parse::<u64>().is_err() {
        return None;
    }
    match views::job(client, argument).await {
        Err(error) if has_code(&error, Code::JobNotFound) => find(client, argument).await.ok()?,
        _ => None,
    }
}

/// Looks up the text after an `@`.
pub async fn find(client: &Client, reference: &str) -> anyhow::Result<Option<String>> {
    if reference == "last" {
        return find_own_latest(client).await;
    }
    let Ok(number) = reference.parse() else {
        bail!(
            "`@{reference}` is not a valid job reference; write a job number such as `@17`, or \
             `@last`"
        );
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
        let newest = views::newest_jobs(client, "mine=true", limit).await?;
        for job in newest.jobs {
            let is_scheduled = JobId::new(&job.id).is_ok_and(|id| id.schedule().is_some());
            if !job.is_retry && !is_scheduled && !job.is_notification {
                return Ok(Some(job.id));
            }
        }
    }
    Ok(None)
}
