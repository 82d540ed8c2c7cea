//! The simulated worker process: drives `NodeMachine` and `AttemptMachine`, and runs the host's end
//! of the session.
//!
//! The worker searches for the leader as the real one does ([`LeaderSearch`]), sends a `Hello`
//! message with its inventory, and follows the leader's orders. After a crash the next worker
//! recovers from the keeper (processes, exits, contexts) and the node journals.

mod download;
mod idle_gpus;

use self::download::SimulatedDownload;
use super::keeper::KeeperExit;
use super::process::coordination_ms;
use super::{SavedNodeState, WorkerEnvironment};
use crate::planted_bugs::Sabotage;
use crate::simulation::{Packet, SimulationEvent};
use crate::world::{NetworkSessionId, Side};
use litemap::LiteMap;
use lote_keeper::wire::{LEASE_OVER, SpawnError};
use lote_types::model::{AttemptOutcome, AttemptRef, BootId, NodeKey, Timestamp};
use lote_types::protocol::host::{
    AttemptRole, Hello, HostMessage, LeaderMessage, LeaseRenewal, SessionFrame, TaskLaunch, Welcome,
};
use lote_types::protocol::session::{
    AcceptOutcome, DelayedAcks, LeaseClock, Session, SessionLimits, SessionResume,
};
use lote_worker::attempt::assigned_attempt::AssignedAttempt;
use lote_worker::attempt::idle_gpus::IdleWatch;
use lote_worker::attempt::state_machine::{
    self, AttemptEvent, AttemptMachine, AttemptSettings, ProcessEnd,
};
use lote_worker::machine::clock::HostTime;
use lote_worker::node::state_machine::{NodeEffect, NodeMachine};
use lote_worker::session::leader_search::LeaderSearch;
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
    Prepared(AttemptRef),
    /// The coordination command of a multi-node task exits with 0; ignored if the attempt has
    /// ended.
    Returned(AttemptRef),
    AttemptTick(AttemptRef),
    LookIfIdle(AttemptRef),
    /// A piece of a large file arrives.
    Piece(u64),
    LookAtSource(u64),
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

impl From<NodeMachine> for WorkerNode {
    fn from(machine: NodeMachine) -> WorkerNode {
        WorkerNode { state_machine: machine, timer_ms: None }
    }
}

/// Attempt data that a worker stores with the keeper, so that a restarted worker can adopt the
/// attempt.
#[derive(Debug, Clone)]
pub struct SimulatedAttemptContext {
    node: NodeKey,
    pub work: Arc<AssignedAttempt>,
    started: HostTime,
}

#[derive(Debug)]
struct WorkerAttempt {
    context: SimulatedAttemptContext,
    state_machine: AttemptMachine,
    idle: Option<IdleWatch>,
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
    download: SimulatedDownload,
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
            session: Session::new(SessionLimits::default()),
            acks: DelayedAcks::default(),
            lease: LeaseClock::new(),
            lease_ms: 0,
            hello_ms: 0,
            leader_time: None,
            nodes: BTreeMap::new(),
            attempts: LiteMap::new(),
            download: SimulatedDownload::default(),
        }
    }
}

fn attempt_settings(launch: &TaskLaunch) -> AttemptSettings {
    AttemptSettings {
        has_resource_files: !launch.spec.resource_files.is_empty(),
        uploads: Vec::new(),
        wall_clock_ms: launch.wall_clock_ms,
        last_try: launch.last_try,
        has_more_memory_to_come: false,
        grace_ms: GRACE_MS,
        warn_before_ms: None,
        warns_of_requeue: false,
        outlives_lease: launch.spec.outlives_lease(),
        is_subtask: matches!(launch.part, AttemptRole::Coordination { .. }),
    }
}

