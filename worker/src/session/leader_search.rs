//! Chooses the next coordinator to try, and the pause before the try, from the results of earlier
//! tries. Pure.
//!
//! * The presumed leader is tried at once; so is a coordinator that was not tried since the last
//!   session ended.
//! * Otherwise the coordinators are tried in turn, with pauses that double from [`PAUSE_FIRST_MS`].
//!   While coordinators answer and only a leader is missing, the pause stays below
//!   [`ELECTION_PAUSE_MAX_MS`]: an election takes a second, and the host should connect as soon as
//!   it ends.
//! * A coordinator whose session fell silent is tried last. After a handshake times out, the next
//!   coordinator is tried, and the timeout doubles, since the coordinator may only have been slow.
//! * Only a few redirects in a row are followed without a pause, so two coordinators that name each
//!   other cause no busy loop.

use std::collections::VecDeque;

pub(crate) const PAUSE_FIRST_MS: u64 = 20;
const PAUSE_MAX_MS: u64 = 1_000;
const ELECTION_PAUSE_MAX_MS: u64 = 150;
/// The initial timeout for each handshake step.
const HANDSHAKE_TIMEOUT_FIRST_MS: u64 = 2_000;
/// The maximum timeout for each handshake step; used from the start if there is no other
/// coordinator to try.
const HANDSHAKE_TIMEOUT_MAX_MS: u64 = 10_000;
/// The maximum number of redirects to follow without a pause.
const REDIRECTS_MAX: u32 = 3;

/// The next connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextDial<P> {
    pub peer: P,
    /// The pause before the try, ± 50 %.
    pub pause_ms: u64,
    /// The timeout for each step of the handshake.
    pub patience_ms: u64,
}

/// The state of the search for the leader. `P` identifies a coordinator: a peer id, or a number in
/// the simulator.
#[derive(Debug)]
pub struct LeaderSearch<P> {
    /// The coordinators in the order to try them, without duplicates.
    rotation: VecDeque<P>,
    /// The presumed leader, which is tried first and without a pause.
    hint: Option<P>,
    /// How many coordinators in `rotation` are still to be tried without a pause.
    untried: usize,
    redirects: u32,
    pause_ms: u64,
    /// The number of handshakes that have timed out since the last session.
    timeouts: u32,
    /// A coordinator known to be unreachable. Redirects to it are stale.
    unreachable: Option<P>,
}

impl<P> Default for LeaderSearch<P> {
    fn default() -> LeaderSearch<P> {
        let rotation = VecDeque::new();
        LeaderSearch {
            rotation,
            hint: None,
            untried: 0,
            redirects: 0,
            pause_ms: 0,
            timeouts: 0,
            unreachable: None,
        }
    }
}

impl<P: Copy + PartialEq> LeaderSearch<P> {
    /// Sets the coordinators to try. New coordinators go last, and unlisted ones are dropped.
    pub fn set_coordinators(&mut self, peers: &[P]) {
        self.rotation.retain(|peer| peers.contains(peer));
        for peer in peers {
            if !self.rotation.contains(peer) {
                self.rotation.push_back(*peer);
            }
        }
        self.hint = self.hint.filter(|peer| peers.contains(peer));
    }

    /// Records that a session with `peer` began.
    pub fn welcomed(&mut self, peer: P) {
        *self = LeaderSearch {
            rotation: std::mem::take(&mut self.rotation),
            ..LeaderSearch::default()
        };
        self.move_front(peer);
    }

    /// Records the end of a session. The leader may or may not have changed.
    pub fn session_ended(&mut self) {
        self.untried = self.rotation.len();
    }

    /// Records that a session ended without a lease renewal, so its leader is cut off or frozen.
    pub fn fell_silent(&mut self, peer: P) {
        self.unreachable = Some(peer);
        self.move_back(peer);
    }

    /// Records that the handshake with `peer` timed out.
    pub fn slow(&mut self, peer: P) {
        self.timeouts += 1;
        self.failed(peer);
    }

    /// Records that `peer` gave no valid answer.
    pub fn failed(&mut self, peer: P) {
        self.unreachable = Some(peer);
        self.back_off(peer, PAUSE_MAX_MS);
    }

    /// Records that `peer` is not the leader. `leader` is the leader that `peer` named, if any.
    pub fn redirected(&mut self, peer: P, leader: Option<P>) {
        let hint = leader.filter(|leader| *leader != peer && Some(*leader) != self.unreachable);
        match hint.filter(|leader| self.rotation.contains(leader) && self.redirects < REDIRECTS_MAX)
        {
            Some(leader) => {
                self.redirects += 1;
                self.hint = Some(leader);
                self.move_back(peer);
            }
            None => {
                // Forget which coordinator was unreachable: it may be back by the next round.
                self.unreachable = None;
                self.back_off(peer, ELECTION_PAUSE_MAX_MS);
            }
        }
    }

    fn back_off(&mut self, peer: P, pause_max_ms: u64) {
        self.redirects = 0;
        if self.untried > 0 {
            self.untried -= 1;
        }
        if self.untried == 0 {
            self.pause_ms = (self.pause_ms * 2).clamp(PAUSE_FIRST_MS, pause_max_ms);
        }
        self.move_back(peer);
    }

    fn move_back(&mut self, peer: P) {
        if let Some(index) = self.rotation.iter().position(|other| *other == peer) {
            self.rotation.remove(index);
            self.rotation.push_back(peer);
        }
    }

    fn move_front(&mut self, peer: P) {
        if let Some(index) = self.rotation.iter().position(|other| *other == peer) {
            self.rotation.remove(index);
            self.rotation.push_front(peer);
        }
    }

