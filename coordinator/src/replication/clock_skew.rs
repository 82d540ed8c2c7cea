//! Handles clock skew. A member whose wall clock is more than five seconds off the voters' median
//! may not lead, because cluster time would follow that clock. This module is pure; [`watch`] does
//! the I/O.
//!
//! [`offsets_from_median`] compares clocks, each known to within half a round trip, and never
//! blames a clock for that uncertainty. With an even number of clocks, every value between the
//! middle two counts as the median. So neither of two differing clocks is wrong, and some member
//! may always lead.
//!
//! [`SkewJudge`] decides this member's reaction, and never leaves the cluster without a leader. A
//! leader with a wrong clock hands over only when a voter with a right clock has the whole log, and
//! resumes if no voter takes over. A follower with a wrong clock stands for election only after
//! some time without a leader.

pub mod watch;

#[cfg(test)]
mod tests;

use super::clock::TimeReading;
use super::openraft_types::MemberId;
use lote_types::model::Timestamp;
use std::collections::BTreeMap;

pub use lote_types::model::hosts::member::CLOCK_OFF_MS as OFF_MS;

/// A wrong clock counts as right again within this distance of the median.
const RECOVERED_MS: u64 = 4_000;
/// A member that knows no other clock yet waits this long for the first answers before it stands
/// for election.
const FIRST_ANSWERS_MS: u64 = 3_000;
/// After this long without a leader, even a member with a wrong clock stands for election.
const LEADERLESS_MS: u64 = 6_000;
/// How long a leader stops sending heartbeats so that another member is elected.
const HAND_OVER_MS: u64 = 10_000;
/// After a failed handover, the leader waits this long before the next.
const HAND_OVER_BACKOFF_MS: u64 = 60_000;

/// The offset of another member's wall clock from this member's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockOffset {
    /// How far the other clock is ahead, in milliseconds; negative if it is behind.
    pub ahead_ms: i64,
    /// The maximum error of `ahead_ms`.
    pub error_ms: u64,
}

impl ClockOffset {
    /// Computes the offset of a clock that was asked at `before`, and whose answer arrived at
    /// `after`.
    pub fn from_round_trip(
        before: TimeReading,
        theirs: Timestamp,
        after: TimeReading,
    ) -> ClockOffset {
        // Use the monotonic clock, because this member's wall clock may have jumped in between.
        let round_trip_ms = after.monotonic_us.saturating_sub(before.monotonic_us).div_ceil(1_000);
        let ours = before.wall.0.saturating_add(round_trip_ms / 2);
        let ahead = i128::from(theirs.0) - i128::from(ours);

        // The error bound gets one extra millisecond, because both clocks round.
        let ahead_ms = i64::try_from(ahead).unwrap_or(if ahead > 0 { i64::MAX } else { i64::MIN });
        ClockOffset { ahead_ms, error_ms: round_trip_ms.div_ceil(2) + 1 }
    }

    /// Whether the two clocks certainly differ by more than is allowed.
    fn disagrees(self) -> bool {
        self.ahead_ms.unsigned_abs().saturating_sub(self.error_ms) > OFF_MS
    }

    fn lower_bound(self) -> i128 {
        i128::from(self.ahead_ms) - i128::from(self.error_ms)
    }

    fn upper_bound(self) -> i128 {
        i128::from(self.ahead_ms) + i128::from(self.error_ms)
    }
}

