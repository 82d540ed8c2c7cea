//! Cluster time: the timestamp that the leader gives each entry.
//!
//! This logic is pure: the driver passes in the readings of the wall clock and the monotonic clock.

use lote_shared::clock::since_boot;
use lote_types::model::Timestamp;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// When cluster time catches up with the wall clock, each timestamp may gain at most this much
/// beyond the elapsed time.
const JUMP_MAX_US: u64 = 1_000_000;
/// A wall clock that is further ahead of cluster time has made a *step*. Timestamps do not catch up
/// with a step, because it may be a mistake; `clock_steps` decides when to follow it.
const STEP_MIN_MS: u64 = 120_000;

/// A reading of both clocks of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeReading {
    pub wall: Timestamp,
    /// Monotonic time in microseconds since an arbitrary moment. It is valid only within this
    /// process.
    pub monotonic_us: u64,
}

/// Turns clock readings into timestamps that never run backwards and never jump: a timestamp is at
/// most the previous timestamp plus the elapsed monotonic time plus one second. While the wall
/// clock is behind, time advances at half speed, so that timers still expire.
///
/// A process takes its first timestamp from the wall clock, but never moves backwards. It cannot
/// measure the time since the previous timestamp, which may be days old.
#[derive(Debug, Clone)]
pub struct ClockCore {
    /// The last timestamp. It is in microseconds, so that advancing at half speed does not round to
    /// zero.
    last_us: u64,
    last_monotonic_us: Option<u64>,
}

impl ClockCore {
    /// Creates a clock that continues from `last`, the greatest timestamp in the log or the state.
    pub fn new(last: Timestamp) -> ClockCore {
        ClockCore { last_us: last.0.saturating_mul(1_000), last_monotonic_us: None }
    }

    /// Records the timestamp of another member's entry. If this member leads next, it continues
    /// from that timestamp, with the usual limit on jumps.
    pub fn observe(&mut self, stamp: Timestamp, now: TimeReading) {
        let stamp_us = stamp.0.saturating_mul(1_000);
        if stamp_us > self.last_us {
            self.last_us = stamp_us;
            self.last_monotonic_us = Some(now.monotonic_us);
        }
    }

    /// How far the wall clock is ahead of cluster time, if it has made a step.
    pub(super) fn step_ms(&self, now: TimeReading) -> Option<u64> {
        let elapsed_us = now.monotonic_us.saturating_sub(self.last_monotonic_us?);
        let expected = Timestamp(self.last_us.saturating_add(elapsed_us) / 1_000);
        let ahead_ms = now.wall.since_ms(expected);
        (ahead_ms > STEP_MIN_MS).then_some(ahead_ms)
    }

    /// Returns the timestamp for a new log entry.
    pub fn stamp(&mut self, now: TimeReading) -> Timestamp {
        let wall_us = now.wall.0.saturating_mul(1_000);
        self.last_us = match self.last_monotonic_us {
            None => wall_us.max(self.last_us),
            Some(previous_us) => {
                let elapsed_us = now.monotonic_us.saturating_sub(previous_us);
                let slowest = self.last_us.saturating_add(elapsed_us / 2);
                let gain_us = if self.step_ms(now).is_some() { 0 } else { JUMP_MAX_US };
                let fastest = self.last_us.saturating_add(elapsed_us).saturating_add(gain_us);
                wall_us.clamp(slowest, fastest)
            }
        };

        self.last_monotonic_us = Some(now.monotonic_us);
        Timestamp(self.last_us / 1_000)
    }
}

/// The driver's source of time.
pub trait TimeSource: Send + Sync + 'static {
    fn read(&self) -> TimeReading;
}

/// The clocks of this machine. The monotonic one counts a suspend, which would otherwise look like
/// a jump of the wall clock. Leases do not use it.
#[derive(Debug)]
pub struct SystemClocks {
    start: Duration,
}

impl Default for SystemClocks {
    fn default() -> SystemClocks {
        SystemClocks { start: since_boot() }
    }
}

impl TimeSource for SystemClocks {
    fn read(&self) -> TimeReading {
        let elapsed = since_boot().saturating_sub(self.start);
        let monotonic_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        TimeReading { wall: crate::clock::wall(), monotonic_us }
    }
}

/// A time source that adds an offset to the wall clock. Log timestamps run ahead by this offset
/// after an operator has set the cluster's time back, and behind after it has followed a step.
pub struct OffsetTime {
    pub time: Arc<dyn TimeSource>,
    pub offset_ms: Arc<AtomicI64>,
}

