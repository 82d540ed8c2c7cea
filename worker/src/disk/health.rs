//! The worker's view of its disk's monitor. Nothing here blocks the calling thread.

use super::space::DiskStatus;
use lote_shared::disk_monitor::DiskMonitor;
use lote_types::model::NodeError;
use lote_types::protocol::disk_health::DiskState;

#[derive(Debug, Clone)]
pub(crate) struct WorkerDisk {
    pub monitor: DiskMonitor,
}

impl WorkerDisk {
    pub fn has_fault(&self) -> bool {
        self.monitor.state().is_fault()
    }

    /// The latest free space. `None` during a fault, when the figures may be those of the disk
    /// underneath the mount point, and must not cause deletions.
    pub fn status(&self, reserved_bytes: u64) -> Option<DiskStatus> {
        if self.has_fault() {
            return None;
        }
        Some(DiskStatus::new(self.monitor.space()?, reserved_bytes))
    }

    /// Brings [`WorkerDisk::status`] up to date, unless the disk has a fault or develops one.
    pub async fn measure(&self) {
        let monitor = self.monitor.clone();
        let measuring =
            async { tokio::task::spawn_blocking(move || monitor.measure_blocking()).await };
        tokio::select! {
            biased;
            _ = self.monitor.wait_for(DiskState::is_fault) => {}
            _ = measuring => {}
        }
    }

    /// The disk's state just after something has failed on it. A known fault needs no new probe.
    pub async fn state_after_failure(&self) -> DiskState {
        match self.monitor.state() {
            state if state.is_fault() => state,
            _ => self.monitor.probe_now().await,
        }
    }
}

/// The error of a node whose disk has this fault. Every user may read it, so it names no path.
pub(crate) fn node_error(fault: DiskState) -> NodeError {
    NodeError {
        code: NodeError::DISK_FAULT.into(),
        message: format!("the node's disk {fault} (see `lote status`)"),
        details: Vec::new(),
    }
}
