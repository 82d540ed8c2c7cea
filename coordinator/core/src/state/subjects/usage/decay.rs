//! Each user's recent usage, which decays exponentially: after one half-life, half of it counts.
//!
//! Usage consists of a sum, the time of that sum, and the resources in use now. While those
//! resources stay the same, the sum at any later time follows from these three values. So running
//! tasks cause no updates, and a user with thousands of jobs costs as much as a user with one. All
//! arithmetic uses integers, so that every coordinator gets the same result.

use super::amounts::{ComputeAmount, HeldAmounts, HeldResources, TaskSizes};
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

/// 1.0 in fixed point with 56 fractional bits.
const ONE: u128 = 1 << 56;
/// The natural logarithm of 2, in fixed point.
const LN_2: u128 = 49_946_518_145_322_874;
/// Held resources count as if already used for this long, so that users with equal usage alternate
/// before their new tasks add usage.
const HELD_PRECHARGE_MS: u64 = 60_000;
const HOUR_MS: u64 = 3_600_000;
/// Maximum number of millicores that are counted. It exceeds any real workload, and keeps the
/// arithmetic from overflowing.
const MILLICORES_MAX: u64 = 1 << 34;

/// Fair-share settings, which decide the order in which users are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FairShareRules {
    pub half_life_hours: u32,
    /// The number of cores that one GPU counts as.
    pub gpu_cores: u32,
}

impl FairShareRules {
    /// The upper bounds: a half-life of one year, and more cores than any machine has.
    pub const MOST: FairShareRules = FairShareRules { half_life_hours: 8_760, gpu_cores: 10_000 };

    fn half_life_ms(self) -> u64 {
        u64::from(self.half_life_hours.clamp(1, Self::MOST.half_life_hours)) * HOUR_MS
    }

    /// Converts `amount` to millicores, counting each GPU as `gpu_cores` cores.
    fn to_millicores(self, amount: ComputeAmount) -> u64 {
        let gpus = amount.gpus.saturating_mul(u64::from(self.gpu_cores) * 1_000);
        amount.millicores.saturating_add(gpus).min(MILLICORES_MAX)
    }
}

impl Default for FairShareRules {
    fn default() -> FairShareRules {
        FairShareRules { half_life_hours: 7 * 24, gpu_cores: 16 }
    }
}

/// Usage in core-microseconds as of the time `at`. Persisted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecayingUsage {
    sum: u64,
    at: Timestamp,
}

impl DecayingUsage {
    fn decayed_to(self, now: Timestamp, millicores: u64, half_life_ms: u64) -> DecayingUsage {
        let remaining = decay_factor(now.since_ms(self.at), half_life_ms);
        // The value that usage converges to if the same load runs forever.
        let steady_state = u128::from(millicores) * u128::from(half_life_ms) * ONE / LN_2;
        let sum = (u128::from(self.sum) * remaining)
            .saturating_add(steady_state * (ONE - remaining))
            / ONE;
        DecayingUsage { sum: u64::try_from(sum).unwrap_or(u64::MAX), at: now.max(self.at) }
    }
}

/// The fraction of usage that remains after `ms`, in fixed point.
fn decay_factor(ms: u64, half_life_ms: u64) -> u128 {
    let half_lives = ms / half_life_ms;
    if half_lives >= 56 {
        return 0;
    }

    let exponent = u128::from(ms % half_life_ms) * LN_2 / u128::from(half_life_ms);
    // Taylor series of `exp(-exponent)`.
    let mut remaining = ONE;
    let mut term = ONE;
    for n in 1.. {
        term = term * exponent / ONE / n;
        if term == 0 {
            break;
        }
        remaining = if n % 2 == 1 { remaining - term } else { remaining + term };
    }

    remaining >> half_lives
}

/// The usage and current resources of one user in an account.
#[derive(Debug, Clone, Default)]
pub struct RecentUsage {
    used: DecayingUsage,
    /// The resources of the user's running tasks. Derived from the task records, and not persisted.
    pub running: HeldAmounts,
    /// The resources that the user's tasks hold on nodes, running or not. Also derived from the
    /// task records.
    pub held: HeldResources,
    /// The sizes of the tasks that make up `held`.
    pub sizes: TaskSizes,
    /// Whether `used` has to be written to the store.
    pub is_changed: bool,
}

