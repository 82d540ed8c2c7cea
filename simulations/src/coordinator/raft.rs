//! A small Raft implementation with openraft's guarantees: terms, votes, and entries that a
//! majority has on stable storage. The simulator's first tier runs thousands of instances; the
//! second tier checks the same guarantees on the real openraft.
//!
//! The code does no I/O: it takes received messages and completed syncs, and returns the messages
//! to send. As in production, one entry is in flight at a time, and the next entry batches all
//! waiting commands.
//!
//! The term, the vote and the synced part of the log survive a crash. Some unsynced entries may
//! survive too.
//!
//! A member that lost its disk has forgotten its votes and entries. It stays a non-voting learner
//! until it holds an entry that the leader committed without its help. By then a majority of the
//! other members holds everything that it may have forgotten.

use lote_core::state::Command;
use lote_types::model::Timestamp;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Maximum number of entries in one message.
const ENTRIES_MAX: usize = 64;
/// A member that heard of a leader within this time takes part in no election.
pub const ELECTION_MIN_MS: u64 = 1_000;
pub const ELECTION_MAX_MS: u64 = 2_000;
pub const HEARTBEAT_MS: u64 = 250;

/// Term and index of an entry. The log that ends at the greater position is more up to date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

#[derive(Debug)]
pub struct SimulatedLogEntry {
    pub place: LogPosition,
    pub now: Timestamp,
    pub commands: Vec<Command>,
}

/// A Raft message. `round_ms` is the send time by the leader's clock, which followers echo in their
/// replies.
#[derive(Debug, Clone)]
pub enum RaftMessage {
    /// A vote request, with the last position of the candidate's log.
    Ask(LogPosition),
    Vote,
    Append {
        before: LogPosition,
        entries: Vec<Arc<SimulatedLogEntry>>,
        committed: u64,
        round_ms: u64,
    },
    /// The follower's log matches the leader's up to this index, and is synced that far.
    Stored {
        up_to: u64,
        round_ms: u64,
        learns: bool,
    },
    /// The follower rejects the entries, because an earlier entry is missing or different. Its log
    /// may match up to `up_to`.
    Gap {
        up_to: u64,
        round_ms: u64,
        learns: bool,
    },
    /// The learner is a voter again.
    Admit,
}

impl RaftMessage {
    pub fn kind(&self) -> &'static str {
        match self {
            RaftMessage::Ask(_) => "ask-for-vote",
            RaftMessage::Vote => "vote",
            RaftMessage::Append { .. } => "append",
            RaftMessage::Stored { .. } => "stored",
            RaftMessage::Gap { .. } => "gap",
            RaftMessage::Admit => "admit",
        }
    }
}

#[derive(Debug, Clone)]
pub struct RaftEnvelope {
    pub from: u32,
    pub term: u64,
    pub word: RaftMessage,
}

/// Outgoing messages, each with its recipient.
pub type OutgoingMessages = Vec<(u32, RaftMessage)>;

#[derive(Debug, Default)]
struct SimulatedLog {
    /// The position of the last purged entry.
    base: LogPosition,
    entries: VecDeque<Arc<SimulatedLogEntry>>,
    /// The index of the last entry on stable storage.
    synced: u64,
}

impl SimulatedLog {
    fn last(&self) -> LogPosition {
        self.entries.back().map_or(self.base, |entry| entry.place)
    }

    fn get(&self, index: u64) -> Option<&Arc<SimulatedLogEntry>> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    fn position(&self, index: u64) -> Option<LogPosition> {
        if index == self.base.index {
            Some(self.base)
        } else {
            self.get(index).map(|entry| entry.place)
        }
    }

    /// Removes all entries after `index`.
    fn truncate(&mut self, index: u64) {
        self.entries.truncate(index.saturating_sub(self.base.index) as usize);
        self.synced = self.synced.min(index.max(self.base.index));
    }
}

#[derive(Debug, Default)]
struct FollowerProgress {
    /// The index of the next entry to send. Entries between `stored` and `next` may be in flight.
    next: u64,
    stored: u64,
    /// The send time of the last heartbeat round that the follower answered.
    confirmed_ms: u64,
    /// Whether the follower needs entries that the leader has already purged.
    is_behind: bool,
    /// For a learner: the entry that the other members must commit, and the learner must store,
    /// before it counts towards a majority.
    learns_up_to: Option<u64>,
}

