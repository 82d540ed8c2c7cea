//! Remembers which coordinators cannot be dialled, and since when. Pure.

use libp2p::PeerId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A coordinator counts as lost once all dials have failed for this long. An ordinary restart of
/// its process is shorter.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// A failure that is older than this says nothing about the present, because no dial has followed.
const FAILURE_LIFETIME: Duration = Duration::from_secs(30);

/// The coordinators whose latest dial has failed.
#[derive(Default)]
pub(super) struct DialFailures(BTreeMap<PeerId, FailureStreak>);

struct FailureStreak {
    /// The start of the first dial that failed.
    began: Instant,
    latest: Instant,
    /// The peer that answered at loopback in place of the coordinator.
    peer_at_loopback: Option<PeerId>,
}

impl FailureStreak {
    fn is_current(&self, now: Instant) -> bool {
        now.duration_since(self.latest) <= FAILURE_LIFETIME
    }
}

impl DialFailures {
    pub(super) fn record(&mut self, peer: PeerId, dial_began: Instant, now: Instant) {
        let first = FailureStreak { began: dial_began, latest: now, peer_at_loopback: None };
        let streak = self.0.entry(peer).or_insert(first);
        if !streak.is_current(now) {
            streak.began = dial_began;
        }
        streak.latest = now;
    }

    pub(super) fn record_peer_at_loopback(&mut self, peer: PeerId, found: PeerId) {
        if let Some(streak) = self.0.get_mut(&peer) {
            streak.peer_at_loopback = Some(found);
        }
    }

    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// Whether the next dial also looks for `peer` on this machine. It does not while a connected
    /// peer is known to listen there, whose streams would move to each short-lived connection.
    pub(super) fn calls_for_loopback(
        &self,
        peer: &PeerId,
        is_connected: impl Fn(&PeerId) -> bool,
    ) -> bool {
        let streak = self.0.get(peer);
        streak.is_some_and(|streak| !streak.peer_at_loopback.as_ref().is_some_and(is_connected))
    }

    /// The coordinators to search for.
    pub(super) fn lost(&self, now: Instant) -> Vec<PeerId> {
        let is_lost = |streak: &FailureStreak| {
            streak.is_current(now) && streak.latest.duration_since(streak.began) >= LOST_AFTER
        };
        self.0.iter().filter(|(_, streak)| is_lost(streak)).map(|(peer, _)| *peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_is_lost_while_its_dials_keep_failing() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let peer = PeerId::random();
        let mut failures = DialFailures::default();

        failures.record(peer, at(0), at(5));
        assert_eq!(failures.lost(at(20)), [], "one failure may be a restart");

        failures.record(peer, at(6), at(11));
        assert_eq!(failures.lost(at(11)), [peer]);
        assert_eq!(failures.lost(at(42)), [], "this member has stopped dialling it");

        failures.record(peer, at(50), at(55));
        assert_eq!(failures.lost(at(55)), [], "the time counts from the new failure");

        failures.record(peer, at(56), at(61));
        failures.forget(&peer);
        assert_eq!(failures.lost(at(61)), []);
    }

    #[test]
    fn loopback_follows_a_failure_unless_a_connected_peer_listens_there() {
        let [peer, neighbour] = [(); 2].map(|()| PeerId::random());
        let mut failures = DialFailures::default();
        assert!(!failures.calls_for_loopback(&peer, |_| true));

        failures.record(peer, Instant::now(), Instant::now());
        assert!(failures.calls_for_loopback(&peer, |_| true));

        failures.record_peer_at_loopback(peer, neighbour);
        assert!(!failures.calls_for_loopback(&peer, |other| *other == neighbour));
        assert!(failures.calls_for_loopback(&peer, |_| false));
    }
}
