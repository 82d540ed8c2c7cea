//! Makes room on a worker's disk by removing copies of what the cluster's storage has: cached
//! chunks, and the unchanged inputs and stored outputs of ended tasks (`files-and-storage.md` §11).
//! What was used longest ago goes first. Files that an unfinished job may read are the last resort,
//! and go only as far as the nodes need to stay open.
//!
//! An input goes even if its blob is gone, because the task did not write it. An output goes only
//! if the cluster confirms that it has the same bytes. [`ended_tasks`] knows which directories may
//! be touched, and [`unchanged_file`] decides about a single file.

mod disposal;
mod ended_tasks;
#[cfg(test)]
mod tests;
mod unchanged_file;

pub(crate) use self::ended_tasks::EndedTasks;

use self::ended_tasks::{EndedTask, RemovalStage};
use super::cluster_files::RecordedFile;
use crate::disk::health::WorkerDisk;
use crate::disk::space::DiskStatus;
use crate::transfer::cache::{self, CachedChunk};
use crate::transfer::cluster_copy::{ClusterCopy, FileRole};
use crate::transfer::cluster_store::Confirmation;
use futures::future::BoxFuture;
use lote_shared::chunks::ChunkStore;
use lote_shared::clock::monotonic_ms;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

/// The number of files that share one sync of their removals. Each takes two descriptors.
const BATCH_FILES_MAX: usize = 32;
/// A pass frees this fraction of the wanted space in addition, so that not every task needs a pass.
const HEADROOM_DIVISOR: u64 = 4;
/// The step in which space is freed if only inodes are lacking.
const STEP_BYTES: u64 = 1 << 20;
/// With this much space to spare, the last measurement is recent enough.
const AMPLE_BYTES: u64 = 8 << 30;

/// Asks the cluster whether it has an output.
pub(crate) type ConfirmFn =
    Box<dyn Fn(ClusterCopy) -> BoxFuture<'static, Confirmation> + Send + Sync>;

/// Says how many bytes are still to be freed, by the disk's last measurement.
type LackingBytesFn<'a> = &'a (dyn Fn() -> u64 + Sync);

/// Held by an attempt that still uploads although another task may run in its slots.
pub(crate) type OverlapGuard = OwnedRwLockReadGuard<()>;

/// Frees space for all nodes of a host.
pub(crate) struct Reclaimer {
    disk: WorkerDisk,
    wanted_free_bytes: u64,
    /// Only with less free space are files removed that a job may read.
    pub essential_free_bytes: u64,
    cache: ChunkStore,
    confirm: ConfirmFn,
    pub tasks: Arc<EndedTasks>,
    /// Lets one pass run at a time.
    turn: tokio::sync::Mutex<()>,
    /// The number of tasks that had been added when a pass last ran out of things to remove.
    exhausted_at: AtomicU64,
    /// A download that lacks room takes this lock for writing, and so waits for all
    /// [`OverlapGuard`]s.
    overlaps: Arc<RwLock<()>>,
}

/// One walk over all that may be removed.
struct ReclaimPass<'a> {
    reclaimer: &'a Reclaimer,
    lacking_bytes: LackingBytesFn<'a>,
    /// The least recently used first.
    chunks: VecDeque<CachedChunk>,
    /// Stops the hashing of a large file once the pass has been abandoned.
    cancel: CancellationToken,
    is_cluster_silent: bool,
    has_removed: bool,
}

impl Reclaimer {
    pub fn new(
        disk: WorkerDisk,
        wanted_free_bytes: u64,
        essential_free_bytes: u64,
        cache: ChunkStore,
        confirm: ConfirmFn,
    ) -> Reclaimer {
        Reclaimer {
            disk,
            wanted_free_bytes,
            essential_free_bytes,
            cache,
            confirm,
            tasks: Arc::default(),
            turn: tokio::sync::Mutex::default(),
            exhausted_at: AtomicU64::new(0),
            overlaps: Arc::default(),
        }
    }

    /// Whether a pass may find files of tasks that no earlier pass has given up on.
    pub fn may_help(&self) -> bool {
        self.tasks.added_count() != self.exhausted_at.load(Ordering::Relaxed)
    }

