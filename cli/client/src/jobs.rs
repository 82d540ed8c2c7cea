//! Requests about jobs that several commands make.

pub mod labels;
pub mod latest_runs;
pub mod python_calls;
pub mod reference;
pub mod retry;
pub mod signal;
pub mod start_conditions;

use crate::common_options::plain_sentence;
use crate::{Client, encode_segment};
use lote_api::job_control::change_resources::{ChangedNeeds, NeedsChange};
use lote_api::job_status::inspect_job_and_task::JobDetails;
use lote_api::routes;
use serde_json::Value;

pub async fn details(client: &Client, job: &str) -> anyhow::Result<JobDetails> {
    client.ask(routes::INSPECT_JOB.at([job])).await
}

/// Returns a job's first task as the Batch API shows it, or `null` if the job has no task.
pub async fn first_task(client: &Client, job: &str) -> anyhow::Result<Value> {
    let path = format!("/jobs/{}/tasks?maxresults=1", encode_segment(job));
    Ok(client.list(&path, 1).await?.pop().unwrap_or_default())
}

/// Returns the reason why the job's first waiting tasks wait, if it is known.
pub async fn waiting_reason(client: &Client, job: &str) -> Option<String> {
    let details = details(client, job).await.ok()?;
    let reason = &details.waiting.first()?.because;
    labels::look_up_mentioned(client, reason).await;
    Some(plain_sentence(reason))
}

/// Changes the time limit or the resources of a job's tasks.
pub async fn change_resources(
    client: &Client,
    job: &str,
    change: &NeedsChange,
) -> anyhow::Result<ChangedNeeds> {
    client.ask(routes::CHANGE_NEEDS.at([job]).body(change)?).await
}
