//! The state shared by a whole run: the seed, the time, the trace, and the invariant checks.

use super::RaftCounts;
use crate::oracle::OracleViolation;
use crate::world::{Random, Trace, TraceSource};
use lote_coordinator::replication::{Applied, MemberId};
use openraft::Vote;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio::time::Instant;

pub struct RaftWorld {
    pub random: Random,
    started: Instant,
    inner: Mutex<RaftWorldState>,
    votes: watch::Sender<Option<CastVote>>,
}

/// A vote that a member is about to send to a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CastVote {
    pub member: MemberId,
    pub candidate: MemberId,
}

struct RaftWorldState {
    trace: Trace,
    counts: RaftCounts,
    violations: Vec<OracleViolation>,
    /// Every entry that any member applied.
    applied: BTreeMap<u64, Applied>,
    /// The member that announced its leadership in each term.
    leaders: BTreeMap<u64, MemberId>,
    /// When each member last received a snapshot.
    snapshots_ms: BTreeMap<MemberId, u64>,
}

/// The data collected by the end of a run.
pub struct RunData {
    pub trace: Trace,
    pub counts: RaftCounts,
    pub violations: Vec<OracleViolation>,
}

impl RaftWorld {
    pub fn new(random: Random, trace: Trace) -> RaftWorld {
        let inner = RaftWorldState {
            trace,
            counts: RaftCounts::default(),
            violations: Vec::new(),
            applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
            snapshots_ms: BTreeMap::new(),
        };
        RaftWorld {
            random,
            started: Instant::now(),
            inner: Mutex::new(inner),
            votes: watch::Sender::new(None),
        }
    }

    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub fn trace(
        &self,
        source: TraceSource,
        kind: &'static str,
        payload: &[u8],
        detail: impl FnOnce() -> String,
    ) {
        self.inner.lock().trace.event(self.now_ms(), source, kind, payload, detail);
    }

    pub fn count(&self, count: impl FnOnce(&mut RaftCounts)) {
        count(&mut self.inner.lock().counts);
    }

    pub fn report_violation(&self, invariant: &'static str, message: String) {
        let at_ms = self.now_ms();
        self.trace(TraceSource::World, "violation", invariant.as_bytes(), || message.clone());
        self.inner.lock().violations.push(OracleViolation { at_ms, invariant, what: message });
    }

    pub fn is_clean(&self) -> bool {
        self.inner.lock().violations.is_empty()
    }

    /// Checks an applied entry: the state must match that of other members at this index, and time
    /// must not go backwards.
    pub fn applied(&self, member: MemberId, applied: &Applied) {
        let index = applied.index().unwrap_or(0);
        self.trace(TraceSource::Member(member), "applied", &applied.hash, || {
            format!("entry {:?} at {} ms", applied.id, applied.now.0)
        });
        self.count(|counts| counts.applied += 1);

        let (other, previous_time) = {
            let mut inner = self.inner.lock();
            let previous_time =
                inner.applied.range(..index).next_back().map(|(_, applied)| applied.now);
            (inner.applied.entry(index).or_insert_with(|| applied.clone()).clone(), previous_time)
        };

        if other != *applied {
            let message = format!(
                "log entry {index} is {applied:?} on member {member}, but {other:?} on \
                 another member"
            );
            self.report_violation("replicas_identical_at_same_index", message);
        }
        if let Some(previous_time) =
            previous_time.filter(|previous_time| *previous_time > applied.now)
        {
            let message = format!(
                "log entry {index} has the timestamp {}, which is earlier than the previous \
                 entry's timestamp {previous_time}",
                applied.now
            );
            self.report_violation("time_never_runs_backwards", message);
        }
    }

    /// Records that a member announced its leadership of `term`.
    pub fn record_leader(&self, member: MemberId, term: u64) {
        self.trace(TraceSource::Member(member), "leads", &term.to_le_bytes(), || {
            format!("in term {term}")
        });
        self.count(|counts| counts.leaders += 1);

        let other = *self.inner.lock().leaders.entry(term).or_insert(member);
        if other != member {
            self.report_violation(
                "one_leader_per_term",
                format!("members {other} and {member} were both leader in term {term}"),
            );
        }
    }

    /// Records a member's vote for a candidate or an established leader.
    pub fn record_vote(&self, member: MemberId, vote: &Vote<MemberId>) {
        let term = vote.leader_id.term;
        let candidate = vote.leader_id.node_id;
        let payload = [term.to_le_bytes(), candidate.to_le_bytes()].concat();
        self.trace(TraceSource::Member(member), "votes", &payload, || {
            format!("for {candidate} in term {term}")
        });

        if candidate != member && !vote.committed {
            self.votes.send_replace(Some(CastVote { member, candidate }));
        }
    }

    pub fn record_snapshot(&self, member: MemberId) {
        self.trace(TraceSource::Member(member), "has a snapshot", &[], String::new);
        self.inner.lock().snapshots_ms.insert(member, self.now_ms());
    }

    pub fn has_received_snapshot_since(&self, member: MemberId, since_ms: u64) -> bool {
        self.inner.lock().snapshots_ms.get(&member).is_some_and(|at_ms| *at_ms >= since_ms)
    }

    /// Subscribes to future votes.
    pub fn subscribe_to_votes(&self) -> watch::Receiver<Option<CastVote>> {
        self.votes.subscribe()
    }

    /// The index of the last entry that any member applied.
    pub fn last_applied(&self) -> u64 {
        self.inner.lock().applied.keys().next_back().copied().unwrap_or(0)
    }

    /// Ends the run and stops recording.
    pub fn finish(&self) -> RunData {
        let mut inner = self.inner.lock();
        RunData {
            trace: std::mem::replace(&mut inner.trace, Trace::new(0, None)),
            counts: inner.counts.clone(),
            violations: std::mem::take(&mut inner.violations),
        }
    }
}