impl TimeSource for OffsetTime {
    fn read(&self) -> TimeReading {
        let reading = self.time.read();
        let wall =
            Timestamp(reading.wall.0.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed)));
        TimeReading { wall, ..reading }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the timestamps for these (wall, monotonic) readings in milliseconds, continuing from
    /// `last`.
    fn stamps(last: u64, readings: &[(u64, u64)]) -> Vec<u64> {
        let mut clock = ClockCore::new(Timestamp(last));
        readings
            .iter()
            .map(|&(wall, monotonic)| {
                let now = TimeReading { wall: Timestamp(wall), monotonic_us: monotonic * 1_000 };
                clock.stamp(now).0
            })
            .collect()
    }

    #[test]
    fn follows_the_wall_clock_within_its_bounds() {
        for (what, last, readings, expected) in [
            (
                "an honest clock",
                0,
                &[(5_000, 0), (5_010, 10), (6_010, 1_010)][..],
                &[5_000, 5_010, 6_010][..],
            ),
            ("first stamp after a long stop", 1_000, &[(900_000, 0)], &[900_000]),
            ("first stamp with a clock that was set back", 9_000, &[(5_000, 0)], &[9_000]),
            (
                "a step of an hour is not followed",
                0,
                &[(1_000, 0), (3_601_010, 10), (3_601_020, 20)],
                &[1_000, 1_010, 1_020],
            ),
            (
                "a minute is caught up",
                0,
                &[(1_000, 0), (61_010, 10), (61_020, 20)],
                &[1_000, 2_010, 3_020],
            ),
            (
                "a step back: half speed until the wall clock is there",
                0,
                &[(10_000, 0), (9_500, 500), (10_000, 1_000), (10_600, 1_600)],
                &[10_000, 10_250, 10_500, 10_800],
            ),
            ("a monotonic clock that stands still", 0, &[(1_000, 5), (1_000, 5)], &[1_000, 1_000]),
        ] {
            assert_eq!(stamps(last, readings), expected, "{what}");
        }
    }

    #[test]
    fn goes_on_from_what_another_leader_stamped() {
        for (what, wall, passed_ms, expected) in [
            ("an honest clock", 50_700, 700, 50_700),
            ("a clock that is an hour ahead", 3_650_000, 700, 50_700),
            ("a clock that is an hour behind", 1_000, 700, 50_350),
        ] {
            let mut clock = ClockCore::new(Timestamp(10));
            clock.observe(
                Timestamp(50_000),
                TimeReading { wall: Timestamp(0), monotonic_us: 5_000 },
            );
            // An older stamp is ignored.
            clock.observe(
                Timestamp(40_000),
                TimeReading { wall: Timestamp(0), monotonic_us: 6_000 },
            );
            let now =
                TimeReading { wall: Timestamp(wall), monotonic_us: 5_000 + passed_ms * 1_000 };
            assert_eq!(clock.stamp(now), Timestamp(expected), "{what}");
        }
    }

    #[test]
    fn half_speed_does_not_round_to_standstill() {
        let mut clock = ClockCore::new(Timestamp(0));
        let mut last = Timestamp(0);
        for step in 0..=2_000 {
            // The wall clock is stuck; a timestamp is taken every half millisecond.
            last = clock.stamp(TimeReading { wall: Timestamp(1_000), monotonic_us: step * 500 });
        }
        assert_eq!(last, Timestamp(1_500));
    }

    proptest::proptest! {
        #[test]
        fn never_backwards_and_never_leaping(
            readings in proptest::collection::vec((0_u64..1_000_000, 0_u64..5_000), 1..50),
        ) {
            let mut clock = ClockCore::new(Timestamp(500));
            let (mut last, mut monotonic_ms) = (None, 0);
            for (wall, passed_ms) in readings {
                monotonic_ms += passed_ms;
                let stamp = clock.stamp(TimeReading {
                    wall: Timestamp(wall),
                    monotonic_us: monotonic_ms * 1_000,
                });
                proptest::prop_assert!(stamp.0 >= 500);
                if let Some(last) = last {
                    proptest::prop_assert!(
                        stamp.0 >= last && stamp.0 <= last + passed_ms + 1_000 + 1
                    );
                }
                last = Some(stamp.0);
            }
        }
    }
}
