//! How a command's messages call jobs: `@3 align` in a terminal, and by their ids in a pipe.
//!
//! This module looks the labels up, and [`Output`] applies them to the messages that it prints.

use crate::common_options::stdout_is_terminal;
use crate::{Client, error_status};
use lote_api::job_status::job_mentions;
use lote_api::job_status::job_names::JobMatches;
use lote_api::job_status::job_views::JobView;
use lote_api::routes::{self, RouteRequest};
use lote_terminal::Output;
use lote_terminal::output::one_line;
use lote_types::model::JobLabel;
use std::time::Duration;
use tokio::time::timeout;

/// A lookup that only improves a message must not hold up the command during an outage.
pub(super) const OPTIONAL_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the label of a job for later messages, if these go to a terminal.
pub fn remember(job: &JobView) {
    if stdout_is_terminal() {
        let name = job.label.name.as_deref().map(one_line);
        Output::remember_label(&job.id, JobLabel { name, ..job.label });
    }
}

/// Labels a new retry after its job, because the queue has no row for the retry.
pub fn remember_retry(retry: &str, job: &str) {
    if let Some(JobLabel { number, name }) = Output::known_label(job) {
        let name = name.map_or_else(|| "(retry)".to_owned(), |name| format!("{name} (retry)"));
        Output::remember_label(retry, JobLabel { number, name: Some(name) });
    }
}

/// Asks which jobs a word may stand for. There are none if the caller may not list jobs, as with
/// a task's token.
pub(super) async fn fetch_matches(client: &Client, word: &str) -> anyhow::Result<JobMatches> {
    read_matches(client.ask(matches_request(word)).await)
}

pub(super) fn matches_request(word: &str) -> RouteRequest<(), JobMatches> {
    routes::MATCH_JOB_NAME.request().query("word", &word)
}

pub(super) fn read_matches(response: anyhow::Result<JobMatches>) -> anyhow::Result<JobMatches> {
    let matches = match response {
        Err(error) if error_status(&error) == Some(403) => JobMatches::default(),
        response => response?,
    };

    matches.by_id.iter().chain(&matches.by_name).for_each(remember);
    Ok(matches)
}

/// In a terminal, looks up the label of a job. If that fails, messages have the job's id.
pub async fn look_up(client: &Client, id: &str) {
    if stdout_is_terminal() && Output::known_label(id).is_none() {
        let _ = timeout(OPTIONAL_LOOKUP_TIMEOUT, fetch_matches(client, id)).await;
    }
}

/// Looks up the jobs that one of the cluster's messages mentions, before it is printed.
pub async fn look_up_mentioned(client: &Client, message: &str) {
    for id in job_mentions::mentioned_ids(message) {
        look_up(client, &id).await;
    }
}

/// The label of a job that has been looked up in a terminal, and otherwise its id.
pub fn label(id: &str) -> String {
    Output::known_label(id).map_or_else(|| id.to_owned(), |label| label.to_string())
}
