//! Keeps the chunk cache and the unpacked snapshots together within one size.

use super::Folders;
use crate::transfer::cache::{keep_settled, sweep};
use lote_shared::chunks::ChunkStore;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Keeps the cache within its size, now and every minute, and copies in the chunks that exist only
/// in tasks' files.
pub async fn keep(cache: ChunkStore, folders: Arc<Folders>, bytes_max: u64) {
    tokio::join!(keep_small(&cache, &folders, bytes_max), keep_settled(&cache));
}

async fn keep_small(cache: &ChunkStore, folders: &Arc<Folders>, bytes_max: u64) {
    let mut ticks = tokio::time::interval(LOOK_EVERY);
    loop {
        ticks.tick().await;
        let cache = cache.clone();
        let folders = Arc::clone(folders);
        // Unpacked snapshots count towards the cache's limit; unused snapshots may take at most
        // half of it.
        let swept = tokio::task::spawn_blocking(move || {
            sweep(&cache, bytes_max.saturating_sub(folders.sweep(bytes_max / 2)))
        })
        .await;
        if let Ok(Err(error)) = swept {
            tracing::warn!(%error, "could not clean the chunk cache");
        }
    }
}
