//! Repeats an attempt's transfer with the cluster's storage until it succeeds, or the fault is the
//! user's. The attempt cancels a transfer that makes no progress (`attempt::stall`).

use super::ClusterStore;
use crate::transfer::progress::{Fault, TransferId, TransferProgress, TransferReport, Trouble};
use crate::transfer::{Backoff, Error, Retries};
use lote_shared::network::PeerId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Shares the progress of an attempt's transfers with its actor.
#[derive(Debug, Default)]
pub(crate) struct TransferTracker {
    /// A download has no destination.
    progress: Mutex<TransferProgress<Option<PeerId>>>,
    /// The bytes sent to storage outside the cluster. Each is progress, because those uploads have
    /// a limited number of tries.
    pub(super) outside_bytes: Arc<AtomicU64>,
}

impl TransferTracker {
    pub fn report(&self) -> TransferReport {
        let mut report = self.progress.lock().report();
        report.gains += self.outside_bytes.load(Ordering::Relaxed);
        report
    }
}

pub(super) struct FailedTry {
    pub error: Error,
    pub fault: Fault,
}

impl FailedTry {
    /// A failure that gets only the few retries of [`crate::transfer::retrying`].
    pub fn of_user(error: Error) -> FailedTry {
        FailedTry { error, fault: Fault::User }
    }
}

impl From<Error> for FailedTry {
    fn from(error: Error) -> FailedTry {
        FailedTry { fault: error.fault(), error }
    }
}

/// The transfer of one file. Without an attempt that could cancel it, it has a single try.
pub(super) struct TrackedTransfer<'a> {
    tracked: Option<(&'a TransferTracker, TransferId)>,
}

impl ClusterStore {
    pub(super) fn track(&self) -> TrackedTransfer<'_> {
        let tracker = self.observer.as_ref().map(|observer| observer.tracker());
        TrackedTransfer {
            tracked: tracker.map(|tracker| (tracker, tracker.progress.lock().begin())),
        }
    }
}

impl TrackedTransfer<'_> {
    /// `name` stands for the file in messages.
    pub async fn persist<T, F>(
        &self,
        name: &str,
        mut try_once: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, FailedTry>>,
    {
        let mut backoff = Backoff::new(Retries::default().first_delay);
        loop {
            let FailedTry { error, fault } = match try_once().await {
                Ok(value) => return Ok(value),
                Err(failed) => failed,
            };

            let is_timeout = matches!(error, Error::TimedOut);
            let trouble = Trouble { fault, is_timeout, message: format!("`{name}`: {error}") };
            if self.update(|progress, id| progress.on_failure(id, trouble)) != Some(true) {
                return Err(error);
            }
            backoff.pause(&error).await;
        }
    }

    /// Like [`TrackedTransfer::persist`]. A download may wait for other downloads in many places,
    /// and has its own timeouts, so it is excused during its tries.
    pub async fn persist_download<T, F>(
        &self,
        name: &str,
        mut try_once: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, FailedTry>>,
    {
        let excused_try = || {
            self.set_excused(true);
            try_once()
        };
        self.persist(name, excused_try).await
    }

    /// Waits for a turn that other transfers may hold for a long time.
    pub async fn queue<T>(&self, turn: impl Future<Output = T>) -> T {
        self.set_excused(true);
        let turn = turn.await;
        self.set_excused(false);
        turn
    }

    pub fn on_offset(&self, destination: Option<PeerId>, offset: u64) {
        self.update(|progress, id| progress.on_offset(id, destination, offset));
    }

    fn set_excused(&self, is_excused: bool) {
        self.update(|progress, id| progress.set_excused(id, is_excused));
    }

    fn update<T>(
        &self,
        change: impl FnOnce(&mut TransferProgress<Option<PeerId>>, TransferId) -> T,
    ) -> Option<T> {
        self.tracked.map(|(tracker, id)| change(&mut tracker.progress.lock(), id))
    }
}

impl Drop for TrackedTransfer<'_> {
    fn drop(&mut self) {
        self.update(TransferProgress::end);
    }
}
