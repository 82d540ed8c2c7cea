//! The simulated worker process: drives [`NodeMachine`] and [`AttemptMachine`], and runs the host's
//! end of the session.
//!
//! The worker searches for the leader as the real one does ([`LeaderSearch`]), sends a `Hello`
//! message with its inventory, and follows the leader's orders. After a crash the next worker
//! recovers from the keeper (processes, exits, contexts) and the node journals.

mod attempts;
mod details;
mod disk_fault;
mod disk_sync;
mod download;
mod effects;
mod hints;
mod idle_gpus;
mod prepared_tasks;
mod start_task;
mod upload;

pub use start_task::StartRun;
pub use upload::Upload;

use self::disk_sync::SimulatedSync;
use self::download::SimulatedDownload;
use self::hints::SimulatedHints;
use self::upload::AttemptUploads;
use super::keeper::KeeperExit;
use super::{SavedNodeState, WorkerEnvironment};
use crate::planted_bugs::Sabotage;
use crate::simulation::{Packet, SimulationEvent};
use crate::world::{NetworkSessionId, Side};
use litemap::LiteMap;
use lote_keeper::protocol::wire::{LEASE_OVER, SpawnError};
use lote_types::model::{AttemptRef, BootId, NodeKey, Timestamp};
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::host::{
    Hello, HostMessage, LeaderMessage, LeaseRenewal, SessionFrame, Welcome,
};
use lote_types::protocol::session::{
    AcceptOutcome, DelayedAcks, LeaseClock, Session, SessionLimits, SessionResume,
};
use lote_worker::attempt::assigned_attempt::{AssignedAttempt, Preparation};
use lote_worker::attempt::idle_gpus::IdleWatch;
use lote_worker::attempt::state_machine::{AttemptEvent, AttemptMachine, ProcessEnd};
use lote_worker::machine::clock::HostTime;
use lote_worker::node::state_machine::{JournalRecord, NodeEffect, NodeMachine};
use lote_worker::session::leader_search::LeaderSearch;
use lote_worker::transfer::hint_queue::HintQueue;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const GRACE_MS: u64 = 2_000;

#[derive(Debug)]
pub enum WorkerTimer {
    Dial,
    /// Timeout for the next handshake message; `heard` messages had arrived when the timer was set.
    Patience {
        session: NetworkSessionId,
        heard: u32,
    },
    /// Timeout for the renewal of the lease.
    Silence(NetworkSessionId),
    Ping(NetworkSessionId),
    /// An acknowledgement to the leader is due.
    Acknowledge(NetworkSessionId),
    Exited(KeeperExit),
    /// The keeper refused to start the attempt, because the host's lease has expired.
    Refused(AttemptRef),
    NodeTime(NodeKey),
    Directories(NodeKey),
    Wiped(NodeKey),
    TasksPrepared(NodeKey, Box<[(AttemptRef, Preparation)]>),
    /// The batch of small outputs leaves.
    SendOutputBatch,
    /// An effect of the attempt that takes time has this answer.
    Answer(AttemptRef, Box<AttemptEvent>),
    /// The coordination command of a multi-node task exits with 0; ignored if the attempt has
    /// ended.
    Returned(AttemptRef),
    AttemptTick(AttemptRef),
    LookIfIdle(AttemptRef),
    ProbeDisk,
    SyncDue,
    Synced,
    /// A piece of a large file arrives.
    Piece(u64),
    LookAtSource(u64),
    /// The fetch with this number has brought the inputs of a hint.
    HintFetched(u64),
    /// A piece of an output file is transferred, or no coordinator has confirmed the file yet.
    ContinueUpload(Box<Upload>),
    /// A stopping worker has no time left for the attempt's upload.
    StopDeadline(AttemptRef),
    Uploaded {
        upload: Box<Upload>,
        is_stored: bool,
    },
}

/// Why a session, or an attempt to open one, ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionEnd {
    Failed,
    Slow,
    Silence,
    Elsewhere(Option<u32>),
}

