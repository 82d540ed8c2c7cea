//! Client requests. Every coordinator serves every request, whether or not it leads.
//!
//! A coordinator forwards a change to the leader and answers once it has applied the change itself.
//! Until then it resends the change to the current leader under the same idempotency key, so the
//! log may contain the change twice. For a read, the coordinator asks the leader for its commit
//! index, the leader confirms its leadership with a majority, and the coordinator answers once it
//! has applied that index.

use super::leader::Waiter;
use super::shared_state::StateSummary;
use super::{CoordinatorTimer, PeerMessage, SimulatedCoordinator};
use crate::client;
use crate::planted_bugs::Sabotage;
use crate::simulation::{SimulationEvent, World};
use lote_core::state::{Action, Command, IdempotencyKey, Reply};
use lote_types::model::AccountId;
use std::collections::BTreeMap;

/// Delay before an unanswered change is sent to the leader again.
const RESEND_DELAY_MS: u64 = 500;
const REQUEST_TIMEOUT_MS: u64 = 10_000;

/// A client's request.
#[derive(Debug, Clone)]
pub enum ClientQuery {
    Change(AccountId, Action),
    /// Reads the number of tasks and the number of completed tasks.
    Count,
}

#[derive(Debug)]
struct PendingChange {
    command: Command,
    waiter: Waiter,
    deadline_ms: u64,
    /// Term, leader and time of the last send.
    sent: Option<(u64, u32, u64)>,
}

#[derive(Debug)]
struct ClientRead {
    request: u64,
    deadline_ms: u64,
    /// The index that this coordinator must apply before it answers; `None` until the leader has
    /// sent it.
    index: Option<u64>,
}

/// A request for the commit index, from any coordinator. The leader holds it until a majority
/// confirms the leadership.
#[derive(Debug)]
struct PendingIndexRequest {
    from: u32,
    read: u64,
    index: u64,
    at_ms: u64,
}

#[derive(Debug, Default)]
pub struct ClientRequests {
    changes: BTreeMap<IdempotencyKey, PendingChange>,
    reads: BTreeMap<u64, ClientRead>,
    next_read: u64,
    index_requests: Vec<PendingIndexRequest>,
    is_timer_set: bool,
}

impl ClientRequests {
    /// Removes and returns the client request that waits for this command.
    pub(super) fn take_waiter(&mut self, key: IdempotencyKey) -> Option<Waiter> {
        self.changes.remove(&key).map(|change| change.waiter)
    }

    /// Whether any client waits for the answer to a change.
    pub(super) fn has_pending_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Drops the pending requests for the commit index, because this coordinator no longer leads.
    pub(super) fn on_step_down(&mut self) {
        self.index_requests.clear();
    }
}

impl SimulatedCoordinator {
    /// Handles a client's request.
    pub fn on_client_request(&mut self, world: &mut World, request: u64, query: ClientQuery) {
        let key = self.next_key();
        if let ClientQuery::Change(account, action) = query {
            return self.on_change(
                world,
                Command { account, key, action },
                Waiter::Client(request),
            );
        }

        let deadline_ms = self.clock_ms(world) + REQUEST_TIMEOUT_MS;
        let Some(process) = &mut self.process else { return };
        let requests = &mut process.client_requests;
        requests.next_read += 1;
        requests.reads.insert(requests.next_read, ClientRead { request, deadline_ms, index: None });
        self.process_requests(world);
    }

    /// Handles a request that changes the state.
    pub(crate) fn on_change(&mut self, world: &mut World, command: Command, waiter: Waiter) {
        let deadline_ms = self.clock_ms(world) + REQUEST_TIMEOUT_MS;
        let Some(process) = &mut self.process else { return };

        let change = PendingChange { command, waiter, deadline_ms, sent: None };
        process.client_requests.changes.insert(change.command.key, change);
        self.process_requests(world);
    }

    /// A unique idempotency key, made of the coordinator's number, the process's epoch and a
    /// counter.
    pub(super) fn next_key(&mut self) -> IdempotencyKey {
        let process = u128::from(self.number) << 96 | u128::from(self.epoch) << 64;
        let number = self.process.as_mut().map_or(0, |process| {
            process.key_counter += 1;
            process.key_counter
        });
        IdempotencyKey(process | u128::from(number))
    }