impl RecentUsage {
    pub fn used(&self) -> DecayingUsage {
        self.used
    }

    /// Restores `used` from its stored row. The caller passes the default if there is no row.
    pub fn load(&mut self, used: DecayingUsage) {
        (self.used, self.is_changed) = (used, false);
    }

    pub(crate) fn start_tracking(&mut self, now: Timestamp) {
        self.used.at = now;
    }

    /// Updates `used` to `now`: decays past usage, and adds the usage since the last update. Call
    /// this before `running` or the rules change.
    pub fn advance(&mut self, now: Timestamp, rules: FairShareRules) {
        if now != self.used.at {
            self.used = self.used.decayed_to(
                now,
                rules.to_millicores(self.running.charged),
                rules.half_life_ms(),
            );
        }
    }

    /// Adds a run that was reported only after it had ended.
    pub fn add(&mut self, amount: ComputeAmount, duration_ms: u64, rules: FairShareRules) {
        self.used.sum =
            self.used.sum.saturating_add(rules.to_millicores(amount).saturating_mul(duration_ms));
    }

    /// The decayed usage at `now`, in core-microseconds.
    pub(crate) fn usage_at(&self, now: Timestamp, rules: FairShareRules) -> u64 {
        if self.used.at == Timestamp::default() {
            return 0; // No task has run since usage tracking began.
        }
        self.used
            .decayed_to(now, rules.to_millicores(self.running.charged), rules.half_life_ms())
            .sum
    }
}

/// A user's fair-share score; the lowest is served first. `held` includes tasks that are assigned
/// but not yet running.
pub(crate) fn fair_share_score(recent_usage: u64, held: HeldAmounts, rules: FairShareRules) -> u64 {
    recent_usage.saturating_add(rules.to_millicores(held.charged).saturating_mul(HELD_PRECHARGE_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CORE: ComputeAmount = ComputeAmount { millicores: 1_000, gpus: 0 };
    /// One core-hour in core-microseconds.
    const HOUR: u64 = 3_600_000_000;

    fn near(found: u64, expected: f64) {
        let off = (found as f64 - expected).abs();
        assert!(off <= expected * 1e-5 + 10.0, "{found} is not {expected}");
    }

    #[test]
    fn use_fades_by_half_in_each_half_life() {
        let rules = FairShareRules { half_life_hours: 3, gpu_cores: 16 };
        let mut recent = RecentUsage::default();
        recent.start_tracking(Timestamp(1));
        recent.add(ComputeAmount { millicores: 500, gpus: 1 }, 3_600_000, rules);
        let at = |hours: u64| Timestamp(1 + hours * HOUR_MS);
        for (hours, part) in
            [(0, 1.0), (1, 0.5_f64.powf(1.0 / 3.0)), (3, 0.5), (9, 0.125), (1_000, 0.0)]
        {
            near(recent.usage_at(at(hours), rules), 16.5 * HOUR as f64 * part);
        }
    }

    #[test]
    fn it_is_the_same_however_often_it_is_looked_at() {
        let rules = FairShareRules::default();
        let mut often = RecentUsage::default();
        let mut once = RecentUsage::default();
        for recent in [&mut often, &mut once] {
            recent.start_tracking(Timestamp(1));
            recent.running.charged = CORE;
        }
        let day = 24 * HOUR_MS;
        for step in 1..=100_000 {
            often.advance(Timestamp(1 + step * day / 100_000), rules);
        }
        // One core for one day, slightly decayed.
        let x = 2_f64.ln() / 7.0;
        let expected = 24.0 * HOUR as f64 * (1.0 - (-x).exp()) / x;
        near(once.usage_at(Timestamp(1 + day), rules), expected);
        near(often.usage_at(Timestamp(1 + day), rules), expected);
    }

    #[test]
    fn nothing_overflows() {
        let running = ComputeAmount { millicores: u64::MAX, gpus: u64::MAX };
        let mut recent = RecentUsage {
            running: HeldAmounts { charged: running, ..HeldAmounts::default() },
            ..RecentUsage::default()
        };
        recent.add(recent.running.charged, u64::MAX, FairShareRules::MOST);
        for ms in [0, 1, HOUR_MS, u64::MAX] {
            recent.advance(Timestamp(ms), FairShareRules::MOST);
        }
        assert!(fair_share_score(u64::MAX, recent.running, FairShareRules::MOST) == u64::MAX);
    }
}
