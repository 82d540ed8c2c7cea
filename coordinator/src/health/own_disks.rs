//! The monitors of this coordinator's two disks, which may be the same device.

use crate::clock;
use crate::replication::Replica;
use lote_shared::disk_monitor::DiskMonitor;
use lote_types::protocol::disk_health::CoordinatorDiskFaults;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) struct OwnDisks {
    /// Holds Raft's log and the cluster's state.
    pub log: DiskMonitor,
    /// Holds the chunks of stored files.
    pub storage: DiskMonitor,
}

impl OwnDisks {
    pub fn watch(data_dir: &Path, chunks_dir: &Path) -> io::Result<OwnDisks> {
        fs::create_dir_all(chunks_dir)?;
        Ok(OwnDisks {
            log: DiskMonitor::start(data_dir)?,
            storage: DiskMonitor::start(chunks_dir)?,
        })
    }

    /// Makes the probes write only after a write of stored files, or on request. The log's own
    /// syncs show that its disk works.
    pub fn allow_sleep(&self) {
        self.log.set_idle(true);
        self.storage.set_idle(true);
    }

    pub fn faults(&self) -> CoordinatorDiskFaults {
        CoordinatorDiskFaults { log: self.log.fault(), storage: self.storage.fault() }
    }

    /// Tells the log's monitor about Raft's syncs, until dropped.
    pub async fn report_log_syncs(self, replica: Arc<Replica>) {
        let mut reported_syncs = 0;
        loop {
            let syncs = replica.status().log.syncs;
            if syncs != reported_syncs {
                self.log.note_sync();
                reported_syncs = syncs;
            }
            clock::next_tick(POLL_INTERVAL).await;
        }
    }
}
