//! The driver: takes requests from the engine's queue, gets their commands into the log (directly
//! or through the leader), and answers the callers.
//!
//! **Group commit.** One batch is in flight at a time. Requests that arrive in that time accumulate
//! and form the next batch, up to [`COMMANDS_MAX`] commands or [`COMMAND_BYTES_MAX`] bytes. Beyond
//! that, the engine's bounded queue fills up and callers must retry. So the number of disk syncs
//! does not depend on the number of callers. Commands are proposed in submission order, except that
//! bulk commands may be deferred to a later batch.
//!
//! **Routing.** The leader writes each batch as one log entry. Any other member forwards its batch
//! to the leader in one request, and the leader batches it with its own commands. Either way, a
//! caller gets its answer once *this* member has applied the entry.
//!
//! **When the leader is lost**, the batch in flight may or may not be applied. It returns to the
//! front of the queue and is sent to the next leader with the same idempotency keys, until it is
//! answered or [`Parts::give_up_after`] has passed. Requests forwarded by other members are
//! rejected; those members retry them in the same way.
//!
//! **Reads** are batched too: one read-index request (is the leader still leading, and at which
//! index?) serves all reads that arrived before it.
//!
//! **Taking over as leader** starts when an entry of this member's own term is applied, and with it
//! all earlier entries. Cluster time then continues from the greatest timestamp so far. The driver
//! writes an entry that carries the time, and announces the leadership only when that entry is
//! applied.
//!
//! [`COMMANDS_MAX`]: super::types::COMMANDS_MAX
//! [`COMMAND_BYTES_MAX`]: super::types::COMMAND_BYTES_MAX

mod leading;
mod proposals;
mod reads;

use self::leading::reign_led;
use self::proposals::BatchInFlight;
use self::reads::Question;
use super::apply::applier::Position;
use super::clock::{ClockCore, Time};
use super::due::{Due, Read};
use super::folder::room::Gate;
use super::peers::forward::{EngineAnswer, EngineQuestion, Forwarded};
use super::peers::transport::{Links, peer_of};
use super::types::{COMMANDS_MAX, Member, MemberId, Types};
use super::waiting::{ProposalQueue, QueuedProposal};
use crate::engine::{Request, Unavailable};
use crate::leadership::Leadership;
use futures::future::{BoxFuture, OptionFuture};
use lote_core::state::command;
use lote_types::model::Timestamp;
use openraft::Raft;
use openraft::metrics::RaftServerMetrics;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// How long a caller waits while the cluster has no leader.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// How long a stopping driver waits for its last entry.
const FINISH_WITHIN: Duration = Duration::from_secs(2);
/// Delay before retrying a failed request with the same leader.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Interval between deadline checks.
const TICK: Duration = Duration::from_millis(50);

/// Maximum number of batches that the leader has answered but this member has not applied yet. At
/// this limit, no new batch is sent.
const DUE_MAX: usize = 64;

type Metrics = RaftServerMetrics<MemberId, Member>;

/// A period of leadership: the term and the leader.
type TermAndLeader = (u64, MemberId);

/// The driver's dependencies.
pub struct Parts<C: Types> {
    pub raft: Raft<C>,
    /// The source of entry timestamps. It continues from the last timestamp in the log.
    pub clock: ClockCore,
    pub time: Arc<dyn Time>,
    /// This member's applied position.
    pub position: watch::Receiver<Position>,
    /// Entries up to this index were in the log at startup, so their timestamps do not indicate the
    /// current time.
    pub replayed: u64,
    /// Connections to the other members; `None` without a network.
    pub links: Option<Arc<Links>>,
    /// Requests forwarded by other members.
    pub forwarded: mpsc::Receiver<Forwarded>,
    pub leadership: watch::Sender<Leadership>,
    pub give_up_after: Duration,
}

/// Where a batch or a read-index request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Destination {
    Here(TermAndLeader),
    There(TermAndLeader),
    Nowhere,
}

pub struct Driver<C: Types> {
    parts: Parts<C>,
    /// The term and id with which this member leads; `None` until the leadership is announced.
    settled: Option<TermAndLeader>,
    settling: Option<(TermAndLeader, BoxFuture<'static, bool>)>,
    waiting: ProposalQueue,
    flight: Option<BatchInFlight>,
    reads: Vec<Read>,
    forwarded_reads: Vec<oneshot::Sender<EngineAnswer>>,
    question: Option<Question>,
    due: Vec<Due>,
    /// Earliest time to retry after the leader did not answer.
    retry_at: Option<Instant>,
    /// Blocks new entries while the disk has no room for them; `None` disables the check.
    gate: Option<Gate>,
}

impl<C: Types> Driver<C> {
    pub fn new(parts: Parts<C>) -> Driver<C> {
        Driver {
            parts,
            settled: None,
            settling: None,
            waiting: ProposalQueue::default(),
            flight: None,
            reads: Vec::new(),
            forwarded_reads: Vec::new(),
            question: None,
            due: Vec::new(),
            retry_at: None,
            gate: None,
        }
    }