/// Returns each clock's distance from the median in milliseconds, reduced by the measurement error;
/// negative if the clock is behind. `clocks` holds the known clocks, this member's included. No
/// clock is off until a majority of `voters` is known.
pub fn offsets_from_median(
    clocks: &BTreeMap<MemberId, ClockOffset>,
    voters: usize,
) -> BTreeMap<MemberId, i64> {
    let sorted = |edge: fn(ClockOffset) -> i128| {
        let mut edges: Vec<i128> = clocks.values().copied().map(edge).collect();
        edges.sort_unstable();
        edges
    };

    let lower = sorted(ClockOffset::lower_bound);
    let upper = sorted(ClockOffset::upper_bound);
    let count = clocks.len();
    let median = (lower.get(count.saturating_sub(1) / 2), upper.get(count / 2));

    let off = |clock: &ClockOffset| match median {
        (Some(lower), Some(upper)) if 2 * count > voters => {
            let off = (clock.lower_bound() - upper).max(0) + (clock.upper_bound() - lower).min(0);
            i64::try_from(off).unwrap_or(if off > 0 { i64::MAX } else { i64::MIN })
        }
        _ => 0,
    };
    clocks.iter().map(|(member, clock)| (*member, off(clock))).collect()
}

/// Whether a clock that is `off_ms` from the median counts as wrong.
pub fn is_off(off_ms: i64, was_off: bool) -> bool {
    off_ms.unsigned_abs() > if was_off { RECOVERED_MS } else { OFF_MS }
}

/// The inputs that decide whether this member may lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SkewInputs {
    /// The time on this member's monotonic clock.
    pub now_ms: u64,
    /// The distance of this member's clock from the median, if other clocks are known.
    pub off_ms: Option<i64>,
    /// Whether this member is the only voter.
    pub is_alone: bool,
    pub is_leader: bool,
    /// Whether another member is known to lead.
    pub is_follower: bool,
    /// For a leader: whether a voter with a correct clock has (nearly) caught up with the log.
    pub has_successor: bool,
}

/// Whether this member may stand for election and act as leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionPermission {
    /// Whether the member may stand for election.
    pub may_stand: bool,
    /// Whether a leader may continue. If false, it stops sending heartbeats, so that another member
    /// is elected.
    pub may_lead: bool,
}

impl Default for ElectionPermission {
    fn default() -> ElectionPermission {
        ElectionPermission { may_stand: true, may_lead: true }
    }
}

/// Decides from the clocks' offsets whether this member may lead.
#[derive(Debug, Clone, Default)]
pub struct SkewJudge {
    is_off: bool,
    started_ms: Option<u64>,
    leaderless_since_ms: Option<u64>,
    silent_since_ms: Option<u64>,
    backoff_until_ms: u64,
}

impl SkewJudge {
    /// Whether this member's clock is off.
    pub fn is_off(&self) -> bool {
        self.is_off
    }

    pub fn decide(&mut self, inputs: SkewInputs) -> ElectionPermission {
        let now = inputs.now_ms;
        let started = *self.started_ms.get_or_insert(now);

        if inputs.is_leader || inputs.is_follower {
            self.leaderless_since_ms = None;
        }
        let leaderless_ms = now.saturating_sub(if inputs.is_leader || inputs.is_follower {
            now
        } else {
            *self.leaderless_since_ms.get_or_insert(now)
        });

        self.is_off = !inputs.is_alone && is_off(inputs.off_ms.unwrap_or(0), self.is_off);
        if !self.is_off {
            self.silent_since_ms = None;
            let is_known = inputs.is_alone || inputs.off_ms.is_some();
            return ElectionPermission {
                may_stand: is_known || now.saturating_sub(started) >= FIRST_ANSWERS_MS,
                may_lead: true,
            };
        }

        if !inputs.is_leader {
            self.silent_since_ms = None;
            return ElectionPermission {
                may_stand: leaderless_ms >= LEADERLESS_MS,
                may_lead: true,
            };
        }

        match self.silent_since_ms {
            Some(since) if now.saturating_sub(since) < HAND_OVER_MS => {
                ElectionPermission { may_stand: false, may_lead: false }
            }
            Some(_) => {
                self.silent_since_ms = None;
                self.backoff_until_ms = now.saturating_add(HAND_OVER_BACKOFF_MS);
                ElectionPermission::default()
            }
            None if inputs.has_successor && now >= self.backoff_until_ms => {
                self.silent_since_ms = Some(now);
                ElectionPermission { may_stand: false, may_lead: false }
            }
            None => ElectionPermission::default(),
        }
    }
}
