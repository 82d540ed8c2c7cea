//! The evidence about the copies of chunks. Pure; [`super::maintenance`] does the I/O, and the
//! simulator drives the same code.
//!
//! No record says which coordinator holds a chunk, and a disk can lose chunks without a trace. So
//! the only evidence is a [`Count`]: one pass of repair, in which this coordinator has asked every
//! holder about every chunk. Counts stay in memory, and [`judge()`] makes every statement from
//! them.
//!
//! ```text
//!   question ─► ticket ─► a count begins ─► it ends ─► judge: are its holders and epochs
//!                                                      still the same, and is nothing short?
//! ```
//!
//! Epochs, open writes and tickets start counts and affect verdicts. They never delay or interrupt
//! a repair. A [`RepairSchedule`] decides when a pass begins, and a [`Tally`] what it does.

mod judge;
mod recent_damage;
mod schedule;
mod silent_holders;
mod tally;
mod voter_progress;

pub use self::judge::{Doubt, Evidence, Holder, SpareLosses, Verdict, Voter, judge};
pub(crate) use self::recent_damage::RecentDamage;
pub(crate) use self::schedule::RETRY_PAUSE_MIN;
pub use self::schedule::{Observation, PassOutcome, RepairSchedule};
pub use self::tally::{AssignedCopy, Batch, HolderAnswer, Tally};
pub(crate) use self::voter_progress::STALLED_AFTER_MS;
pub use self::voter_progress::VoterProgress;

use lote_shared::network::PeerId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// For how long the ticket of a question that got no "safe" passes to the next question.
const TICKET_KEPT_MS: u64 = 10 * 60_000;

/// A period in which a store has noticed no loss. Coordinators send it to each other, so its format
/// must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreEpoch {
    /// A random number of the process, because the disk may be replaced during a restart.
    pub process: u64,
    /// How often the disk or a chunk has become unreadable or damaged.
    pub faults: u64,
}

/// The epoch of each coordinator's store; `None` if that store is out of reach.
pub type PeerEpochs = BTreeMap<PeerId, Option<StoreEpoch>>;

/// What a holder has said about its oldest open write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldestWrite {
    NoneOpen,
    Open {
        age_ms: u64,
    },
    /// The holder did not answer.
    Unknown,
}

/// The conditions on which a count depends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CountBasis {
    /// See [`super::peer_coordinators::holders_hash`].
    pub holders_hash: u64,
    /// Omits the holders that are silent, or cannot read their disks.
    pub epochs: BTreeMap<PeerId, StoreEpoch>,
}

impl CountBasis {
    /// Whether the holders have changed since `earlier`, or one of them has a new epoch. Silence
    /// is no news.
    fn has_news_since(&self, earlier: &CountBasis) -> bool {
        self.holders_hash != earlier.holders_hash
            || self.epochs.iter().any(|(peer, epoch)| earlier.epochs.get(peer) != Some(epoch))
    }
}

/// What was known before a count asked its first question.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CountStart {
    pub number: u64,
    pub basis: CountBasis,
    /// Whether a write from before the newest epoch was still open. It may have copied to a disk
    /// that is gone, and may commit too late for this count to see it.
    pub has_old_writes: bool,
}

/// What a pass of repair has found. The numbers are numbers of chunks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Too few copies exist, whatever the silent holders have.
    pub missing: u64,
    /// Further copies are wanted, but the disks that lack them are nearly full.
    pub without_room: u64,
    /// Enough copies exist only if silent holders have some.
    pub unconfirmed: u64,
    /// No holder that answered has a copy, but some were silent.
    pub unreachable: u64,
    /// Every holder answered, and none has a copy.
    pub lost: u64,
    /// Lists of chunks that could not be read, so that their chunks were not counted.
    pub unread_lists: u64,
    /// The fewest confirmed copies of any chunk that is not lost; `None` without such chunks.
    pub fewest_copies: Option<usize>,
    /// The holders that have answered at least once.
    pub answering: BTreeSet<PeerId>,
    /// The holders that have failed to answer at least once.
    pub silent: BTreeSet<PeerId>,
}

