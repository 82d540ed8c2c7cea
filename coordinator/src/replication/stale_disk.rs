//! Detects whether this member's disk is an outdated copy. The member asks the other members before
//! it takes part in Raft.
//!
//! A disk may come back as an older copy of itself, such as a snapshot of a virtual machine. The
//! copy is undamaged, but lacks entries and votes that this member had confirmed. The member's vote
//! could then elect a leader that lacks acknowledged writes. Only the others can detect this,
//! because a leader remembers how much each member has confirmed. So a member neither votes nor
//! accepts entries until all others have answered or [`GRACE_PERIOD`] has passed; a dead member
//! must not block the rest. Late answers still count, and a leader also reports without being
//! asked, in case the old disk does not list that leader. If any member remembers more than this
//! disk holds, this member stops with an error.
//!
//! [`StaleDiskCheck`] decides and is pure; [`watch`] asks. An old copy stays undetected if the only
//! member that remembers is gone too, which is more than the loss of one disk.

use super::data_dir::log::{self, EntryId, RaftLog};
use super::openraft_types::{MemberId, RaftMember, RaftTypes};
use super::peers::transport::{PeerLinks, parse_peer_id};
use super::peers::wire::{RaftRequest, RaftResponse, WireId, WireVote};
use openraft::Raft;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// How long a member waits for answers before it takes part in Raft anyway.
pub const GRACE_PERIOD: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The retry interval once this member takes part in Raft.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A log's last durable entry, and the vote at that time. Entries may be truncated under a later
/// vote, but never under the same vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct DurablePosition {
    /// The vote: its term, and the member voted for.
    vote: (u64, MemberId),
    last: Option<EntryId>,
}

impl DurablePosition {
    pub fn new(vote: (u64, MemberId), last: Option<EntryId>) -> DurablePosition {
        DurablePosition { vote, last }
    }

    /// Reads the vote and the last entry from a log's state.
    pub fn from_log_state(state: &log::RaftLogState) -> DurablePosition {
        DurablePosition {
            vote: state.vote.map_or((0, 0), |vote| (vote.term, vote.node)),
            last: state.last,
        }
    }

    /// Builds the message with which a leader tells a member how much of the log that member has
    /// acknowledged.
    pub fn to_report(self) -> RaftRequest {
        let vote = WireVote { term: self.vote.0, member: self.vote.1, committed: true };
        RaftRequest::Confirmed { vote, last: self.last.map(WireId::from) }
    }

    /// Builds the answer to a member that asks how much of the log it has acknowledged.
    pub fn to_response(confirmed: Option<DurablePosition>) -> RaftResponse {
        RaftResponse::Remembered(confirmed.map(|confirmed| {
            let vote =
                WireVote { term: confirmed.vote.0, member: confirmed.vote.1, committed: true };
            (vote, confirmed.last.map(WireId::from))
        }))
    }

    fn from_response(confirmed: Option<(WireVote, Option<WireId>)>) -> Option<DurablePosition> {
        confirmed.map(|(vote, last)| DurablePosition {
            vote: (vote.term, vote.member),
            last: last.map(EntryId::from),
        })
    }

    /// Whether this disk is behind the position `confirmed` that another member remembers, and so
    /// is an outdated copy.
    fn is_older_than(&self, confirmed: &DurablePosition) -> bool {
        self.vote <= confirmed.vote && self.last < confirmed.last
    }
}

/// The positions that the other members confirmed while this process led.
#[derive(Debug, Default)]
pub struct ConfirmedPositions(Mutex<BTreeMap<MemberId, DurablePosition>>);

impl ConfirmedPositions {
    pub fn record(&self, member: MemberId, position: DurablePosition) {
        let mut positions = self.0.lock();
        let confirmed = positions.entry(member).or_default();
        *confirmed = position.max(*confirmed);
    }

    pub fn get(&self, member: MemberId) -> Option<DurablePosition> {
        self.0.lock().get(&member).copied()
    }

    /// Whether `member` acknowledged `entry` to the leader that had `vote`.
    pub fn has_confirmed(
        &self,
        member: MemberId,
        vote: (u64, MemberId),
        entry: Option<EntryId>,
    ) -> bool {
        self.get(member).is_some_and(|confirmed| confirmed.vote == vote && entry <= confirmed.last)
    }
}

/// The result of the check for an outdated disk, given the answers so far.
#[derive(Debug, PartialEq, Eq)]
enum StaleDiskVerdict {
    /// These members have not answered yet.
    Pending(Vec<MemberId>),
    /// All members have answered, and this disk holds everything that this member acknowledged to
    /// them.
    Done,
    /// This disk is an outdated copy: it lacks data that this member acknowledged to the named
    /// member.
    Stale(MemberId),
}

