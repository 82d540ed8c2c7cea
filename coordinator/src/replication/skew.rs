//! Handles clock skew. A member whose wall clock is more than five seconds off the voters' median
//! may not lead, because cluster time would follow that clock. This module is pure; [`watch`] does
//! the I/O.
//!
//! [`judge`] compares clocks, each known to within half a round trip, and never blames a clock for
//! that uncertainty. With an even number of clocks, every value between the middle two counts as
//! the median. So neither of two differing clocks is wrong, and some member may always lead.
//!
//! [`Keeper`] decides this member's reaction, and never leaves the cluster without a leader. A
//! leader with a wrong clock hands over only when a voter with a right clock has the whole log, and
//! resumes if no voter takes over. A follower with a wrong clock stands for election only after
//! some time without a leader.

pub mod watch;

#[cfg(test)]
mod tests;

use super::clock::Reading;
use super::types::MemberId;
use lote_types::model::Timestamp;
use std::collections::BTreeMap;

pub use lote_types::model::member::CLOCK_OFF_MS as OFF_MS;

/// A wrong clock counts as right again within this distance of the median.
const BACK_MS: u64 = 4_000;
/// A member that knows no other clock yet waits this long for the first answers before it stands
/// for election.
const FIRST_ANSWERS_MS: u64 = 3_000;
/// After this long without a leader, even a member with a wrong clock stands for election.
const LEADERLESS_MS: u64 = 6_000;
/// How long a leader stops sending heartbeats so that another member is elected.
const HAND_OVER_MS: u64 = 10_000;
/// After a failed handover, the leader waits this long before the next.
const REST_MS: u64 = 60_000;

/// The offset of another member's wall clock from this member's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Offset {
    /// How far the other clock is ahead, in milliseconds; negative if it is behind.
    pub ahead_ms: i64,
    /// The maximum error of `ahead_ms`.
    pub within_ms: u64,
}

impl Offset {
    /// Computes the offset of a clock that was asked at `before`, and whose answer arrived at
    /// `after`.
    pub fn measured(before: Reading, theirs: Timestamp, after: Reading) -> Offset {
        // Use the monotonic clock, because this member's wall clock may have jumped in between.
        let round_ms = after.monotonic_us.saturating_sub(before.monotonic_us).div_ceil(1_000);
        let ours = before.wall.0.saturating_add(round_ms / 2);
        let ahead = i128::from(theirs.0) - i128::from(ours);

        // The error bound gets one extra millisecond, because both clocks round.
        let ahead_ms = i64::try_from(ahead).unwrap_or(if ahead > 0 { i64::MAX } else { i64::MIN });
        Offset { ahead_ms, within_ms: round_ms.div_ceil(2) + 1 }
    }

    fn least(self) -> i128 {
        i128::from(self.ahead_ms) - i128::from(self.within_ms)
    }

    fn most(self) -> i128 {
        i128::from(self.ahead_ms) + i128::from(self.within_ms)
    }
}

/// Returns each clock's distance from the median in milliseconds, reduced by the measurement error;
/// negative if the clock is behind. `clocks` holds the known clocks, this member's included. No
/// clock is off until a majority of `voters` is known.
pub fn judge(clocks: &BTreeMap<MemberId, Offset>, voters: usize) -> BTreeMap<MemberId, i64> {
    let sorted = |edge: fn(Offset) -> i128| {
        let mut edges: Vec<i128> = clocks.values().copied().map(edge).collect();
        edges.sort_unstable();
        edges
    };

    let least = sorted(Offset::least);
    let most = sorted(Offset::most);
    let count = clocks.len();
    let median = (least.get(count.saturating_sub(1) / 2), most.get(count / 2));

    let off = |clock: &Offset| match median {
        (Some(least), Some(most)) if 2 * count > voters => {
            let off = (clock.least() - most).max(0) + (clock.most() - least).min(0);
            i64::try_from(off).unwrap_or(if off > 0 { i64::MAX } else { i64::MIN })
        }
        _ => 0,
    };
    clocks.iter().map(|(member, clock)| (*member, off(clock))).collect()
}

/// Whether a clock that is `off_ms` from the median counts as wrong.
pub fn is_off(off_ms: i64, was_off: bool) -> bool {
    off_ms.unsigned_abs() > if was_off { BACK_MS } else { OFF_MS }
}

/// The facts that decide whether this member may lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockFacts {
    /// The time on this member's monotonic clock.
    pub now_ms: u64,
    /// The distance of this member's clock from the median, if other clocks are known.
    pub off_ms: Option<i64>,
    /// Whether this member is the only voter.
    pub is_alone: bool,
    pub leads: bool,
    /// Whether another member is known to lead.
    pub follows: bool,
    /// For a leader: whether a voter with a correct clock has (nearly) caught up with the log.
    pub has_successor: bool,
}

/// Whether this member may stand for election and act as leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionPermission {
    /// Whether the member may stand for election.
    pub stands: bool,
    /// Whether a leader may continue. If false, it stops sending heartbeats, so that another member
    /// is elected.
    pub leads: bool,
}

impl Default for ElectionPermission {
    fn default() -> ElectionPermission {
        ElectionPermission { stands: true, leads: true }
    }
}

/// Decides from the clocks' offsets whether this member may lead.
#[derive(Debug, Clone, Default)]
pub struct Keeper {
    is_off: bool,
    started_ms: Option<u64>,
    leaderless_since_ms: Option<u64>,
    silent_since_ms: Option<u64>,
    rests_until_ms: u64,
}

impl Keeper {
    /// Whether this member's clock is off.
    pub fn is_off(&self) -> bool {
        self.is_off
    }

    pub fn next(&mut self, look: ClockFacts) -> ElectionPermission {
        let now = look.now_ms;
        let started = *self.started_ms.get_or_insert(now);

        if look.leads || look.follows {
            self.leaderless_since_ms = None;
        }
        let leaderless = now.saturating_sub(if look.leads || look.follows {
            now
        } else {
            *self.leaderless_since_ms.get_or_insert(now)
        });

        self.is_off = !look.is_alone && is_off(look.off_ms.unwrap_or(0), self.is_off);
        if !self.is_off {
            self.silent_since_ms = None;
            let is_known = look.is_alone || look.off_ms.is_some();
            return ElectionPermission {
                stands: is_known || now.saturating_sub(started) >= FIRST_ANSWERS_MS,
                leads: true,
            };
        }

        if !look.leads {
            self.silent_since_ms = None;
            return ElectionPermission { stands: leaderless >= LEADERLESS_MS, leads: true };
        }

        match self.silent_since_ms {
            Some(since) if now.saturating_sub(since) < HAND_OVER_MS => {
                ElectionPermission { stands: false, leads: false }
            }
            Some(_) => {
                self.silent_since_ms = None;
                self.rests_until_ms = now.saturating_add(REST_MS);
                ElectionPermission::default()
            }
            None if look.has_successor && now >= self.rests_until_ms => {
                self.silent_since_ms = Some(now);
                ElectionPermission { stands: false, leads: false }
            }
            None => ElectionPermission::default(),
        }
    }
}