impl FollowerProgress {
    /// Returns the progress that counts towards a majority: `reached` for a voter, 0 for a learner.
    fn quorum_value(&self, reached: u64) -> u64 {
        if self.learns_up_to.is_some() { 0 } else { reached }
    }
}

#[derive(Debug)]
enum SimulatedRaftRole {
    Follower {
        leader: Option<u32>,
        /// The last index at which this log is known to match the leader's.
        matching: u64,
        round_ms: u64,
    },
    Candidate(BTreeSet<u32>),
    Leader(BTreeMap<u32, FollowerProgress>),
}

const LEADERLESS: SimulatedRaftRole =
    SimulatedRaftRole::Follower { leader: None, matching: 0, round_ms: 0 };

#[derive(Debug)]
pub struct SimulatedRaft {
    me: u32,
    size: u32,
    term: u64,
    voted_for: Option<u32>,
    log: SimulatedLog,
    committed: u64,
    role: SimulatedRaftRole,
    /// When a leader was last heard of, by this member's clock.
    heard_ms: Option<u64>,
    /// Whether this member is a learner: it has lost its disk and must not vote.
    is_learner: bool,
    /// Whether this member has the planted bug of acknowledging entries before they are synced.
    pub acks_before_sync: bool,
}

impl SimulatedRaft {
    pub fn new(me: u32, size: u32) -> SimulatedRaft {
        SimulatedRaft {
            me,
            size,
            term: 0,
            voted_for: None,
            log: SimulatedLog::default(),
            committed: 0,
            role: LEADERLESS,
            heard_ms: None,
            is_learner: false,
            acks_before_sync: false,
        }
    }

    /// Like [`SimulatedRaft::new`], for a member that has lost its disk.
    pub fn learner(me: u32, size: u32) -> SimulatedRaft {
        SimulatedRaft { is_learner: true, ..SimulatedRaft::new(me, size) }
    }

