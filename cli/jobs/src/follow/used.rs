//! The summary line after a job: the resources that it requested and used.

use lote_api::measured::JobUse;
use lote_client::{Client, part};
use std::io::IsTerminal;
use std::time::Duration;

/// Usage figures arrive shortly after a task's end, so the command polls this many times.
const LOOKS: usize = 20;
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Prints the usage summary to a terminal, if the job has usage figures. Scripts get the figures
/// from `lote inspect job`.
pub async fn tell(client: &Client, job: &str) {
    if !std::io::stderr().is_terminal() {
        return;
    }

    let mut used = JobUse::default();
    for _ in 0..LOOKS {
        // Ignore errors, because the job's result does not depend on its usage figures.
        let answer = client.get(&format!("/lote/jobs/{}/use", part(job))).await.unwrap_or_default();
        used = serde_json::from_value(answer).unwrap_or_default();
        if used.awaited == 0 {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }

    if used.measured > 0 {
        eprintln!("lote: job {job} {used}");
    }
}
