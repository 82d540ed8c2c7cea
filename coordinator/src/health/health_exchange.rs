//! Exchanges health reports between coordinators, so that each can judge the health of the whole
//! cluster.

use crate::auth::CLOCK_SKEW_MAX_MS;
use crate::chunks::census::StoreEpoch;
use crate::chunks::copies_status::CopiesStatus;
use crate::chunks::swarm::Holdings;
use crate::chunks::swarm_plan::SlowLink;
use crate::clock;
use crate::health::own_disks::OwnDisks;
use crate::health::worker_disks::WorkerDiskFaults;
use crate::membership::replaced_coordinators::ReplacedCoordinators;
use crate::replication::{CLOCK_OFF_MS, Replica, UploadSpaceCheck};
use lote_shared::network::{IncomingStreams, Network, OpenError, PeerId, Protocol};
use lote_types::protocol::coordinator_health::CoordinatorCondition;
use lote_types::protocol::disk_health::CoordinatorDiskFaults;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time limit for serving one health request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of slow workers that a coordinator reports.
const SLOW_LINKS_MAX: usize = 16;

/// Whether this clock offset makes the coordinator reject clients' requests. The check allows for a
/// small error in the clients' clocks.
pub(crate) fn refuses_clients(clock_off_ms: i64) -> bool {
    clock_off_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS - CLOCK_OFF_MS
}

/// The third frame of `Protocol::Condition`. Builds before version 17 do not send it. Its format
/// must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreReport {
    /// `None` while the coordinator's chunks cannot be read.
    pub epoch: Option<StoreEpoch>,
    /// The index of the last log entry that the coordinator has applied.
    pub applied: u64,
    /// The number of chunks that were found damaged or unreadable within the last day.
    pub recent_damage: u64,
}

/// The frames that another coordinator has sent.
#[derive(Debug, Default)]
pub(crate) struct HealthReport {
    pub condition: CoordinatorCondition,
    pub disk_faults: CoordinatorDiskFaults,
    pub store: Option<StoreReport>,
    /// The workers that the coordinator has found slow, by peer id.
    pub slow_links: BTreeMap<String, SlowLink>,
    /// See [`OwnHealth::is_folder_shared`].
    pub is_folder_shared: bool,
}

/// Checks this coordinator's own health. Cheap to clone.
#[derive(Debug, Clone)]
pub struct OwnHealth {
    replica: Arc<Replica>,
    disk_space: Arc<UploadSpaceCheck>,
    copies: CopiesStatus,
    replaced: ReplacedCoordinators,
    worker_disks: WorkerDiskFaults,
    holdings: Holdings,
    disks: Option<OwnDisks>,
    /// When the current refusal of uploads was first noticed, by the monotonic clock.
    refusing_since: Arc<Mutex<Option<Duration>>>,
}

impl OwnHealth {
    pub fn new(
        replica: Arc<Replica>,
        disk_space: Arc<UploadSpaceCheck>,
        copies: CopiesStatus,
    ) -> OwnHealth {
        OwnHealth {
            replica,
            disk_space,
            copies,
            replaced: ReplacedCoordinators::default(),
            worker_disks: WorkerDiskFaults::default(),
            holdings: Holdings::default(),
            disks: None,
            refusing_since: Arc::default(),
        }
    }

    pub(crate) fn with_disks(self, disks: OwnDisks) -> OwnHealth {
        OwnHealth { disks: Some(disks), ..self }
    }

    pub(crate) fn disk_faults(&self) -> CoordinatorDiskFaults {
        self.disks.as_ref().map(OwnDisks::faults).unwrap_or_default()
    }

    /// Whether another process uses this coordinator's folder of chunks too.
    pub(crate) fn is_folder_shared(&self) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.storage.is_shared())
    }

    pub(crate) fn copies(&self) -> &CopiesStatus {
        &self.copies
    }

    fn store_report(&self) -> StoreReport {
        StoreReport {
            epoch: self.copies.own_epoch(),
            applied: self.replica.status().applied.unwrap_or(0),
            recent_damage: self.copies.recent_damage(),
        }
    }

    pub(crate) fn request_log_probe(&self) {
        if let Some(disks) = &self.disks {
            disks.log.request_probe();
        }
    }

    pub(crate) fn spare_storage_bytes(&self) -> Option<u64> {
        self.disk_space.last_spare_bytes()
    }

    /// Since when the storage has been full or faulty. No report made after that time claims room.
    pub(crate) fn refuses_uploads_since(&self) -> Option<Duration> {
        let mut since = self.refusing_since.lock();
        *since = self.disk_space.refuses_uploads().then(|| since.unwrap_or_else(clock::monotonic));
        *since
    }

    /// The coordinators that this one has replaced. Other coordinators are not told about them.
    pub(crate) fn replaced(&self) -> &ReplacedCoordinators {
        &self.replaced
    }

    /// The faults that workers have reported to this coordinator.
    pub(crate) fn worker_disks(&self) -> &WorkerDiskFaults {
        &self.worker_disks
    }

    /// What workers have told this coordinator about their large files.
    pub(crate) fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    /// The workers that this coordinator has found slow, by peer id.
    pub(crate) fn slow_links(&self) -> BTreeMap<String, SlowLink> {
        self.holdings.slow_links().into_iter().take(SLOW_LINKS_MAX).collect()
    }

    pub fn condition(&self) -> CoordinatorCondition {
        let status = self.replica.status();
        let clock_off_ms = self.replica.clocks().off_ms.get(&status.member).copied().unwrap_or(0);
        CoordinatorCondition {
            full: status.disk_trouble,
            refuses_content: self.refuses_uploads_since().is_some(),
            clock_off_ms,
            copies: self.copies.get(),
        }
    }
}

/// Answers other coordinators' requests for this coordinator's health.
pub async fn serve(mut incoming: IncomingStreams, health: OwnHealth) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let health = health.clone();
        tokio::spawn(async move {
            let respond = async {
                let send = async {
                    stream.send(&health.condition()).await?;
                    stream.send(&health.disk_faults()).await?;
                    stream.send(&health.store_report()).await?;
                    stream.send(&health.slow_links()).await?;
                    stream.send(&health.is_folder_shared()).await
                };
                if let Err(error) = send.await {
                    tracing::debug!(
                        %peer,
                        %error,
                        "could not send this coordinator's health to another coordinator"
                    );
                }
                stream.close().await;
            };
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, respond).await;
        });
    }
}

/// Asks another coordinator for its health; `None` if it does not answer. A build without health
/// reports counts as healthy.
pub async fn fetch(network: &Network, peer: PeerId) -> Option<CoordinatorCondition> {
    fetch_report(network, peer).await.map(|report| report.condition)
}

pub(crate) async fn fetch_report(network: &Network, peer: PeerId) -> Option<HealthReport> {
    match network.open(peer, Protocol::Condition).await {
        Ok(mut stream) => {
            let condition = stream.receive().await.ok()??;
            let disk_faults = stream.receive().await.ok()??;
            let store = stream.receive().await.ok()?;
            let slow_links = stream.receive().await.ok()??;
            let is_folder_shared = stream.receive().await.ok()??;
            Some(HealthReport { condition, disk_faults, store, slow_links, is_folder_shared })
        }
        Err(OpenError::NotServed) => Some(HealthReport::default()),
        Err(error) => {
            tracing::debug!(%peer, %error, "could not ask another coordinator for its health");
            None
        }
    }
}