    pub fn is_voter(&self) -> bool {
        !self.is_learner
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, SimulatedRaftRole::Leader(_))
    }

    /// Returns the leader, if this member knows it.
    pub fn leader(&self) -> Option<u32> {
        match &self.role {
            SimulatedRaftRole::Follower { leader, .. } => *leader,
            SimulatedRaftRole::Candidate(_) => None,
            SimulatedRaftRole::Leader(_) => Some(self.me),
        }
    }

    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Returns the entry if it is committed, synced locally, and not purged. The local sync keeps
    /// the rows from getting ahead of the log on the same disk.
    pub fn entry(&self, index: u64) -> Option<Arc<SimulatedLogEntry>> {
        (index <= self.committed.min(self.log.synced))
            .then(|| self.log.get(index).cloned())
            .flatten()
    }

    /// Returns the position of entry `index`, or of the last purged entry if the log does not have
    /// `index`.
    pub fn position(&self, index: u64) -> LogPosition {
        self.log.position(index).unwrap_or(self.log.base)
    }

    /// Returns the position of the last entry on stable storage.
    pub fn stored(&self) -> LogPosition {
        self.position(self.log.synced)
    }

    /// Returns the position of the last entry, if that entry is not synced yet.
    pub fn unsynced(&self) -> Option<LogPosition> {
        let last = self.log.last();
        (last.index > self.log.synced).then_some(last)
    }

    /// Whether the leader has an entry that is not committed.
    pub fn is_busy(&self) -> bool {
        self.log.last().index > self.committed
    }

    /// Purges entries up to `up_to`, which must be applied and flushed. Retains `keep` of them for
    /// lagging members.
    pub fn purge(&mut self, up_to: u64, keep: u64) {
        let up_to = up_to.min(self.committed).min(self.log.synced).saturating_sub(keep);
        while self.log.base.index < up_to
            && let Some(entry) = self.log.entries.pop_front()
        {
            self.log.base = entry.place;
        }
    }

    /// Simulates a crash that `surviving` unsynced entries survive. Afterwards, entries up to
    /// `applied` are known to be committed.
    pub fn crash(&mut self, surviving: u64, applied: u64) {
        let last_index = self.log.synced + surviving.min(self.log.last().index - self.log.synced);
        self.log.truncate(last_index);
        self.log.synced = last_index;
        self.committed = applied;
        self.role = LEADERLESS;
        self.heard_ms = None;
    }

    /// How many entries are being written.
    pub fn unsynced_count(&self) -> u64 {
        self.log.last().index - self.log.synced
    }

    /// If member `gone` was this follower's leader, allows an election without waiting for the
    /// timeout, and returns true.
    pub fn on_member_lost(&mut self, gone: u32) -> bool {
        let was_leader = matches!(
            self.role,
            SimulatedRaftRole::Follower { leader: Some(leader), .. } if leader == gone
        );
        if was_leader {
            self.heard_ms = None;
        }
        was_leader
    }

    /// Returns the time since this member last heard from a leader.
    pub fn silence_ms(&self, now_ms: u64) -> u64 {
        self.heard_ms.map_or(u64::MAX, |heard_ms| now_ms.saturating_sub(heard_ms))
    }

    /// Asks the others for their votes.
    pub fn campaign(&mut self, now_ms: u64, now: Timestamp) -> OutgoingMessages {
        self.term += 1;
        self.voted_for = Some(self.me);
        self.role = SimulatedRaftRole::Candidate(BTreeSet::from([self.me]));
        if self.size == 1 {
            return self.become_leader(now_ms, now);
        }

        let last = self.log.last();
        self.peers().map(|member| (member, RaftMessage::Ask(last))).collect()
    }

    fn peers(&self) -> impl Iterator<Item = u32> + use<> {
        let me = self.me;
        (0..self.size).filter(move |member| *member != me)
    }

    fn become_leader(&mut self, now_ms: u64, now: Timestamp) -> OutgoingMessages {
        let next = self.log.last().index + 1;
        let follower = |member| (member, FollowerProgress { next, ..FollowerProgress::default() });
        self.role = SimulatedRaftRole::Leader(self.peers().map(follower).collect());
        // Append an empty entry: committing an entry of the new term also commits all earlier
        // entries.
        self.append(now, Vec::new());
        self.replicate(now_ms)
    }

    /// Gives up leadership, for example because the disk is full.
    pub fn resign(&mut self) {
        self.role = LEADERLESS;
        self.heard_ms = None;
    }

    /// Appends an entry to the leader's log. The caller must then send the messages from
    /// [`SimulatedRaft::replicate`].
    pub fn append(&mut self, now: Timestamp, commands: Vec<Command>) -> u64 {
        let place = LogPosition { term: self.term, index: self.log.last().index + 1 };
        self.log.entries.push_back(Arc::new(SimulatedLogEntry { place, now, commands }));
        place.index
    }

    /// Returns the messages that carry unsent entries to the followers.
    pub fn replicate(&mut self, now_ms: u64) -> OutgoingMessages {
        self.append_messages(now_ms, |log, follower| follower.next <= log.last().index)
    }

    /// Asks the followers to confirm that this member still leads.
    pub fn confirm_leadership(&mut self, now_ms: u64) -> OutgoingMessages {
        self.append_messages(now_ms, |_, _| true)
    }

    /// Returns the heartbeat messages, which resend all unacknowledged entries.
    pub fn heartbeat(&mut self, now_ms: u64) -> OutgoingMessages {
        let last = self.log.last().index;
        let committed = self.committed;
        let SimulatedRaftRole::Leader(followers) = &mut self.role else { return Vec::new() };

        // Rewind only followers that have acknowledged an entry: the logs of the other followers
        // are still unknown.
        let known = followers.values_mut().filter(|follower| follower.stored > 0);
        known.for_each(|follower| follower.next = follower.stored + 1);

        let is_learning_within = |follower: &FollowerProgress, known| {
            follower.learns_up_to.is_some_and(|up_to| up_to <= known)
        };
        let ready = |follower: &FollowerProgress| {
            is_learning_within(follower, committed.min(follower.stored))
        };
        let admitted: Vec<u32> = followers
            .iter()
            .filter(|(_, follower)| ready(follower))
            .map(|(member, _)| *member)
            .collect();

        if followers
            .values()
            .any(|follower| follower.learns_up_to.is_some() && !is_learning_within(follower, last))
        {
            let now = self.log.entries.back().map_or(Timestamp(0), |entry| entry.now);
            self.append(now, Vec::new());
        }

        let messages = self.append_messages(now_ms, |_, _| true);
        messages
            .into_iter()
            .chain(admitted.into_iter().map(|member| (member, RaftMessage::Admit)))
            .collect()
    }

    fn append_messages(
        &mut self,
        now_ms: u64,
        is_due: impl Fn(&SimulatedLog, &FollowerProgress) -> bool,
    ) -> OutgoingMessages {
        let SimulatedRaftRole::Leader(followers) = &mut self.role else { return Vec::new() };
        let log = &self.log;
        let committed = self.committed;
        let due = followers.iter_mut().filter(|(_, follower)| is_due(log, follower));
        due.map(|(member, follower)| {
            follower.is_behind = follower.next <= log.base.index;
            follower.next = follower.next.max(log.base.index + 1);

            let before = log.position(follower.next - 1).unwrap_or(log.base);
            let entries: Vec<_> = (follower.next..)
                .map_while(|index| log.get(index).cloned())
                .take(ENTRIES_MAX)
                .collect();
            follower.next += entries.len() as u64;
            (*member, RaftMessage::Append { before, entries, committed, round_ms: now_ms })
        })
        .collect()
    }

    /// Records that the log is synced up to `up_to`, unless that entry has been removed since.
    pub fn on_synced(&mut self, up_to: LogPosition) -> OutgoingMessages {
        if self.log.position(up_to.index) != Some(up_to) {
            return Vec::new();
        }

        self.log.synced = self.log.synced.max(up_to.index);
        self.advance_commit();
        match self.role {
            SimulatedRaftRole::Follower { leader: Some(leader), matching, round_ms } => {
                let up_to = matching.min(self.log.synced);
                vec![(leader, RaftMessage::Stored { up_to, round_ms, learns: self.is_learner })]
            }
            _ => Vec::new(),
        }
    }

    /// Returns the send time of the last heartbeat round that a majority answered, by the leader's
    /// clock.
    pub fn quorum_ms(&self, now_ms: u64) -> u64 {
        let SimulatedRaftRole::Leader(followers) = &self.role else { return 0 };
        self.majority(
            now_ms,
            followers.values().map(|follower| follower.quorum_value(follower.confirmed_ms)),
        )
    }

    /// Returns the greatest value that a majority of the members has reached.
    fn majority(&self, own: u64, others: impl Iterator<Item = u64>) -> u64 {
        let mut values: Vec<u64> = others.chain([own]).collect();
        values.sort_unstable();
        values[(values.len() - 1) / 2]
    }

    fn advance_commit(&mut self) {
        let SimulatedRaftRole::Leader(followers) = &self.role else { return };
        let stored = self.majority(
            self.log.synced,
            followers.values().map(|follower| follower.quorum_value(follower.stored)),
        );

        // Commit only at an entry of this term: an entry of an earlier term can be overwritten even
        // if a majority has it.
        if stored > self.committed
            && self.log.position(stored).is_some_and(|place| place.term == self.term)
        {
            self.committed = stored;
        }
    }

    pub fn on_message(
        &mut self,
        now_ms: u64,
        now: Timestamp,
        envelope: RaftEnvelope,
    ) -> OutgoingMessages {
        let RaftEnvelope { from, term, word: message } = envelope;
        let is_vote_request = matches!(message, RaftMessage::Ask(_));
        let has_leader = self.is_leader() || self.silence_ms(now_ms) < ELECTION_MIN_MS;
        if is_vote_request && has_leader {
            return Vec::new();
        }

        if term > self.term {
            (self.term, self.voted_for, self.role) = (term, None, LEADERLESS);
        }
        if term < self.term {
            // Tell an outdated leader the current term. Ignore other outdated messages: an answer
            // would not help an old candidate.
            let is_from_leader = matches!(message, RaftMessage::Append { .. });
            return if is_from_leader {
                vec![(from, RaftMessage::Gap { up_to: 0, round_ms: 0, learns: self.is_learner })]
            } else {
                Vec::new()
            };
        }

        match message {
            RaftMessage::Ask(_) if self.is_learner => Vec::new(),
            RaftMessage::Ask(last) => {
                let may_vote = self.voted_for.is_none_or(|voted| voted == from);
                if !may_vote || last < self.log.last() {
                    return Vec::new();
                }
                self.voted_for = Some(from);
                vec![(from, RaftMessage::Vote)]
            }
            RaftMessage::Vote => {
                let SimulatedRaftRole::Candidate(votes) = &mut self.role else { return Vec::new() };
                votes.insert(from);
                if votes.len() as u32 * 2 > self.size {
                    self.become_leader(now_ms, now)
                } else {
                    Vec::new()
                }
            }
            RaftMessage::Admit => {
                self.is_learner = false;
                Vec::new()
            }
            RaftMessage::Append { before, entries, committed, round_ms } => {
                self.heard_ms = Some(now_ms);
                self.on_append(from, before, entries, committed, round_ms)
            }
            RaftMessage::Stored { up_to, round_ms, learns } => {
                let next = self.log.last().index + 1;
                if let Some(follower) = self.follower(from) {
                    follower.stored = follower.stored.max(up_to);
                    follower.next = follower.next.max(up_to + 1);
                    follower.confirmed_ms = follower.confirmed_ms.max(round_ms);
                    follower.learns_up_to = learns.then(|| follower.learns_up_to.unwrap_or(next));
                }

                self.advance_commit();
                self.replicate(now_ms)
            }
            RaftMessage::Gap { up_to, round_ms, learns } => {
                let base = self.log.base.index;
                let next = self.log.last().index + 1;
                let Some(follower) = self.follower(from) else { return Vec::new() };

                // Exclude a learner from majorities: it may have voted for another leader and
                // forgotten that vote.
                follower.learns_up_to = learns.then(|| follower.learns_up_to.unwrap_or(next));
                follower.next = (up_to + 1).min(follower.next);
                follower.stored = follower.stored.min(up_to);
                follower.confirmed_ms = follower.confirmed_ms.max(round_ms);
                follower.is_behind = follower.next <= base;
                if follower.is_behind { Vec::new() } else { self.replicate(now_ms) }
            }
        }
    }

    fn follower(&mut self, member: u32) -> Option<&mut FollowerProgress> {
        match &mut self.role {
            SimulatedRaftRole::Leader(followers) => followers.get_mut(&member),
            _ => None,
        }
    }

    fn on_append(
        &mut self,
        from: u32,
        previous: LogPosition,
        entries: Vec<Arc<SimulatedLogEntry>>,
        committed: u64,
        round_ms: u64,
    ) -> OutgoingMessages {
        let base = self.log.base.index;
        let known_matching = match &self.role {
            SimulatedRaftRole::Follower { leader: Some(leader), matching, .. }
                if *leader == from =>
            {
                *matching
            }
            _ => 0,
        };

        // Purged entries count as matching: they were committed, so the leader has the same
        // entries.
        let is_consistent =
            previous.index <= base || self.log.position(previous.index) == Some(previous);
        if !is_consistent {
            self.role = SimulatedRaftRole::Follower {
                leader: Some(from),
                matching: known_matching,
                round_ms,
            };
            let up_to = self.log.last().index.min(previous.index - 1);
            return vec![(from, RaftMessage::Gap { up_to, round_ms, learns: self.is_learner })];
        }

        let end = previous.index + entries.len() as u64;
        for entry in entries {
            let index = entry.place.index;
            if index <= base || self.log.position(index) == Some(entry.place) {
                continue;
            }
            self.log.truncate(index - 1);
            self.log.entries.push_back(entry);
        }

        let matching = known_matching.max(end);
        self.role = SimulatedRaftRole::Follower { leader: Some(from), matching, round_ms };
        self.committed = self.committed.max(committed.min(matching));

        // If entries are unsynced, delay the reply until the sync completes.
        match self.unsynced() {
            Some(_) if !self.acks_before_sync => Vec::new(),
            _ => {
                let up_to =
                    if self.acks_before_sync { matching } else { matching.min(self.log.synced) };
                vec![(from, RaftMessage::Stored { up_to, round_ms, learns: self.is_learner })]
            }
        }
    }

    /// Returns the members that need a snapshot, because the entries that they lack are purged.
    pub fn take_lagging_members(&mut self) -> Vec<u32> {
        let SimulatedRaftRole::Leader(followers) = &mut self.role else { return Vec::new() };
        let take = |(member, follower): (&u32, &mut FollowerProgress)| {
            std::mem::take(&mut follower.is_behind).then_some(*member)
        };
        followers.iter_mut().filter_map(take).collect()
    }

    /// Records that the leader's snapshot up to `up_to` was installed. The log continues after that
    /// position.
    pub fn install(&mut self, from: u32, up_to: LogPosition) {
        self.log = SimulatedLog { base: up_to, entries: VecDeque::new(), synced: up_to.index };
        self.committed = self.committed.max(up_to.index);
        self.role =
            SimulatedRaftRole::Follower { leader: Some(from), matching: up_to.index, round_ms: 0 };
    }
}

#[cfg(test)]
mod tests;