    /// Whether files may soon have to go from this disk.
    pub fn expects_removals(&self, disk: &DiskStatus) -> bool {
        disk.is_low() || disk.free.bytes / 2 < self.wanted_free_bytes
    }

    /// Whether a pass would now remove files that earlier passes have spared.
    pub fn is_last_resort_due(&self) -> bool {
        self.may_help() && self.lacking_bytes(self.essential_free_bytes) > 0
    }

    /// Tries to leave the wanted free space after `bytes` more are written. Returns whether it has
    /// removed anything.
    pub async fn make_room(&self, bytes: u64) -> bool {
        let needed_bytes = self.wanted_free_bytes.saturating_add(bytes);
        if self.lacking_bytes(needed_bytes.saturating_add(AMPLE_BYTES)) > 0 {
            self.disk.measure().await;
        }
        if self.lacking_bytes(needed_bytes) == 0 {
            return false;
        }

        let goal_bytes = needed_bytes.saturating_add(self.wanted_free_bytes / HEADROOM_DIVISOR);
        let essential_bytes = self.essential_free_bytes.saturating_add(bytes);
        self.remove_while(&|| self.lacking_bytes(goal_bytes), &|| {
            self.lacking_bytes(essential_bytes)
        })
        .await
    }

    /// Like [`Reclaimer::make_room`]. If that is not enough, it waits for the attempts that have
    /// given up their slots, because their files can go once they are stored.
    pub async fn make_room_for_download(&self, bytes: u64) -> bool {
        let has_removed = self.make_room(bytes).await;
        let has_room = self.lacking_bytes(self.essential_free_bytes.saturating_add(bytes)) == 0;
        if has_room || !self.has_overlap() {
            return has_removed;
        }

        drop(self.overlaps.write().await);
        self.make_room(bytes).await || has_removed
    }

    /// Whether an attempt that has given up its slots still uploads.
    pub fn has_overlap(&self) -> bool {
        self.overlaps.try_write().is_err()
    }

    /// Returns `None` while a download waits for room.
    pub fn begin_overlap(&self) -> Option<OverlapGuard> {
        Arc::clone(&self.overlaps).try_read_owned().ok()
    }

    fn lacking_bytes(&self, free_bytes: u64) -> u64 {
        match self.disk.status(free_bytes) {
            Some(disk) if disk.is_low() => {
                free_bytes.saturating_sub(disk.free.bytes).max(STEP_BYTES)
            }
            // Nothing is removed from a disk that has a fault or cannot be measured.
            _ => 0,
        }
    }

    async fn remove_while(
        &self,
        lacking_bytes: LackingBytesFn<'_>,
        lacking_essential_bytes: LackingBytesFn<'_>,
    ) -> bool {
        let _turn = self.turn.lock().await;
        if lacking_bytes() == 0 {
            // The pass that this one has waited for was enough.
            return false;
        }
        let added_count = self.tasks.added_count();

        let cache = self.cache.clone();
        let listed = spawn_blocking(move || cache::list(&cache)).await;
        let mut chunks = listed.ok().and_then(Result::ok).unwrap_or_default();
        chunks.sort_unstable_by_key(|chunk| chunk.last_used);

        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let mut pass = ReclaimPass {
            reclaimer: self,
            lacking_bytes,
            chunks: chunks.into(),
            cancel,
            is_cluster_silent: false,
            has_removed: false,
        };
        pass.remove_unused().await;
        if pass.measure_lacking_bytes().await == 0 {
            return pass.has_removed;
        }

        pass.lacking_bytes = lacking_essential_bytes;
        let has_spared_files = pass.remove_as_last_resort().await;
        if !has_spared_files {
            self.exhausted_at.store(added_count, Ordering::Relaxed);
        }
        pass.has_removed
    }
}

