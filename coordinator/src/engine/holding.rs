//! Measures how long readers hold the state's lock. Writers wait for them, and later readers wait
//! behind the writers.

use super::Engine;
use crate::clock::monotonic;
use lote_core::state::Cluster;
use std::ops::ControlFlow;
use std::panic::Location;
use std::time::Duration;

/// Reads that hold the lock for longer are logged, for `cargo xtask bench lock` and for diagnosing
/// a slow cluster.
const NOTED: Duration = Duration::from_millis(1);
/// Maximum time for which a long read holds the lock before releasing it; see [`Turn`].
const TURN: Duration = Duration::from_millis(2);
/// The number of records read between two checks of the clock.
const RECORDS: u32 = 32;

/// Logs a slow read. Call this after releasing the lock; `since` is when the lock was taken.
pub(super) fn note(by: &Location<'static>, since: Duration) {
    let held = monotonic().saturating_sub(since);
    if held > NOTED {
        let micros = u64::try_from(held.as_micros()).unwrap_or(u64::MAX);
        tracing::debug!(micros, %by, "held the lock on the cluster state for unusually long");
    }
}

/// Limits how long one read of many records holds the lock.
#[derive(Debug)]
pub struct Turn {
    began: Duration,
    looked_at: u32,
}

impl Turn {
    pub fn begin() -> Turn {
        Turn { began: monotonic(), looked_at: 0 }
    }

    /// Whether the reader should release the lock now. Call this after each record.
    pub fn is_over(&mut self) -> bool {
        self.looked_at += 1;
        self.looked_at.is_multiple_of(RECORDS) && monotonic().saturating_sub(self.began) > TURN
    }
}

impl Engine {
    /// Calls `look` repeatedly until it returns `Break`, and releases the read lock after each call
    /// (a [`Turn`]). The state may change between two calls.
    #[track_caller]
    pub fn by_turns<T>(
        &self,
        mut look: impl FnMut(&Cluster, &mut Turn) -> ControlFlow<T>,
    ) -> impl Future<Output = T> {
        let by = Location::caller();
        async move {
            loop {
                let found = self.read_for(by, |cluster| look(cluster, &mut Turn::begin()));
                match found {
                    ControlFlow::Break(found) => return found,
                    // Let other tasks on this thread run too.
                    ControlFlow::Continue(()) => tokio::task::yield_now().await,
                }
            }
        }
    }
}