impl Findings {
    /// Records a chunk for which repair has no more to do.
    pub(crate) fn add_present(&mut self, confirmed_copies: usize, wanted_copies: usize) {
        self.unconfirmed += u64::from(confirmed_copies < wanted_copies);
        self.note_copies(confirmed_copies);
    }

    pub fn add_missing(&mut self, confirmed_copies: usize) {
        self.missing += 1;
        self.note_copies(confirmed_copies);
    }

    pub(crate) fn add_unreachable(&mut self) {
        self.unreachable += 1;
        self.note_copies(0);
    }

    fn note_copies(&mut self, copies: usize) {
        self.fewest_copies = Some(self.fewest_copies.map_or(copies, |fewest| fewest.min(copies)));
    }
}

/// A pass of repair that has reached its end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Count {
    pub start: CountStart,
    pub findings: Findings,
}

/// What has to happen before a question of `lote status --wait` is answered with "safe". The
/// targets do not move under load. Only the absence of a voter raises the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The process that has issued the ticket, because numbers of counts start again.
    pub process: u64,
    /// The number of the first count that is new enough.
    pub count: u64,
    /// The log entry that every voter must have applied.
    pub index: u64,
}

impl Ticket {
    pub fn parse(text: &str) -> Option<Ticket> {
        let (process, rest) = text.split_once('-')?;
        let (count, index) = rest.split_once('-')?;
        Some(Ticket {
            process: process.parse().ok()?,
            count: count.parse().ok()?,
            index: index.parse().ok()?,
        })
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.process, self.count, self.index)
    }
}

/// The count that the latest question waits for.
#[derive(Debug, Clone, Copy)]
struct OpenQuestion {
    count: u64,
    last_asked_ms: u64,
    /// Whether this count replaces one that an earlier question could not wait for.
    is_second_try: bool,
}

/// One coordinator's counts and tickets. Times are in ms of the monotonic clock.
#[derive(Debug, Default)]
pub struct Census {
    process: u64,
    /// The present hash, and the last epoch that each holder has told.
    known: CountBasis,
    /// When `known` last changed.
    changed_ms: u64,
    /// The newest count, which may still run or may have failed. The first has the number 1.
    newest: CountStart,
    last_ended: Option<Count>,
    /// The highest number that a ticket names.
    requested_count: u64,
    question: Option<OpenQuestion>,
    /// Whether a voter may have missed entries since the last ticket was given out.
    was_voter_absent: bool,
    /// The committed index just after the last absence of a voter. No ticket names a lower one.
    index_after_absence: u64,
}

impl Census {
    /// `process` is a random number.
    pub fn new(process: u64) -> Census {
        Census { process, ..Census::default() }
    }

    /// Takes note of the present conditions. Call this before the methods that decide.
    pub fn observe(&mut self, present: &CountBasis, now_ms: u64) {
        if !present.has_news_since(&self.known) {
            return;
        }

        if present.holders_hash == self.known.holders_hash {
            self.known.epochs.extend(&present.epochs);
        } else {
            self.known = present.clone();
        }
        self.changed_ms = now_ms;
        self.question = None;
    }

    /// Like [`Census::observe`]. Returns the present conditions, and the stores out of reach.
    pub fn observe_stores(
        &mut self,
        holders_hash: u64,
        epochs: PeerEpochs,
        now_ms: u64,
    ) -> (CountBasis, BTreeSet<PeerId>) {
        let mut basis = CountBasis { holders_hash, ..CountBasis::default() };
        let mut silent = BTreeSet::new();
        for (peer, epoch) in epochs {
            match epoch {
                Some(epoch) => _ = basis.epochs.insert(peer, epoch),
                None => _ = silent.insert(peer),
            }
        }

        self.observe(&basis, now_ms);
        (basis, silent)
    }

    /// Whether a ticket names a count that has not begun.
    pub(crate) fn is_count_requested(&self) -> bool {
        self.requested_count > self.newest.number
    }

    /// Whether a ticket or a change of the conditions calls for another count.
    pub fn is_count_due(&self, present: &CountBasis) -> bool {
        self.is_count_requested() || present.has_news_since(&self.newest.basis)
    }

    /// Whether another count is due as soon as the old writes have ended.
    pub fn awaits_old_writes(&self) -> bool {
        self.newest.has_old_writes
    }

