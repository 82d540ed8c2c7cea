//! The state shared by a whole run: the seed, the time, the trace, and the invariant checks.

use super::Counts;
use crate::oracle::Violation;
use crate::world::{Random, Source, Trace};
use lote_coordinator::replication::{Applied, MemberId};
use openraft::Vote;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio::time::Instant;

pub struct World {
    pub random: Random,
    began: Instant,
    inner: Mutex<Inner>,
    votes: watch::Sender<Option<Voted>>,
}

/// A vote that a member is about to send to a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voted {
    pub member: MemberId,
    pub candidate: MemberId,
}

struct Inner {
    trace: Trace,
    counts: Counts,
    violations: Vec<Violation>,
    /// Every entry that any member applied.
    applied: BTreeMap<u64, Applied>,
    /// The member that announced its leadership in each term.
    leaders: BTreeMap<u64, MemberId>,
}

/// The data collected by the end of a run.
pub struct Left {
    pub trace: Trace,
    pub counts: Counts,
    pub violations: Vec<Violation>,
}

impl World {
    pub fn new(random: Random, trace: Trace) -> World {
        let inner = Inner {
            trace,
            counts: Counts::default(),
            violations: Vec::new(),
            applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
        };
        World {
            random,
            began: Instant::now(),
            inner: Mutex::new(inner),
            votes: watch::Sender::new(None),
        }
    }

    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub fn note(
        &self,
        source: Source,
        kind: &'static str,
        payload: &[u8],
        detail: impl FnOnce() -> String,
    ) {
        self.inner.lock().trace.event(self.now_ms(), source, kind, payload, detail);
    }

    pub fn count(&self, count: impl FnOnce(&mut Counts)) {
        count(&mut self.inner.lock().counts);
    }

    pub fn violated(&self, invariant: &'static str, what: String) {
        let at_ms = self.now_ms();
        self.note(Source::World, "violation", invariant.as_bytes(), || what.clone());
        self.inner.lock().violations.push(Violation { at_ms, invariant, what });
    }

    pub fn is_content(&self) -> bool {
        self.inner.lock().violations.is_empty()
    }

    /// Checks an applied entry: the state must match that of other members at this index, and time
    /// must not go backwards.
    pub fn applied(&self, member: MemberId, applied: &Applied) {
        let index = applied.index().unwrap_or(0);
        self.note(Source::Member(member), "applied", &applied.hash, || {
            format!("entry {:?} at {} ms", applied.id, applied.now.0)
        });
        self.count(|counts| counts.applied += 1);

        let (other, before) = {
            let mut inner = self.inner.lock();
            let before = inner.applied.range(..index).next_back().map(|(_, applied)| applied.now);
            (inner.applied.entry(index).or_insert_with(|| applied.clone()).clone(), before)
        };

        if other != *applied {
            let what = format!(
                "entry {index} of member {member} is {applied:?}, and was {other:?} elsewhere"
            );
            self.violated("replicas_identical_at_same_index", what);
        }
        if let Some(before) = before.filter(|before| *before > applied.now) {
            let what = format!("entry {index} is of {}, the one before of {before}", applied.now);
            self.violated("time_never_runs_backwards", what);
        }
    }

    /// Records that a member announced its leadership of `term`.
    pub fn leads(&self, member: MemberId, term: u64) {
        self.note(Source::Member(member), "leads", &term.to_le_bytes(), || {
            format!("in term {term}")
        });
        self.count(|counts| counts.leaders += 1);

        let other = *self.inner.lock().leaders.entry(term).or_insert(member);
        if other != member {
            self.violated(
                "one_leader_per_term",
                format!("members {other} and {member} led in term {term}"),
            );
        }
    }

    /// Records a member's vote for a candidate or an established leader.
    pub fn voted(&self, member: MemberId, vote: &Vote<MemberId>) {
        let term = vote.leader_id.term;
        let candidate = vote.leader_id.node_id;
        let payload = [term.to_le_bytes(), candidate.to_le_bytes()].concat();
        self.note(Source::Member(member), "votes", &payload, || {
            format!("for {candidate} in term {term}")
        });

        if candidate != member && !vote.committed {
            self.votes.send_replace(Some(Voted { member, candidate }));
        }
    }

    /// Subscribes to future votes.
    pub fn votes(&self) -> watch::Receiver<Option<Voted>> {
        self.votes.subscribe()
    }

    /// The index of the last entry that any member applied.
    pub fn last_applied(&self) -> u64 {
        self.inner.lock().applied.keys().next_back().copied().unwrap_or(0)
    }

    /// Ends the run and stops recording.
    pub fn leave(&self) -> Left {
        let mut inner = self.inner.lock();
        Left {
            trace: std::mem::replace(&mut inner.trace, Trace::new(0, None)),
            counts: inner.counts.clone(),
            violations: std::mem::take(&mut inner.violations),
        }
    }
}