    /// Returns the next coordinator to try; `None` if no coordinator is known.
    #[expect(
        clippy::should_implement_trait,
        reason = "asked twice it says the same: it is no iterator"
    )]
    pub fn next(&mut self) -> Option<NextDial<P>> {
        let has_no_alternative = self.rotation.len() < 2;
        let patience_ms = if has_no_alternative {
            HANDSHAKE_TIMEOUT_MAX_MS
        } else {
            HANDSHAKE_TIMEOUT_FIRST_MS << self.timeouts.min(8)
        };
        let patience_ms = patience_ms.min(HANDSHAKE_TIMEOUT_MAX_MS);

        if let Some(peer) = self.hint.take() {
            return Some(NextDial { peer, pause_ms: 0, patience_ms });
        }

        let peer = *self.rotation.front()?;
        let pause_ms = if self.untried > 0 { 0 } else { self.pause_ms };
        Some(NextDial { peer, pause_ms, patience_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::network::PeerId;

    fn search(count: usize) -> (LeaderSearch<PeerId>, Vec<PeerId>) {
        let peers: Vec<PeerId> = (0..count).map(|_| PeerId::random()).collect();
        let mut search = LeaderSearch::default();
        search.set_coordinators(&peers);
        (search, peers)
    }

    fn tried(search: &mut LeaderSearch<PeerId>) -> (PeerId, u64) {
        let next = search.next().unwrap();
        (next.peer, next.pause_ms)
    }

    #[test]
    fn directions_are_followed_at_once() {
        let (mut search, p) = search(3);
        assert_eq!(tried(&mut search), (p[0], 0));
        search.redirected(p[0], Some(p[2]));
        assert_eq!(tried(&mut search), (p[2], 0));
        search.welcomed(p[2]);
        search.session_ended();
        assert_eq!(tried(&mut search), (p[2], 0), "most often it was only the stream");
    }

    #[test]
    fn after_a_leader_is_lost_everybody_is_asked_once_without_a_pause() {
        let (mut search, p) = search(3);
        search.welcomed(p[1]);
        search.session_ended();
        assert_eq!(tried(&mut search), (p[1], 0));
        search.failed(p[1]);
        let (second, pause_ms) = tried(&mut search);
        assert_eq!(pause_ms, 0);
        // The second coordinator still names the old leader, which is known to be gone.
        search.redirected(second, Some(p[1]));
        let (third, pause_ms) = tried(&mut search);
        assert!(third != second && third != p[1] && pause_ms == 0);
        search.redirected(third, None);
        // Further tries have pauses, which stay short while a coordinator answers.
        let pauses: Vec<u64> = (0..6)
            .map(|_| {
                let (peer, pause_ms) = tried(&mut search);
                if peer == p[1] {
                    search.failed(peer)
                } else {
                    search.redirected(peer, None)
                }
                pause_ms
            })
            .collect();
        assert_eq!(pauses, [20, 40, 80, 150, 300, 150]);
    }

    #[test]
    fn whoever_fell_silent_is_tried_last() {
        let (mut search, p) = search(3);
        search.welcomed(p[1]);
        search.session_ended();
        search.fell_silent(p[1]);
        let (first, pause_ms) = tried(&mut search);
        assert!(first != p[1] && pause_ms == 0);
        search.redirected(first, Some(p[1]));
        let (second, pause_ms) = tried(&mut search);
        assert!(![p[1], first].contains(&second) && pause_ms == 0, "the rumour is old");
        search.failed(second);
        assert_eq!(tried(&mut search).0, p[1]);
    }

    #[test]
    fn a_handshake_gets_more_patience_each_time_it_takes_too_long() {
        let (mut search, p) = search(2);
        let patience = |search: &mut LeaderSearch<PeerId>| search.next().unwrap().patience_ms;
        let mut waits = Vec::new();
        for _ in 0..40 {
            waits.push(patience(&mut search));
            let slow = search.rotation[0];
            search.slow(slow);
        }
        assert_eq!(waits[..5], [2_000, 4_000, 8_000, 10_000, 10_000]);
        assert_eq!(waits[39], 10_000);
        search.failed(p[0]);
        search.welcomed(p[1]);
        assert_eq!(patience(&mut search), 2_000);
        search.set_coordinators(&p[..1]);
        assert_eq!(patience(&mut search), 10_000, "there is nobody else");
    }

    #[test]
    fn pauses_grow_to_a_second_where_no_one_answers() {
        let (mut search, p) = search(1);
        let pauses: Vec<u64> = (0..8)
            .map(|_| {
                let (_, pause_ms) = tried(&mut search);
                search.failed(p[0]);
                pause_ms
            })
            .collect();
        assert_eq!(pauses, [0, 20, 40, 80, 160, 320, 640, 1_000]);
    }

    #[test]
    fn two_that_name_each_other_cost_pauses() {
        let (mut search, p) = search(2);
        let mut waits = 0;
        for _ in 0..40 {
            let (peer, pause_ms) = tried(&mut search);
            waits += u32::from(pause_ms > 0);
            let other = if peer == p[0] { p[1] } else { p[0] };
            search.redirected(peer, Some(other));
        }
        assert!(waits >= 8, "{waits}");
    }

    #[test]
    fn the_list_changes_under_way() {
        let (mut search, p) = search(2);
        search.redirected(p[0], Some(p[1]));
        let new = PeerId::random();
        search.set_coordinators(&[p[0], new]);
        assert_eq!(tried(&mut search).0, p[0], "the hint is no coordinator any more");
        search.failed(p[0]);
        assert_eq!(tried(&mut search).0, new);
        search.set_coordinators(&[]);
        assert_eq!(search.next(), None);
    }
}
