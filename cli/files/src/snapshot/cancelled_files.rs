//! Waits until the files of cancelled jobs are in their folder.
//!
//! In a shared folder a cancelled job's files are in place at once. So users expect the next job to
//! resume from them, and expect files that they delete to stay deleted.

use super::abbreviated_list;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, stream};
use lote_api::routes;
use lote_client::Client;
use lote_client::reporting::api_error;
use lote_terminal::output::one_line;
use lote_terminal::{Output, note};
use lote_types::model::JobLabel;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, a user at a terminal learns what the command waits for.
const NOTE_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONCURRENT_REQUESTS_MAX: usize = 16;
/// This sorts after the name of every result, so that the answer lists none.
const AFTER_ALL_RESULTS: &str = "~";

/// Waits for the caller's own jobs among `jobs` that ran in a snapshot. The jobs are cancelled
/// whatever happens here, so a failure is only a warning.
pub fn wait_for<'a>(client: &'a Client, jobs: &'a [String]) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        // A task may be cancelling its own job, whose files come back only after the task ends.
        if std::env::var_os("AZ_BATCH_TASK_ID").is_some() {
            return;
        }

        let started = Instant::now();
        let mut is_note_due = Output::Stderr.is_terminal();
        let mut busy = find_busy(client, jobs.to_vec()).await;

        while !busy.is_empty() && started.elapsed() < TIMEOUT {
            if is_note_due && started.elapsed() > NOTE_DELAY {
                note!("waiting for the files of {}", labels(&busy));
                is_note_due = false;
            }

            sleep(POLL_INTERVAL).await;
            busy = find_busy(client, busy.into_iter().map(|(job, _)| job).collect()).await;
        }

        if let Some((_, first)) = busy.first() {
            note!(
                "the files of {} have not been copied back yet; `lote job pull {}` waits for them",
                labels(&busy),
                first.argument()
            );
        }
    })
}

/// Returns the id and the label of each job whose files are in transit.
async fn find_busy(client: &Client, jobs: Vec<String>) -> Vec<(String, JobLabel)> {
    let checks = stream::iter(jobs).map(|job| async move {
        match label_if_busy(client, &job).await {
            Ok(label) => label.map(|label| (job, label)),
            Err(error) if super::pull::is_hidden_or_missing(&error) => None,
            Err(error) => {
                note!(
                    "warning: the files of job {job} may not have been copied back yet: {}",
                    api_error::format_error(&error)
                );
                None
            }
        }
    });

    let found: Vec<_> = checks.buffered(CONCURRENT_REQUESTS_MAX).collect().await;
    found.into_iter().flatten().collect()
}

/// Checks the job and its retries, each of which has results of its own.
async fn label_if_busy(client: &Client, job: &str) -> anyhow::Result<Option<JobLabel>> {
    let fetch = async |run: &str| {
        client.ask(routes::LIST_RESULTS.at([run]).query("after", &AFTER_ALL_RESULTS)).await
    };

    let listing = fetch(job).await?;
    if !listing.is_callers {
        return Ok(None);
    }

    let mut is_busy = listing.is_busy;
    for run in listing.runs.iter().filter(|run| !run.eq_ignore_ascii_case(job)) {
        is_busy = is_busy || fetch(run).await?.is_busy;
    }
    Ok(listing.label.filter(|_| is_busy))
}

fn labels(jobs: &[(String, JobLabel)]) -> String {
    abbreviated_list(jobs.iter().map(|(_, label)| one_line(&label.to_string())))
}