    /// Makes the driver check for disk space with `gate` before writing an entry.
    #[must_use]
    pub fn with_gate(mut self, gate: Gate) -> Driver<C> {
        self.gate = Some(gate);
        self
    }

    /// Serves the queue until it is closed, `stop` turns true, or Raft fails. Requests still
    /// pending then fail.
    pub async fn run(
        mut self,
        mut queue: mpsc::Receiver<Request>,
        mut stop: watch::Receiver<bool>,
    ) {
        let mut server = self.parts.raft.server_metrics();
        let mut position = self.parts.position.clone();
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut arrived = Vec::new();
        let mut is_open = true;
        let mut is_forwarding = true;

        let is_told_to_stop = loop {
            let metrics = server.borrow_and_update().clone();
            let reached = *position.borrow_and_update();
            self.advance(&metrics, reached);
            if !is_open && self.is_idle() {
                break false;
            }

            let leads = self.settled.is_some();
            let has_room = self.waiting.has_room() && self.reads.len() < COMMANDS_MAX;
            let is_ticking = !self.is_idle() || self.retry_at.is_some();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break true,
                // The metrics channel closes when Raft stops.
                changed = server.changed() => if changed.is_err() { break false },
                changed = position.changed() => if changed.is_err() { break false },
                _ = tick.tick(), if is_ticking => self.expire(),
                Some(settled) = OptionFuture::from(self.settling.as_mut().map(|(_, future)| future)) => {
                    self.on_settled(settled, &metrics);
                }
                Some(landed) = OptionFuture::from(self.flight.as_mut().map(|flight| &mut flight.landing)) => {
                    self.on_landed(landed);
                }
                Some(index) = OptionFuture::from(self.question.as_mut().map(|asked| &mut asked.answer)) => {
                    self.on_index(index);
                }
                // A non-leader rejects forwarded requests at once. They cannot starve this member's
                // own callers, because each other member has at most one request of each kind in
                // flight.
                question = self.parts.forwarded.recv(), if is_forwarding && (has_room || !leads) => {
                    match question {
                        Some(question) => self.take_in_forwarded(question),
                        None => is_forwarding = false,
                    }
                }
                count = queue.recv_many(&mut arrived, 1), if is_open && has_room => {
                    is_open = count > 0;
                    arrived.drain(..).for_each(|request| self.take_in(request));
                    while self.waiting.has_room()
                        && self.reads.len() < COMMANDS_MAX
                        && let Ok(request) = queue.try_recv()
                    {
                        self.take_in(request);
                    }
                }
            }
        };

        if is_told_to_stop {
            self.finish().await;
        }
        self.parts.leadership.send_modify(|leadership| leadership.is_ours = false);
    }

    fn is_idle(&self) -> bool {
        self.waiting.is_empty()
            && self.flight.is_none()
            && self.reads.is_empty()
            && self.question.is_none()
            && self.due.is_empty()
    }

    fn take_in(&mut self, request: Request) {
        let deadline = Instant::now() + self.parts.give_up_after;
        match request {
            Request::Linearize(answer) => self.reads.push(Read { answer, term: None, deadline }),
            Request::Confirm { term, answer } => {
                self.reads.push(Read { answer, term: Some(term), deadline });
            }
            Request::Propose(proposal) if proposal.bytes.len() as u64 > command::SIZE_MAX => {
                let size = proposal.bytes.len() as u64;
                let _ = proposal
                    .answer
                    .send(Err(Unavailable::TooLarge { size, limit: command::SIZE_MAX }));
            }
            Request::Propose(proposal) => {
                self.waiting.push(QueuedProposal::own(proposal, deadline))
            }
        }
    }

    fn take_in_forwarded(&mut self, question: Forwarded) {
        match question {
            // Dropping the answer channel tells the sender that this member does not lead.
            _ if self.settled.is_none() => {}
            Forwarded::Propose { commands, answer } => {
                self.waiting.push(QueuedProposal::Forwarded { commands, answer });
            }
            Forwarded::ReadIndex(answer) => self.forwarded_reads.push(answer),
        }
    }

    /// Makes all progress that is possible with Raft's current `metrics` and the applied position
    /// `reached`.
    fn advance(&mut self, metrics: &Metrics, reached: Position) {
        if reached.id.is_some_and(|id| id.index > self.parts.replayed) {
            self.parts.clock.observe(reached.now, self.parts.time.read());
        }
        self.answer_due(reached);

        let led = reign_led(metrics).filter(|_| !self.steps_back(metrics));
        if self.settled.is_some() && self.settled != led {
            self.settled = None;
            self.waiting.turn_away_forwarded();
            self.forwarded_reads.clear();
        }
        if self.settling.as_ref().is_some_and(|(reign, _)| led != Some(*reign)) {
            self.settling = None;
        }
        self.publish(metrics);

        if let Some(reign) = led
            && self.settled.is_none()
            && self.settling.is_none()
            && reached.id.is_some_and(|id| (id.term, id.node) == reign)
        {
            self.settling = Some((reign, self.settle()));
        }

        let place = self.place(metrics);
        self.give_up_on_other_places(place);
        self.fence();

        if matches!(place, Destination::Here(_))
            && !self.waiting.is_empty()
            && let Some(why) = self.gate.as_ref().and_then(Gate::obstacle)
        {
            self.waiting.refuse_all(&why.to_string());
        }

        if self.retry_at.is_some_and(|at| at > Instant::now()) {
            return;
        }
        self.retry_at = None;

        if self.flight.is_none() {
            self.flight = self.take_off(place, metrics);
        }
        if self.question.is_none() {
            self.question = self.ask(place, metrics);
        }
    }

