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

use super::cluster::Cluster;
use crate::state::stored_formats::since;
use lote_types::model::Timestamp;

impl Cluster {
    /// The offset that a leader adds to its wall clock when it stamps an entry.
    pub fn clock_offset_ms(&self) -> i64 {
        self.clock.offset_ms()
    }

    /// The cluster's time that a log entry's timestamp stands for.
    pub fn time_of_stamp(&self, stamp: Timestamp) -> Timestamp {
        self.clock.time_of_stamp(stamp)
    }

    /// The time used to compute the age of jobs, tasks and logs: the cluster's time minus any
    /// recent clock leap and all unconfirmed steps.
    pub fn age_clock(&self) -> Timestamp {
        self.clock.time_for_ages()
    }

    /// The time for the deletions that went by the cluster's time until version 13.
    pub(crate) fn age_clock_since_v14(&self) -> Timestamp {
        if self.version() >= since::CONFIRMED_CLOCK_STEPS {
            self.age_clock()
        } else {
            self.clock.now()
        }
    }

    /// How far the cluster's time has followed steps that no operator has confirmed.
    pub fn unconfirmed_steps_ms(&self) -> u64 {
        self.clock.unconfirmed_steps_ms()
    }
}

#[cfg(test)]
mod tests {
    use crate::state::Action;
    use crate::state::subjects::clock::LEAP_MS;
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
        let version = uncorrected.version();
        uncorrected.clock.advance(w.now.plus_ms(LEAP_MS), version, &mut Default::default());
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
