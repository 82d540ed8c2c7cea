//! Fast failover: replaces a killed leader without waiting for the election timeout.
//!
//! Connections of a killed process break at once. A voter that cannot reconnect to the leader asks
//! the other voters whether they lost the leader too. If a majority did, the voter stands for
//! election after a small random delay. Only becoming a candidate frees the voter from openraft's
//! lease for the old leader, so that it may vote for another candidate. The voter with the longest
//! log soon stands again and wins. The others stand again only if that fails, with growing delays.
//!
//! The same applies to a leader that has removed its own vote: it steps down, so no voter needs to
//! wait for a timeout.
//!
//! [`FailoverState`] decides and is pure; [`watch`] asks and acts. A leader that is merely silent
//! is left to openraft's timeouts. A needless election costs a change of leaders, never a write.

use super::clock_skew::watch::ClusterClocks;
use super::openraft_types::{MemberId, RaftMember, RaftTypes};
use super::peers::forward::{EngineRequest, EngineResponse};
use super::peers::transport::{PeerLinks, parse_peer_id};
use super::peers::wire::WireId;
use futures::future::join_all;
use lote_shared::network::{ConnectionEvent, PeerId, Protocol};
use openraft::Raft;
use openraft::metrics::RaftServerMetrics;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch::Receiver;

/// A leader that accepts no stream within this time counts as lost.
const REDIAL_TIMEOUT: Duration = Duration::from_millis(500);
const STEP_DOWN_DELAY: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of rounds of polling the other voters. After that, failover is left to openraft's
/// timeouts.
const POLL_ROUNDS_MAX: u32 = 10;
/// Maximum number of election rounds. After that, failover is left to openraft's timeouts.
const ELECT_ROUNDS_MAX: u32 = 8;
const POLL_INTERVAL_MS: u64 = 40;
/// The range of the random delay before a voter stands for election.
const JITTER_MS: u64 = 30;
/// The wait for answers after the first election. It grows with each round.
const PAUSE_MS: u64 = 50;
/// Extra delay before a voter repeats an election, unless it has the longest log. So the voter with
/// the longest log goes first.
const DEFER_MS: u64 = 200;

/// The next step when the leader seems to be gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverAction {
    /// Ask the others again after this many milliseconds.
    Ask(u64),
    /// Stand for election after `after_ms`, give the other voters `pause_ms` to do the same, then
    /// ask again.
    Elect { after_ms: u64, pause_ms: u64 },
    /// The other voters still reach the leader, or all rounds have failed.
    GiveUp,
}

/// One voter's progress in replacing a leader that seems to be gone.
#[derive(Debug)]
pub struct FailoverState {
    me: MemberId,
    voters: BTreeSet<MemberId>,
    /// Whether this member should become leader if it has the longest log.
    wants_to_lead: bool,
    poll_rounds: u32,
    election_rounds: u32,
}

impl FailoverState {
    /// Starts tracking a failover. `wants_to_lead` is false if this member should not lead. Such a
    /// member still starts an election, because only then may it vote for a new leader, but it lets
    /// the others go first.
    pub fn new(me: MemberId, voters: BTreeSet<MemberId>, wants_to_lead: bool) -> FailoverState {
        FailoverState { me, voters, wants_to_lead, poll_rounds: 0, election_rounds: 0 }
    }

    /// Chooses the next step. `lost` has the voters that also lost the leader, each with its last
    /// log entry. `last` is this member's last entry, and `random` is a random number.
    pub fn on_answers(
        &mut self,
        lost: &BTreeMap<MemberId, Option<WireId>>,
        last: Option<WireId>,
        random: u64,
    ) -> FailoverAction {
        if !self.voters.contains(&self.me) {
            return FailoverAction::GiveUp;
        }

        let lost_count = self
            .voters
            .iter()
            .filter(|voter| **voter == self.me || lost.contains_key(voter))
            .count();
        if 2 * lost_count > self.voters.len() {
            if self.election_rounds == ELECT_ROUNDS_MAX {
                return FailoverAction::GiveUp;
            }

            self.election_rounds += 1;
            let has_longest_log = self.wants_to_lead
                && lost.iter().all(|(other, their_last)| (*their_last, *other) < (last, self.me));
            let defer_ms = if self.election_rounds == 1 || has_longest_log { 0 } else { DEFER_MS };
            let after_ms = defer_ms + random % JITTER_MS;
            return FailoverAction::Elect {
                after_ms,
                pause_ms: PAUSE_MS * u64::from(self.election_rounds),
            };
        }

        self.poll_rounds += 1;
        if self.poll_rounds == POLL_ROUNDS_MAX {
            FailoverAction::GiveUp
        } else {
            FailoverAction::Ask(POLL_INTERVAL_MS)
        }
    }
}

