//! Computes how many tasks a node requests (`ARCHITECTURE.md`, "Workers pull their tasks"): enough
//! for its slots, plus a prefetch based on recent task durations. About 50 ms of very short tasks
//! are prefetched, which hides the round trip to the leader. Long tasks are not prefetched, so that
//! no task waits here while another node is free.

/// A node prefetches enough tasks to stay busy for about this long.
const PREFETCH_WINDOW_MS: u64 = 50;
/// The upper limit of the prefetch, in slots.
const PREFETCH_MAX: u64 = 1_024;
/// The smoothing divisor of the moving average of task durations: the newest task has a weight of
/// 1/8.
const SMOOTHING: u64 = 8;

#[derive(Debug, Default)]
pub struct Prefetch {
    /// The moving average of task durations in microseconds; `None` until a task has ended.
    average_us: Option<u64>,
    /// The moving average of the time for which tasks store their results without the leader
    /// knowing. It still counts them among the requested tasks.
    storing_us: u64,
}

impl Prefetch {
    /// Records how long a task held its slots.
    pub fn observe(&mut self, duration_ms: u64) {
        // A task shorter than one clock tick counts as half a tick.
        let duration_us = duration_ms.saturating_mul(1_000).max(500);
        self.average_us = Some(match self.average_us {
            None => duration_us,
            Some(average) => average - average / SMOOTHING + duration_us / SMOOTHING,
        });
    }

    /// Records how long after an unreported release of its slots a task ended; 0 without one.
    pub(crate) fn observe_storing(&mut self, duration_ms: u64) {
        let duration_us = duration_ms.saturating_mul(1_000);
        self.storing_us = self.storing_us - self.storing_us / SMOOTHING + duration_us / SMOOTHING;
    }

    /// Returns how many slots' worth of tasks to hold in total. `ages_ms` has the running tasks'
    /// ages, if no more tasks fit. If even the youngest exceeds the average, tasks have become
    /// longer and the average is stale.
    pub fn level(&self, slots: u32, ages_ms: impl Iterator<Item = u64>) -> u32 {
        let Some(average_us) = self.average_us else { return slots };
        let window_us = u64::from(slots) * PREFETCH_WINDOW_MS * 1_000;
        if average_us > window_us {
            return slots;
        }

        let mut youngest_us = None;
        for age_us in ages_ms.map(|age_ms| age_ms.saturating_mul(1_000)) {
            youngest_us = Some(youngest_us.map_or(age_us, |youngest: u64| youngest.min(age_us)));
            if age_us <= average_us {
                break; // The average now decides, so younger tasks cannot change the result.
            }
        }

        let duration_us = average_us.max(youngest_us.unwrap_or(0)).max(1);
        let covered_us = window_us.saturating_add(self.storing_us.saturating_mul(slots.into()));
        let extra_slots = (covered_us / duration_us).min(PREFETCH_MAX);
        slots.saturating_add(u32::try_from(extra_slots).unwrap_or(u32::MAX))
    }
}

/// Decides whether the node reports a new level (the slots' worth of tasks that it wants) to the
/// leader. It does so when prefetching starts or stops, or when the old and new levels differ by at
/// least a quarter of the smaller one.
pub(crate) fn is_worth_reporting(reported: u32, level: u32, slots: u32) -> bool {
    if reported == level {
        return false;
    }
    let floor_crossed = (reported <= slots) != (level <= slots);
    floor_crossed || reported.abs_diff(level) * 4 >= reported.min(level)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter;

    #[test]
    fn the_level_follows_the_length_of_tasks() {
        for (duration_ms, slots, level) in [
            (1, 2, 102),
            (0, 2, 202),
            (5, 2, 22),
            (40, 2, 4),
            (51, 1, 1),
            (200, 2, 2),
            (3_600_000, 64, 64),
            (1, 256, 256 + 1_024),
        ] {
            let mut prefetch = Prefetch::default();
            assert_eq!(prefetch.level(slots, iter::empty()), slots, "nothing is known yet");
            for _ in 0..100 {
                prefetch.observe(duration_ms);
            }
            assert_eq!(
                prefetch.level(slots, iter::empty()),
                level,
                "{duration_ms} ms, {slots} slots"
            );
        }
    }

    #[test]
    fn tasks_that_become_longer_are_noticed_while_they_run() {
        let mut prefetch = Prefetch::default();
        prefetch.observe(1);
        assert_eq!(prefetch.level(2, iter::once(0)), 102);
        assert_eq!(prefetch.level(2, iter::once(10)), 12);
        assert_eq!(prefetch.level(2, iter::once(1_000)), 2);
        for _ in 0..40 {
            prefetch.observe(500);
        }
        assert_eq!(prefetch.level(2, iter::empty()), 2);
        for _ in 0..40 {
            prefetch.observe(1);
        }
        assert!(prefetch.level(2, iter::empty()) > 20, "and shorter again");
    }

    #[test]
    fn small_changes_are_not_told() {
        for (told, level, tell) in [
            (2, 2, false),
            (2, 3, true),
            (3, 2, true),
            (100, 110, false),
            (100, 130, true),
            (100, 2, true),
            (0, 2, true),
        ] {
            assert_eq!(is_worth_reporting(told, level, 2), tell, "{told} to {level}");
        }
    }
}
