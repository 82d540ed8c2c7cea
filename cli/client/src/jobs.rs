//! Requests about jobs that several commands make.

pub mod reference;
pub mod retry;
pub mod runs;
pub mod signal;
pub mod start;

use crate::options::plain_sentence;
use crate::{Client, part};
use lote_api::inspect::JobDetails;
use lote_api::needs::{self, ChangedNeeds, NeedsChange};

pub async fn details(client: &Client, job: &str) -> anyhow::Result<JobDetails> {
    Ok(serde_json::from_value(client.get(&format!("/lote/inspect/jobs/{}", part(job))).await?)?)
}

/// Returns the reason why the job's first waiting tasks wait, if it is known.
pub async fn why_it_waits(client: &Client, job: &str) -> Option<String> {
    Some(plain_sentence(&details(client, job).await.ok()?.waiting.first()?.because))
}

/// Changes the time limit or the resources of a job's tasks.
pub async fn change_needs(
    client: &Client,
    job: &str,
    change: &NeedsChange,
) -> anyhow::Result<ChangedNeeds> {
    let answer =
        client.post_repeatable(&needs::path(&part(job)), &serde_json::to_value(change)?).await;
    Ok(serde_json::from_slice(&answer.map_err(crate::queue::of_older)?)?)
}