type Metrics = RaftServerMetrics<MemberId, RaftMember>;

/// Watches the current leader until Raft or the network ends.
pub async fn watch<C: RaftTypes>(
    raft: Raft<C>,
    links: Arc<PeerLinks>,
    clocks: Receiver<ClusterClocks>,
) {
    let mut connections = links.network().connections();
    let mut server_metrics = raft.server_metrics();
    loop {
        let disconnected = tokio::select! {
            biased;
            event = connections.recv() => match event {
                Ok(ConnectionEvent::Disconnected(peer)) => Some(peer),
                Ok(ConnectionEvent::Connected(_)) => continue,
                // One of the missed events may say that the leader has disconnected.
                Err(RecvError::Lagged(_)) => leader_peer(&server_metrics.borrow()),
                Err(RecvError::Closed) => return,
            },
            changed = server_metrics.changed() => match changed {
                Ok(()) => None,
                Err(_) => return,
            },
        };

        let metrics = server_metrics.borrow_and_update().clone();
        let Some(leader) = metrics.current_leader.filter(|leader| *leader != metrics.id) else {
            continue;
        };
        let Some(peer) = leader_peer(&metrics) else { continue };

        let is_leaving = has_no_vote(&metrics, leader);
        if is_leaving {
            // Wait briefly: the old leader keeps leading until the entry that removes its vote is
            // committed.
            tokio::time::sleep(STEP_DOWN_DELAY).await;
        } else if disconnected != Some(peer) || is_reachable(&links, peer).await {
            continue;
        }

        let wants_to_lead = clocks.borrow().permission.may_stand;
        run_failover(&raft, &links, leader, wants_to_lead).await;
    }
}

async fn is_reachable(links: &PeerLinks, peer: PeerId) -> bool {
    let redial = links.network().open(peer, Protocol::Engine);
    tokio::time::timeout(REDIAL_TIMEOUT, redial).await.is_ok_and(|stream| stream.is_ok())
}

fn member(metrics: &Metrics, id: MemberId) -> Option<&RaftMember> {
    metrics.membership_config.membership().get_node(&id)
}

fn leader_peer(metrics: &Metrics) -> Option<PeerId> {
    member(metrics, metrics.current_leader?).and_then(parse_peer_id)
}

fn has_no_vote(metrics: &Metrics, id: MemberId) -> bool {
    metrics.membership_config.membership().voter_ids().all(|voter| voter != id)
}

/// Whether this member has lost `other`: the connection is gone, or `other` no longer votes.
pub fn has_lost<C: RaftTypes>(
    raft: &Raft<C>,
    links: &PeerLinks,
    other: MemberId,
) -> EngineResponse {
    let metrics = raft.server_metrics().borrow().clone();
    let peer = member(&metrics, other).and_then(parse_peer_id);
    let is_connected = peer.is_none_or(|peer| links.network().connected().contains(&peer));
    let is_lost = other != metrics.id && (!is_connected || has_no_vote(&metrics, other));
    EngineResponse::Lost { is_lost, last: last_entry(raft) }
}

fn last_entry<C: RaftTypes>(raft: &Raft<C>) -> Option<WireId> {
    raft.data_metrics().borrow().last_log.map(WireId::from)
}

