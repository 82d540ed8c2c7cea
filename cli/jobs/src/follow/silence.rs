//! Notices that a machine of a followed job has stopped responding.

use lote_api::job_status::job_overview::SilentMachine;
use lote_api::routes;
use lote_client::Client;
use std::time::Duration;
use tokio::time::Instant;

/// How often to ask. A shorter silence, as when a worker restarts, is not reported.
const INTERVAL_MS: u64 = 10_000;

pub(super) struct SilenceWatch {
    asked_at: Instant,
    was_silent: bool,
}

impl SilenceWatch {
    pub fn new() -> SilenceWatch {
        SilenceWatch { asked_at: Instant::now(), was_silent: false }
    }

    /// Returns each silence once. The caller's own requests report any failure of the cluster.
    pub async fn poll(&mut self, client: &Client, job: &str) -> Option<SilentMachine> {
        if self.asked_at.elapsed() < Duration::from_millis(INTERVAL_MS) {
            return None;
        }
        self.asked_at = Instant::now();

        let overview = client.ask(routes::JOB_OVERVIEW.at([job])).await.ok()?;
        let machine = overview.silent_machine.filter(|machine| machine.silent_ms >= INTERVAL_MS);
        if std::mem::replace(&mut self.was_silent, machine.is_some()) { None } else { machine }
    }
}
