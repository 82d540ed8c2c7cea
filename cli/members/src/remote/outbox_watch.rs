//! Has the gateway deliver the parcels of workers that have left, and holds back the news of their
//! end until then. The coordinator would otherwise start their tasks again.

use super::gateway_client::GatewayClient;
use lote_api::cluster::remotes::{RemoteReport, ReportAnswer};
use std::time::Duration;
use tokio::time::Instant;

/// How often the outbox is checked while no allocation has ended.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct OutboxWatch {
    last_check: Option<Instant>,
    /// The allocations that have ended, and have nothing more to deliver.
    settled: Vec<String>,
    notes: Vec<String>,
}

impl OutboxWatch {
    /// `ended` must be known before the outbox is read, since a parcel is a worker's last act.
    /// `answer` must be fresh, because the parcels of workers that it lacks are given up.
    pub async fn check(
        &mut self,
        gateway: &GatewayClient,
        answer: &ReportAnswer,
        ended: Vec<String>,
    ) {
        self.settled = ended;
        let is_due = self.last_check.is_none_or(|check| check.elapsed() >= CHECK_INTERVAL);
        if self.settled.is_empty() && !is_due {
            return;
        }
        self.last_check = Some(Instant::now());

        let names = answer.workers.iter().map(|worker| worker.name.clone()).collect();
        let outbox = match gateway.deliver_parcels(names).await {
            Ok(outbox) => outbox,
            Err(error) => {
                self.settled.clear();
                self.notes = vec![format!("could not look for results on the remote: {error:#}")];
                return;
            }
        };

        self.notes = outbox.warnings;
        for worker in answer.workers.iter().filter(|worker| outbox.waiting.contains(&worker.name)) {
            self.settled.retain(|id| Some(id) != worker.allocation.as_ref());
            self.notes.push(format!("the results of worker {} are being copied back", worker.name));
        }
    }

    pub fn describe(&self, report: &mut RemoteReport) {
        report.ended_allocations.clone_from(&self.settled);
        report.warnings.extend_from_slice(&self.notes);
    }
}
