//! Says that a task has failed because it filled its disk, which its output cannot show.

use lote_api::task_details::task_views::TaskView;
use lote_client::Client;
use lote_client::jobs::views;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::FailureInfo;
use std::time::Duration;

/// A task's error line arrives shortly after its end, and a silent task has none.
const POLL_DELAYS_MS: [u64; 3] = [0, 20, 80];

/// `task` is the job's only task, and has ended.
pub async fn explain(client: &Client, job: &str, task: &TaskView) {
    if task.failure_code() != "FailureExitCode" {
        return;
    }

    for delay_ms in POLL_DELAYS_MS {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;

        // The exit code reports the failure in any case.
        let Ok(overview) = views::overview(client, job).await else { return };
        if let Some(line) = overview.last_error {
            if line.starts_with(FailureInfo::FILLED_DISK) {
                note!("{}", one_line(&line));
            }
            return;
        }
    }
}