    /// Abandons requests in flight to a former leader. openraft may never answer a proposal made
    /// before leadership was lost, and a replaced leader may hang. While no leader is known, a
    /// remote request is kept, because its target may still answer.
    fn give_up_on_other_places(&mut self, place: Destination) {
        let is_gone = |other: Destination| match other {
            Destination::Here(_) => other != place,
            _ => other != place && place != Destination::Nowhere,
        };

        if self.flight.as_ref().is_some_and(|flight| is_gone(flight.place)) {
            self.on_landed(None);
            self.retry_at = None;
        }

        if self.question.as_ref().is_some_and(|question| is_gone(question.place)) {
            self.on_index(None);
            self.retry_at = None;
        }
    }

    /// Refuses proposals and reads bound to a term in which this member does not lead now
    /// ([`Engine::in_term`]), so they are never forwarded. For proposals this is only an early
    /// check; the decisive check uses the entry's term when the entry is applied.
    ///
    /// [`Engine::in_term`]: crate::engine::Engine::in_term
    fn fence(&mut self) {
        let led = self.settled.map(|(term, _)| term);
        self.waiting.fence(led);

        let is_past = |read: &mut Read| read.term.is_some() && read.term != led;
        self.reads.extract_if(.., is_past).for_each(Read::refuse);
    }

    fn stamp(&mut self) -> Timestamp {
        self.parts.clock.stamp(self.parts.time.read())
    }

    /// Sends a request to the leader. Yields `None` if there is no link to the leader or the
    /// request fails.
    fn ask_leader(
        &self,
        metrics: &Metrics,
        question: EngineQuestion,
    ) -> impl Future<Output = Option<EngineAnswer>> + Send + 'static {
        let member = metrics
            .current_leader
            .and_then(|leader| metrics.membership_config.membership().get_node(&leader));
        let link = self
            .parts
            .links
            .as_ref()
            .zip(member.and_then(peer_of))
            .map(|(links, peer)| links.engine(peer));

        async move {
            let answer = link?.ask(question).await;
            if let Ok(EngineAnswer::Refused(why)) = &answer {
                tracing::warn!(why, "the leader refused forwarded commands");
            }
            answer.inspect_err(|error| tracing::debug!(%error, "the leader did not answer")).ok()
        }
    }

    fn give_up_at(&self) -> Instant {
        Instant::now() + self.parts.give_up_after
    }

    fn push_due(&mut self, due: Due) {
        self.due.push(due);
        let reached = *self.parts.position.borrow();
        self.answer_due(reached);
    }

    fn answer_due(&mut self, reached: Position) {
        for due in self.due.extract_if(.., |due| reached.has_reached(due.index)) {
            due.answer();
        }
    }

    /// Fails the requests whose deadline has passed. Abandons the batch in flight if no caller
    /// waits for it any more.
    fn expire(&mut self) {
        let now = Instant::now();
        self.waiting.expire(now);
        self.reads.extract_if(.., |read| read.deadline <= now).for_each(Read::refuse);
        self.due.extract_if(.., |due| due.deadline <= now).for_each(Due::refuse);

        if let Some(flight) = &mut self.flight {
            flight.items.iter_mut().for_each(|item| item.expire(now));
            if !flight.items.iter().any(QueuedProposal::is_awaited) {
                self.flight = None;
            }
        }

        if let Some(question) = &mut self.question {
            question.own.extract_if(.., |read| read.deadline <= now).for_each(Read::refuse);
        }
    }

    /// On shutdown, waits a limited time for the batch in flight, so that its callers get their
    /// answers.
    async fn finish(&mut self) {
        let Some(flight) = &mut self.flight else { return };
        if let Ok(landed) = tokio::time::timeout(FINISH_WITHIN, &mut flight.landing).await
            && landed.is_some()
        {
            self.on_landed(landed);

            let indexes = self.due.iter().map(|due| due.index);
            let index = indexes.max().unwrap_or(0);
            let mut position = self.parts.position.clone();
            let applied = position.wait_for(|position| position.has_reached(index));
            if tokio::time::timeout(FINISH_WITHIN, applied)
                .await
                .is_ok_and(|applied| applied.is_ok())
            {
                self.due.drain(..).for_each(Due::answer);
            }
        }
    }
}

#[cfg(test)]
mod tests;
