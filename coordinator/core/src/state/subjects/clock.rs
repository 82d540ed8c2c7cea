//! The cluster's time, and its corrections after a coordinator has run with a wrong clock.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::events::StateEvent;
use crate::state::persistence::keys;
use crate::state::persistence::stored_row::{LoadError, StoredRow};
use crate::state::persistence::write_batch::WriteBatch;
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::since;
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

/// A gap between two commands that exceeds this duration is a clock leap. Age-based deletions
/// ignore the leap for the same duration.
pub const LEAP_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Default)]
pub struct Clock {
    /// The latest time of any applied command. It is stored in the row of the counters.
    now: Timestamp,
    correction: ClockCorrection,
    unconfirmed_steps_ms: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ClockCorrection {
    /// How far the timestamps of log entries are ahead of the cluster's time.
    offset_ms: i64,
    /// The times before and after the latest leap.
    leap: Option<(Timestamp, Timestamp)>,
}

impl Clock {
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// How far the timestamps of log entries are ahead of the cluster's time.
    pub fn offset_ms(&self) -> i64 {
        self.correction.offset_ms
    }

    pub fn unconfirmed_steps_ms(&self) -> u64 {
        self.unconfirmed_steps_ms
    }

    /// The cluster's time minus any recent leap and all unconfirmed steps.
    pub fn time_for_ages(&self) -> Timestamp {
        let now = self.now;
        let recent_leap = self.correction.leap.filter(|(_, after)| now.since_ms(*after) < LEAP_MS);
        let time = recent_leap.map_or(now, |(before, after)| before.plus_ms(now.since_ms(after)));
        Timestamp(time.0.saturating_sub(self.unconfirmed_steps_ms))
    }

    pub fn time_of_stamp(&self, stamp: Timestamp) -> Timestamp {
        Timestamp(stamp.0.saturating_add_signed(self.offset_ms().saturating_neg()))
    }

    /// Advances the time to a log entry's timestamp, and records a leap.
    pub fn advance(&mut self, stamp: Timestamp, version: ClusterVersion, batch: &mut WriteBatch) {
        let before = self.now;
        self.now = before.max(self.time_of_stamp(stamp));

        if self.now.since_ms(before) > LEAP_MS && version >= since::CLOCK_LEAPS {
            self.correction.leap = Some((before, self.now));
            batch.put(keys::clock(), &self.correction);
        }
    }

    /// Sets the time forward, and ages nothing.
    pub fn step(&mut self, context: &mut ApplyContext, to: Timestamp) -> Reply {
        let step_ms = to.since_ms(context.now);
        if step_ms == 0 {
            return Ok(CommandOutcome::Done);
        }

        let ClockCorrection { offset_ms, leap } = self.correction;
        self.correction = ClockCorrection {
            offset_ms: offset_ms.saturating_sub_unsigned(step_ms),
            // The step must not end the day for which a leap is ignored.
            leap: leap.map(|(before, after)| (before.plus_ms(step_ms), after.plus_ms(step_ms))),
        };
        self.unconfirmed_steps_ms = self.unconfirmed_steps_ms.saturating_add(step_ms);
        context.put(keys::unconfirmed_steps(), &self.unconfirmed_steps_ms);

        self.move_to(context, to);
        Ok(CommandOutcome::Done)
    }

    /// Confirms all steps, and sets the time back if it is ahead. Existing records keep their
    /// timestamps.
    pub fn set(&mut self, context: &mut ApplyContext, to: Timestamp) -> Reply {
        if std::mem::take(&mut self.unconfirmed_steps_ms) > 0 {
            context.delete(keys::unconfirmed_steps());
        }

        let ahead_ms = i64::try_from(context.now.since_ms(to)).unwrap_or(i64::MAX);
        if ahead_ms > 0 || context.version >= since::CONFIRMED_CLOCK_STEPS {
            let offset_ms = self.correction.offset_ms.saturating_add(ahead_ms);
            self.correction = ClockCorrection { offset_ms, leap: None };
            let to = to.min(context.now);
            self.move_to(context, to);
        }
        Ok(CommandOutcome::Done)
    }

    fn move_to(&mut self, context: &mut ApplyContext, to: Timestamp) {
        self.now = to;
        context.now = to;
        context.put(keys::clock(), &self.correction);
        context.event(StateEvent::HostsChanged);
    }

    pub fn load_time(&mut self, now: Timestamp) {
        self.now = now;
    }

    pub fn load_row(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        if row.rest.is_empty() {
            self.correction = row.decode()?;
        } else {
            self.unconfirmed_steps_ms = row.decode()?;
        }
        Ok(())
    }
}
