//! Keeps a coordinator from acting as the leader while the cluster's version is too old to serve.
//!
//! Such a cluster only elects a leader and raises its version. It has no actors, sessions or
//! clean-ups, and the engine refuses all other commands.

use crate::engine::Engine;
use crate::leadership::Leadership;
use crate::service::Error;
use lote_core::state::cluster_version::OLDEST_SERVED;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Copies `raft` to `served`, but claims the leadership only after the cluster has reached a version
/// that this build serves, and `prepare` has succeeded.
pub(super) async fn lead_once_served(
    engine: Engine,
    mut raft: watch::Receiver<Leadership>,
    served: watch::Sender<Leadership>,
    prepare: impl Future<Output = Result<(), Error>>,
) {
    let publish = |leadership: Leadership| {
        served.send_if_modified(|known| std::mem::replace(known, leadership) != *known);
    };

    while engine.version() < OLDEST_SERVED {
        publish(Leadership { is_ours: false, ..raft.borrow().clone() });
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    if let Err(error) = prepare.await {
        // The end of this background task makes the coordinator exit.
        tracing::error!(%error, "could not finish the upgrade");
        return;
    }

    loop {
        publish(raft.borrow_and_update().clone());
        if raft.changed().await.is_err() {
            return;
        }
    }
}
