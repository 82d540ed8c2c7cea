//! Fetches the inputs that the leader has hinted into the cache, one task at a time, and only while
//! no task of this host downloads.
//!
//! A hint must never harm a task. So it frees no space, needs a margin of free space, and takes no
//! hold on the cache: its chunks can be evicted at any time, also while it runs. When it is
//! interrupted, the chunks that have arrived stay.

use super::Error;
use super::cluster_store::ClusterStore;
use super::hint_queue::{HintQueue, hinted_bytes};
use crate::disk::health::WorkerDisk;
use crate::disk::space::{DiskSpace, DiskStatus};
use lote_types::protocol::input_hints::HintedTask;
use std::time::Duration;
use tokio::sync::watch;

/// A hint begins once no task has downloaded for this long, because a task pauses between its
/// files, and because the hint for a short task is soon withdrawn.
const QUIET_TIME: Duration = Duration::from_millis(50);

/// How much of a host's disk its hints may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HintLimits {
    pub cache_bytes: u64,
    /// The free space below which the worker removes files of ended tasks.
    pub wanted_free_bytes: u64,
}

pub(crate) struct HintFetcher {
    queue: watch::Sender<HintQueue>,
    store: ClusterStore,
    disk: WorkerDisk,
    limits: HintLimits,
}

impl HintFetcher {
    /// Starts a fetcher in the current actix system, and returns its queue.
    pub fn start(
        store: ClusterStore,
        disk: WorkerDisk,
        limits: HintLimits,
    ) -> watch::Sender<HintQueue> {
        let queue = watch::Sender::new(HintQueue::new(limits.cache_bytes));
        actix_rt::spawn(HintFetcher { queue: queue.clone(), store, disk, limits }.run());
        queue
    }

    async fn run(self) {
        loop {
            self.wait_for_queue(|queue| queue.next_hint().is_some()).await;
            let next = self.queue.borrow().next_hint().cloned();
            let Some(hinted) = next else { continue };

            tokio::select! {
                biased;
                () = self.wait_for_queue(|queue| !queue.contains(hinted.task)) => {}
                () = self.fetch_between_downloads(&hinted) => {
                    self.queue.send_modify(|queue| queue.on_finished(hinted.task));
                }
            }
        }
    }

    async fn wait_for_queue(&self, is_reached: impl FnMut(&HintQueue) -> bool) {
        // `self` holds the sender, so the channel cannot close.
        let _ = self.queue.subscribe().wait_for(is_reached).await;
    }

    async fn fetch_between_downloads(&self, hinted: &HintedTask) {
        let downloads = self.store.task_downloads();
        let outcome = loop {
            downloads.wait_for_none().await;
            tokio::select! {
                biased;
                () = downloads.wait_for_any() => {}
                outcome = self.fetch(hinted) => break outcome,
            }
        };

        let task = hinted.task;
        match outcome {
            Ok(()) => tracing::debug!(%task, "fetched the inputs of a task in advance"),
            Err(error) => tracing::debug!(
                %task,
                %error,
                "could not fetch the inputs of a task in advance; the task will download them"
            ),
        }
    }

    async fn fetch(&self, hinted: &HintedTask) -> Result<(), Error> {
        tokio::time::sleep(QUIET_TIME).await;

        self.disk.measure().await;
        let task_count = self.queue.borrow().task_count();
        let disk = self.disk.status(self.limits.wanted_free_bytes);
        if !disk.is_some_and(|disk| has_room(disk, hinted_bytes(hinted), task_count)) {
            return Err(Error::Refused("the disk has too little free space".to_owned()));
        }

        for file in &hinted.files {
            self.store.fetch_hinted(file).await?;
        }
        Ok(())
    }
}

/// Whether a hint of `bytes` leaves the margin that `task_count` tasks with such inputs need.
fn has_room(mut disk: DiskStatus, bytes: u64, task_count: u32) -> bool {
    disk.free.bytes = disk.free.bytes.saturating_sub(bytes);
    disk.has_margin(DiskSpace { bytes, files: 0 }, task_count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_needs_its_own_size_and_twice_that_for_each_task() {
        let disk = |bytes| DiskStatus {
            free: DiskSpace { bytes, files: 0 },
            kept: DiskSpace { bytes: 100, files: 0 },
        };
        assert!(has_room(disk(130), 10, 1));
        assert!(!has_room(disk(129), 10, 1));
        assert!(!has_room(disk(149), 10, 2));
    }
}
