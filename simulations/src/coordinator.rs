//! A simulated coordinator: a Raft member with its log, its rows and its replica of the state, plus
//! the leader's actor tree while it leads.
//!
//! This module replaces production's `replication/` and `engine.rs` and keeps their order: once a
//! majority has an entry on stable storage, the coordinator applies it, stores the rows, answers
//! the commands and acts on the events. A crash loses everything except the disk and the synced
//! part of the log.
//!
//! ```text
//!  mod      process lifecycle, messages, apply            raft      terms, votes, entries
//!  front    client requests, forwarded to the leader      disk      rows
//!  leader   carries out the leader cores' decisions       sessions  connections of hosts
//!  book     one state shared by all coordinators
//! ```

mod book;
mod disk;
mod files;
mod front;
mod leader;
mod parcel;
mod raft;
mod sessions;

pub use book::SharedClusterState;
pub use front::Question;

use crate::sabotage::Sabotage;
use crate::scenario::Scenario;
use crate::simulation::{Event, World};
use crate::world::{Machine, Random, Side, Source};
use book::{AppliedEntry, Rows, StateSummary};
use disk::Disk;
use front::ClientRequests;
use leader::{Leader, Waiter};
use lote_coordinator::replication::{ClockCore, Reading};
use lote_core::state::{Batch, Cluster, Command, IdempotencyKey, Reply};
use lote_types::model::Timestamp;
use raft::{
    ELECTION_MAX_MS, ELECTION_MIN_MS, Entry, HEARTBEAT_MS, Letter, LogPosition, Raft, Words,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const FLUSH_MS: u64 = 500;
/// Number of applied entries that the log keeps for lagging members.
const ENTRIES_KEPT: u64 = 200;
/// Delay before the whole state is sent to the same member again.
const STATE_AGAIN_MS: u64 = 2_000;
/// Longest delay before a follower that lost its connection to the leader stands for election.
const GONE_MS: u64 = 150;

#[derive(Debug)]
pub enum Timer {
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
        timer: leader::Timer,
    },
}

/// A message between coordinators.
#[derive(Debug, Clone)]
pub enum PeerMessage {
    Raft(Letter),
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
            PeerMessage::Raft(letter) => letter.word.kind(),
            PeerMessage::Forward(_) => "forward",
            PeerMessage::State { .. } => "state",
            PeerMessage::AskIndex { .. } => "ask-index",
            PeerMessage::Index { .. } => "index",
        }
    }
}

#[derive(Debug)]
pub struct Coordinator {
    number: u32,
    disk: Disk,
    raft: Raft,
    /// Counts the starts of the process. Timers from an earlier epoch are ignored.
    epoch: u64,
    process: Option<Process>,
    /// Events held back while the process is paused; `None` if it is not paused.
    held: Option<Vec<Event>>,
    disk_is_full: bool,
    /// Drift of the machine's monotonic clock in parts per million; positive if the clock runs
    /// fast.
    clock_error_ppm: i64,
    /// Offset of the machine's wall clock from the true time.
    clock_off_ms: i64,
}

/// The volatile state, which a crash loses.
#[derive(Debug)]
struct Process {
    /// This coordinator's replica of the state. If all coordinators share one
    /// ([`SharedClusterState`]), this field is set only while this coordinator needs to read the
    /// state.
    cluster: Option<Arc<Cluster>>,
    applied: LogPosition,
    seen: StateSummary,
    clock: ClockCore,
    /// Commands for the next entry.
    gathered: Vec<Command>,
    /// Whether a log write is in progress.
    is_syncing: bool,
    /// The term for which the heartbeat timer runs.
    beats_in: Option<u64>,
    front: ClientRequests,
    /// Counter for this process's idempotency keys.
    proposed: u64,
    leader: Option<Leader>,
    /// When the whole state was last sent to each member.
    states_sent: BTreeMap<u32, u64>,
}

impl Coordinator {
    pub fn new(number: u32, scenario: &Scenario, random: Random) -> Coordinator {
        let error = u64::from(scenario.cluster.clock_error_ppm);
        let drawn = random.stream("clock", &[u64::from(number)]).between(0, 2 * error);
        Coordinator {
            number,
            disk: Disk::default(),
            raft: Raft::new(number, scenario.cluster.coordinators),
            epoch: 0,
            process: None,
            held: None,
            disk_is_full: false,
            clock_error_ppm: drawn as i64 - error as i64,
            clock_off_ms: 0,
        }
    }