async fn run_failover<C: RaftTypes>(
    raft: &Raft<C>,
    links: &PeerLinks,
    leader: MemberId,
    wants_to_lead: bool,
) {
    let mut server_metrics = raft.server_metrics();
    let metrics = server_metrics.borrow().clone();
    let term = metrics.vote.leader_id.term;
    let voters: BTreeSet<MemberId> = metrics.membership_config.membership().voter_ids().collect();
    let mut failover = FailoverState::new(metrics.id, voters.clone(), wants_to_lead);

    let peers: BTreeMap<MemberId, _> = voters
        .iter()
        .filter(|voter| **voter != metrics.id && **voter != leader)
        .filter_map(|voter| Some((*voter, member(&metrics, *voter).and_then(parse_peer_id)?)))
        .collect();

    // The failover ends once there is a new leader.
    let is_over = |latest: &Metrics| {
        latest
            .current_leader
            .is_some_and(|current| current != leader || latest.vote.leader_id.term > term)
    };
    if is_over(&metrics) {
        return;
    }

    loop {
        let answers = peers.iter().map(|(voter, peer)| async {
            let link = links.engine(*peer);
            let response = link.call(EngineRequest::HasLost(leader));
            match tokio::time::timeout(POLL_TIMEOUT, response).await {
                Ok(Ok(EngineResponse::Lost { is_lost: true, last })) => Some((*voter, last)),
                _ => None,
            }
        });
        let lost: BTreeMap<MemberId, _> = join_all(answers).await.into_iter().flatten().collect();

        let next = failover.on_answers(&lost, last_entry(raft), links.network().draw());
        tracing::debug!(leader, ?lost, ?next, "the leader seems to be gone");

        let pause_ms = match next {
            FailoverAction::GiveUp => return,
            FailoverAction::Ask(after_ms) => after_ms,
            FailoverAction::Elect { after_ms, pause_ms } => {
                let delay = Duration::from_millis(after_ms);
                let is_done =
                    tokio::time::timeout(delay, server_metrics.wait_for(is_over)).await.is_ok();
                if is_done || raft.trigger().elect().await.is_err() {
                    return;
                }
                tracing::info!(
                    leader,
                    "lost contact with the leader; this coordinator is starting an election"
                );
                pause_ms
            }
        };

        if tokio::time::timeout(Duration::from_millis(pause_ms), server_metrics.wait_for(is_over))
            .await
            .is_ok()
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::{CommittedLeaderId, LogId};

    fn entry(index: u64) -> Option<WireId> {
        Some(LogId::new(CommittedLeaderId::new(1, 1), index).into())
    }

    /// Builds the answers of voters that lost the leader, from the lengths of their logs.
    fn answers(lost: &[(MemberId, u64)]) -> BTreeMap<MemberId, Option<WireId>> {
        lost.iter().map(|(id, index)| (*id, entry(*index))).collect()
    }

    #[test]
    fn only_a_majority_that_lost_the_leader_elects() {
        let is_election = |next: FailoverAction| matches!(next, FailoverAction::Elect { .. });
        for (voters, lost, expected) in [
            (&[1, 2, 3][..], &[(2, 5)][..], true),
            (&[1, 2, 3], &[], false),
            (&[1, 2, 3], &[(9, 5)], false),
            (&[1, 2, 3, 4, 5], &[(2, 5)], false),
            (&[1, 2, 3, 4, 5], &[(2, 5), (4, 5)], true),
            (&[1, 2], &[], false),
            (&[1, 2, 3, 4], &[(2, 5)], false),
            (&[2, 3, 4], &[(2, 5), (3, 5)], false),
        ] {
            let mut suspicion = FailoverState::new(1, voters.iter().copied().collect(), true);
            let next = suspicion.on_answers(&answers(lost), entry(5), 7);
            assert_eq!(is_election(next), expected, "{voters:?} {lost:?}");
        }
    }

    #[test]
    fn all_free_themselves_at_once_and_then_the_longest_log_goes_first() {
        for (wants_to_lead, mine, others, goes_first) in [
            (true, 5, &[(1, 4)][..], true),
            (true, 5, &[(1, 5)], true),
            (true, 5, &[(3, 5)], false),
            (true, 5, &[(1, 6)], false),
            (true, 6, &[(1, 6), (3, 5)], true),
            (false, 6, &[(1, 5)], false),
        ] {
            let mut suspicion = FailoverState::new(2, BTreeSet::from([1, 2, 3, 4]), wants_to_lead);
            let mut others = answers(others);
            others.insert(4, None);
            let mut delay = || match suspicion.on_answers(&others, entry(mine), 1_234_567) {
                FailoverAction::Elect { after_ms, .. } => after_ms,
                other => panic!("{other:?}"),
            };
            assert!(delay() < JITTER_MS);
            assert_eq!(delay() < JITTER_MS, goes_first, "{mine} {others:?}");
        }
    }

    #[test]
    fn both_kinds_of_rounds_end() {
        let voters = BTreeSet::from([1, 2, 3]);
        let mut suspicion = FailoverState::new(1, voters.clone(), true);
        let asks =
            |_: &i32| suspicion.on_answers(&BTreeMap::new(), None, 0) != FailoverAction::GiveUp;
        assert_eq!((0..100).take_while(asks).count(), POLL_ROUNDS_MAX as usize - 1);
        let mut suspicion = FailoverState::new(1, voters, true);
        let elects = |_: &i32| {
            suspicion.on_answers(&answers(&[(2, 9)]), entry(1), 0) != FailoverAction::GiveUp
        };
        assert_eq!((0..100).take_while(elects).count(), ELECT_ROUNDS_MAX as usize);
    }
}
