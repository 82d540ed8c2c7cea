//! Exchanges health reports between coordinators, so that each can judge the health of the whole
//! cluster.

use crate::auth::CLOCK_SKEW_MAX_MS;
use crate::chunks::copies_status::CopiesStatus;
use crate::replaced_coordinators::ReplacedCoordinators;
use crate::replication::{CLOCK_OFF_MS, Replica, UploadSpaceCheck};
use lote_shared::network::{IncomingStreams, Network, OpenError, PeerId, Protocol};
use lote_types::protocol::coordinator_health::CoordinatorCondition;
use std::sync::Arc;
use std::time::Duration;

/// The time limit for serving one health request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether this clock offset makes the coordinator reject clients' requests. The check allows for a
/// small error in the clients' clocks.
pub fn refuses_clients(clock_off_ms: i64) -> bool {
    clock_off_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS - CLOCK_OFF_MS
}

/// Checks this coordinator's own health. Cheap to clone.
#[derive(Debug, Clone)]
pub struct OwnHealth {
    replica: Arc<Replica>,
    disk_space: Arc<UploadSpaceCheck>,
    copies: CopiesStatus,
    replaced: ReplacedCoordinators,
}

impl OwnHealth {
    pub fn new(
        replica: Arc<Replica>,
        disk_space: Arc<UploadSpaceCheck>,
        copies: CopiesStatus,
    ) -> OwnHealth {
        OwnHealth { replica, disk_space, copies, replaced: ReplacedCoordinators::default() }
    }

    /// The coordinators that this one has replaced. Other coordinators are not told about them.
    pub(crate) fn replaced(&self) -> &ReplacedCoordinators {
        &self.replaced
    }

    pub fn condition(&self) -> CoordinatorCondition {
        let status = self.replica.status();
        let clock_off_ms = self.replica.clocks().off_ms.get(&status.member).copied().unwrap_or(0);
        CoordinatorCondition {
            full: status.disk_trouble,
            refuses_content: self.disk_space.refuses_uploads(),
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
                if let Err(error) = stream.send(&health.condition()).await {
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
    match network.open(peer, Protocol::Condition).await {
        Ok(mut stream) => stream.receive().await.ok().flatten(),
        Err(OpenError::NotServed) => Some(CoordinatorCondition::default()),
        Err(error) => {
            tracing::debug!(%peer, %error, "could not ask another coordinator for its health");
            None
        }
    }
}