    /// Whether a write may be older than the newest epoch. The holders were asked at `asked_ms`.
    pub fn has_old_writes(&self, writes: &[OldestWrite], asked_ms: u64) -> bool {
        writes.iter().any(|write| match write {
            OldestWrite::NoneOpen => false,
            OldestWrite::Open { age_ms } => asked_ms.saturating_sub(*age_ms) <= self.changed_ms,
            OldestWrite::Unknown => true,
        })
    }

    pub fn begin_count(&mut self, basis: CountBasis, has_old_writes: bool) {
        self.newest = CountStart { number: self.newest.number + 1, basis, has_old_writes };
    }

    /// Ends the count that began last.
    pub fn end_count(&mut self, findings: Findings) {
        self.last_ended = Some(Count { start: self.newest.clone(), findings });
    }

    pub fn last_count(&self) -> Option<&Count> {
        self.last_ended.as_ref()
    }

    pub(crate) fn has_newest_count_ended(&self) -> bool {
        self.last_count().is_some_and(|count| count.start.number == self.newest.number)
    }

    /// Returns the ticket for a request of `lote status --wait`, which shows the one that it has.
    ///
    /// A new question takes over the running count of an earlier one that has given up. A count
    /// that has ended says nothing about later losses, so it is repeated. The second one passes on
    /// even if it has ended, or a script with a time limit shorter than a count would never end.
    pub fn ticket(&mut self, shown: Option<Ticket>, committed_index: u64, now_ms: u64) -> Ticket {
        if std::mem::take(&mut self.was_voter_absent) {
            self.index_after_absence = committed_index;
        }

        let next_count = self.newest.number + 1;
        let is_own = |ticket: &Ticket| ticket.process == self.process && ticket.count <= next_count;
        let last_ended = self.last_count().map_or(0, |count| count.start.number);
        if let Some(ticket) = shown.filter(is_own) {
            if let Some(question) = self.question.as_mut().filter(|open| open.count == ticket.count)
            {
                question.last_asked_ms = now_ms;
                question.is_second_try &= question.count > last_ended;
            }
            return Ticket { index: ticket.index.max(self.index_after_absence), ..ticket };
        }

        let earlier = self.question.filter(|open| now_ms < open.last_asked_ms + TICKET_KEPT_MS);
        let (count, is_second_try) = match earlier {
            Some(open) if open.count > last_ended => (open.count, open.is_second_try),
            Some(open) if open.is_second_try => (open.count, false),
            Some(_) => (next_count, true),
            None => (next_count, false),
        };
        self.question = Some(OpenQuestion { count, last_asked_ms: now_ms, is_second_try });
        self.requested_count = self.requested_count.max(count);
        Ticket { process: self.process, count, index: committed_index }
    }

    /// Keeps the next question from inheriting a count that has ended. It still joins a running
    /// one.
    pub(crate) fn forget_ended_question(&mut self) {
        let last_ended = self.last_count().map_or(0, |count| count.start.number);
        self.question.take_if(|open| open.count <= last_ended);
    }

    /// Records that a voter may be missing entries now. A question often begins just as a voter
    /// stops, so its index would not cover anything that the voter has to catch up on.
    pub(crate) fn note_absent_voter(&mut self) {
        self.was_voter_absent = true;
    }

