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
//! answered or [`DriverParts::give_up_after`] has passed. Requests forwarded by other members are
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
//! [`COMMANDS_MAX`]: super::openraft_types::COMMANDS_MAX
//! [`COMMAND_BYTES_MAX`]: super::openraft_types::COMMAND_BYTES_MAX

mod proposals;
mod reads;
mod takeover;

use self::proposals::BatchInFlight;
use self::reads::ReadIndexInFlight;
use self::takeover::elected_term;
use super::apply::applier::AppliedPosition;
use super::clock::{ClockCore, TimeSource};
use super::data_dir::disk_space::WriteGate;
use super::openraft_types::{COMMANDS_MAX, MemberId, RaftMember, RaftTypes};
use super::peers::forward::{EngineRequest, EngineResponse, ForwardedRequest};
use super::peers::transport::{PeerLinks, parse_peer_id};
use super::pending_replies::{PendingReplies, WaitingRead};
use super::proposal_queue::{ProposalQueue, QueuedProposal};
use crate::engine::{DriverRequest, Unavailable};
use crate::leadership::Leadership;
use futures::future::{BoxFuture, OptionFuture};
use lote_core::state::command;
use lote_types::model::Timestamp;
use openraft::Raft;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// How long a caller waits while the cluster has no leader.
pub const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping driver waits for its last entry.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before retrying a failed request with the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval between deadline checks.
const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of batches that the leader has answered but this member has not applied yet. At
/// this limit, no new batch is sent.
const PENDING_REPLIES_MAX: usize = 64;

type Metrics = RaftServerMetrics<MemberId, RaftMember>;

/// A period of leadership: the term and the leader.
type TermAndLeader = (u64, MemberId);

/// The driver's dependencies.
pub struct DriverParts<C: RaftTypes> {
    pub raft: Raft<C>,
    /// The source of entry timestamps. It continues from the last timestamp in the log.
    pub clock: ClockCore,
    pub time: Arc<dyn TimeSource>,
    /// This member's applied position.
    pub position: watch::Receiver<AppliedPosition>,
    /// Entries up to this index were in the log at startup, so their timestamps do not indicate the
    /// current time.
    pub replayed: u64,
    /// Connections to the other members; `None` without a network.
    pub links: Option<Arc<PeerLinks>>,
    /// Requests forwarded by other members.
    pub forwarded: mpsc::Receiver<ForwardedRequest>,
    pub leadership: watch::Sender<Leadership>,
    pub give_up_after: Duration,
}

/// Where a batch or a read-index request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestTarget {
    Local(TermAndLeader),
    Remote(TermAndLeader),
    NoLeader,
}

pub struct RaftDriver<C: RaftTypes> {
    parts: DriverParts<C>,
    /// Continues from `parts.clock`.
    pub(super) clock: Arc<Mutex<ClockCore>>,
    /// The term and id with which this member leads; `None` until the leadership is announced.
    announced: Option<TermAndLeader>,
    takeover: Option<(TermAndLeader, BoxFuture<'static, bool>)>,
    proposals: ProposalQueue,
    batch_in_flight: Option<BatchInFlight>,
    reads: Vec<WaitingRead>,
    forwarded_reads: Vec<oneshot::Sender<EngineResponse>>,
    read_in_flight: Option<ReadIndexInFlight>,
    pending_replies: Vec<PendingReplies>,
    /// Earliest time to retry after the leader did not answer.
    retry_at: Option<Instant>,
    /// Blocks new entries while the disk has no room for them; `None` disables the check.
    gate: Option<WriteGate>,
}

impl<C: RaftTypes> RaftDriver<C> {
    pub fn new(parts: DriverParts<C>) -> RaftDriver<C> {
        RaftDriver {
            clock: Arc::new(Mutex::new(parts.clock.clone())),
            parts,
            announced: None,
            takeover: None,
            proposals: ProposalQueue::default(),
            batch_in_flight: None,
            reads: Vec::new(),
            forwarded_reads: Vec::new(),
            read_in_flight: None,
            pending_replies: Vec::new(),
            retry_at: None,
            gate: None,
        }
    }

    /// Makes the driver check for disk space with `gate` before writing an entry.
    #[must_use]
    pub fn with_gate(mut self, gate: WriteGate) -> RaftDriver<C> {
        self.gate = Some(gate);
        self
    }

