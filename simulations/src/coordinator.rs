//! A simulated coordinator: a Raft member with its log, its rows and its replica of the state, plus
//! the leader's actor tree while it leads.
//!
//! This module replaces production's `replication/` and `engine.rs` and keeps their order: once a
//! majority has an entry on stable storage, the coordinator applies it, stores the rows, answers
//! the commands and acts on the events. A crash loses everything except the disk and the synced
//! part of the log.
//!
//! ```text
//! (this file)      process lifecycle, messages, apply        raft      terms, votes, entries
//! client_requests  requests, forwarded to the leader         disk      rows
//! leader           carries out the leader cores' decisions   sessions  connections of hosts
//! launch_batch     task chunks and node grants for hosts     swarm     sources of large files
//! shared_state     one state shared by all coordinators      hints     inputs to fetch early
//! ```

mod client_requests;
mod disk;
mod hints;
mod launch_batch;
mod leader;
mod raft;
mod sessions;
mod shared_state;
mod swarm;

pub use client_requests::ClientQuery;
pub(crate) use leader::Waiter;
pub use shared_state::SharedClusterState;

use crate::planted_bugs::Sabotage;
use crate::scenario::Scenario;
use crate::simulation::{SimulationEvent, World};
use crate::world::{MachineId, Random, Side, TraceSource};
use client_requests::ClientRequests;
use disk::CoordinatorDisk;
use leader::LeaderState;
use lote_coordinator::replication::{ClockCore, TimeReading};
use lote_core::state::{Cluster, Command, IdempotencyKey, Reply, WriteBatch};
use lote_types::model::Timestamp;
use raft::{
    ELECTION_MAX_MS, ELECTION_MIN_MS, HEARTBEAT_MS, LogPosition, OutgoingMessages, RaftEnvelope,
    SimulatedLogEntry, SimulatedRaft,
};
use shared_state::{AppliedEntry, Rows, StateSummary};
use std::collections::BTreeMap;
use std::sync::Arc;

const FLUSH_INTERVAL_MS: u64 = 500;
/// Number of applied entries that the log keeps for lagging members.
const RETAINED_ENTRIES: u64 = 200;
/// Delay before the whole state is sent to the same member again.
const STATE_RESEND_DELAY_MS: u64 = 2_000;
/// Longest delay before a follower that lost its connection to the leader stands for election.
const LEADER_LOST_DELAY_MS: u64 = 150;

#[derive(Debug)]
pub enum CoordinatorTimer {
    /// The log is on stable storage up to this position.
    Synced(LogPosition),
    /// Flush the rows.
    Flush,
    /// Check whether the leader has been silent for too long.
    Election,
    Heartbeat {
        term: u64,
    },
    /// Resend or fail pending client requests.
    Front,
    /// The paused process resumes.
    Resumes,
    /// A timer of the leader's actors, valid only in this term.
    Tree {
        term: u64,
        timer: leader::LeaderTimer,
    },
}

/// A message between coordinators.
#[derive(Debug, Clone)]
pub enum PeerMessage {
    Raft(RaftEnvelope),
    /// Client commands, forwarded to the leader.
    Forward(Vec<Command>),
    /// The whole state as of `up_to`, for a member that lacks entries which the leader has already
    /// purged.
    State {
        from: u32,
        term: u64,
        up_to: LogPosition,
        rows: Rows,
    },
    /// Asks the leader for its commit index, for a read.
    AskIndex {
        from: u32,
        read: u64,
    },
    Index {
        read: u64,
        index: u64,
    },
}

impl PeerMessage {
    pub fn kind(&self) -> &'static str {
        match self {
            PeerMessage::Raft(envelope) => envelope.word.kind(),
            PeerMessage::Forward(_) => "forward",
            PeerMessage::State { .. } => "state",
            PeerMessage::AskIndex { .. } => "ask-index",
            PeerMessage::Index { .. } => "index",
        }
    }
}

