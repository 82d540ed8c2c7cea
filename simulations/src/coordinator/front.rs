//! Client requests. Every coordinator serves every request, whether or not it leads.
//!
//! A coordinator forwards a change to the leader and answers once it has applied the change itself.
//! Until then it resends the change to the current leader under the same idempotency key, so the
//! log may contain the change twice. For a read, the coordinator asks the leader for its commit
//! index, the leader confirms its leadership with a majority, and the coordinator answers once it
//! has applied that index.

use super::book::StateSummary;
use super::leader::Waiter;
use super::{Coordinator, PeerMessage, Timer};
use crate::client;
use crate::sabotage::Sabotage;
use crate::simulation::{Event, World};
use lote_core::state::{Action, Command, IdempotencyKey, Reply};
use lote_types::model::AccountId;
use std::collections::BTreeMap;

/// Delay before an unanswered change is sent to the leader again.
const AGAIN_MS: u64 = 500;
const GIVE_UP_MS: u64 = 10_000;

/// A client's request.
#[derive(Debug, Clone)]
pub enum Question {
    Change(AccountId, Action),
    /// Reads the number of tasks and the number of completed tasks.
    Count,
}

#[derive(Debug)]
struct Change {
    command: Command,
    request: u64,
    until_ms: u64,
    /// Term, leader and time of the last send.
    sent: Option<(u64, u32, u64)>,
}

#[derive(Debug)]
struct Read {
    request: u64,
    until_ms: u64,
    /// The index that this coordinator must apply before it answers; `None` until the leader has
    /// sent it.
    index: Option<u64>,
}

/// A request for the commit index, from any coordinator. The leader holds it until a majority
/// confirms the leadership.
#[derive(Debug)]
struct PendingRead {
    from: u32,
    read: u64,
    index: u64,
    at_ms: u64,
}

#[derive(Debug, Default)]
pub struct ClientRequests {
    changes: BTreeMap<IdempotencyKey, Change>,
    reads: BTreeMap<u64, Read>,
    next_read: u64,
    asked: Vec<PendingRead>,
    is_watched: bool,
}

impl ClientRequests {
    /// Removes and returns the client request that waits for this command.
    pub(super) fn answered(&mut self, key: IdempotencyKey) -> Option<Waiter> {
        self.changes.remove(&key).map(|change| Waiter::Client(change.request))
    }

    /// Whether any client waits for the answer to a change.
    pub(super) fn is_waited_for(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Drops the pending requests for the commit index, because this coordinator no longer leads.
    pub(super) fn deposed(&mut self) {
        self.asked.clear();
    }
}

impl Coordinator {
    /// Handles a client's request.
    pub fn ask(&mut self, world: &mut World, request: u64, question: Question) {
        let until_ms = self.clock_ms(world) + GIVE_UP_MS;
        let key = self.next_key();
        let Some(process) = &mut self.process else { return };
        let front = &mut process.front;

        match question {
            Question::Change(account, action) => {
                let command = Command { account, key, action };
                front.changes.insert(key, Change { command, request, until_ms, sent: None });
            }
            Question::Count => {
                front.next_read += 1;
                front.reads.insert(front.next_read, Read { request, until_ms, index: None });
            }
        }

        self.look_at_requests(world);
    }

    /// A unique idempotency key, made of the coordinator's number, the process's epoch and a
    /// counter.
    pub(super) fn next_key(&mut self) -> IdempotencyKey {
        let process = u128::from(self.number) << 96 | u128::from(self.epoch) << 64;
        let number = self.process.as_mut().map_or(0, |process| {
            process.proposed += 1;
            process.proposed
        });
        IdempotencyKey(process | u128::from(number))
    }