    /// Serves the queue until it is closed, `stop` turns true, or Raft fails. Requests still
    /// pending then fail.
    pub async fn run(
        mut self,
        mut queue: mpsc::Receiver<DriverRequest>,
        mut stop: watch::Receiver<bool>,
    ) {
        let mut server_metrics = self.parts.raft.server_metrics();
        let mut position = self.parts.position.clone();
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut arrived = Vec::new();
        let mut is_open = true;
        let mut is_forwarding = true;

        let is_stop_requested = loop {
            let metrics = server_metrics.borrow_and_update().clone();
            let applied = *position.borrow_and_update();
            self.advance(&metrics, applied);
            if !is_open && self.is_idle() {
                break false;
            }

            let is_leader = self.announced.is_some();
            let has_capacity = self.proposals.has_capacity() && self.reads.len() < COMMANDS_MAX;
            let is_ticking = !self.is_idle() || self.retry_at.is_some();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break true,
                // The metrics channel closes when Raft stops.
                changed = server_metrics.changed() => if changed.is_err() { break false },
                changed = position.changed() => if changed.is_err() { break false },
                _ = tick.tick(), if is_ticking => self.expire(),
                Some(is_committed) = OptionFuture::from(
                    self.takeover.as_mut().map(|(_, future)| future),
                ) => {
                    self.on_takeover_result(is_committed, &metrics);
                }
                Some(result) = OptionFuture::from(
                    self.batch_in_flight.as_mut().map(|batch| &mut batch.result),
                ) => {
                    self.on_batch_result(result);
                }
                Some(index) = OptionFuture::from(
                    self.read_in_flight.as_mut().map(|read| &mut read.result),
                ) => {
                    self.on_read_index(index);
                }
                // A non-leader rejects forwarded requests at once. They cannot starve this member's
                // own callers, because each other member has at most one request of each kind in
                // flight.
                forwarded = self.parts.forwarded.recv(),
                    if is_forwarding && (has_capacity || !is_leader) =>
                {
                    match forwarded {
                        Some(forwarded) => self.enqueue_forwarded(forwarded),
                        None => is_forwarding = false,
                    }
                }
                count = queue.recv_many(&mut arrived, 1), if is_open && has_capacity => {
                    is_open = count > 0;
                    arrived.drain(..).for_each(|request| self.enqueue(request));
                    while self.proposals.has_capacity()
                        && self.reads.len() < COMMANDS_MAX
                        && let Ok(request) = queue.try_recv()
                    {
                        self.enqueue(request);
                    }
                }
            }
        };

        if is_stop_requested {
            self.finish().await;
        }
        self.parts.leadership.send_modify(|leadership| leadership.is_ours = false);
    }

    fn is_idle(&self) -> bool {
        self.proposals.is_empty()
            && self.batch_in_flight.is_none()
            && self.reads.is_empty()
            && self.read_in_flight.is_none()
            && self.pending_replies.is_empty()
    }

    fn enqueue(&mut self, request: DriverRequest) {
        let deadline = Instant::now() + self.parts.give_up_after;
        match request {
            DriverRequest::Linearize(answer) => {
                self.reads.push(WaitingRead { answer, term: None, deadline })
            }
            DriverRequest::Confirm { term, answer } => {
                self.reads.push(WaitingRead { answer, term: Some(term), deadline });
            }
            DriverRequest::Propose(proposal) if proposal.bytes.len() as u64 > command::SIZE_MAX => {
                let size = proposal.bytes.len() as u64;
                let _ = proposal
                    .answer
                    .send(Err(Unavailable::TooLarge { size, limit: command::SIZE_MAX }));
            }
            DriverRequest::Propose(proposal) => {
                self.proposals.push(QueuedProposal::local(proposal, deadline))
            }
        }
    }

    fn enqueue_forwarded(&mut self, request: ForwardedRequest) {
        match request {
            // Dropping the answer channel tells the sender that this member does not lead.
            _ if self.announced.is_none() => {}
            ForwardedRequest::Propose { commands, answer } => {
                self.proposals.push(QueuedProposal::Forwarded { commands, answer });
            }
            ForwardedRequest::ReadIndex(answer) => self.forwarded_reads.push(answer),
        }
    }

    /// Makes all progress that is possible with Raft's current `metrics` and the applied position
    /// `applied`.
    fn advance(&mut self, metrics: &Metrics, applied: AppliedPosition) {
        if applied.id.is_some_and(|id| id.index > self.parts.replayed) {
            self.clock.lock().observe(applied.now, self.parts.time.read());
        }
        self.send_applied_replies(applied);

        let elected = elected_term(metrics).filter(|_| !self.should_step_down(metrics));
        if self.announced.is_some() && self.announced != elected {
            self.announced = None;
            self.proposals.reject_forwarded();
            self.forwarded_reads.clear();
        }
        if self.takeover.as_ref().is_some_and(|(leadership, _)| elected != Some(*leadership)) {
            self.takeover = None;
        }
        self.publish(metrics);

        if let Some(leadership) = elected
            && self.announced.is_none()
            && self.takeover.is_none()
            && applied.id.is_some_and(|id| (id.term, id.node) == leadership)
        {
            self.takeover = Some((leadership, self.write_takeover_entry()));
        }

        let target = self.request_target(metrics);
        self.abandon_stale_requests(target);
        self.fence();

        if matches!(target, RequestTarget::Local(_))
            && !self.proposals.is_empty()
            && let Some(full_disk) = self.gate.as_ref().and_then(WriteGate::full_disk)
        {
            self.proposals.refuse_all(&full_disk.to_string());
        }

        if self.retry_at.is_some_and(|at| at > Instant::now()) {
            return;
        }
        self.retry_at = None;

        if self.batch_in_flight.is_none() {
            self.batch_in_flight = self.send_batch(target, metrics);
        }
        if self.read_in_flight.is_none() {
            self.read_in_flight = self.request_read_index(target, metrics);
        }
    }

