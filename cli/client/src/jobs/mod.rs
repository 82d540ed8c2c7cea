//! Requests about jobs that several commands make.

pub mod retry;
pub mod runs;
pub mod signal;
pub mod start;

use crate::{Client, part};
use lote_api::inspect::JobDetails;

pub async fn details(client: &Client, job: &str) -> anyhow::Result<JobDetails> {
    Ok(serde_json::from_value(client.get(&format!("/lote/inspect/jobs/{}", part(job))).await?)?)
}

/// Returns the reason why the job's first waiting tasks wait, if it is known.
pub async fn why_it_waits(client: &Client, job: &str) -> Option<String> {
    Some(details(client, job).await.ok()?.waiting.into_iter().next()?.because)
}
