//! The summary line after a job: the resources that it requested and used.

use lote_api::resource_usage::JobUse;
use lote_client::jobs::labels;
use lote_client::{Client, encode_segment};
use lote_terminal::{Output, note};
use std::time::Duration;

/// Usage figures arrive shortly after a task's end, so the command polls this many times.
const POLLS_MAX: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SHORT_RUN_MS: u64 = 10_000;

/// Prints the usage summary to a terminal, if the job has usage figures. Scripts get the figures
/// from `lote inspect job`.
pub async fn print(client: &Client, job: &str) {
    if !Output::Stderr.is_terminal() {
        return;
    }

    let mut usage = JobUse::default();
    for _ in 0..POLLS_MAX {
        // Ignore errors, because the job's result does not depend on its usage figures.
        let response = client
            .get(&format!("/lote/jobs/{}/use", encode_segment(job)))
            .await
            .unwrap_or_default();
        usage = serde_json::from_value(response).unwrap_or_default();
        if usage.awaited == 0 {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // "Used 0.0 cores" says nothing about a job of a few seconds.
    let is_trivial = usage.run_ms < SHORT_RUN_MS * usage.measured
        && usage.cpu_ms < usage.run_ms / 10
        && usage.asked.gpus == 0;
    if usage.measured > 0 && !is_trivial {
        note!("job {} {usage}", labels::label(job));
    }
}
