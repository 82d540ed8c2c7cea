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
const SLOW_READ_THRESHOLD: Duration = Duration::from_millis(1);
/// Maximum time for which a long read holds the lock before releasing it; see [`ReadBudget`].
const READ_BUDGET: Duration = Duration::from_millis(2);
/// The number of records read between two checks of the clock.
const RECORDS_PER_CLOCK_CHECK: u32 = 32;

/// Logs a slow read. Call this after releasing the lock; `locked_at` is when the lock was taken.
pub(super) fn log_if_slow(by: &Location<'static>, locked_at: Duration) {
    let held = monotonic().saturating_sub(locked_at);
    if held > SLOW_READ_THRESHOLD {
        let micros = u64::try_from(held.as_micros()).unwrap_or(u64::MAX);
        tracing::debug!(micros, %by, "held the lock on the cluster state for unusually long");
    }
}

/// Limits how long one read of many records holds the lock.
#[derive(Debug)]
pub struct ReadBudget {
    started_at: Duration,
    records_read: u32,
}

impl ReadBudget {
    pub fn begin() -> ReadBudget {
        ReadBudget { started_at: monotonic(), records_read: 0 }
    }

    /// Whether the reader should release the lock now. Call this after each record.
    pub fn is_over(&mut self) -> bool {
        self.records_read += 1;
        self.records_read.is_multiple_of(RECORDS_PER_CLOCK_CHECK)
            && monotonic().saturating_sub(self.started_at) > READ_BUDGET
    }
}

impl Engine {
    /// Calls `reader` repeatedly until it returns `Break`, and releases the read lock after each
    /// call (a [`ReadBudget`]). The state may change between two calls.
    #[track_caller]
    pub fn read_in_batches<T>(
        &self,
        mut reader: impl FnMut(&Cluster, &mut ReadBudget) -> ControlFlow<T>,
    ) -> impl Future<Output = T> {
        let caller = Location::caller();
        async move {
            loop {
                let result = self
                    .read_with_caller(caller, |cluster| reader(cluster, &mut ReadBudget::begin()));
                match result {
                    ControlFlow::Break(result) => return result,
                    // Let other tasks on this thread run too.
                    ControlFlow::Continue(()) => tokio::task::yield_now().await,
                }
            }
        }
    }
}