/// A node of this host.
#[derive(Debug)]
struct WorkerNode {
    state_machine: NodeMachine,
    /// The time at which the node's timer fires, if one is set.
    timer_ms: Option<u64>,
}

impl WorkerNode {
    fn new(mut machine: NodeMachine, environment: &WorkerEnvironment) -> WorkerNode {
        if environment.has_slow_steps() {
            machine.enable_early_preparation();
        }
        WorkerNode { state_machine: machine, timer_ms: None }
    }
}

/// What a process of the keeper belongs to.
#[derive(Debug, Clone)]
pub enum ProcessContext {
    Task(SimulatedAttemptContext),
    StartTask(StartRun),
}

/// Attempt data that a worker stores with the keeper, so that a restarted worker can adopt the
/// attempt.
#[derive(Debug, Clone)]
pub struct SimulatedAttemptContext {
    pub node: NodeKey,
    pub work: Arc<AssignedAttempt>,
    started: HostTime,
}

#[derive(Debug)]
struct WorkerAttempt {
    context: SimulatedAttemptContext,
    machine: AttemptMachine,
    idle: Option<IdleWatch>,
    /// Whether the command has exited with 0, and the worker has seen that.
    has_succeeded: bool,
    /// From when on a request of the leader justifies the loss of that success.
    may_be_killed_ms: Option<u64>,
    has_small_results: bool,
    uploads: Option<AttemptUploads>,
}

/// The node and the finished attempts that one message reports; stored until the leader
/// acknowledges the message.
type EndedAttempts = Option<(NodeKey, SmallVec<[AttemptRef; 2]>)>;

fn ended_attempts(message: &HostMessage) -> EndedAttempts {
    let HostMessage::Report { node, attempts } = message else { return None };
    let ends = attempts.iter().filter(|report| report.end.is_some()).map(|report| report.attempt);
    Some((*node, ends.collect()))
}

#[derive(Debug)]
pub struct SimulatedWorker {
    search: LeaderSearch<u32>,
    /// The coordinator being dialled or connected to.
    coordinator: u32,
    /// The timeout for each handshake message.
    handshake_timeout_ms: u64,
    connection: Option<NetworkSessionId>,
    /// The number of handshake messages received.
    handshake_messages: u32,
    is_welcomed: bool,
    /// When the current session began, and how long the earlier ones lasted together.
    welcomed_ms: u64,
    earlier_sessions_ms: u64,
    session: Session<EndedAttempts>,
    acks: DelayedAcks,
    lease: LeaseClock,
    lease_ms: u64,
    /// When the `Hello` message of this connection was sent, by the boot clock.
    hello_ms: u64,
    /// The cluster time last received from the leader, and the boot clock at that moment.
    leader_time: Option<(Timestamp, u64)>,
    nodes: BTreeMap<NodeKey, WorkerNode>,
    attempts: LiteMap<AttemptRef, Box<WorkerAttempt>>,
    start_tasks: BTreeMap<StartRun, AttemptMachine>,
    download: SimulatedDownload,
    hints: SimulatedHints,
    /// The small outputs that will be committed together.
    output_batch: Vec<Upload>,
    /// The result of the last probe.
    disk_state: DiskState,
    sync: Option<SimulatedSync>,
}

impl Default for SimulatedWorker {
    fn default() -> SimulatedWorker {
        SimulatedWorker {
            search: LeaderSearch::default(),
            coordinator: 0,
            handshake_timeout_ms: 0,
            connection: None,
            handshake_messages: 0,
            is_welcomed: false,
            welcomed_ms: 0,
            earlier_sessions_ms: 0,
            session: Session::new(SessionLimits::default()),
            acks: DelayedAcks::default(),
            lease: LeaseClock::new(),
            lease_ms: 0,
            hello_ms: 0,
            leader_time: None,
            nodes: BTreeMap::new(),
            attempts: LiteMap::new(),
            start_tasks: BTreeMap::new(),
            download: SimulatedDownload::default(),
            hints: SimulatedHints::default(),
            output_batch: Vec::new(),
            disk_state: DiskState::Good,
            sync: None,
        }
    }
}

