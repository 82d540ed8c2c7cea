//! The faults that workers report about their disks.
//!
//! A worker repeats its report to every coordinator, so the faults are kept only in memory. They
//! are for display: the worker closes its nodes itself.

use crate::clock;
use lote_shared::network::IncomingStreams;
use lote_types::format::printable;
use lote_types::protocol::disk_health::{DiskFault, WORKER_REPORT_INTERVAL};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A fault that is not reported again within this time is forgotten.
const REPORT_LIFETIME: Duration = WORKER_REPORT_INTERVAL.saturating_mul(4);
const TEXT_LENGTH_MAX: usize = 512;

#[derive(Debug)]
struct ReportedFault {
    fault: DiskFault,
    /// By the monotonic clock.
    expires_at: Duration,
}

/// The faults by their workers' peer ids. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkerDiskFaults(Arc<Mutex<BTreeMap<String, ReportedFault>>>);

impl WorkerDiskFaults {
    pub fn get(&self, peer: &str, now: Duration) -> Option<DiskFault> {
        let reports = self.0.lock();
        let report = reports.get(peer).filter(|report| now < report.expires_at)?;
        Some(report.fault.clone())
    }

    fn record(&self, peer: String, fault: Option<DiskFault>, now: Duration) {
        let mut reports = self.0.lock();
        reports.retain(|reporter, report| *reporter != peer && now < report.expires_at);

        if let Some(mut fault) = fault {
            fault.folder = printable(&fault.folder, TEXT_LENGTH_MAX);
            fault.cause = printable(&fault.cause, TEXT_LENGTH_MAX);
            reports.insert(peer, ReportedFault { fault, expires_at: now + REPORT_LIFETIME });
        }
    }

    pub async fn serve(self, mut incoming: IncomingStreams) {
        while let Some((peer, mut stream)) = incoming.next().await {
            let faults = self.clone();
            tokio::spawn(tokio::time::timeout(WORKER_REPORT_INTERVAL, async move {
                if let Ok(Some(fault)) = stream.receive().await {
                    faults.record(peer.to_string(), fault, clock::monotonic());
                }
                stream.close().await;
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::protocol::disk_health::DiskState;

    #[test]
    fn a_fault_lasts_until_it_is_withdrawn_or_no_longer_repeated() {
        let fault =
            DiskFault { state: DiskState::Failed, folder: "/w".into(), cause: "EIO".into() };
        let faults = WorkerDiskFaults::default();
        for peer in ["healed", "silent"] {
            faults.record(peer.to_owned(), Some(fault.clone()), Duration::ZERO);
        }
        faults.record("healed".to_owned(), None, Duration::ZERO);

        assert_eq!(faults.get("healed", Duration::ZERO), None);
        assert_eq!(faults.get("silent", WORKER_REPORT_INTERVAL), Some(fault));
        assert_eq!(faults.get("silent", REPORT_LIFETIME), None);
    }
}