/// Tracks the other members' answers during the startup check for an outdated disk.
#[derive(Debug)]
struct StaleDiskCheck {
    /// The vote and the last entry on this member's disk at startup.
    at_startup: DurablePosition,
    pending: BTreeSet<MemberId>,
}

impl StaleDiskCheck {
    /// Records the answers and chooses the next step. `current` is the disk's current vote and last
    /// entry. It is needed because a late answer also covers entries that this member has
    /// acknowledged since its start.
    fn on_answers(
        &mut self,
        answers: &[(MemberId, Option<DurablePosition>)],
        current: DurablePosition,
    ) -> StaleDiskVerdict {
        for (member, confirmed) in answers {
            let is_older = |confirmed: &DurablePosition| {
                self.at_startup.is_older_than(confirmed) && current.is_older_than(confirmed)
            };
            if confirmed.as_ref().is_some_and(is_older) {
                return StaleDiskVerdict::Stale(*member);
            }
            self.pending.remove(member);
        }

        if self.pending.is_empty() {
            StaleDiskVerdict::Done
        } else {
            StaleDiskVerdict::Pending(self.pending.iter().copied().collect())
        }
    }
}

/// A leader's id, and the log position that this member has acknowledged to that leader.
pub type LeaderReport = (MemberId, DurablePosition);

/// Asks the others until each has answered, and listens to leaders' reports until Raft ends. Calls
/// `join` once this member may take part. Returns the reason if the member must stop.
pub async fn watch<C: RaftTypes>(
    raft: &Raft<C>,
    links: Option<&PeerLinks>,
    log: &RaftLog,
    mut reports: mpsc::Receiver<LeaderReport>,
    join: impl FnOnce(),
) -> Result<(), String> {
    let listening = async {
        while let Some((leader, confirmed)) = reports.recv().await {
            if DurablePosition::from_log_state(&log.state()).is_older_than(&confirmed) {
                return Err(stale_disk_message(raft, leader));
            }
        }
        Ok(())
    };

    let polling = poll_voters(raft, links, log, join);
    futures::future::try_join(polling, listening).await.map(|((), ())| ())
}

fn stale_disk_message<C: RaftTypes>(raft: &Raft<C>, peer: MemberId) -> String {
    format!(
        "the data folder is an older copy: according to member {peer}, this coordinator (member \
         {}) had confirmed log entries that are missing from the folder. Start with an empty \
         folder and `lote coordinator --join … --replace`, or see `lote recover`",
        raft.metrics().borrow().id
    )
}

async fn poll_voters<C: RaftTypes>(
    raft: &Raft<C>,
    links: Option<&PeerLinks>,
    log: &RaftLog,
    join: impl FnOnce(),
) -> Result<(), String> {
    let metrics = raft.server_metrics().borrow().clone();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<MemberId> =
        membership.voter_ids().filter(|id| *id != metrics.id).collect();
    let members: BTreeMap<MemberId, RaftMember> =
        membership.nodes().map(|(id, member)| (*id, member.clone())).collect();

    // Without a network, skip the check: no other member can answer or request a vote.
    let pending = if links.is_some() { voters } else { BTreeSet::new() };
    let mut check =
        StaleDiskCheck { at_startup: DurablePosition::from_log_state(&log.state()), pending };
    let grace_deadline = Instant::now() + GRACE_PERIOD;
    let mut join = Some(join);
    let mut answers = Vec::new();

    loop {
        let unanswered =
            match check.on_answers(&answers, DurablePosition::from_log_state(&log.state())) {
                StaleDiskVerdict::Stale(peer) => return Err(stale_disk_message(raft, peer)),
                StaleDiskVerdict::Done => {
                    join.take().into_iter().for_each(|join| join());
                    return Ok(());
                }
                StaleDiskVerdict::Pending(pending) => pending,
            };

        let is_late = Instant::now() >= grace_deadline;
        if is_late && let Some(join) = join.take() {
            tracing::warn!(
                missing = ?unanswered,
                "some coordinators have not confirmed that this coordinator's log is up to date; \
                 rejoining the cluster without their confirmation"
            );
            join();
        }

        let Some(links) = links else { return Ok(()) };
        let requests = unanswered
            .into_iter()
            .map(|member| fetch_confirmed_position(links, &members, metrics.id, member));
        answers = futures::future::join_all(requests).await.into_iter().flatten().collect();
        if answers.is_empty() {
            tokio::time::sleep(if is_late { SLOW_RETRY_INTERVAL } else { RETRY_INTERVAL }).await;
        }

        if raft.metrics().has_changed().is_err() {
            return Ok(());
        }
    }
}

