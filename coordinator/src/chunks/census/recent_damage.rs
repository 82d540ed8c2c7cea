//! Counts the chunks that one store has found damaged within the last day.

use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;
const HOURS_KEPT: u64 = 24;

#[derive(Debug, Default)]
pub(crate) struct RecentDamage {
    total: u64,
    chunks_by_hour: BTreeMap<u64, u64>,
}

impl RecentDamage {
    /// Takes the number of damaged chunks since the process started, and returns the recent ones.
    pub fn update(&mut self, total: u64, wall_ms: u64) -> u64 {
        let this_hour = wall_ms / HOUR_MS;
        if total > self.total {
            *self.chunks_by_hour.entry(this_hour).or_default() += total - self.total;
            self.total = total;
        }

        self.chunks_by_hour.retain(|hour, _| hour.abs_diff(this_hour) <= HOURS_KEPT);
        self.chunks_by_hour.values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_forgotten_after_a_day() {
        let mut damage = RecentDamage::default();
        for (total, hour, recent) in [(4, 0, 4), (10, 20, 10), (10, 25, 6), (10, 45, 0)] {
            assert_eq!(damage.update(total, hour * HOUR_MS), recent, "hour {hour}");
        }
    }
}