    /// Records that a question was answered with "safe". The operator acts on that answer, so the
    /// next question needs a new count.
    pub(crate) fn consume_ticket(&mut self) {
        self.question = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn basis(holders_hash: u64, epochs: &[(PeerId, u64)]) -> CountBasis {
        let epochs =
            epochs.iter().map(|(peer, faults)| (*peer, StoreEpoch { process: 1, faults: *faults }));
        CountBasis { holders_hash, epochs: epochs.collect() }
    }

    #[test]
    fn a_new_epoch_or_hash_calls_for_a_count_but_silence_does_not() {
        let [a, b, c] = [(); 3].map(|()| PeerId::random());
        let mut census = Census::new(1);
        census.begin_count(basis(7, &[(a, 0), (b, 0)]), false);

        for (present, is_due) in [
            (basis(7, &[(a, 0), (b, 0)]), false),
            (basis(7, &[(a, 0)]), false),
            (basis(7, &[(a, 0), (b, 1)]), true),
            (basis(7, &[(a, 0), (b, 0), (c, 0)]), true),
            (basis(8, &[(a, 0), (b, 0)]), true),
        ] {
            assert_eq!(census.is_count_due(&present), is_due, "{present:?}");
        }
    }

    #[test]
    fn only_writes_from_before_the_newest_epoch_are_old() {
        let peer = PeerId::random();
        let mut census = Census::new(1);
        census.observe(&basis(7, &[(peer, 0)]), 1_000);
        census.observe(&basis(7, &[]), 2_000);
        census.observe(&basis(7, &[(peer, 0)]), 3_000);
        assert!(census.has_old_writes(&[OldestWrite::Open { age_ms: 4_500 }], 5_000));
        assert!(!census.has_old_writes(&[OldestWrite::Open { age_ms: 3_500 }], 5_000));

        census.observe(&basis(7, &[(peer, 1)]), 4_000);
        assert!(census.has_old_writes(&[OldestWrite::Open { age_ms: 3_500 }], 5_000));
    }

    #[test]
    fn a_ticket_names_a_count_that_has_not_begun() {
        let mut census = Census::new(1);
        let present = CountBasis::default();
        census.begin_count(present.clone(), false);

        let ticket = census.ticket(None, 40, 0);
        assert_eq!(ticket, Ticket { process: 1, count: 2, index: 40 });
        assert_eq!(Ticket::parse(&ticket.to_string()), Some(ticket));
        assert!(census.is_count_due(&present));

        census.begin_count(present.clone(), false);
        assert_eq!(census.ticket(Some(ticket), 90, 0), ticket);
        assert!(!census.is_count_due(&present));
        assert_eq!(Census::new(2).ticket(Some(ticket), 90, 0).index, 90, "after a restart");
    }

    #[test]
    fn a_ticket_covers_the_entries_that_an_absent_voter_has_missed() {
        let mut census = Census::new(1);
        let first = census.ticket(None, 40, 0);
        census.note_absent_voter();

        let after_return = census.ticket(Some(first), 90, 0);
        assert_eq!(after_return, Ticket { index: 90, ..first });
        assert_eq!(census.ticket(Some(first), 150, 0), after_return, "load does not move it");
    }

    #[test]
    fn the_next_question_inherits_only_a_recent_unused_ticket_of_the_same_epochs() {
        let next_count = |in_between: fn(&mut Census), asked_ms| {
            let mut census = Census::new(1);
            census.ticket(None, 40, 0);
            census.begin_count(CountBasis::default(), false);
            in_between(&mut census);

            let ticket = census.ticket(None, 90, asked_ms);
            assert_eq!(ticket.index, 90);
            ticket.count
        };

        assert_eq!(next_count(|_| (), TICKET_KEPT_MS - 1), 1);
        assert_eq!(next_count(|_| (), TICKET_KEPT_MS), 2);
        assert_eq!(next_count(Census::consume_ticket, 0), 2);
        assert_eq!(next_count(|census| census.observe(&basis(8, &[]), 0), 0), 2);
    }

    #[test]
    fn a_count_that_has_ended_passes_on_only_at_the_second_try() {
        let mut census = Census::new(1);
        let counts = [(); 5].map(|()| {
            let ticket = census.ticket(None, 40, 0);
            if census.is_count_requested() {
                census.begin_count(CountBasis::default(), false);
                census.end_count(Findings::default());
            }
            ticket.count
        });
        assert_eq!(counts, [1, 2, 2, 3, 3]);
    }

    #[test]
    fn a_fresh_question_joins_a_running_count_but_never_an_ended_one() {
        let mut census = Census::new(1);
        let ask_fresh = |census: &mut Census| {
            census.forget_ended_question();
            census.ticket(None, 40, 0).count
        };

        census.ticket(None, 40, 0);
        census.begin_count(CountBasis::default(), false);
        census.end_count(Findings::default());
        census.ticket(None, 40, 0);
        census.begin_count(CountBasis::default(), false);
        assert_eq!(ask_fresh(&mut census), 2);

        census.end_count(Findings::default());
        assert_eq!(ask_fresh(&mut census), 3);
    }
}