#[derive(Debug)]
pub struct SimulatedCoordinator {
    number: u32,
    disk: CoordinatorDisk,
    raft: SimulatedRaft,
    /// Counts the starts of the process. Timers from an earlier epoch are ignored.
    epoch: u64,
    process: Option<CoordinatorProcess>,
    /// Events held back while the process is paused; `None` if it is not paused.
    held_events: Option<Vec<SimulationEvent>>,
    disk_is_full: bool,
    /// Drift of the machine's monotonic clock in parts per million; positive if the clock runs
    /// fast.
    clock_error_ppm: i64,
    /// Offset of the machine's wall clock from the true time.
    clock_off_ms: i64,
}

/// The volatile state, which a crash loses.
#[derive(Debug)]
struct CoordinatorProcess {
    /// This coordinator's replica of the state. If all coordinators share one
    /// ([`SharedClusterState`]), this field is set only while this coordinator needs to read the
    /// state.
    cluster: Option<Arc<Cluster>>,
    applied: LogPosition,
    summary: StateSummary,
    clock: ClockCore,
    /// Commands for the next entry.
    pending_commands: Vec<Command>,
    /// Whether a log write is in progress.
    is_syncing: bool,
    /// The term for which the heartbeat timer runs.
    heartbeat_term: Option<u64>,
    client_requests: ClientRequests,
    /// Counter for this process's idempotency keys.
    key_counter: u64,
    leader: Option<LeaderState>,
    /// When the whole state was last sent to each member.
    states_sent: BTreeMap<u32, u64>,
}

impl SimulatedCoordinator {
    pub fn new(number: u32, scenario: &Scenario, random: Random) -> SimulatedCoordinator {
        let error = u64::from(scenario.cluster.clock_error_ppm);
        let drawn = random.stream("clock", &[u64::from(number)]).between(0, 2 * error);
        SimulatedCoordinator {
            number,
            disk: CoordinatorDisk::default(),
            raft: SimulatedRaft::new(number, scenario.cluster.coordinators),
            epoch: 0,
            process: None,
            held_events: None,
            disk_is_full: false,
            clock_error_ppm: drawn as i64 - error as i64,
            clock_off_ms: 0,
        }
    }

