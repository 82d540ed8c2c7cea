//! Keeps the chunk cache and the unpacked snapshots together within one size.

use super::SnapshotStore;
use crate::transfer::cache::{settle_periodically, sweep};
use lote_shared::chunks::ChunkStore;
use std::sync::Arc;
use std::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the cache within its size, now and every minute, and copies in the chunks that exist only
/// in tasks' files.
pub async fn maintain(cache: ChunkStore, snapshots: Arc<SnapshotStore>, bytes_max: u64) {
    tokio::join!(enforce_limit(&cache, &snapshots, bytes_max), settle_periodically(&cache));
}

async fn enforce_limit(cache: &ChunkStore, snapshots: &Arc<SnapshotStore>, bytes_max: u64) {
    let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        ticks.tick().await;
        let cache = cache.clone();
        let snapshots = Arc::clone(snapshots);
        // Unpacked snapshots count towards the cache's limit; unused snapshots may take at most
        // half of it.
        let swept = tokio::task::spawn_blocking(move || {
            sweep(&cache, bytes_max.saturating_sub(snapshots.sweep(bytes_max / 2)))
        })
        .await;
        if let Ok(Err(error)) = swept {
            tracing::warn!(%error, "could not clean the chunk cache");
        }
    }
}
