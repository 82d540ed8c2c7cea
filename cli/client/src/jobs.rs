//! Requests about jobs that several commands make.

pub mod labels;
pub mod python_calls;
pub mod reference;
pub mod retry;
pub mod signal;
pub mod start_conditions;
pub mod views;

use crate::Client;
use crate::common_options::plain_sentence;
use lote_api::job_control::change_resources::{ChangedNeeds, NeedsChange};
use lote_api::routes;

/// Returns the reason why the job's first waiting tasks wait, if it is known.
pub async fn waiting_reason(client: &Client, job: &str) -> Option<String> {
    let inspection = views::inspect_job(client, job).await.ok()?;
    let reason = &inspection.waits.groups.first()?.because;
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