    /// Abandons requests in flight to a former leader. openraft may never answer a proposal made
    /// before leadership was lost, and a replaced leader may hang. While no leader is known, a
    /// remote request is kept, because its target may still answer.
    fn abandon_stale_requests(&mut self, target: RequestTarget) {
        let is_stale = |other: RequestTarget| match other {
            RequestTarget::Local(_) => other != target,
            _ => other != target && target != RequestTarget::NoLeader,
        };

        if self.batch_in_flight.as_ref().is_some_and(|batch| is_stale(batch.target)) {
            self.on_batch_result(None);
            self.retry_at = None;
        }

        if self.read_in_flight.as_ref().is_some_and(|read| is_stale(read.target)) {
            self.on_read_index(None);
            self.retry_at = None;
        }
    }

    /// Refuses proposals and reads bound to a term in which this member does not lead now
    /// ([`Engine::in_term`]), so they are never forwarded. For proposals this is only an early
    /// check; the decisive check uses the entry's term when the entry is applied.
    ///
    /// [`Engine::in_term`]: crate::engine::Engine::in_term
    fn fence(&mut self) {
        let leading_term = self.announced.map(|(term, _)| term);
        self.proposals.fence(leading_term);

        let is_stale = |read: &mut WaitingRead| read.term.is_some() && read.term != leading_term;
        self.reads.extract_if(.., is_stale).for_each(WaitingRead::refuse);
    }

    fn stamp(&mut self) -> Timestamp {
        self.clock.lock().stamp(self.parts.time.read())
    }

    /// Sends a request to the leader. Yields `None` if there is no link to the leader or the
    /// request fails.
    fn send_to_leader(
        &self,
        metrics: &Metrics,
        request: EngineRequest,
    ) -> impl Future<Output = Option<EngineResponse>> + Send + 'static {
        let member = metrics
            .current_leader
            .and_then(|leader| metrics.membership_config.membership().get_node(&leader));
        let link = self
            .parts
            .links
            .as_ref()
            .zip(member.and_then(parse_peer_id))
            .map(|(links, peer)| links.engine(peer));

        async move {
            let answer = link?.call(request).await;
            if let Ok(EngineResponse::Refused(why)) = &answer {
                tracing::warn!(
                    why,
                    "the leader refused requests that this coordinator forwarded to it"
                );
            }
            answer.inspect_err(|error| tracing::debug!(%error, "the leader did not answer")).ok()
        }
    }

    fn new_deadline(&self) -> Instant {
        Instant::now() + self.parts.give_up_after
    }

    fn push_pending(&mut self, pending: PendingReplies) {
        self.pending_replies.push(pending);
        let applied = *self.parts.position.borrow();
        self.send_applied_replies(applied);
    }

    fn send_applied_replies(&mut self, applied: AppliedPosition) {
        for pending in
            self.pending_replies.extract_if(.., |pending| applied.has_reached(pending.index))
        {
            pending.send();
        }
    }

    /// Fails the requests whose deadline has passed. Abandons the batch in flight if no caller
    /// waits for it any more.
    fn expire(&mut self) {
        let now = Instant::now();
        self.proposals.expire(now);
        self.reads.extract_if(.., |read| read.deadline <= now).for_each(WaitingRead::refuse);
        self.pending_replies
            .extract_if(.., |pending| pending.deadline <= now)
            .for_each(PendingReplies::refuse);

        if let Some(batch) = &mut self.batch_in_flight {
            batch.items.iter_mut().for_each(|item| item.expire(now));
            if !batch.items.iter().any(QueuedProposal::is_awaited) {
                self.batch_in_flight = None;
            }
        }

        if let Some(request) = &mut self.read_in_flight {
            request.local.extract_if(.., |read| read.deadline <= now).for_each(WaitingRead::refuse);
        }
    }

    /// On shutdown, waits a limited time for the batch in flight, so that its callers get their
    /// answers.
    async fn finish(&mut self) {
        let Some(batch) = &mut self.batch_in_flight else { return };
        if let Ok(result) = tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut batch.result).await
            && result.is_some()
        {
            self.on_batch_result(result);

            let indexes = self.pending_replies.iter().map(|pending| pending.index);
            let index = indexes.max().unwrap_or(0);
            let mut position = self.parts.position.clone();
            let applied = position.wait_for(|position| position.has_reached(index));
            if tokio::time::timeout(SHUTDOWN_TIMEOUT, applied)
                .await
                .is_ok_and(|applied| applied.is_ok())
            {
                self.pending_replies.drain(..).for_each(PendingReplies::send);
            }
        }
    }
}

#[cfg(test)]
mod tests;