async fn fetch_confirmed_position(
    links: &PeerLinks,
    members: &BTreeMap<MemberId, RaftMember>,
    me: MemberId,
    other: MemberId,
) -> Option<(MemberId, Option<DurablePosition>)> {
    let Some(peer) = members.get(&other).and_then(parse_peer_id) else {
        // The other member has no known peer, so it cannot be asked.
        return Some((other, None));
    };

    let link = links.raft(peer);
    let response = link.call(RaftRequest::Remembered { member: me });
    match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
        Ok(Ok(RaftResponse::Remembered(confirmed))) => {
            Some((other, DurablePosition::from_response(confirmed)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(vote: u64, term: u64, index: u64) -> DurablePosition {
        let last = (index > 0).then_some(EntryId { term, node: 1, index });
        DurablePosition { vote: (vote, 1), last }
    }

    #[test]
    fn an_older_copy_is_told_from_a_log_that_went_on() {
        for (what, own, confirmed, is_older) in [
            ("the same", standing(5, 5, 100), standing(5, 5, 100), false),
            ("further than was confirmed", standing(5, 5, 101), standing(5, 5, 100), false),
            ("a copy of the same term", standing(5, 5, 90), standing(5, 5, 100), true),
            ("a copy of an earlier term", standing(3, 3, 100), standing(5, 5, 100), true),
            ("an empty disk", standing(0, 0, 0), standing(5, 5, 100), true),
            // A later leader may have removed entries, and added its own.
            ("cut by a later leader", standing(6, 5, 90), standing(5, 5, 100), false),
            ("replaced by a later leader", standing(6, 6, 95), standing(5, 5, 100), false),
        ] {
            assert_eq!(own.is_older_than(&confirmed), is_older, "{what}");
        }
    }

    #[test]
    fn the_latest_that_was_confirmed_is_remembered() {
        let memory = ConfirmedPositions::default();
        assert_eq!(memory.get(2), None);
        memory.record(2, standing(5, 5, 100));
        memory.record(2, standing(5, 5, 99));
        assert_eq!(memory.get(2), Some(standing(5, 5, 100)));
        memory.record(2, standing(6, 5, 90));
        assert_eq!(memory.get(2), Some(standing(6, 5, 90)), "under a later vote less may be there");
        let at = |index| Some(EntryId { term: 5, node: 1, index });
        for (vote, index, expected) in
            [(6, 90, true), (6, 91, false), (5, 90, false), (7, 90, false)]
        {
            assert_eq!(memory.has_confirmed(2, (vote, 1), at(index)), expected, "{vote} {index}");
        }
        assert!(!memory.has_confirmed(3, (6, 1), at(1)));
    }

    #[test]
    fn one_who_knows_better_is_enough_and_all_are_asked() {
        let inquiry =
            || StaleDiskCheck { at_startup: standing(5, 5, 90), pending: BTreeSet::from([2, 3]) };
        let mut open = inquiry();
        let now = standing(5, 5, 90);
        assert_eq!(open.on_answers(&[], now), StaleDiskVerdict::Pending(vec![2, 3]));
        assert_eq!(open.on_answers(&[(2, None)], now), StaleDiskVerdict::Pending(vec![3]));
        assert_eq!(open.on_answers(&[(3, Some(standing(5, 5, 90)))], now), StaleDiskVerdict::Done);
        let newer = Some(standing(5, 5, 91));
        assert_eq!(inquiry().on_answers(&[(2, None), (3, newer)], now), StaleDiskVerdict::Stale(3));
    }

    #[test]
    fn a_late_answer_may_tell_of_what_came_after_the_start() {
        let late = [(3, Some(standing(6, 6, 120)))];
        let mut inquiry =
            StaleDiskCheck { at_startup: standing(5, 5, 90), pending: BTreeSet::from([3]) };
        assert_eq!(
            inquiry.on_answers(&late, standing(6, 6, 120)),
            StaleDiskVerdict::Done,
            "it has confirmed all that since"
        );
        let mut inquiry =
            StaleDiskCheck { at_startup: standing(5, 5, 90), pending: BTreeSet::from([3]) };
        assert_eq!(inquiry.on_answers(&late, standing(6, 6, 119)), StaleDiskVerdict::Stale(3));
    }
}