    /// Sends the current leader the requests that the leader has not received or has not answered
    /// in time. Fails requests past their deadline.
    pub(super) fn look_at_requests(&mut self, world: &mut World) {
        let now_ms = self.clock_ms(world);
        let term = self.raft.term();
        let leader = self.raft.leader();
        let me = self.number;
        let Some(process) = &mut self.process else { return };
        let leads = process.leader.is_some();
        let front = &mut process.front;

        let late = front.changes.extract_if(.., |_, change| change.until_ms <= now_ms);
        let mut given_up: Vec<u64> = late.map(|(_, change)| change.request).collect();
        given_up.extend(
            front.reads.extract_if(.., |_, read| read.until_ms <= now_ms).map(|(_, it)| it.request),
        );

        let mut commands = Vec::new();
        let leader = leader.filter(|leader| *leader != me || leads);
        for change in front.changes.values_mut().filter(|_| leader.is_some()) {
            let is_there = change.sent.is_some_and(|(in_term, to, at_ms)| {
                (in_term, Some(to)) == (term, leader) && (to == me || now_ms < at_ms + AGAIN_MS)
            });
            if !is_there {
                world.counts.sent_again += u64::from(change.sent.is_some());
                change.sent = leader.map(|leader| (term, leader, now_ms));
                commands.push(change.command.clone());
            }
        }

        let reads: Vec<u64> = front
            .reads
            .iter()
            .filter(|(_, read)| read.index.is_none())
            .map(|(read, _)| *read)
            .collect();

        let is_busy = !front.changes.is_empty() || !front.reads.is_empty();
        if is_busy && !front.is_watched {
            front.is_watched = true;
            self.timer(world, AGAIN_MS / 2, Timer::Front);
        }

        given_up
            .into_iter()
            .for_each(|request| answer(world, request, client::Answer::Unavailable));

        match leader {
            Some(leader) if leader == me => {
                self.take_forwarded(world, commands);
                reads.into_iter().for_each(|read| self.ask_quorum(world, me, read));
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

    pub(super) fn front_is_due(&mut self, world: &mut World) {
        if let Some(process) = &mut self.process {
            process.front.is_watched = false;
        }
        self.look_at_requests(world);
    }

    /// Queues client commands, local or forwarded, for the next entry. A non-leader drops them, and
    /// the sender retries.
    pub(super) fn take_forwarded(&mut self, world: &mut World, commands: Vec<Command>) {
        let Some(process) = self.process.as_mut().filter(|process| process.leader.is_some()) else {
            return;
        };
        process.gathered.extend(commands);
        self.begin_entry(world);
    }

    /// Records the commit index for a read and asks a majority to confirm that this coordinator
    /// still leads.
    pub(super) fn ask_quorum(&mut self, world: &mut World, from: u32, read: u64) {
        let at_ms = self.clock_ms(world);
        let index = self.raft.committed();
        let Some(process) = self.process.as_mut().filter(|process| process.leader.is_some()) else {
            return;
        };

        process.front.asked.push(PendingRead { from, read, index, at_ms });
        let words = self.raft.round(at_ms);
        self.say_words(world, words);
        self.answer_reads(world);
    }

    /// Answers the index requests that a majority has confirmed, and the reads whose index is
    /// applied.
    pub(super) fn answer_reads(&mut self, world: &mut World) {
        let now_ms = self.clock_ms(world);
        let is_blind = world.is_sabotaged(Sabotage::ReadWithoutQuorum);
        let quorum_ms = if is_blind { now_ms } else { self.raft.quorum_ms(now_ms) };
        let Some(process) = &mut self.process else { return };

        let confirmed = process.front.asked.extract_if(.., |asked| asked.at_ms <= quorum_ms);
        for PendingRead { from, read, index, .. } in confirmed.collect::<Vec<_>>() {
            match self.process.as_mut().and_then(|process| process.front.reads.get_mut(&read)) {
                Some(read) if from == self.number => read.index = Some(index),
                _ if from == self.number => {}
                _ => self.send(world, from, PeerMessage::Index { read, index }),
            }
        }

        let Some(process) = &mut self.process else { return };
        let is_hasty = world.is_sabotaged(Sabotage::ReadTooEarly);
        let applied = if is_hasty { u64::MAX } else { process.applied.index };
        let ready = |_: &u64, read: &mut Read| read.index.is_some_and(|index| index <= applied);
        for (_, read) in process.front.reads.extract_if(.., ready) {
            let StateSummary { tasks, completed, .. } = process.seen;
            answer(world, read.request, client::Answer::Count { tasks, completed });
        }
    }

    pub(super) fn on_index(&mut self, world: &mut World, read: u64, index: u64) {
        let read = self.process.as_mut().and_then(|process| process.front.reads.get_mut(&read));
        if let Some(read) = read {
            read.index.get_or_insert(index);
        }
        self.answer_reads(world);
    }
}

/// Sends a client its answer.
pub(super) fn answer(world: &mut World, request: u64, answer: client::Answer) {
    let way_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
    world.in_ms(way_ms, Event::Client(client::Timer::Answer(request, Box::new(answer))));
}

/// Like [`answer`], for the result of a change.
pub(super) fn answer_change(world: &mut World, request: u64, reply: Reply) {
    answer(world, request, client::Answer::Reply(reply));
}
