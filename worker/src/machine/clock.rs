//! The host's two clocks: the boot clock for durations and deadlines, and cluster time for reports.
//!
//! Cluster time is the time in the leader's last frame, advanced by the boot clock. It never runs
//! backwards here. Before the first frame from a leader, it is the machine's own time of day.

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

/// The current time on the host's two clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Boot clock, for durations.
    pub ms: u64,
    /// Cluster time, for reports.
    pub time: Timestamp,
}

#[derive(Debug, Clone)]
pub struct Clock {
    /// Cluster time at boot, in milliseconds.
    epoch_ms: Arc<AtomicU64>,
    latest_ms: Arc<AtomicU64>,
    has_heard: Arc<AtomicBool>,
}

impl Clock {
    #[expect(clippy::disallowed_methods, reason = "this module is the door")]
    pub fn new() -> Clock {
        let today =
            SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        let today_ms = u64::try_from(today).unwrap_or(0);
        let epoch_ms = today_ms.saturating_sub(boottime_ms());
        Clock {
            epoch_ms: Arc::new(AtomicU64::new(epoch_ms)),
            latest_ms: Arc::default(),
            has_heard: Arc::default(),
        }
    }

    pub fn now(&self) -> Now {
        let ms = boottime_ms();
        let time_ms = self.epoch_ms.load(Ordering::Relaxed).saturating_add(ms);
        let latest_ms = self.latest_ms.fetch_max(time_ms, Ordering::Relaxed);
        Now { ms, time: Timestamp(time_ms.max(latest_ms)) }
    }

    /// Syncs the clock to the leader's time. A delayed frame hardly moves the clock, or running
    /// tasks would seem shorter by the delay.
    pub fn heard(&self, time: Timestamp) {
        let known = self.epoch_ms.load(Ordering::Relaxed);
        let heard = time.0.saturating_sub(boottime_ms());
        let is_delayed = self.has_heard.swap(true, Ordering::Relaxed)
            && known.saturating_sub(heard) <= DELAY_MAX_MS;
        let epoch_ms = if is_delayed { heard.max(known.saturating_sub(DRIFT_MS)) } else { heard };
        self.epoch_ms.store(epoch_ms, Ordering::Relaxed);
    }
}

impl Default for Clock {
    fn default() -> Self {
        Clock::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_time_follows_the_leader_and_never_runs_backwards() {
        let clock = Clock::new();
        let before = clock.now().time;
        clock.heard(before.plus_ms(3_600_000));
        let ahead = clock.now().time;
        assert!(ahead >= before.plus_ms(3_600_000));
        clock.heard(before);
        assert!(clock.now().time >= ahead);
    }

    #[test]
    fn a_delayed_frame_does_not_set_the_clock_back() {
        let clock = Clock::new();
        let epoch_ms = || clock.epoch_ms.load(Ordering::Relaxed);
        let leaders_time = |behind_ms: u64| Timestamp(epoch_ms() + boottime_ms() - behind_ms);
        let own = epoch_ms();
        clock.heard(leaders_time(300));
        let first = epoch_ms();
        assert!(first <= own - 300, "the first frame counts in full");
        clock.heard(leaders_time(100));
        assert_eq!(epoch_ms(), first - DRIFT_MS);
        clock.heard(leaders_time(5_000));
        assert!(epoch_ms() <= first - 5_000, "another leader has another clock");
    }
}
