//! The summary after a job: the resources that it requested and used.

use lote_api::routes;
use lote_api::task_details::resource_usage::JobUse;
use lote_client::Client;
use lote_client::jobs::labels;
use lote_terminal::{Output, note};
use std::time::Duration;

/// Usage figures arrive shortly after a task's end, so the command polls this many times.
const POLLS_MAX: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SHORT_RUN_MS: u64 = 10_000;

/// Prints the job's usage figures to a terminal. Scripts get them from `lote show`.
pub async fn print(client: &Client, job: &str) {
    if !Output::Stderr.is_terminal() {
        return;
    }

    let mut usage = JobUse::default();
    for _ in 0..POLLS_MAX {
        // Ignore errors, because the job's result does not depend on its usage figures.
        usage = client.ask(routes::JOB_USAGE.at([job])).await.unwrap_or_default();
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
