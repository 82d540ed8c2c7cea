//! Shares a member's [`ClockCore`] between the driver, which stamps entries, and the code that
//! reports and follows steps of the wall clock.

use super::clock::{ClockCore, TimeSource};
use super::clock_skew::watch::ClusterClocks;
use lote_types::model::Timestamp;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// A forward step of this coordinator's wall clock that the cluster's time has not followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockStep {
    pub ahead_ms: u64,
    /// Whether the clock of another coordinator disagrees.
    pub is_disputed: bool,
}

/// Each method reads the time while it holds the lock, so the core sees the readings in order.
#[derive(Clone)]
pub(crate) struct ClusterClock {
    pub(super) core: Arc<Mutex<ClockCore>>,
    pub(super) time: Arc<dyn TimeSource>,
    pub(super) peers: watch::Receiver<ClusterClocks>,
}

impl ClusterClock {
    pub fn step(&self) -> Option<ClockStep> {
        let ahead_ms = self.core.lock().step_ms(self.time.read())?;
        Some(ClockStep { ahead_ms, is_disputed: self.peers.borrow().is_disputed })
    }

    /// The wall clock, without a step that the cluster's time has not followed.
    pub fn now(&self) -> Timestamp {
        let step_ms = self.step().map_or(0, |step| step.ahead_ms);
        Timestamp(crate::clock::wall().0.saturating_sub(step_ms))
    }
}

impl fmt::Debug for ClusterClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterClock").finish_non_exhaustive()
    }
}