    pub fn machine(&self) -> MachineId {
        MachineId::Coordinator(self.number)
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn source(&self) -> TraceSource {
        TraceSource::Coordinator(self.number)
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the process is paused and handles no events.
    pub fn is_paused(&self) -> bool {
        self.held_events.is_some()
    }

    pub fn hold(&mut self, event: SimulationEvent) {
        if let Some(held) = &mut self.held_events {
            held.push(event);
        }
    }

    /// The index of the last entry that this coordinator applied, and the state at that index.
    pub fn replica(&self) -> Option<(u64, &Cluster)> {
        let process = self.process.as_ref()?;
        Some((process.applied.index, process.cluster.as_deref()?))
    }

    /// A handle to the state after entry `index`, if that is the last one applied here.
    pub(crate) fn state(&self, index: u64) -> Option<Arc<Cluster>> {
        self.process.as_ref().filter(|process| process.applied.index == index)?.cluster.clone()
    }

    /// Returns the term in which this coordinator leads, once it has started the leader's actors.
    pub fn leader_term(&self) -> Option<u64> {
        self.process.as_ref()?.leader.as_ref().map(|leader| leader.term)
    }

    fn leader_mut(&mut self) -> Option<(&Cluster, &mut LeaderState)> {
        let process = self.process.as_mut()?;
        Some((process.cluster.as_deref()?, process.leader.as_mut()?))
    }

    fn timer(&self, world: &mut World, delay_ms: u64, set_timer: CoordinatorTimer) {
        world.schedule_in(
            delay_ms,
            SimulationEvent::Coordinator {
                number: self.number,
                epoch: self.epoch,
                timer: set_timer,
            },
        );
    }

    /// The machine's monotonic clock.
    fn clock_ms(&self, world: &World) -> u64 {
        let now_ms = world.now_ms() as i64;
        (now_ms + now_ms * self.clock_error_ppm / 1_000_000) as u64
    }

    /// The machine's wall clock, which may be wrong.
    fn wall_clock(&self, world: &World) -> Timestamp {
        Timestamp(world.now().0.saturating_add_signed(self.clock_off_ms))
    }

    fn clock_reading(&self, world: &World) -> TimeReading {
        TimeReading { wall: self.wall_clock(world), monotonic_us: self.clock_ms(world) * 1_000 }
    }

    // ---- the process ----

    /// Starts the process from the contents of the disk.
    pub fn start(&mut self, world: &mut World) {
        if self.process.is_some() {
            return;
        }

        self.epoch += 1;
        world.serves(self.machine(), true);
        let Some((cluster, summary)) = self.load(world) else { return };

        let forgets_log = world.has_bug(Sabotage::ForgetLog);
        let applied =
            if forgets_log { self.raft.stored() } else { self.raft.position(self.disk.flushed()) };
        world.note(self.source(), "start", &self.epoch.to_le_bytes(), || {
            format!("from {applied:?}")
        });

        self.raft.acks_before_sync = world.has_bug(Sabotage::StoredBeforeSynced);
        self.process = Some(CoordinatorProcess {
            clock: ClockCore::new(summary.clock),
            cluster,
            applied,
            summary,
            pending_commands: Vec::new(),
            is_syncing: false,
            heartbeat_term: None,
            client_requests: ClientRequests::default(),
            key_counter: 0,
            leader: None,
            states_sent: BTreeMap::new(),
        });

        self.timer(world, FLUSH_INTERVAL_MS, CoordinatorTimer::Flush);
        if world.scenario.cluster.coordinators == 1 && !self.disk_is_full {
            self.campaign(world);
        } else if world.scenario.cluster.coordinators > 1 {
            let wait_ms = world.chance.between(0, ELECTION_MIN_MS);
            self.timer(world, wait_ms, CoordinatorTimer::Election);
        }
    }

    /// Loads the state from the disk; `None` if the rows cannot be read.
    fn load(&self, world: &mut World) -> Option<(Option<Arc<Cluster>>, StateSummary)> {
        if let Some(shared_state) = &world.book {
            return Some((None, shared_state.seen(self.disk.flushed())));
        }

        match self.disk.load() {
            Ok(cluster) => {
                let summary = StateSummary::from_cluster(&cluster);
                Some((Some(Arc::new(cluster)), summary))
            }
            Err(error) => {
                world.oracle.violated(world.queue.now_ms(), "rows_load", error.to_string());
                None
            }
        }
    }

    /// Kills the process; the disk survives. Returns true if its connections broke visibly, false
    /// if they only fell silent (power loss).
    pub fn crash(&mut self, world: &mut World, outage_ms: u64) -> bool {
        let Some(process) = self.process.take() else { return false };
        self.held_events = None;
        world.serves(self.machine(), false);
        world.counts.coordinator_crashes += 1;

        // Some unsynced entries may have reached the disk.
        let surviving = world.chance.between(0, self.raft.unsynced_count());
        world.counts.unheard_entries += surviving;
        self.disk.crash();
        self.raft.crash(surviving, self.disk.flushed());

        let power_fails = world.chance.coin();
        for session in process.leader.into_iter().flat_map(LeaderState::into_sessions) {
            if power_fails {
                if let Some((at_ms, notice)) =
                    world.network.vanish(world.now_ms(), session, Side::Coordinator)
                {
                    world.queue.at(at_ms, SimulationEvent::Notice(notice));
                }
            } else {
                world.close(session, Side::Coordinator, true);
            }
        }

        world.schedule_in(outage_ms, SimulationEvent::CoordinatorStarts(self.number));
        !power_fails
    }

    /// Replaces the disk with an empty one. The process must already be dead.
    pub fn lose_disk(&mut self, world: &mut World) {
        world.counts.disk_faults += 1;
        let size = world.scenario.cluster.coordinators;
        self.disk = CoordinatorDisk::default();
        self.record_flush(world);
        let forgets_disk_loss = world.has_bug(Sabotage::VoteAfterLoss);
        self.raft = if forgets_disk_loss {
            SimulatedRaft::new(self.number, size)
        } else {
            SimulatedRaft::learner(self.number, size)
        };
    }

    fn record_flush(&self, world: &mut World) {
        if let Some(shared_state) = &mut world.book {
            shared_state.flushed(self.number, self.disk.flushed());
        }
    }

    /// Whether this member counts towards a majority.
    pub fn votes(&self) -> bool {
        self.raft.is_voter()
    }

    /// Makes the disk full for `outage_ms`: a leader resigns, and a follower acknowledges no more
    /// entries.
    pub fn fill_disk(&mut self, world: &mut World, outage_ms: u64) {
        if self.disk_is_full {
            return;
        }
        world.counts.disk_faults += 1;
        self.disk_is_full = true;
        world.schedule_in(outage_ms, SimulationEvent::DiskHasRoom(self.number));
        if self.raft.is_leader() && !self.is_paused() {
            self.raft.resign();
            self.handle_raft_output(world, Vec::new());
        }
    }

    pub fn disk_has_room(&mut self, world: &mut World) {
        self.disk_is_full = false;
        self.write_log(world);
        if self.process.is_some() && world.scenario.cluster.coordinators == 1 {
            self.campaign(world);
        }
    }

    /// Shifts the wall clock forwards or backwards by `by_ms`, or corrects it if it is already
    /// wrong.
    pub fn set_clock_wrong(&mut self, world: &mut World, by_ms: u64) {
        world.counts.clock_jumps += 1;
        let by_ms = i64::try_from(by_ms).unwrap_or(0);
        self.clock_off_ms = match self.clock_off_ms {
            0 if world.chance.coin() => by_ms,
            0 => -by_ms,
            _ => 0,
        };
    }

    /// Handles a broken connection to `other`: if `other` was the leader, schedules an election.
    pub fn lost_sight_of(&mut self, world: &mut World, other: MachineId) {
        let MachineId::Coordinator(other) = other else { return };
        if self.process.is_some() && self.raft.on_member_lost(other) {
            let wait_ms = world.chance.between(0, LEADER_LOST_DELAY_MS);
            self.timer(world, wait_ms, CoordinatorTimer::Election);
        }
    }

    /// Pauses the process for `outage_ms`; its machine keeps running.
    pub fn pause(&mut self, world: &mut World, outage_ms: u64) {
        if self.process.is_some() && self.held_events.is_none() {
            self.held_events = Some(Vec::new());
            world.serves(self.machine(), false);
            world.counts.coordinator_pauses += 1;
            self.timer(world, outage_ms, CoordinatorTimer::Resumes);
        }
    }

    pub fn on_timer(&mut self, world: &mut World, epoch: u64, timer: CoordinatorTimer) {
        if epoch != self.epoch || self.process.is_none() {
            return;
        }

        if matches!(timer, CoordinatorTimer::Resumes) {
            world.serves(self.machine(), true);
            for event in self.held_events.take().unwrap_or_default() {
                world.schedule_in(0, event);
            }
            return;
        }

        if self.is_paused() {
            return self.hold(SimulationEvent::Coordinator { number: self.number, epoch, timer });
        }

        match timer {
            CoordinatorTimer::Resumes => {}
            CoordinatorTimer::Synced(up_to) => {
                if let Some(process) = &mut self.process {
                    process.is_syncing = false;
                }

                let messages = self.raft.on_synced(up_to);
                self.handle_raft_output(world, messages);
            }
            CoordinatorTimer::Flush => {
                if let Some(process) = &self.process {
                    let applied = process.applied.index;
                    self.disk.flush(applied);
                    let keep =
                        if world.scenario.cluster.coordinators > 1 { RETAINED_ENTRIES } else { 0 };
                    self.raft.purge(applied, keep);
                }

                self.record_flush(world);
                self.timer(world, FLUSH_INTERVAL_MS, CoordinatorTimer::Flush);
            }
            CoordinatorTimer::Election => self.on_election_timer(world),
            CoordinatorTimer::Heartbeat { term }
                if self.raft.is_leader() && self.raft.term() == term =>
            {
                let messages = self.raft.heartbeat(self.clock_ms(world));
                self.handle_raft_output(world, messages);
                self.send_states(world);
                self.timer(world, HEARTBEAT_MS, CoordinatorTimer::Heartbeat { term });
            }
            CoordinatorTimer::Heartbeat { .. } => {}
            CoordinatorTimer::Front => self.on_request_timer(world),
            CoordinatorTimer::Tree { term, timer } if self.leader_term() == Some(term) => {
                self.on_leader_timer(world, timer)
            }
            CoordinatorTimer::Tree { .. } => {}
        }
    }

    // ---- the log ----

    fn on_election_timer(&mut self, world: &mut World) {
        let timeout_ms = world.chance.between(ELECTION_MIN_MS, ELECTION_MAX_MS);
        let silence_ms = self.raft.silence_ms(self.clock_ms(world));
        if self.raft.is_leader() || self.disk_is_full || !self.raft.is_voter() {
            self.timer(world, timeout_ms, CoordinatorTimer::Election);
        } else if silence_ms < timeout_ms {
            self.timer(world, timeout_ms - silence_ms, CoordinatorTimer::Election);
        } else {
            self.campaign(world);
            self.timer(world, timeout_ms, CoordinatorTimer::Election);
        }
    }

    fn campaign(&mut self, world: &mut World) {
        let now = self.stamp(world);
        let messages = self.raft.campaign(self.clock_ms(world), now);
        world.note(self.source(), "campaign", &self.raft.term().to_le_bytes(), String::new);
        self.handle_raft_output(world, messages);
    }

    fn stamp(&mut self, world: &World) -> Timestamp {
        let reading = self.clock_reading(world);
        self.process.as_mut().map_or(reading.wall, |process| process.clock.stamp(reading))
    }

    pub fn on_peer_message(&mut self, world: &mut World, message: PeerMessage) {
        if self.process.is_none() {
            return;
        }

        let position =
            [self.raft.term().to_le_bytes(), self.raft.committed().to_le_bytes()].concat();
        world.note(self.source(), message.kind(), &position, || match &message {
            PeerMessage::State { from, up_to, .. } => format!("from {from} up to {up_to:?}"),
            message => format!("{message:?}"),
        });

        match message {
            PeerMessage::Raft(envelope) => {
                let now = self.stamp(world);
                let messages = self.raft.on_message(self.clock_ms(world), now, envelope);
                self.handle_raft_output(world, messages);
            }
            PeerMessage::Forward(commands) => self.queue_commands(world, commands),
            PeerMessage::State { from, term, up_to, rows } => {
                self.install_state(world, from, term, up_to, rows)
            }
            PeerMessage::AskIndex { from, read } => self.confirm_read_index(world, from, read),
            PeerMessage::Index { read, index } => self.on_index(world, read, index),
        }
    }

    fn send(&self, world: &mut World, to: u32, message: PeerMessage) {
        let due = world.network.send_datagram(
            world.queue.now_ms(),
            self.machine(),
            MachineId::Coordinator(to),
        );
        for at_ms in due {
            world.counts.letters += 1;
            world.queue.at(at_ms, SimulationEvent::Mail { to, mail: Box::new(message.clone()) });
        }
    }

    /// Sends the Raft messages `messages`, and reacts to changes of the log or of leadership.
    fn handle_raft_output(&mut self, world: &mut World, messages: OutgoingMessages) {
        self.send_raft_messages(world, messages);
        self.start_heartbeats(world);
        self.write_log(world);
        // Check leadership before applying entries, so that a former leader's actors get no more
        // events. Check again afterwards, so that a new leader's actors see all entries.
        self.update_leadership(world);
        self.apply(world);
        self.update_leadership(world);
        self.answer_reads(world);
        self.begin_entry(world);
    }

    fn start_heartbeats(&mut self, world: &mut World) {
        let term = self.raft.term();
        let Some(process) = &mut self.process else { return };

        if self.raft.is_leader()
            && process.heartbeat_term != Some(term)
            && world.scenario.cluster.coordinators > 1
        {
            process.heartbeat_term = Some(term);
            self.timer(world, HEARTBEAT_MS, CoordinatorTimer::Heartbeat { term });
        }
    }

    fn send_raft_messages(&mut self, world: &mut World, messages: OutgoingMessages) {
        let from = self.number;
        let term = self.raft.term();
        for (to, message) in messages {
            self.send(world, to, PeerMessage::Raft(RaftEnvelope { from, term, word: message }));
        }
    }

    /// Starts writing the unsynced part of the log, one write at a time.
    fn write_log(&mut self, world: &mut World) {
        let Some(process) = &mut self.process else { return };
        let Some(up_to) =
            self.raft.unsynced().filter(|_| !process.is_syncing && !self.disk_is_full)
        else {
            return;
        };

        process.is_syncing = true;
        let sync_ms = world.scenario.cluster.commit_ms.draw(&mut world.chance);
        self.timer(world, sync_ms, CoordinatorTimer::Synced(up_to));
    }

    /// Appends all gathered commands as one entry, once the previous entry is committed.
    fn begin_entry(&mut self, world: &mut World) {
        let Some(process) = &mut self.process else { return };
        if process.pending_commands.is_empty() || !self.raft.is_leader() || self.raft.is_busy() {
            return;
        }

        // Preallocate for the next entry, which will have about as many commands.
        let next_commands = Vec::with_capacity(process.pending_commands.len());
        let commands = std::mem::replace(&mut process.pending_commands, next_commands);
        let now = self.stamp(world);
        self.raft.append(now, commands);

        let messages = self.raft.replicate(self.clock_ms(world));
        self.send_raft_messages(world, messages);
        self.write_log(world);
    }

    fn apply(&mut self, world: &mut World) {
        while let Some(process) = &self.process
            && let Some(entry) = self.raft.entry(process.applied.index + 1)
        {
            self.apply_entry(world, &entry);
        }
    }

    /// Applies a committed entry, stores its rows, answers its commands and acts on its events.
    fn apply_entry(&mut self, world: &mut World, entry: &SimulatedLogEntry) {
        let reading = self.clock_reading(world);
        let Some(process) = &mut self.process else { return };
        process.applied = entry.place;
        process.clock.observe(entry.now, reading);

        let applied_entry = if world.book.is_some() {
            self.apply_to_shared_state(world, entry)
        } else {
            self.apply_to_own_state(world, entry)
        };
        let Some(applied_entry) = applied_entry else { return };
        let Some(process) = &mut self.process else { return };
        process.summary = applied_entry.seen;

        let has_waiters = process.leader.is_some() || process.client_requests.has_pending_changes();
        let commands = if has_waiters { entry.commands.as_slice() } else { &[] };
        let answers: Vec<(Waiter, Reply)> = commands
            .iter()
            .zip(&applied_entry.replies)
            .filter_map(|(command, reply)| Some((process.take_waiter(command.key)?, reply.clone())))
            .collect();

        // Answers and events go to different actors, so either may arrive first.
        if world.chance.coin() {
            self.answer_all(world, answers);
            self.deliver_events(world, &applied_entry);
        } else {
            self.deliver_events(world, &applied_entry);
            self.answer_all(world, answers);
        }

        self.propose_due_commands(world);
    }

    /// Applies an entry to this coordinator's own state. The oracle compares the result with that
    /// of the other coordinators.
    fn apply_to_own_state(
        &mut self,
        world: &mut World,
        entry: &SimulatedLogEntry,
    ) -> Option<Arc<AppliedEntry>> {
        let process = self.process.as_mut()?;
        let cluster = Arc::make_mut(process.cluster.as_mut()?);
        let index = entry.place.index;

        let skips = world.has_bug(Sabotage::SkipEntry)
            && process.leader.is_none()
            && index.is_multiple_of(97);
        let mut batch = WriteBatch::for_commands(entry.commands.len());
        let applied_entry = if skips {
            AppliedEntry::default()
        } else {
            AppliedEntry::apply(entry, cluster, world.sabotage, &mut batch)
        };

        let written = blake3::hash(&applied_entry.encode_changes(&batch));
        trace_applied(world, self.number, entry, &applied_entry, written.as_bytes());
        let now_ms = world.queue.now_ms();
        let is_new = world.oracle.applied(now_ms, self.number, index, written, cluster, &batch);
        world.counts.applied(is_new, entry.commands.len());

        self.disk.write(batch);
        Some(Arc::new(applied_entry))
    }

    /// Applies an entry to the shared state, or reuses the result if another coordinator has
    /// already applied it.
    fn apply_to_shared_state(
        &mut self,
        world: &mut World,
        entry: &SimulatedLogEntry,
    ) -> Option<Arc<AppliedEntry>> {
        let process = self.process.as_mut()?;
        let now_ms = world.queue.now_ms();
        let index = entry.place.index;

        let shared_state = world.book.as_mut()?;
        let (applied_entry, batch) =
            match shared_state.apply(entry, &mut process.cluster, world.sabotage) {
                Ok(applied_entry) => applied_entry,
                Err(reason) => {
                    world.oracle.violated(now_ms, "replicas_identical_at_same_index", reason);
                    return None;
                }
            };

        world.counts.applied(batch.is_some(), entry.commands.len());
        let Some(batch) = batch else {
            trace_applied(world, self.number, entry, &applied_entry, &index.to_le_bytes());
            return Some(applied_entry);
        };

        world.oracle.applied_for_all(now_ms, index, shared_state.newest().1, &batch);
        let written = applied_entry.encode_changes(&batch);
        shared_state.keep(batch);
        trace_applied(world, self.number, entry, &applied_entry, &written);
        Some(applied_entry)
    }

    fn answer_all(&mut self, world: &mut World, answers: Vec<(Waiter, Reply)>) {
        for (waiter, reply) in answers {
            self.answer(world, waiter, reply);
        }
    }

    /// Sends the whole state to members that lack entries which this leader has already purged.
    fn send_states(&mut self, world: &mut World) {
        let now_ms = self.clock_ms(world);
        for to in self.raft.take_lagging_members() {
            let Some(process) = &mut self.process else { return };
            if process
                .states_sent
                .get(&to)
                .is_some_and(|sent_ms| now_ms < sent_ms + STATE_RESEND_DELAY_MS)
            {
                continue;
            }

            process.states_sent.insert(to, now_ms);
            let from = self.number;
            let term = self.raft.term();
            let up_to = process.applied;
            self.send(world, to, PeerMessage::State { from, term, up_to, rows: self.disk.copy() });
        }
    }

    fn install_state(
        &mut self,
        world: &mut World,
        from: u32,
        term: u64,
        up_to: LogPosition,
        rows: Rows,
    ) {
        let Some(process) = &mut self.process else { return };
        if term != self.raft.term() || self.raft.is_leader() || up_to <= process.applied {
            return;
        }

        world.counts.states_installed += 1;
        let mut rows = rows;
        if world.has_bug(Sabotage::CutState) {
            let mut keys: Vec<_> = rows.keys().cloned().collect();
            keys.sort_unstable();
            keys.get(keys.len() / 2).and_then(|key| rows.remove(key));
        }

        self.disk.replace(rows, up_to.index);
        self.record_flush(world);

        let Some((cluster, summary)) = self.load(world) else { return };
        let Some(process) = &mut self.process else { return };
        (process.cluster, process.summary) = (cluster, summary);
        process.applied = up_to;
        self.raft.install(from, up_to);
    }
}

fn trace_applied(
    world: &mut World,
    coordinator: u32,
    entry: &SimulatedLogEntry,
    applied_entry: &AppliedEntry,
    written: &[u8],
) {
    world.note(TraceSource::Coordinator(coordinator), "applied", written, || {
        let LogPosition { term, index } = entry.place;
        format!("{index} of term {term}: {:?} → {:?}", entry.commands, applied_entry.replies)
    });
}

impl CoordinatorProcess {
    /// Removes and returns the waiter for a command, if the waiter is on this coordinator.
    fn take_waiter(&mut self, key: IdempotencyKey) -> Option<Waiter> {
        let leader_waiter = self.leader.as_mut().and_then(|leader| leader.take_waiter(key));
        leader_waiter.or_else(|| self.client_requests.take_waiter(key))
    }
}