/// Worker start-up and connection handling.
impl SimulatedWorker {
    pub fn connection(&self) -> Option<NetworkSessionId> {
        self.connection
    }

    /// The total time for which this worker has had a session.
    fn session_ms(&self, environment: &WorkerEnvironment) -> u64 {
        let current_ms = environment.clock_ms().saturating_sub(self.welcomed_ms);
        self.earlier_sessions_ms + if self.is_welcomed { current_ms } else { 0 }
    }

    fn now(&self, environment: &WorkerEnvironment) -> HostTime {
        let ms = environment.clock_ms();
        let time = match self.leader_time {
            Some((time, received_ms)) => time.plus_ms(ms.saturating_sub(received_ms)),
            None => environment.world.now(),
        };
        HostTime::new(ms, time)
    }

    /// Restores nodes and attempts from the disk and the keeper, then searches for the leader.
    pub fn start(&mut self, environment: &mut WorkerEnvironment) {
        self.read_sync_mark(environment);
        for (node, saved) in environment.host.disk.nodes.clone() {
            self.restore_node(environment, node, saved);
        }

        let Some(keeper) = &environment.host.keeper else { return };
        let running: Vec<ProcessContext> = keeper.running().cloned().collect();
        let exited: Vec<(KeeperExit, Option<ProcessContext>)> = keeper.exits().cloned().collect();
        for context in running {
            self.adopt(environment, context);
        }

        for (exit, context) in exited {
            match context.and_then(|context| self.adopt(environment, context)) {
                Some(_) => self.on_exit(environment, exit),
                // The process exited before the last reboot, so no attempt waits for its exit.
                None => environment.with_keeper(|keeper, _| keeper.acknowledge(exit.attempt)),
            }
        }

        let coordinators: Vec<u32> = (0..environment.world.scenario.cluster.coordinators).collect();
        self.search.set_coordinators(&coordinators);
        self.schedule_dial(environment);
    }

    fn restore_node(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        mut saved: SavedNodeState,
    ) {
        let repeats_start_task = saved.grant.start_task.is_some()
            && saved.boot != environment.host.boot
            && !environment.world.has_bug(Sabotage::RememberStartTask);
        if repeats_start_task {
            saved.journal.retain(|record| !matches!(record, JournalRecord::StartTask { .. }));
            environment.host.disk.nodes.insert(node, saved.clone());
        }

        let start_run = self.adopt_start_task(environment, node);
        let now = self.now(environment);
        let (mut machine, effects) =
            NodeMachine::resume(saved.grant, saved.journal, start_run, now);
        if repeats_start_task {
            machine.await_grant();
        }

        self.nodes.insert(node, WorkerNode::new(machine, environment));
        self.apply_node_effects(environment, node, effects);
    }

