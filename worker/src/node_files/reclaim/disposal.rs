//! Removes the copies that a stored job's successful tasks leave behind, without waiting for a full
//! disk. Users of such a job look for its results in the cluster's storage.

use super::ended_tasks::RemovalStage;
use super::{ReclaimPass, Reclaimer};
use crate::transfer::cache;
use lote_shared::chunks::{ChunkStore, Manifest, read};
use lote_shared::clock::monotonic_ms;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

/// Files are hashed before they go, so that waits until no task has ended for this long.
const QUIET_MS: u64 = 3_000;
/// While tasks keep ending, their files stay for this long.
const AGE_MAX_MS: u64 = 60_000;

impl Reclaimer {
    /// With `is_local_cluster`, the files' cached chunks go too, because the coordinator has them
    /// on the same machine.
    pub async fn keep_disposing(self: Arc<Self>, is_local_cluster: bool) {
        loop {
            self.tasks.marked.notified().await;
            while self.tasks.last_disposable_ms().is_some() {
                tokio::time::sleep(Duration::from_millis(QUIET_MS)).await;
                self.dispose(is_local_cluster).await;
            }
        }
    }

    async fn dispose(&self, evicts_chunks: bool) {
        let now_ms = monotonic_ms();
        let is_quiet = self.tasks.last_disposable_ms().is_some_and(|ms| ms + QUIET_MS <= now_ms);
        let ended_by_ms = if is_quiet { now_ms } else { now_ms.saturating_sub(AGE_MAX_MS) };

        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let mut pass = ReclaimPass {
            reclaimer: self,
            lacking_bytes: &|| u64::MAX,
            chunks: VecDeque::new(),
            cancel,
            is_cluster_silent: false,
            has_removed: false,
        };

        let mut contents = Vec::new();
        for task in self.tasks.oldest_first(RemovalStage::Disposable { ended_by_ms }, now_ms) {
            let _turn = self.turn.lock().await;
            let tasks = Arc::clone(&self.tasks);
            let listed_task = task.clone();
            let files = spawn_blocking(move || tasks.unsettled_files(&listed_task)).await;
            contents.extend(files.into_iter().flatten().map(|(_, file)| file.copy.content));

            self.tasks.end_disposal(&task);
            pass.remove_files(task).await;
        }

        if evicts_chunks && !contents.is_empty() {
            let cache = self.cache.clone();
            drop(spawn_blocking(move || evict_chunks(&cache, &contents)).await);
        }
    }
}

/// A chunk that is missing, in use or not removable needs no further step. Blocks.
fn evict_chunks(cache: &ChunkStore, contents: &[Manifest]) {
    let mut chunks = Vec::new();
    for content in contents {
        let _ = read::references(cache, content, &mut |chunk| chunks.push(chunk));
    }

    let cutoff = cache::eviction_cutoff(cache);
    for chunk in chunks {
        let _ = cache.remove_older(chunk, cutoff);
    }
}
