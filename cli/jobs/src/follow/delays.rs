//! Notices what delays the running tasks of a followed job: a machine that has stopped responding,
//! a disk that hangs, or storage that does not take their results.

use lote_api::job_status::job_overview::SilentMachine;
use lote_api::task_details::resource_usage::WAITS_FOR_STORAGE_NOTE;
use lote_client::Client;
use lote_client::jobs::views;
use std::mem::replace;
use std::time::Duration;
use tokio::time::Instant;

/// How often to ask.
const INTERVAL_MS: u64 = 10_000;

pub struct DelayWatch {
    asked_at: Instant,
    was_silent: bool,
    was_stalled: bool,
    waited_for_storage: bool,
}

impl Default for DelayWatch {
    fn default() -> DelayWatch {
        DelayWatch {
            asked_at: Instant::now(),
            was_silent: false,
            was_stalled: false,
            waited_for_storage: false,
        }
    }
}

impl DelayWatch {
    /// Describes each delay once. The caller's own requests report any failure of the cluster.
    pub async fn poll(&mut self, client: &Client, job: &str) -> Vec<String> {
        if self.asked_at.elapsed() < Duration::from_millis(INTERVAL_MS) {
            return Vec::new();
        }
        self.asked_at = Instant::now();
        let Ok(overview) = views::overview(client, job).await else {
            return Vec::new();
        };

        let mut delays = Vec::new();
        if !replace(&mut self.was_stalled, overview.stalled_machine.is_some()) {
            delays.extend(overview.stalled_disk_text());
        }

        let machine = overview.silent_machine.filter(SilentMachine::is_worth_a_note);
        if !replace(&mut self.was_silent, machine.is_some()) {
            delays.extend(machine.map(|machine| machine.to_string()));
        }

        let has_waited = replace(&mut self.waited_for_storage, overview.waits_for_storage);
        if overview.waits_for_storage && !has_waited {
            delays.push(WAITS_FOR_STORAGE_NOTE.to_owned());
        }
        delays
    }
}