    pub fn shut_down(&mut self, environment: &mut WorkerEnvironment) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.with_node(environment, node, NodeMachine::on_shutdown);
        }
    }

    /// Chooses the next coordinator to dial and sets the timer for it.
    fn schedule_dial(&mut self, environment: &mut WorkerEnvironment) {
        let Some(next) = self.search.next() else { return };
        (self.coordinator, self.handshake_timeout_ms) = (next.peer, next.patience_ms);
        let pause_ms = environment.world.chance.between(next.pause_ms / 2, next.pause_ms * 3 / 2);
        environment.set_timer_in(pause_ms, WorkerTimer::Dial);
    }

    fn dial(&mut self, environment: &mut WorkerEnvironment) {
        let at_ms = environment.world.network.dial(environment.world.queue.now_ms());
        let host = environment.host.number;
        let worker = environment.host.worker_number;
        environment
            .world
            .queue
            .at(at_ms, SimulationEvent::Dialled { host, worker, coordinator: self.coordinator });
    }

    pub fn dialled(
        &mut self,
        environment: &mut WorkerEnvironment,
        session: Option<NetworkSessionId>,
    ) {
        let Some(session) = session else {
            return self.on_session_end(environment, SessionEnd::Failed);
        };

        self.connection = Some(session);
        (self.is_welcomed, self.handshake_messages, self.acks) = (false, 0, DelayedAcks::default());
        environment
            .set_timer_in(self.handshake_timeout_ms, WorkerTimer::Patience { session, heard: 0 });
        environment.world.send(session, Side::Host, Packet::Resume(self.session.offer()));
    }

    pub fn session_over(&mut self, environment: &mut WorkerEnvironment, session: NetworkSessionId) {
        if self.connection == Some(session) {
            self.on_session_end(environment, SessionEnd::Failed);
        }
    }

    fn on_session_end(&mut self, environment: &mut WorkerEnvironment, reason: SessionEnd) {
        let peer = self.coordinator;
        self.connection = None;
        self.earlier_sessions_ms = self.session_ms(environment);

        match reason {
            _ if std::mem::take(&mut self.is_welcomed) => {
                self.search.welcomed(peer);
                self.search.session_ended();
                if reason == SessionEnd::Silence {
                    self.search.fell_silent(peer);
                }
            }
            SessionEnd::Elsewhere(leader) => self.search.redirected(peer, leader),
            SessionEnd::Slow => self.search.slow(peer),
            SessionEnd::Failed | SessionEnd::Silence => self.search.failed(peer),
        }

        self.schedule_dial(environment);
    }

    fn close(&mut self, environment: &mut WorkerEnvironment, reason: SessionEnd) {
        if let Some(session) = self.connection {
            environment.world.close(session, Side::Host, false);
            self.on_session_end(environment, reason);
        }
    }

    /// Abandons the session because the leader violated the protocol.
    fn abort_session(&mut self, environment: &mut WorkerEnvironment) {
        self.session.give_up();
        self.close(environment, SessionEnd::Failed);
    }

    pub fn on_packet(
        &mut self,
        environment: &mut WorkerEnvironment,
        session: NetworkSessionId,
        packet: Packet,
    ) {
        if self.connection != Some(session) {
            return;
        }

        match packet {
            Packet::Resume(answer) => self.on_resume(environment, session, answer),
            Packet::Elsewhere(leader) => self.close(environment, SessionEnd::Elsewhere(leader)),
            Packet::Welcome(welcome) => self.welcome(environment, session, *welcome),
            Packet::Sources(sources) => self.on_sources(environment, &sources),
            Packet::FromLeader(frame) => self.on_frame(environment, session, *frame),
            Packet::Hello(_) | Packet::FromHost(_) | Packet::Swarm(_) => {
                self.abort_session(environment)
            }
        }
    }

    fn on_frame(
        &mut self,
        environment: &mut WorkerEnvironment,
        session: NetworkSessionId,
        frame: SessionFrame<LeaderMessage>,
    ) {
        match frame {
            SessionFrame::Lease(lease) => self.on_lease_renewal(environment, lease),
            SessionFrame::Ack { up_to } => self.on_ack(environment, up_to),
            SessionFrame::Message { number, message } => match self.session.inbox.accept(number) {
                Ok(AcceptOutcome::New) => {
                    self.on_leader_message(environment, message);
                    if let Ok(Some(up_to)) = self.session.inbox.durable(number) {
                        let now_ms = environment.clock_ms();
                        let is_timer_set = self.acks.due_ms().is_some();
                        self.acks.mark_durable(now_ms, up_to);
                        if !is_timer_set || self.acks.due_ms() <= Some(now_ms) {
                            self.acknowledge(environment, session);
                        }
                    }
                }
                Ok(AcceptOutcome::Duplicate) => {}
                Err(_) => self.abort_session(environment),
            },
            SessionFrame::Ping { .. } => self.abort_session(environment),
        }
    }

    fn on_resume(
        &mut self,
        environment: &mut WorkerEnvironment,
        session: NetworkSessionId,
        answer: SessionResume,
    ) {
        // Drop the unacknowledged messages that `on_answer` returns: the inventory covers them, and
        // nodes resend the important ones.
        if self.session.on_answer(answer).is_err() {
            return self.abort_session(environment);
        }

        let inventory = self.nodes.iter().flat_map(|(key, node)| {
            node.state_machine.inventory().into_iter().map(move |attempt| (*key, attempt))
        });

        let mut capacity = environment.world.scenario.capacity(environment.host.number);
        if let Some(sync) = &self.sync {
            capacity.announce_syncs(sync.schedule.unsynced_since());
        }
        let hello = Hello {
            name: format!("host-{}", environment.host.number),
            boot: BootId(environment.host.boot),
            capacity,
            software: "simulated".to_owned(),
            address: format!("10.0.0.{}", environment.host.number),
            nodes: self.nodes.keys().copied().collect(),
            attempts: inventory.collect(),
            machine: String::new(),
        };

        self.hello_ms = environment.clock_ms();
        self.handshake_messages = 1;
        environment
            .set_timer_in(self.handshake_timeout_ms, WorkerTimer::Patience { session, heard: 1 });
        environment.world.send(session, Side::Host, Packet::Hello(Box::new(hello)));
    }

    fn welcome(
        &mut self,
        environment: &mut WorkerEnvironment,
        session: NetworkSessionId,
        welcome: Welcome,
    ) {
        self.is_welcomed = true;
        self.welcomed_ms = environment.clock_ms();
        self.lease_ms = welcome.lease_ms;
        self.change_hints(environment, HintQueue::on_new_session);

        // Start the first lease at the time of the `Hello` message, as the leader does. Without
        // this lease, a host that is cut off before its first ping is answered would run tasks for
        // ever.
        self.lease.asked(self.hello_ms);
        self.on_lease_renewal(
            environment,
            LeaseRenewal { sent_ms: self.hello_ms, lease_ms: welcome.lease_ms, now: welcome.now },
        );

        self.start_syncing(environment);

        let now = self.now(environment);
        let granted: BTreeSet<NodeKey> = welcome.grants.iter().map(|grant| grant.node).collect();
        for grant in welcome.grants {
            self.on_grant(environment, grant);
        }

        let keep: BTreeSet<AttemptRef> = welcome.keep.into_iter().collect();
        let forgets_reports = environment.world.has_bug(Sabotage::ForgetReports);
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.with_node(environment, node, |machine, _| {
                let mut effects = machine.on_session(now, &keep, !forgets_reports);
                if !granted.contains(&node) {
                    effects.extend(machine.on_revoke(now));
                }
                effects
            });
        }

        self.ping(environment, session);
        self.wait_for_lease(environment, session);
        self.request_sources(environment);
        self.describe_machine(environment);
    }

    /// Waits for the leader to renew the lease; after half a lease without renewal, closes the
    /// session to try another coordinator.
    fn wait_for_lease(&mut self, environment: &mut WorkerEnvironment, session: NetworkSessionId) {
        if self.connection != Some(session) || !self.is_welcomed {
            return;
        }
        match self.lease.renewal_timeout_ms(environment.clock_ms(), self.lease_ms) {
            0 => self.close(environment, SessionEnd::Silence),
            timeout_ms => environment.set_timer_in(timeout_ms, WorkerTimer::Silence(session)),
        }
    }

    fn on_grant(
        &mut self,
        environment: &mut WorkerEnvironment,
        grant: lote_types::protocol::host::NodeGrant,
    ) {
        let node = grant.node;
        let now = self.now(environment);
        let host = &mut *environment.host;
        let journal = host.disk.nodes.remove(&node).map(|saved| saved.journal).unwrap_or_default();
        let saved = SavedNodeState { grant: grant.clone(), journal, boot: host.boot };
        host.disk.nodes.insert(node, saved);

        let effects = match self.nodes.get_mut(&node) {
            Some(worker_node) => worker_node.state_machine.on_grant(now, grant),
            None => {
                let (machine, effects) = NodeMachine::grant(grant, now);
                self.nodes.insert(node, WorkerNode::new(machine, environment));
                effects
            }
        };
        self.apply_node_effects(environment, node, effects);
    }

    fn ping(&mut self, environment: &mut WorkerEnvironment, session: NetworkSessionId) {
        if self.connection != Some(session) || !self.is_welcomed {
            return;
        }

        let sent_ms = environment.clock_ms();
        self.lease.asked(sent_ms);
        environment.world.send(
            session,
            Side::Host,
            Packet::FromHost(Box::new(SessionFrame::Ping { sent_ms })),
        );
        environment
            .set_timer_in(LeaseClock::ping_interval_ms(self.lease_ms), WorkerTimer::Ping(session));
    }

    fn on_lease_renewal(&mut self, environment: &mut WorkerEnvironment, lease: LeaseRenewal) {
        self.leader_time = Some((lease.now, environment.clock_ms()));
        if self.lease.renewed(&lease)
            && let Some(at_ms) = self.lease.deadline_ms()
        {
            environment.set_deadline(at_ms);
        }
    }

    /// Sends the leader the acknowledgement that is due, or sets a timer for it.
    fn acknowledge(&mut self, environment: &mut WorkerEnvironment, session: NetworkSessionId) {
        let now_ms = environment.clock_ms();
        if self.connection != Some(session) {
            return;
        }

        if let Some(up_to) = self.acks.take(now_ms) {
            environment.world.send(
                session,
                Side::Host,
                Packet::FromHost(Box::new(SessionFrame::Ack { up_to })),
            );
        } else if let Some(due_ms) = self.acks.due_ms() {
            environment.set_timer_at(due_ms, WorkerTimer::Acknowledge(session));
        }
    }

    /// Handles the leader's acknowledgement that all messages up to `up_to` are durable.
    fn on_ack(&mut self, environment: &mut WorkerEnvironment, up_to: u64) {
        let mut ended: BTreeMap<NodeKey, Vec<AttemptRef>> = BTreeMap::new();
        for number in
            self.session.outbox.acknowledged() + 1..=up_to.min(self.session.outbox.pushed())
        {
            if let Some(Some((node, ends))) = self.session.outbox.get(number) {
                ended.entry(*node).or_default().extend(ends);
            }
        }

        if self.session.outbox.ack(up_to).is_err() {
            return self.abort_session(environment);
        }

        for (node, attempts) in ended {
            attempts.iter().for_each(|attempt| environment.world.oracle.acknowledged(*attempt));
            self.with_node(environment, node, |machine, now| {
                machine.on_acknowledged(now, &attempts)
            });
        }
    }

    fn on_leader_message(&mut self, environment: &mut WorkerEnvironment, message: LeaderMessage) {
        if let LeaderMessage::Grant(grant) = message {
            return self.on_grant(environment, *grant);
        }

        if let LeaderMessage::Hints(hints) = message {
            return self.change_hints(environment, |queue| queue.on_hints(hints));
        }

        let Some(node) = message.node() else { return };
        if matches!(message, LeaderMessage::Revoke(_)) && !self.nodes.contains_key(&node) {
            return self.send_to_leader(environment, HostMessage::NodeGone { node });
        }
        self.with_node(environment, node, |machine, now| machine.on_leader(now, message));
    }

    fn send_to_leader(&mut self, environment: &mut WorkerEnvironment, message: HostMessage) {
        // Without a session, drop the message: the next handshake would drop it anyway.
        let Some(session) = self.connection.filter(|_| self.is_welcomed) else { return };
        match self.session.outbox.push(ended_attempts(&message), 0) {
            Ok(number) => {
                let frame = SessionFrame::Message { number, message };
                environment.world.send(session, Side::Host, Packet::FromHost(Box::new(frame)));
            }
            Err(_) => self.abort_session(environment),
        }
    }
}

