//! Tells every coordinator about a fault of this worker's disk.
//!
//! The session cannot carry this report: it reaches only the leader, and a worker whose disk hangs
//! while it starts has none.

use crate::session::coordinators::KnownCoordinators;
use futures::future::join_all;
use lote_shared::disk_monitor::DiskMonitor;
use lote_shared::network::{Network, PeerId, Protocol};
use lote_types::protocol::disk_health::{DiskFault, DiskState, WORKER_REPORT_INTERVAL};
use tokio::time::timeout;

/// Runs until it is dropped. It must not run on the actors' thread.
pub(crate) async fn run(disk: DiskMonitor, network: Network, coordinators: KnownCoordinators) {
    disk.wait_for(DiskState::is_fault).await;
    loop {
        let fault = disk.fault();
        let reports = coordinators.peers().into_iter().map(|peer| send(&network, peer, &fault));
        // A lost report of a fault is repeated, and a fault that is not repeated expires.
        let _ = timeout(WORKER_REPORT_INTERVAL, join_all(reports)).await;

        if let Some(fault) = fault {
            let changed = disk.wait_for(|state| state != fault.state);
            let _ = timeout(WORKER_REPORT_INTERVAL, changed).await;
        } else {
            disk.wait_for(DiskState::is_fault).await;
        }
    }
}

async fn send(network: &Network, coordinator: PeerId, fault: &Option<DiskFault>) {
    if let Ok(mut stream) = network.open(coordinator, Protocol::WorkerDisk).await
        && stream.send(fault).await.is_ok()
    {
        stream.close().await;
    }
}