    /// Sends the current leader the requests that the leader has not received or has not answered
    /// in time. Fails requests past their deadline.
    pub(super) fn process_requests(&mut self, world: &mut World) {
        let now_ms = self.clock_ms(world);
        let term = self.raft.term();
        let leader = self.raft.leader();
        let me = self.number;
        let Some(process) = &mut self.process else { return };
        let leads = process.leader.is_some();
        let requests = &mut process.client_requests;

        let expired = requests.changes.extract_if(.., |_, change| change.deadline_ms <= now_ms);
        let mut timed_out: Vec<u64> = expired
            .filter_map(|(_, change)| match change.waiter {
                Waiter::Client(request) => Some(request),
                // The others have repeated their requests by now.
                _ => None,
            })
            .collect();
        timed_out.extend(
            requests
                .reads
                .extract_if(.., |_, read| read.deadline_ms <= now_ms)
                .map(|(_, read)| read.request),
        );

        let mut commands = Vec::new();
        let leader = leader.filter(|leader| *leader != me || leads);
        for change in requests.changes.values_mut().filter(|_| leader.is_some()) {
            let is_in_flight = change.sent.is_some_and(|(in_term, to, at_ms)| {
                (in_term, Some(to)) == (term, leader)
                    && (to == me || now_ms < at_ms + RESEND_DELAY_MS)
            });
            if !is_in_flight {
                world.counts.sent_again += u64::from(change.sent.is_some());
                change.sent = leader.map(|leader| (term, leader, now_ms));
                commands.push(change.command.clone());
            }
        }

        let reads: Vec<u64> = requests
            .reads
            .iter()
            .filter(|(_, read)| read.index.is_none())
            .map(|(read, _)| *read)
            .collect();

        let is_busy = !requests.changes.is_empty() || !requests.reads.is_empty();
        if is_busy && !requests.is_timer_set {
            requests.is_timer_set = true;
            self.timer(world, RESEND_DELAY_MS / 2, CoordinatorTimer::Front);
        }

        timed_out
            .into_iter()
            .for_each(|request| answer(world, request, client::ClientResponse::Unavailable));

        match leader {
            Some(leader) if leader == me => {
                self.queue_commands(world, commands);
                reads.into_iter().for_each(|read| self.confirm_read_index(world, me, read));
            }
            Some(leader) => {
                if !commands.is_empty() {
                    world.counts.forwarded += commands.len() as u64;
                    self.send(world, leader, PeerMessage::Forward(commands));
                }
                reads.into_iter().for_each(|read| {
                    self.send(world, leader, PeerMessage::AskIndex { from: me, read })
                });
            }
            None => {}
        }
    }

    pub(super) fn on_request_timer(&mut self, world: &mut World) {
        if let Some(process) = &mut self.process {
            process.client_requests.is_timer_set = false;
        }
        self.process_requests(world);
    }

    /// Queues client commands, local or forwarded, for the next entry. A non-leader drops them, and
    /// the sender retries.
    pub(super) fn queue_commands(&mut self, world: &mut World, commands: Vec<Command>) {
        let Some(process) = self.process.as_mut().filter(|process| process.leader.is_some()) else {
            return;
        };
        process.pending_commands.extend(commands);
        self.begin_entry(world);
    }

    /// Records the commit index for a read and asks a majority to confirm that this coordinator
    /// still leads.
    pub(super) fn confirm_read_index(&mut self, world: &mut World, from: u32, read: u64) {
        let at_ms = self.clock_ms(world);
        let index = self.raft.committed();
        let Some(process) = self.process.as_mut().filter(|process| process.leader.is_some()) else {
            return;
        };

        process.client_requests.index_requests.push(PendingIndexRequest {
            from,
            read,
            index,
            at_ms,
        });
        let messages = self.raft.confirm_leadership(at_ms);
        self.send_raft_messages(world, messages);
        self.answer_reads(world);
    }

    /// Answers the index requests that a majority has confirmed, and the reads whose index is
    /// applied.
    pub(super) fn answer_reads(&mut self, world: &mut World) {
        let now_ms = self.clock_ms(world);
        let skips_quorum = world.has_bug(Sabotage::ReadWithoutQuorum);
        let quorum_ms = if skips_quorum { now_ms } else { self.raft.quorum_ms(now_ms) };
        let Some(process) = &mut self.process else { return };

        let confirmed = process
            .client_requests
            .index_requests
            .extract_if(.., |request| request.at_ms <= quorum_ms);
        for PendingIndexRequest { from, read, index, .. } in confirmed.collect::<Vec<_>>() {
            match self
                .process
                .as_mut()
                .and_then(|process| process.client_requests.reads.get_mut(&read))
            {
                Some(read) if from == self.number => read.index = Some(index),
                _ if from == self.number => {}
                _ => self.send(world, from, PeerMessage::Index { read, index }),
            }
        }

        let Some(process) = &mut self.process else { return };
        let reads_too_early = world.has_bug(Sabotage::ReadTooEarly);
        let applied = if reads_too_early { u64::MAX } else { process.applied.index };
        let ready =
            |_: &u64, read: &mut ClientRead| read.index.is_some_and(|index| index <= applied);
        for (_, read) in process.client_requests.reads.extract_if(.., ready) {
            let StateSummary { tasks, completed, .. } = process.summary;
            answer(world, read.request, client::ClientResponse::Count { tasks, completed });
        }
    }

    pub(super) fn on_index(&mut self, world: &mut World, read: u64, index: u64) {
        let read =
            self.process.as_mut().and_then(|process| process.client_requests.reads.get_mut(&read));
        if let Some(read) = read {
            read.index.get_or_insert(index);
        }
        self.answer_reads(world);
    }
}

/// Sends a client its answer.
pub(super) fn answer(world: &mut World, request: u64, answer: client::ClientResponse) {
    let delay_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
    world.schedule_in(
        delay_ms,
        SimulationEvent::Client(client::ClientTimer::Answer(request, Box::new(answer))),
    );
}

/// Like [`answer`], for the result of a change.
pub(super) fn answer_change(world: &mut World, request: u64, reply: Reply) {
    answer(world, request, client::ClientResponse::Reply(reply));
}