/// Handling of timers and nodes.
impl SimulatedWorker {
    pub fn on_timer(&mut self, environment: &mut WorkerEnvironment, timer: WorkerTimer) {
        match timer {
            WorkerTimer::Dial => {
                if self.connection.is_none() {
                    self.dial(environment);
                }
            }
            WorkerTimer::Patience { session, heard } => {
                if self.connection == Some(session)
                    && !self.is_welcomed
                    && self.handshake_messages == heard
                {
                    self.close(environment, SessionEnd::Slow);
                }
            }
            WorkerTimer::Silence(session) => self.wait_for_lease(environment, session),
            WorkerTimer::Ping(session) => self.ping(environment, session),
            WorkerTimer::Acknowledge(session) => self.acknowledge(environment, session),
            WorkerTimer::Exited(exit) => self.on_exit(environment, exit),
            WorkerTimer::Refused(attempt) => {
                let error = SpawnError::Refused;
                let message = LEASE_OVER.to_owned();
                self.on_attempt_input(
                    environment,
                    attempt,
                    AttemptEvent::Process(ProcessEnd::NotSpawned { error, message }),
                );
            }
            WorkerTimer::NodeTime(node) => {
                if let Some(worker_node) = self.nodes.get_mut(&node) {
                    worker_node.timer_ms = None;
                }
                self.with_node(environment, node, NodeMachine::on_time);
            }
            WorkerTimer::Directories(node) => {
                self.tell_disk_state(environment, node);
                self.with_node(environment, node, |machine, now| {
                    machine.on_directories(now, Ok(()))
                });
            }
            WorkerTimer::Wiped(node) => {
                self.with_node(environment, node, |machine, _| machine.on_wiped())
            }
            WorkerTimer::TasksPrepared(node, prepared) => {
                self.with_node(environment, node, |machine, now| {
                    machine.on_tasks_prepared(now, &prepared)
                });
            }
            WorkerTimer::SendOutputBatch => {
                let batch = std::mem::take(&mut self.output_batch);
                self.commit(environment, &batch);
            }
            WorkerTimer::Answer(attempt, answer) => {
                self.on_attempt_input(environment, attempt, *answer)
            }
            WorkerTimer::Returned(attempt) => {
                if self.attempts.contains_key(&attempt) {
                    environment.world.oracle.gangs.record_coordinated(attempt);
                    self.on_attempt_input(environment, attempt, AttemptEvent::Coordinated);
                }
            }
            WorkerTimer::LookIfIdle(attempt) => self.check_idleness(environment, attempt, None),
            WorkerTimer::ProbeDisk => self.on_probe_due(environment),
            WorkerTimer::SyncDue => self.continue_syncing(environment),
            WorkerTimer::Synced => self.on_synced(environment),
            WorkerTimer::Piece(token) => self.on_piece(environment, token),
            WorkerTimer::LookAtSource(pull) => self.check_source(environment, pull),
            WorkerTimer::HintFetched(number) => self.on_hint_fetched(environment, number),
            WorkerTimer::ContinueUpload(upload) => self.continue_upload(environment, *upload),
            WorkerTimer::StopDeadline(attempt) => self.on_stop_deadline(environment, attempt),
            WorkerTimer::Uploaded { upload, is_stored } => {
                self.on_uploaded(environment, *upload, is_stored)
            }
            WorkerTimer::AttemptTick(attempt) => {
                self.on_attempt_input(environment, attempt, AttemptEvent::Tick)
            }
        }
    }

