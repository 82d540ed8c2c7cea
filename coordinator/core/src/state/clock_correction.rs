//! Corrects the cluster's time after a coordinator has run with a wrong clock.
//!
//! A starting coordinator trusts its clock, because it cannot distinguish a clock that is ahead
//! from a long downtime. So deletions ignore a forward leap for one day, during which an operator
//! can set the time back. Log timestamps never decrease, so after such a correction they stay ahead
//! of the cluster's time by an offset.
//!
//! A running coordinator knows that no time has passed when its clock *steps* forward. Since
//! version 14, the cluster's time follows such a step by the same offset, and deletions ignore the
//! step until an operator confirms it.

use super::applying::apply_context::ApplyContext;
use super::cluster::{Cluster, StateEvent};
use super::persistence::keys;
use super::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::since;
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

/// A gap between two commands that exceeds this duration is a clock leap. Age-based deletions
/// ignore the leap for the same duration.
pub const LEAP_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClockCorrection {
    /// How far the timestamps of log entries are ahead of the cluster's time.
    offset_ms: i64,
    /// The times before and after the latest leap.
    leap: Option<(Timestamp, Timestamp)>,
}

impl Cluster {
    /// The offset that a leader adds to its wall clock when it stamps an entry.
    pub fn clock_offset_ms(&self) -> i64 {
        self.clock_correction.offset_ms
    }

    /// The cluster's time that a log entry's timestamp stands for.
    pub fn time_of_stamp(&self, stamp: Timestamp) -> Timestamp {
        Timestamp(stamp.0.saturating_add_signed(self.clock_offset_ms().saturating_neg()))
    }

    /// The time used to compute the age of jobs, tasks and logs: the cluster's time minus any
    /// recent clock leap and all unconfirmed steps.
    pub fn age_clock(&self) -> Timestamp {
        let now = self.meta.clock;
        let recent_leap =
            self.clock_correction.leap.filter(|(_, after)| now.since_ms(*after) < LEAP_MS);
        let time = recent_leap.map_or(now, |(before, after)| before.plus_ms(now.since_ms(after)));
        Timestamp(time.0.saturating_sub(self.unconfirmed_steps_ms))
    }

    /// The time for the deletions that went by the cluster's time until version 13.
    pub(crate) fn age_clock_since_v14(&self) -> Timestamp {
        if self.version() >= since::CONFIRMED_CLOCK_STEPS {
            self.age_clock()
        } else {
            self.meta.clock
        }
    }

    /// How far the cluster's time has followed steps that no operator has confirmed.
    pub fn unconfirmed_steps_ms(&self) -> u64 {
        self.unconfirmed_steps_ms
    }

    /// Advances the cluster's time to a log entry's timestamp. Returns true after a clock leap,
    /// which the caller must then store.
    pub(super) fn advance_clock(&mut self, stamp: Timestamp) -> bool {
        let before = self.meta.clock;
        self.meta.clock = before.max(self.time_of_stamp(stamp));
        self.meta.clock.since_ms(before) > LEAP_MS && self.version() >= since::CLOCK_LEAPS
    }

    pub(super) fn record_leap(&mut self, context: &mut ApplyContext, before: Timestamp) {
        self.clock_correction.leap = Some((before, context.now));
        context.put(keys::clock(), &self.clock_correction);
    }

    /// Sets the time forward, and ages nothing.
    pub(super) fn step_clock(&mut self, context: &mut ApplyContext, to: Timestamp) -> Reply {
        let step_ms = to.since_ms(context.now);
        if step_ms == 0 {
            return Ok(CommandOutcome::Done);
        }

        let ClockCorrection { offset_ms, leap } = self.clock_correction;
        self.clock_correction = ClockCorrection {
            offset_ms: offset_ms.saturating_sub_unsigned(step_ms),
            // The step must not end the day for which a leap is ignored.
            leap: leap.map(|(before, after)| (before.plus_ms(step_ms), after.plus_ms(step_ms))),
        };
        self.unconfirmed_steps_ms = self.unconfirmed_steps_ms.saturating_add(step_ms);
        context.put(keys::unconfirmed_steps(), &self.unconfirmed_steps_ms);

        self.move_clock(context, to);
        Ok(CommandOutcome::Done)
    }

    /// Confirms all steps, and sets the time back if it is ahead. Existing records keep their
    /// timestamps.
    pub(super) fn set_clock(&mut self, context: &mut ApplyContext, to: Timestamp) -> Reply {
        if std::mem::take(&mut self.unconfirmed_steps_ms) > 0 {
            context.delete(keys::unconfirmed_steps());
        }

        let ahead_ms = i64::try_from(context.now.since_ms(to)).unwrap_or(i64::MAX);
        if ahead_ms > 0 || self.version() >= since::CONFIRMED_CLOCK_STEPS {
            let offset_ms = self.clock_correction.offset_ms.saturating_add(ahead_ms);
            self.clock_correction = ClockCorrection { offset_ms, leap: None };
            let to = to.min(context.now);
            self.move_clock(context, to);
        }
        Ok(CommandOutcome::Done)
    }

    fn move_clock(&mut self, context: &mut ApplyContext, to: Timestamp) {
        self.meta.clock = to;
        context.now = to;
        context.put(keys::clock(), &self.clock_correction);
        context.event(StateEvent::HostsChanged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::World;

    #[test]
    fn a_leap_ages_nothing_for_a_day_and_can_be_taken_back() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let task = w.task("j", "t");
        let before = w.cluster.clock();
        w.pass_ms(500 * LEAP_MS);
        assert_eq!(w.assign(w.nodes("p")[0], &[task]).len(), 1, "the task is not too old");
        assert_eq!(w.cluster.age_clock(), before);
        assert_eq!(w.reload().digest(), w.cluster.digest());

        let mut uncorrected = w.reload();
        uncorrected.advance_clock(w.now.plus_ms(LEAP_MS));
        assert_eq!(uncorrected.age_clock(), w.now.plus_ms(LEAP_MS));

        w.ok(Action::ClockSet { to: before });
        w.pass_ms(8_000);
        w.job("later", "p");
        assert_eq!(w.job_record("later").created, before.plus_ms(8_000));
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn a_step_ages_nothing_until_it_is_confirmed() {
        const YEAR_MS: u64 = 365 * LEAP_MS;
        for is_right in [true, false] {
            let mut w = World::new();
            let to = w.now.plus_ms(YEAR_MS);
            w.ok(Action::ClockStep { to });
            w.ok(Action::ClockStep { to });
            assert_eq!(w.cluster.clock(), to);

            for _ in 0..3 {
                w.pass_ms(LEAP_MS);
                w.ok(Action::RetryDue { tasks: Vec::new() });
                assert_eq!(w.cluster.clock(), w.now.plus_ms(YEAR_MS));
                assert_eq!(w.reload().age_clock(), w.now);
            }

            let to = if is_right { w.cluster.clock() } else { w.now };
            w.ok(Action::ClockSet { to });
            assert_eq!((w.cluster.clock(), w.cluster.age_clock()), (to, to));
            assert_eq!(w.reload().digest(), w.cluster.digest());
        }
    }

    #[test]
    fn a_step_does_not_confirm_a_leap() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let before = w.cluster.clock();

        w.pass_ms(500 * LEAP_MS);
        w.ok(Action::ClockStep { to: w.now.plus_ms(2 * LEAP_MS) });
        assert_eq!(w.cluster.age_clock(), before);
    }
}