    pub fn machine(&self) -> Machine {
        Machine::Coordinator(self.number)
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn source(&self) -> Source {
        Source::Coordinator(self.number)
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the process is paused and handles no events.
    pub fn is_still(&self) -> bool {
        self.held.is_some()
    }

    pub fn hold(&mut self, event: Event) {
        if let Some(held) = &mut self.held {
            held.push(event);
        }
    }

    /// The index of the last entry that this coordinator applied, and the state at that index.
    pub fn replica(&self) -> Option<(u64, &Cluster)> {
        let process = self.process.as_ref()?;
        Some((process.applied.index, process.cluster.as_deref()?))
    }

    /// Returns the term in which this coordinator leads, once it has started the leader's actors.
    pub fn reign(&self) -> Option<u64> {
        self.process.as_ref()?.leader.as_ref().map(|leader| leader.term)
    }

    fn led(&mut self) -> Option<(&Cluster, &mut Leader)> {
        let process = self.process.as_mut()?;
        Some((process.cluster.as_deref()?, process.leader.as_mut()?))
    }

    fn timer(&self, world: &mut World, delay_ms: u64, timer: Timer) {
        world.in_ms(delay_ms, Event::Coordinator { number: self.number, epoch: self.epoch, timer });
    }

    /// The machine's monotonic clock.
    fn clock_ms(&self, world: &World) -> u64 {
        let now_ms = world.now_ms() as i64;
        (now_ms + now_ms * self.clock_error_ppm / 1_000_000) as u64
    }

    /// The machine's wall clock, which may be wrong.
    fn wall(&self, world: &World) -> Timestamp {
        Timestamp(world.now().0.saturating_add_signed(self.clock_off_ms))
    }

    fn reading(&self, world: &World) -> Reading {
        Reading { wall: self.wall(world), monotonic_us: self.clock_ms(world) * 1_000 }
    }

    // ---- the process ----

    /// Starts the process from the contents of the disk.
    pub fn start(&mut self, world: &mut World) {
        if self.process.is_some() {
            return;
        }

        self.epoch += 1;
        world.serves(self.machine(), true);
        let Some((cluster, seen)) = self.load(world) else { return };

        let forgets = world.is_sabotaged(Sabotage::ForgetLog);
        let applied =
            if forgets { self.raft.stored() } else { self.raft.place(self.disk.flushed()) };
        world.note(self.source(), "start", &self.epoch.to_le_bytes(), || {
            format!("from {applied:?}")
        });

        self.raft.boasts = world.is_sabotaged(Sabotage::StoredBeforeSynced);
        self.process = Some(Process {
            clock: ClockCore::new(seen.clock),
            cluster,
            applied,
            seen,
            gathered: Vec::new(),
            is_syncing: false,
            beats_in: None,
            front: ClientRequests::default(),
            proposed: 0,
            leader: None,
            states_sent: BTreeMap::new(),
        });

        self.timer(world, FLUSH_MS, Timer::Flush);
        if world.scenario.cluster.coordinators == 1 && !self.disk_is_full {
            self.campaign(world);
        } else if world.scenario.cluster.coordinators > 1 {
            let wait_ms = world.chance.between(0, ELECTION_MIN_MS);
            self.timer(world, wait_ms, Timer::Election);
        }
    }

    /// Loads the state from the disk; `None` if the rows cannot be read.
    fn load(&self, world: &mut World) -> Option<(Option<Arc<Cluster>>, StateSummary)> {
        if let Some(book) = &world.book {
            return Some((None, book.seen(self.disk.flushed())));
        }

        match self.disk.load() {
            Ok(cluster) => {
                let seen = StateSummary::of(&cluster);
                Some((Some(Arc::new(cluster)), seen))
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
        self.held = None;
        world.serves(self.machine(), false);
        world.counts.coordinator_crashes += 1;

        // Some unsynced entries may have reached the disk.
        let kept = world.chance.between(0, self.raft.unsynced_count());
        world.counts.unheard_entries += kept;
        self.disk.crash();
        self.raft.crash(kept, self.disk.flushed());

        let power_fails = world.chance.coin();
        for session in process.leader.into_iter().flat_map(Leader::into_sessions) {
            if power_fails {
                if let Some((at_ms, notice)) =
                    world.network.vanish(world.now_ms(), session, Side::Coordinator)
                {
                    world.queue.at(at_ms, Event::Notice(notice));
                }
            } else {
                world.close(session, Side::Coordinator, true);
            }
        }

        world.in_ms(outage_ms, Event::CoordinatorStarts(self.number));
        !power_fails
    }

    /// Replaces the disk with an empty one. The process must already be dead.
    pub fn lose_disk(&mut self, world: &mut World) {
        world.counts.disk_faults += 1;
        let size = world.scenario.cluster.coordinators;
        self.disk = Disk::default();
        self.flushed(world);
        let forgets = world.is_sabotaged(Sabotage::VoteAfterLoss);
        self.raft =
            if forgets { Raft::new(self.number, size) } else { Raft::learner(self.number, size) };
    }

    fn flushed(&self, world: &mut World) {
        if let Some(book) = &mut world.book {
            book.flushed(self.number, self.disk.flushed());
        }
    }

    /// Whether this member counts towards a majority.
    pub fn votes(&self) -> bool {
        self.raft.votes()
    }

    /// Makes the disk full for `outage_ms`: a leader resigns, and a follower acknowledges no more
    /// entries.
    pub fn fill_disk(&mut self, world: &mut World, outage_ms: u64) {
        if self.disk_is_full {
            return;
        }
        world.counts.disk_faults += 1;
        self.disk_is_full = true;
        world.in_ms(outage_ms, Event::DiskHasRoom(self.number));
        if self.raft.leads() && !self.is_still() {
            self.raft.resign();
            self.follow(world, Vec::new());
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
    pub fn lost_sight_of(&mut self, world: &mut World, other: Machine) {
        let Machine::Coordinator(other) = other else { return };
        if self.process.is_some() && self.raft.leader_is_gone(other) {
            let wait_ms = world.chance.between(0, GONE_MS);
            self.timer(world, wait_ms, Timer::Election);
        }
    }

    /// Pauses the process for `outage_ms`; its machine keeps running.
    pub fn pause(&mut self, world: &mut World, outage_ms: u64) {
        if self.process.is_some() && self.held.is_none() {
            self.held = Some(Vec::new());
            world.serves(self.machine(), false);
            world.counts.coordinator_pauses += 1;
            self.timer(world, outage_ms, Timer::Resumes);
        }
    }

    pub fn on_timer(&mut self, world: &mut World, epoch: u64, timer: Timer) {
        if epoch != self.epoch || self.process.is_none() {
            return;
        }

        if matches!(timer, Timer::Resumes) {
            world.serves(self.machine(), true);
            for event in self.held.take().unwrap_or_default() {
                world.in_ms(0, event);
            }
            return;
        }

        if self.is_still() {
            return self.hold(Event::Coordinator { number: self.number, epoch, timer });
        }

        match timer {
            Timer::Resumes => {}
            Timer::Synced(up_to) => {
                if let Some(process) = &mut self.process {
                    process.is_syncing = false;
                }

                let words = self.raft.synced(up_to);
                self.follow(world, words);
            }
            Timer::Flush => {
                if let Some(process) = &self.process {
                    let applied = process.applied.index;
                    self.disk.flush(applied);
                    let keep =
                        if world.scenario.cluster.coordinators > 1 { ENTRIES_KEPT } else { 0 };
                    self.raft.purge(applied, keep);
                }

                self.flushed(world);
                self.timer(world, FLUSH_MS, Timer::Flush);
            }
            Timer::Election => self.look_for_leader(world),
            Timer::Heartbeat { term } if self.raft.leads() && self.raft.term() == term => {
                let words = self.raft.beat(self.clock_ms(world));
                self.follow(world, words);
                self.send_states(world);
                self.timer(world, HEARTBEAT_MS, Timer::Heartbeat { term });
            }
            Timer::Heartbeat { .. } => {}
            Timer::Front => self.front_is_due(world),
            Timer::Tree { term, timer } if self.reign() == Some(term) => {
                self.on_tree_timer(world, timer)
            }
            Timer::Tree { .. } => {}
        }
    }

    // ---- the log ----

    fn look_for_leader(&mut self, world: &mut World) {
        let timeout_ms = world.chance.between(ELECTION_MIN_MS, ELECTION_MAX_MS);
        let silence_ms = self.raft.silence_ms(self.clock_ms(world));
        if self.raft.leads() || self.disk_is_full || !self.raft.votes() {
            self.timer(world, timeout_ms, Timer::Election);
        } else if silence_ms < timeout_ms {
            self.timer(world, timeout_ms - silence_ms, Timer::Election);
        } else {
            self.campaign(world);
            self.timer(world, timeout_ms, Timer::Election);
        }
    }

    fn campaign(&mut self, world: &mut World) {
        let now = self.stamp(world);
        let words = self.raft.campaign(self.clock_ms(world), now);
        world.note(self.source(), "campaign", &self.raft.term().to_le_bytes(), String::new);
        self.follow(world, words);
    }

    fn stamp(&mut self, world: &World) -> Timestamp {
        let reading = self.reading(world);
        self.process.as_mut().map_or(reading.wall, |process| process.clock.stamp(reading))
    }

    pub fn on_mail(&mut self, world: &mut World, mail: PeerMessage) {
        if self.process.is_none() {
            return;
        }

        let place = [self.raft.term().to_le_bytes(), self.raft.committed().to_le_bytes()].concat();
        world.note(self.source(), mail.kind(), &place, || match &mail {
            PeerMessage::State { from, up_to, .. } => format!("from {from} up to {up_to:?}"),
            mail => format!("{mail:?}"),
        });

        match mail {
            PeerMessage::Raft(letter) => {
                let now = self.stamp(world);
                let words = self.raft.on_letter(self.clock_ms(world), now, letter);
                self.follow(world, words);
            }
            PeerMessage::Forward(commands) => self.take_forwarded(world, commands),
            PeerMessage::State { from, term, up_to, rows } => {
                self.install(world, from, term, up_to, rows)
            }
            PeerMessage::AskIndex { from, read } => self.ask_quorum(world, from, read),
            PeerMessage::Index { read, index } => self.on_index(world, read, index),
        }
    }

    fn send(&self, world: &mut World, to: u32, mail: PeerMessage) {
        let due =
            world.network.letter(world.queue.now_ms(), self.machine(), Machine::Coordinator(to));
        for at_ms in due {
            world.counts.letters += 1;
            world.queue.at(at_ms, Event::Mail { to, mail: Box::new(mail.clone()) });
        }
    }

    /// Sends the Raft messages `words`, and reacts to changes of the log or of leadership.
    fn follow(&mut self, world: &mut World, words: Words) {
        self.say_words(world, words);
        self.keep_beating(world);
        self.write_log(world);
        // Check leadership before applying entries, so that a former leader's actors get no more
        // events. Check again afterwards, so that a new leader's actors see all entries.
        self.follow_leadership(world);
        self.apply(world);
        self.follow_leadership(world);
        self.answer_reads(world);
        self.begin_entry(world);
    }

    fn keep_beating(&mut self, world: &mut World) {
        let term = self.raft.term();
        let Some(process) = &mut self.process else { return };

        if self.raft.leads()
            && process.beats_in != Some(term)
            && world.scenario.cluster.coordinators > 1
        {
            process.beats_in = Some(term);
            self.timer(world, HEARTBEAT_MS, Timer::Heartbeat { term });
        }
    }

    fn say_words(&mut self, world: &mut World, words: Words) {
        let from = self.number;
        let term = self.raft.term();
        for (to, word) in words {
            self.send(world, to, PeerMessage::Raft(Letter { from, term, word }));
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
        self.timer(world, sync_ms, Timer::Synced(up_to));
    }

    /// Appends all gathered commands as one entry, once the previous entry is committed.
    fn begin_entry(&mut self, world: &mut World) {
        let Some(process) = &mut self.process else { return };
        if process.gathered.is_empty() || !self.raft.leads() || self.raft.is_busy() {
            return;
        }

        // Preallocate for the next entry, which will have about as many commands.
        let room = Vec::with_capacity(process.gathered.len());
        let commands = std::mem::replace(&mut process.gathered, room);
        let now = self.stamp(world);
        self.raft.append(now, commands);

        let words = self.raft.spread(self.clock_ms(world));
        self.say_words(world, words);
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
    fn apply_entry(&mut self, world: &mut World, entry: &Entry) {
        let reading = self.reading(world);
        let Some(process) = &mut self.process else { return };
        process.applied = entry.place;
        process.clock.observe(entry.now, reading);

        let came = if world.book.is_some() {
            self.apply_for_all(world, entry)
        } else {
            self.apply_alone(world, entry)
        };
        let (Some(came), Some(process)) = (came, &mut self.process) else { return };
        process.seen = came.seen;

        let somebody_waits = process.leader.is_some() || process.front.is_waited_for();
        let commands = if somebody_waits { entry.commands.as_slice() } else { &[] };
        let answers: Vec<(Waiter, Reply)> = commands
            .iter()
            .zip(&came.replies)
            .filter_map(|(command, reply)| Some((process.waiter(command.key)?, reply.clone())))
            .collect();

        // Answers and events go to different actors, so either may arrive first.
        if world.chance.coin() {
            self.answer_all(world, answers);
            self.news(world, &came);
        } else {
            self.news(world, &came);
            self.answer_all(world, answers);
        }

        self.look_what_is_due(world);
    }

    /// Applies an entry to this coordinator's own state. The oracle compares the result with that
    /// of the other coordinators.
    fn apply_alone(&mut self, world: &mut World, entry: &Entry) -> Option<Arc<AppliedEntry>> {
        let process = self.process.as_mut()?;
        let cluster = Arc::make_mut(process.cluster.as_mut()?);
        let index = entry.place.index;

        let skips = world.is_sabotaged(Sabotage::SkipEntry)
            && process.leader.is_none()
            && index.is_multiple_of(97);
        let mut batch = Batch::for_commands(entry.commands.len());
        let came = if skips {
            AppliedEntry::default()
        } else {
            AppliedEntry::of(entry, cluster, world.sabotage, &mut batch)
        };

        let written = blake3::hash(&came.written(&batch));
        note_applied(world, self.number, entry, &came, written.as_bytes());
        let now_ms = world.queue.now_ms();
        let is_new = world.oracle.applied(now_ms, self.number, index, written, cluster, &batch);
        world.counts.applied(is_new, entry.commands.len());

        self.disk.write(batch);
        Some(Arc::new(came))
    }

    /// Applies an entry to the shared state, or reuses the result if another coordinator has
    /// already applied it.
    fn apply_for_all(&mut self, world: &mut World, entry: &Entry) -> Option<Arc<AppliedEntry>> {
        let process = self.process.as_mut()?;
        let now_ms = world.queue.now_ms();
        let index = entry.place.index;

        let book = world.book.as_mut()?;
        let (came, batch) = match book.apply(entry, &mut process.cluster, world.sabotage) {
            Ok(came) => came,
            Err(what) => {
                world.oracle.violated(now_ms, "replicas_identical_at_same_index", what);
                return None;
            }
        };

        world.counts.applied(batch.is_some(), entry.commands.len());
        let Some(batch) = batch else {
            note_applied(world, self.number, entry, &came, &index.to_le_bytes());
            return Some(came);
        };

        world.oracle.applied_for_all(now_ms, index, book.newest().1, &batch);
        let written = came.written(&batch);
        book.keep(batch);
        note_applied(world, self.number, entry, &came, &written);
        Some(came)
    }

    fn answer_all(&mut self, world: &mut World, answers: Vec<(Waiter, Reply)>) {
        for (waiter, reply) in answers {
            self.answer(world, waiter, reply);
        }
    }

    /// Sends the whole state to members that lack entries which this leader has already purged.
    fn send_states(&mut self, world: &mut World) {
        let now_ms = self.clock_ms(world);
        for to in self.raft.behind() {
            let Some(process) = &mut self.process else { return };
            if process.states_sent.get(&to).is_some_and(|sent_ms| now_ms < sent_ms + STATE_AGAIN_MS)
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

    fn install(&mut self, world: &mut World, from: u32, term: u64, up_to: LogPosition, rows: Rows) {
        let Some(process) = &mut self.process else { return };
        if term != self.raft.term() || self.raft.leads() || up_to <= process.applied {
            return;
        }

        world.counts.states_installed += 1;
        let mut rows = rows;
        if world.is_sabotaged(Sabotage::CutState) {
            let mut keys: Vec<_> = rows.keys().cloned().collect();
            keys.sort_unstable();
            keys.get(keys.len() / 2).and_then(|key| rows.remove(key));
        }

        self.disk.replace(rows, up_to.index);
        self.flushed(world);

        let Some((cluster, seen)) = self.load(world) else { return };
        let Some(process) = &mut self.process else { return };
        (process.cluster, process.seen) = (cluster, seen);
        process.applied = up_to;
        self.raft.install(from, up_to);
    }
}

fn note_applied(world: &mut World, by: u32, entry: &Entry, came: &AppliedEntry, written: &[u8]) {
    world.note(Source::Coordinator(by), "applied", written, || {
        let LogPosition { term, index } = entry.place;
        format!("{index} of term {term}: {:?} → {:?}", entry.commands, came.replies)
    });
}

impl Process {
    /// Removes and returns the waiter for a command, if the waiter is on this coordinator.
    fn waiter(&mut self, key: IdempotencyKey) -> Option<Waiter> {
        let of_tree = self.leader.as_mut().and_then(|leader| leader.waiter(key));
        of_tree.or_else(|| self.front.answered(key))
    }
}