/// Worker start-up and connection handling.
impl SimulatedWorker {
    pub fn connection(&self) -> Option<NetworkSessionId> {
        self.connection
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
        let now = self.now(environment);
        for (node, saved) in environment.host.disk.nodes.clone() {
            let (machine, effects) = NodeMachine::resume(saved.grant, saved.journal, None, now);
            self.nodes.insert(node, machine.into());
            self.apply_node_effects(environment, node, effects);
        }

        let Some(keeper) = &environment.host.keeper else { return };
        let running: Vec<SimulatedAttemptContext> = keeper.running().cloned().collect();
        let exited: Vec<(KeeperExit, Option<SimulatedAttemptContext>)> =
            keeper.exits().cloned().collect();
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

    pub fn shut_down(&mut self, environment: &mut WorkerEnvironment) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.with_node(environment, node, NodeMachine::on_shutdown);
        }
    }

    fn adopt(
        &mut self,
        environment: &mut WorkerEnvironment,
        context: SimulatedAttemptContext,
    ) -> Option<AttemptRef> {
        let SimulatedAttemptContext { node, work, started } = &context;
        let attempt = work.launch.attempt;
        self.nodes.get_mut(node)?.state_machine.on_adopted(work, *started);
        let machine = AttemptMachine::adopt(
            attempt_settings(&work.launch),
            started.ms,
            self.now(environment).ms,
        );

        self.attempts.insert(
            attempt,
            Box::new(WorkerAttempt { context, state_machine: machine, idle: None }),
        );
        environment.world.counts.adopted += 1;

        self.set_attempt_timer(environment, attempt);
        self.wait_for_coordination(environment, attempt);
        self.watch_idleness(environment, attempt);
        Some(attempt)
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

        let capacity = environment.world.scenario.capacity(environment.host.number);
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
        on_welcome: Welcome,
    ) {
        self.is_welcomed = true;
        self.lease_ms = on_welcome.lease_ms;

        // Start the first lease at the time of the `Hello` message, as the leader does. Without
        // this lease, a host that is cut off before its first ping is answered would run tasks for
        // ever.
        self.lease.asked(self.hello_ms);
        self.on_lease_renewal(
            environment,
            LeaseRenewal {
                sent_ms: self.hello_ms,
                lease_ms: on_welcome.lease_ms,
                now: on_welcome.now,
            },
        );

        let now = self.now(environment);
        let granted: BTreeSet<NodeKey> = on_welcome.grants.iter().map(|grant| grant.node).collect();
        for grant in on_welcome.grants {
            self.on_grant(environment, grant);
        }

        let keep: BTreeSet<AttemptRef> = on_welcome.keep.into_iter().collect();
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
        let saved = environment.host.disk.nodes.entry(node);
        saved
            .or_insert_with(|| SavedNodeState { grant: grant.clone(), journal: Vec::new() })
            .grant = grant.clone();

        let effects = match self.nodes.get_mut(&node) {
            Some(worker_node) => worker_node.state_machine.on_grant(now, grant),
            None => {
                let (machine, effects) = NodeMachine::grant(grant, now);
                self.nodes.insert(node, machine.into());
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
        let Some(node) = message.node() else { return };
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

/// Handling of timers, nodes and attempts.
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
                self.with_node(environment, node, |machine, now| {
                    machine.on_directories(now, Ok(()))
                });
            }
            WorkerTimer::Wiped(node) => {
                self.with_node(environment, node, |machine, _| machine.on_wiped())
            }
            WorkerTimer::Prepared(attempt) => {
                self.on_attempt_input(environment, attempt, AttemptEvent::Prepared(Ok(())))
            }
            WorkerTimer::Returned(attempt) => {
                if self.attempts.contains_key(&attempt) {
                    environment.world.oracle.gangs.record_coordinated(attempt);
                    self.on_attempt_input(environment, attempt, AttemptEvent::Coordinated);
                }
            }
            WorkerTimer::LookIfIdle(attempt) => self.check_idleness(environment, attempt, None),
            WorkerTimer::Piece(token) => self.on_piece(environment, token),
            WorkerTimer::LookAtSource(pull) => self.check_source(environment, pull),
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
                NodeEffect::Start(work) => self.start_attempt(environment, node, work),
                NodeEffect::Kill { attempt, reason } => {
                    self.on_attempt_input(environment, attempt, AttemptEvent::Kill(reason))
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
                    self.on_attempt_input(environment, attempt, AttemptEvent::ShutDown)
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
                }
                // Simulated tasks have no files, and simulated pools have no start tasks.
                NodeEffect::RemoveDirectories(_)
                | NodeEffect::Pack { .. }
                | NodeEffect::RunStartTask { .. }
                | NodeEffect::EndStartTask { .. } => {}
                NodeEffect::Regrant(grant) => {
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

    fn start_attempt(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        work: Arc<AssignedAttempt>,
    ) {
        let attempt = work.launch.attempt;
        let started = self.now(environment);
        let (machine, effects) = AttemptMachine::start(attempt_settings(&work.launch), started.ms);
        let context = SimulatedAttemptContext { node, work, started };
        self.attempts.insert(
            attempt,
            Box::new(WorkerAttempt { context, state_machine: machine, idle: None }),
        );
        self.apply_attempt_effects(environment, attempt, effects);
    }

    fn on_attempt_input(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        input: AttemptEvent,
    ) {
        let clock_ms = environment.clock_ms();
        let effects = self
            .attempts
            .get_mut(&attempt)
            .map(|running| running.state_machine.on(clock_ms, input));
        self.apply_attempt_effects(environment, attempt, effects.unwrap_or_default());
    }

    fn set_attempt_timer(&mut self, environment: &mut WorkerEnvironment, attempt: AttemptRef) {
        let due_ms =
            self.attempts.get(&attempt).and_then(|running| running.state_machine.next_tick_ms());
        if let Some(due_ms) = due_ms {
            environment.set_timer_at(due_ms, WorkerTimer::AttemptTick(attempt));
        }
    }

    fn apply_attempt_effects(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        effects: state_machine::AttemptEffects,
    ) {
        for effect in effects {
            match effect {
                state_machine::AttemptEffect::Prepare => {
                    let delay_ms = environment.world.chance.between(0, 3);
                    environment.set_timer_in(delay_ms, WorkerTimer::Prepared(attempt));
                }
                state_machine::AttemptEffect::Launch => {
                    let Some(running) = self.attempts.get(&attempt) else { continue };
                    environment.spawn(running.context.clone());
                    self.set_attempt_timer(environment, attempt);
                    self.wait_for_coordination(environment, attempt);
                    self.watch_idleness(environment, attempt);
                }
                state_machine::AttemptEffect::EndProcess { grace_ms } => {
                    environment
                        .with_keeper(|keeper, clock_ms| keeper.end(clock_ms, attempt, grace_ms));
                }
                state_machine::AttemptEffect::Finish { outcome, survivors } => {
                    self.on_attempt_finished(environment, attempt, outcome, survivors)
                }
                state_machine::AttemptEffect::Fetch => self.fetch(environment, attempt),
                state_machine::AttemptEffect::CancelTransfer => {
                    self.cancel_fetch(environment, attempt)
                }
                // Simulated tasks have no output files and receive no signals.
                state_machine::AttemptEffect::Upload(_) | state_machine::AttemptEffect::Warn => {}
                state_machine::AttemptEffect::Coordinated => {
                    let Some(node) =
                        self.attempts.get(&attempt).map(|running| running.context.node)
                    else {
                        continue;
                    };
                    self.with_node(environment, node, |machine, now| {
                        machine.on_coordinated(now, attempt)
                    });
                }
            }
        }
    }

    /// Sets a timer for the return of the attempt's coordination command; it fires at once if the
    /// command has already returned.
    fn wait_for_coordination(&mut self, environment: &mut WorkerEnvironment, attempt: AttemptRef) {
        let Some(WorkerAttempt { context, .. }) = self.attempts.get(&attempt).map(Box::as_ref)
        else {
            return;
        };

        if !matches!(context.work.launch.part, AttemptRole::Coordination { .. }) {
            return;
        }

        if environment.world.has_bug(Sabotage::CoordinatedTooEarly) {
            return self.on_attempt_input(environment, attempt, AttemptEvent::Coordinated);
        }

        let returns_ms = context.started.ms + coordination_ms(environment.world.random, attempt);
        environment
            .set_timer_at(returns_ms.max(environment.clock_ms()), WorkerTimer::Returned(attempt));
    }

    fn on_exit(&mut self, environment: &mut WorkerEnvironment, exit: KeeperExit) {
        let KeeperExit { attempt, exit_code, cause } = exit;
        let is_shutting_down =
            environment.host.keeper.as_ref().is_some_and(|keeper| keeper.is_shutting_down);
        let end = ProcessEnd::from_exit(exit_code, cause, 0, is_shutting_down);
        self.on_attempt_input(environment, attempt, AttemptEvent::Process(end));
    }

    fn on_attempt_finished(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
        survivors: u32,
    ) {
        let Some(running) = self.attempts.remove(&attempt) else { return };
        self.with_node(environment, running.context.node, |machine, now| {
            machine.on_attempt_ended(now, attempt, outcome, survivors)
        });
    }
}
