//! Proposes [`BlobAction::Sweep`] repeatedly while blob records await removal. Each sweep removes a
//! limited number of records.
//!
//! Only the leader should run the sweeper, to avoid needless proposals. Running it on several
//! coordinators is safe, because a redundant sweep changes nothing.

use crate::chunks::storage::FileStorage;
use crate::engine::Engine;
use lote_core::state::CommandOutcome;
use lote_core::state::blobs::BlobAction;
use std::time::Duration;

/// Pause between checks when there is nothing to do.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two `Sweep` proposals, so that other traffic goes first.
const SWEEP_PAUSE: Duration = Duration::from_millis(20);

/// Removes blob records periodically, until dropped. Calls `is_leader` before each round.
pub async fn run(storage: FileStorage, is_leader: impl Fn() -> bool) {
    loop {
        if is_leader() {
            run_round(&storage, &is_leader).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// One round over all accounts: removes everything that is due now.
pub(crate) async fn run_round(storage: &FileStorage, is_leader: impl Fn() -> bool) {
    let now = storage.backend.engine().map_or_else(|| (storage.clock)(), Engine::age_time);
    let accounts = storage.backend.read(|blobs| blobs.to_sweep(now)).unwrap_or_default();
    for account in accounts {
        while is_leader() {
            match storage.backend.propose(account, BlobAction::Sweep).await {
                Ok(Ok(CommandOutcome::Continued { more: true })) => {
                    tokio::time::sleep(SWEEP_PAUSE).await
                }
                Ok(Ok(_)) => break,
                Ok(Err(error)) => {
                    tracing::warn!(
                        %error,
                        "could not clean up deleted blobs; trying again later"
                    );
                    break;
                }
                // The cluster is busy or has no quorum; the next round retries.
                Err(error) => {
                    tracing::debug!(
                        %error,
                        "the cluster did not confirm a sweep of deleted blobs; \
                         the next sweep tries again"
                    );
                    return;
                }
            }
        }
    }
}