impl ReclaimPass<'_> {
    async fn measure_lacking_bytes(&self) -> u64 {
        self.reclaimer.disk.measure().await;
        (self.lacking_bytes)()
    }

    async fn remove_unused(&mut self) {
        for task in self.reclaimer.tasks.oldest_first(RemovalStage::Unused, monotonic_ms()) {
            self.evict_chunks(Some(task.ended)).await;
            if self.measure_lacking_bytes().await == 0 {
                return;
            }
            self.remove_files(task).await;
        }
        self.evict_chunks(None).await;
    }

    /// Returns whether files remain that were not tried.
    async fn remove_as_last_resort(&mut self) -> bool {
        for stage in [RemovalStage::InputsOfJobs, RemovalStage::Everything] {
            for task in self.reclaimer.tasks.oldest_first(stage, monotonic_ms()) {
                self.remove_files(task).await;
                if self.measure_lacking_bytes().await == 0 {
                    return true;
                }
            }
        }
        false
    }

    /// Evicts chunks as long as space is lacking; with `before`, only those that are older.
    async fn evict_chunks(&mut self, before: Option<SystemTime>) {
        loop {
            let cache = self.reclaimer.cache.clone();
            let cutoff = cache::eviction_cutoff(&cache);
            let limit = before.map_or(cutoff, |before| before.min(cutoff));

            let mut lacking_bytes = self.measure_lacking_bytes().await;
            let mut evicted = Vec::new();
            while let Some(chunk) = self.chunks.front().copied()
                && chunk.last_used < limit
                && lacking_bytes > 0
            {
                self.chunks.pop_front();
                lacking_bytes = lacking_bytes.saturating_sub(chunk.bytes);
                evicted.push(chunk.id);
            }
            if evicted.is_empty() {
                return;
            }

            // A chunk that was used since the listing stays.
            let evict = move || {
                evicted
                    .iter()
                    .filter(|id| cache.remove_older(**id, cutoff).unwrap_or(false))
                    .count()
            };
            self.has_removed |= spawn_blocking(evict).await.is_ok_and(|count| count > 0);
        }
    }

    async fn remove_files(&mut self, task: EndedTask) {
        let tasks = Arc::clone(&self.reclaimer.tasks);
        let listed_task = task.clone();
        let Ok(files) = spawn_blocking(move || tasks.unsettled_files(&listed_task)).await else {
            return;
        };

        let mut files = VecDeque::from(files);
        while !files.is_empty() {
            let lacking_bytes = self.measure_lacking_bytes().await;
            if lacking_bytes == 0 {
                return;
            }

            let batch = self.next_batch(&task, &mut files, lacking_bytes).await;
            let tasks = Arc::clone(&self.reclaimer.tasks);
            let cache = self.reclaimer.cache.clone();
            let cancel = self.cancel.clone();
            let task = task.clone();
            let removing = spawn_blocking(move || tasks.remove(&task, batch, &cache, &cancel));
            self.has_removed |= removing.await.unwrap_or(false);
        }
        self.reclaimer.tasks.put_off(&task, monotonic_ms());
    }

    /// Takes the next files that may go if they are unchanged.
    async fn next_batch(
        &mut self,
        task: &EndedTask,
        files: &mut VecDeque<(usize, RecordedFile)>,
        mut lacking_bytes: u64,
    ) -> Vec<(usize, RecordedFile)> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_FILES_MAX
            && lacking_bytes > 0
            && let Some((index, file)) = files.pop_front()
        {
            if file.copy.role == FileRole::Output {
                match self.confirm(&file.copy).await {
                    Confirmation::Stored => {}
                    Confirmation::Gone => {
                        self.reclaimer.tasks.settle(task, index);
                        continue;
                    }
                    Confirmation::LacksCopies | Confirmation::NoAnswer => continue,
                }
            }

            lacking_bytes = lacking_bytes.saturating_sub(file.copy.content.length);
            batch.push((index, file));
        }
        batch
    }

    /// A cluster that does not answer is asked only once in a pass.
    async fn confirm(&mut self, copy: &ClusterCopy) -> Confirmation {
        if self.is_cluster_silent {
            return Confirmation::NoAnswer;
        }

        let confirmation = (self.reclaimer.confirm)(copy.clone()).await;
        self.is_cluster_silent = confirmation == Confirmation::NoAnswer;
        confirmation
    }
}
