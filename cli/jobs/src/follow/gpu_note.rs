//! Tells a user who watches a job that its task sees no GPU, because all of them are held.

use lote_api::routes;
use lote_api::task_details::resource_usage::SEES_NO_GPU_NOTE;
use lote_client::Client;
use lote_terminal::{Output, note};
use std::pin::pin;
use std::time::Duration;

/// Most tasks start at once, and their workers report soon afterwards. The interval then doubles.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Runs `following`, and prints the note to a terminal as soon as the cluster has it. Scripts get
/// it from `lote job show`.
pub async fn print_during<T>(client: &Client, job: &str, following: impl Future<Output = T>) -> T {
    if !Output::Stderr.is_terminal() {
        return following.await;
    }

    let polling = async {
        let mut interval = FIRST_POLL_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            if print_if_reported(client, job).await {
                return;
            }
            interval = POLL_INTERVAL_MAX.min(interval * 2);
        }
    };

    let mut following = pin!(following);
    tokio::select! {
        () = polling => following.await,
        result = &mut following => {
            print_if_reported(client, job).await;
            result
        }
    }
}

/// Returns whether the note was printed. Errors are ignored, because the job's result does not
/// depend on the note.
async fn print_if_reported(client: &Client, job: &str) -> bool {
    let usage = client.ask(routes::JOB_USAGE.at([job])).await;
    let sees_no_gpu = usage.is_ok_and(|usage| usage.sees_no_gpu);
    if sees_no_gpu {
        note!("{SEES_NO_GPU_NOTE}");
    }
    sees_no_gpu
}
