//! The host's clocks: the boot clock for durations and deadlines, cluster time for reports, and age
//! time for deletions.
//!
//! Cluster time is the time in the leader's last frame, advanced by the boot clock. It runs
//! backwards only when a wrong clock is corrected. Before the first frame from a leader, it is the
//! machine's own time of day. Age time comes only from a leader, so that a machine that starts with
//! a wrong clock deletes nothing.

use lote_keeper::sys::boottime_ms;
use lote_types::model::Timestamp;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// A leader's frame whose time is at most this far behind this host's cluster clock was probably
/// delayed in transit.
const DELAY_MAX_MS: u64 = 1_000;
/// How far a delayed frame may set the clock back; enough to correct the drift between two clocks.
const DRIFT_MS: u64 = 2;
/// If the leader's time is further behind, cluster time goes back instead of standing still.
const STANDSTILL_MAX_MS: u64 = 120_000;

/// The current time on the host's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostTime {
    /// Boot clock, for durations.
    pub ms: u64,
    /// Cluster time, for reports.
    pub time: Timestamp,
    /// The time by which task directories expire.
    pub age_time: Timestamp,
}

impl HostTime {
    /// A time at which no clock has jumped.
    pub fn new(ms: u64, time: Timestamp) -> HostTime {
        HostTime { ms, time, age_time: time }
    }
}

#[derive(Debug, Clone)]
pub struct HostClock {
    /// Cluster time at boot, in milliseconds.
    epoch_ms: Arc<AtomicU64>,
    latest_ms: Arc<AtomicU64>,
    /// Age time at boot, in milliseconds; 0 until a leader has sent it.
    age_epoch_ms: Arc<AtomicU64>,
    is_synced: Arc<AtomicBool>,
}

impl HostClock {
    #[expect(clippy::disallowed_methods, reason = "this module is the door")]
    pub fn new() -> HostClock {
        let today =
            SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        let today_ms = u64::try_from(today).unwrap_or(0);
        let epoch_ms = today_ms.saturating_sub(boottime_ms());
        HostClock {
            epoch_ms: Arc::new(AtomicU64::new(epoch_ms)),
            latest_ms: Arc::default(),
            age_epoch_ms: Arc::default(),
            is_synced: Arc::default(),
        }
    }

    pub fn now(&self) -> HostTime {
        let ms = boottime_ms();
        let time_ms = self.epoch_ms.load(Ordering::Relaxed).saturating_add(ms);
        let latest_ms = self.latest_ms.fetch_max(time_ms, Ordering::Relaxed);
        let time = Timestamp(time_ms.max(latest_ms));
        let age_time = Timestamp(self.age_epoch_ms.load(Ordering::Relaxed)).plus_ms(ms);
        HostTime { ms, time, age_time: age_time.min(time) }
    }

    pub(crate) fn set_age_time(&self, time: Timestamp) {
        self.age_epoch_ms.store(time.0.saturating_sub(boottime_ms()), Ordering::Relaxed);
    }

    /// Syncs the clock to the leader's time. A delayed frame hardly moves the clock, or running
    /// tasks would seem shorter by the delay.
    pub(crate) fn sync_to_leader(&self, time: Timestamp) {
        let current_epoch_ms = self.epoch_ms.load(Ordering::Relaxed);
        let leader_epoch_ms = time.0.saturating_sub(boottime_ms());
        let is_delayed = self.is_synced.swap(true, Ordering::Relaxed)
            && current_epoch_ms.saturating_sub(leader_epoch_ms) <= DELAY_MAX_MS;
        let epoch_ms = if is_delayed {
            leader_epoch_ms.max(current_epoch_ms.saturating_sub(DRIFT_MS))
        } else {
            leader_epoch_ms
        };
        self.epoch_ms.store(epoch_ms, Ordering::Relaxed);

        if self.latest_ms.load(Ordering::Relaxed).saturating_sub(time.0) > STANDSTILL_MAX_MS {
            self.latest_ms.store(time.0, Ordering::Relaxed);
        }
    }
}

impl Default for HostClock {
    fn default() -> Self {
        HostClock::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_time_follows_the_leader_and_goes_back_only_for_a_correction() {
        let clock = HostClock::new();
        let before = clock.now().time;
        clock.sync_to_leader(before.plus_ms(3_600_000));
        let ahead = clock.now().time;
        assert!(ahead >= before.plus_ms(3_600_000));
        clock.sync_to_leader(before.plus_ms(3_590_000));
        assert!(clock.now().time >= ahead);
        clock.sync_to_leader(before);
        assert!(clock.now().time < ahead);
    }

    #[test]
    fn a_delayed_frame_does_not_set_the_clock_back() {
        let clock = HostClock::new();
        let epoch_ms = || clock.epoch_ms.load(Ordering::Relaxed);
        let leaders_time = |behind_ms: u64| Timestamp(epoch_ms() + boottime_ms() - behind_ms);
        let own = epoch_ms();
        clock.sync_to_leader(leaders_time(300));
        let first = epoch_ms();
        assert!(first <= own - 300, "the first frame counts in full");
        clock.sync_to_leader(leaders_time(100));
        assert_eq!(epoch_ms(), first - DRIFT_MS);
        clock.sync_to_leader(leaders_time(5_000));
        assert!(epoch_ms() <= first - 5_000, "another leader has another clock");
    }
}