    /// Runs `action` on the node's state machine, if the node is on this host, and carries out the
    /// effects.
    fn with_node(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        action: impl FnOnce(&mut NodeMachine, HostTime) -> Vec<NodeEffect>,
    ) {
        let now = self.now(environment);
        if let Some(worker_node) = self.nodes.get_mut(&node) {
            let effects = action(&mut worker_node.state_machine, now);
            self.apply_node_effects(environment, node, effects);
        }
    }

    fn apply_node_effects(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        effects: Vec<NodeEffect>,
    ) {
        for effect in effects {
            match effect {
                NodeEffect::MakeDirectories => {
                    let delay_ms = environment.world.chance.between(1, 5);
                    environment.set_timer_in(delay_ms, WorkerTimer::Directories(node));
                }
                NodeEffect::Wipe => {
                    let delay_ms = environment.world.chance.between(1, 50);
                    environment.set_timer_in(delay_ms, WorkerTimer::Wiped(node));
                }
                NodeEffect::Prepare(tasks) => self.prepare_queued_tasks(environment, node, tasks),
                NodeEffect::Start(work) => self.start_attempt(environment, node, work),
                NodeEffect::Kill { attempt, reason } => {
                    self.kill_attempt(environment, attempt, reason)
                }
                NodeEffect::ConfirmIdle { attempt, question } => {
                    self.check_idleness(environment, attempt, Some(question))
                }
                NodeEffect::LastTry { attempt, last_try } => {
                    self.on_attempt_input(environment, attempt, AttemptEvent::LastTry(last_try));
                }
                NodeEffect::WallClock { attempt, wall_clock_ms } => {
                    self.on_attempt_input(
                        environment,
                        attempt,
                        AttemptEvent::WallClock { wall_clock_ms },
                    );
                }
                NodeEffect::HostStopping { attempt } => {
                    // In a workflow, the worker may also be a temporary one that leaves.
                    let world = &mut *environment.world;
                    let event = if world.scenario.workflow.is_some() && world.chance.coin() {
                        AttemptEvent::HostStopping { grace_ms: GRACE_MS }
                    } else {
                        AttemptEvent::ShutDown
                    };
                    self.on_attempt_input(environment, attempt, event)
                }
                NodeEffect::Tell(message) => self.send_to_leader(environment, message),
                NodeEffect::Remember(records) => {
                    if let Some(saved) = environment.host.disk.nodes.get_mut(&node) {
                        saved.journal.extend(records);
                    }
                }
                NodeEffect::Forget(attempts) => {
                    for attempt in attempts {
                        environment.with_keeper(|keeper, _| keeper.acknowledge(attempt));
                    }
                }
                NodeEffect::Gone => {
                    self.nodes.remove(&node);
                    environment.host.disk.nodes.remove(&node);
                    self.change_hints(environment, |queue| queue.on_node_gone(node));
                }
                // Simulated tasks have no directories.
                NodeEffect::RemoveDirectories(_) | NodeEffect::Pack { .. } => {}
                NodeEffect::RunStartTask { run } => {
                    self.run_start_task(environment, StartRun { node, number: run })
                }
                NodeEffect::EndStartTask { .. } => self.end_start_task(environment, node),
                NodeEffect::Regrant(grant) => {
                    environment
                        .world
                        .oracle
                        .start_tasks
                        .record_restart(environment.host.number, node);
                    if let Some(saved) = environment.host.disk.nodes.get_mut(&node) {
                        saved.grant = *grant;
                    }
                }
            }
        }

        self.set_node_timer(environment, node);
    }

    fn set_node_timer(&mut self, environment: &mut WorkerEnvironment, node: NodeKey) {
        let now = self.now(environment);
        let Some(worker_node) = self.nodes.get_mut(&node) else { return };
        let Some(due_ms) =
            worker_node.state_machine.next_time_ms(now).map(|due_ms| due_ms.max(now.ms))
        else {
            return;
        };

        if worker_node.timer_ms.is_none_or(|set_ms| due_ms < set_ms) {
            worker_node.timer_ms = Some(due_ms);
            environment.set_timer_at(due_ms, WorkerTimer::NodeTime(node));
        }
    }
}
