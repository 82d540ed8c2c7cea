//! Exchanges health reports between coordinators, so that each can judge the health of the whole
//! cluster.

use crate::auth::CLOCK_SKEW_MAX_MS;
use crate::data::copies::CopiesStatus;
use crate::replication::{CLOCK_OFF_MS, ContentRoom, Replica};
use lote_shared::chunks::CHUNK;
use lote_shared::chunks::store::Room;
use lote_shared::network::{Incoming, Network, OpenError, PeerId, Protocol};
use lote_types::protocol::condition::Condition;
use std::sync::Arc;
use std::time::Duration;

/// The time limit for serving one health request.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Whether this clock offset makes the coordinator reject clients' requests. The check allows for a
/// small error in the clients' clocks.
pub fn refuses_clients(clock_off_ms: i64) -> bool {
    clock_off_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS - CLOCK_OFF_MS
}

/// Checks this coordinator's own health. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Own {
    replica: Arc<Replica>,
    room: Arc<ContentRoom>,
    known: CopiesStatus,
}

impl Own {
    pub fn new(replica: Arc<Replica>, room: Arc<ContentRoom>, known: CopiesStatus) -> Own {
        Own { replica, room, known }
    }

    pub fn condition(&self) -> Condition {
        let status = self.replica.status();
        let clock_off_ms = self.replica.clocks().off_ms.get(&status.member).copied().unwrap_or(0);
        Condition {
            full: status.disk_trouble,
            refuses_content: self.room.ask(CHUNK as u64).is_err(),
            clock_off_ms,
            copies: self.known.get(),
        }
    }
}

/// Answers other coordinators' requests for this coordinator's health.
pub async fn serve(mut incoming: Incoming, own: Own) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let own = own.clone();
        tokio::spawn(async move {
            let answering = async {
                if let Err(error) = stream.send(&own.condition()).await {
                    tracing::debug!(
                        %peer,
                        %error,
                        "could not send this coordinator's health to another coordinator"
                    );
                }
                stream.close().await;
            };
            let _ = tokio::time::timeout(ANSWER_WITHIN, answering).await;
        });
    }
}

/// Asks another coordinator for its health; `None` if it does not answer. A build without health
/// reports counts as healthy.
pub async fn ask(network: &Network, peer: PeerId) -> Option<Condition> {
    match network.open(peer, Protocol::Condition).await {
        Ok(mut stream) => stream.receive().await.ok().flatten(),
        Err(OpenError::NotServed) => Some(Condition::default()),
        Err(error) => {
            tracing::debug!(%peer, %error, "could not ask another coordinator for its health");
            None
        }
    }
}
