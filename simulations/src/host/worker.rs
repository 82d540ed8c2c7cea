//! The simulated worker process: drives `NodeMachine` and `AttemptMachine`, and runs the host's end
//! of the session.
//!
//! The worker searches for the leader as the real one does ([`Search`]), sends a `Hello` message
//! with its inventory, and follows the leader's orders. After a crash the next worker recovers from
//! the keeper (processes, exits, contexts) and the node journals.

mod download;
mod idling;

use self::download::Download;
use super::keeper::Exit;
use super::process::coordination_ms;
use super::{SavedNodeState, WorkerEnvironment};
use crate::sabotage::Sabotage;
use crate::simulation::{Event, Packet};
use crate::world::{SessionId, Side};
use litemap::LiteMap;
use lote_keeper::wire::{LEASE_OVER, SpawnError};
use lote_types::model::{AttemptOutcome, AttemptRef, BootId, NodeKey, Timestamp};
use lote_types::protocol::host::{
    Frame, Hello, HostMessage, LeaderMessage, Lease, Part, TaskLaunch, Welcome,
};
use lote_types::protocol::session::{Accept, Acks, LeaseClock, Limits, Resume, Session};
use lote_worker::attempt::idle::IdleWatch;
use lote_worker::attempt::machine::{self, AttemptMachine, Input, Plan, ProcessEnd};
use lote_worker::attempt::work::Work;
use lote_worker::machine::clock::Now;
use lote_worker::node::machine::{Effect, NodeMachine};
use lote_worker::session::search::Search;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const GRACE_MS: u64 = 2_000;

#[derive(Debug)]
pub enum Timer {
    Dial,
    /// Timeout for the next handshake message; `heard` messages had arrived when the timer was set.
    Patience {
        session: SessionId,
        heard: u32,
    },
    /// Timeout for the renewal of the lease.
    Silence(SessionId),
    Ping(SessionId),
    /// An acknowledgement to the leader is due.
    Acknowledge(SessionId),
    Exited(Exit),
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
struct Node {
    machine: NodeMachine,
    /// The time at which the node's timer fires, if one is set.
    timer_ms: Option<u64>,
}

impl From<NodeMachine> for Node {
    fn from(machine: NodeMachine) -> Node {
        Node { machine, timer_ms: None }
    }
}

/// Attempt data that a worker stores with the keeper, so that a restarted worker can adopt the
/// attempt.
#[derive(Debug, Clone)]
pub struct Context {
    node: NodeKey,
    pub work: Arc<Work>,
    started: Now,
}

#[derive(Debug)]
struct Running {
    context: Context,
    machine: AttemptMachine,
    idle: Option<IdleWatch>,
}

/// The node and the finished attempts that one message reports; stored until the leader
/// acknowledges the message.
type EndedAttempts = Option<(NodeKey, SmallVec<[AttemptRef; 2]>)>;

fn ends_of(message: &HostMessage) -> EndedAttempts {
    let HostMessage::Report { node, attempts } = message else { return None };
    let ends = attempts.iter().filter(|report| report.end.is_some()).map(|report| report.attempt);
    Some((*node, ends.collect()))
}

#[derive(Debug)]
pub struct Worker {
    search: Search<u32>,
    /// The coordinator being dialled or connected to.
    coordinator: u32,
    /// The timeout for each handshake message.
    patience_ms: u64,
    connection: Option<SessionId>,
    /// The number of handshake messages received.
    heard_parts: u32,
    welcomed: bool,
    session: Session<EndedAttempts>,
    acks: Acks,
    lease: LeaseClock,
    lease_ms: u64,
    /// When the `Hello` message of this connection was sent, by the boot clock.
    hello_ms: u64,
    /// The cluster time last received from the leader, and the boot clock at that moment.
    heard: Option<(Timestamp, u64)>,
    nodes: BTreeMap<NodeKey, Node>,
    attempts: LiteMap<AttemptRef, Box<Running>>,
    download: Download,
}

impl Default for Worker {
    fn default() -> Worker {
        Worker {
            search: Search::default(),
            coordinator: 0,
            patience_ms: 0,
            connection: None,
            heard_parts: 0,
            welcomed: false,
            session: Session::new(Limits::default()),
            acks: Acks::default(),
            lease: LeaseClock::new(),
            lease_ms: 0,
            hello_ms: 0,
            heard: None,
            nodes: BTreeMap::new(),
            attempts: LiteMap::new(),
            download: Download::default(),
        }
    }
}

fn plan_of(launch: &TaskLaunch) -> Plan {
    Plan {
        has_resource_files: !launch.spec.resource_files.is_empty(),
        uploads: Vec::new(),
        wall_clock_ms: launch.wall_clock_ms,
        last_try: launch.last_try,
        has_more_memory_to_come: false,
        grace_ms: GRACE_MS,
        warn_before_ms: None,
        warns_of_requeue: false,
        outlives_lease: launch.spec.outlives_lease(),
        is_subtask: matches!(launch.part, Part::Coordination { .. }),
    }
}

/// Worker start-up and connection handling.
impl Worker {
    pub fn connection(&self) -> Option<SessionId> {
        self.connection
    }

    fn now(&self, bench: &WorkerEnvironment) -> Now {
        let ms = bench.clock_ms();
        let time = match self.heard {
            Some((time, heard_ms)) => time.plus_ms(ms.saturating_sub(heard_ms)),
            None => bench.world.now(),
        };
        Now { ms, time }
    }

    /// Restores nodes and attempts from the disk and the keeper, then searches for the leader.
    pub fn start(&mut self, bench: &mut WorkerEnvironment) {
        let now = self.now(bench);
        for (node, memory) in bench.host.disk.nodes.clone() {
            let (machine, effects) = NodeMachine::resume(memory.grant, memory.notes, None, now);
            self.nodes.insert(node, machine.into());
            self.node_effects(bench, node, effects);
        }

        let Some(keeper) = &bench.host.keeper else { return };
        let running: Vec<Context> = keeper.running().cloned().collect();
        let exited: Vec<(Exit, Option<Context>)> = keeper.exits().cloned().collect();
        for context in running {
            self.adopt(bench, context);
        }

        for (exit, context) in exited {
            match context.and_then(|context| self.adopt(bench, context)) {
                Some(_) => self.exited(bench, exit),
                // The process exited before the last reboot, so no attempt waits for its exit.
                None => bench.with_keeper(|keeper, _| keeper.acknowledge(exit.attempt)),
            }
        }

        let coordinators: Vec<u32> = (0..bench.world.scenario.cluster.coordinators).collect();
        self.search.set_coordinators(&coordinators);
        self.look_for_leader(bench);
    }

    pub fn shut_down(&mut self, bench: &mut WorkerEnvironment) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.with_node(bench, node, NodeMachine::on_shutdown);
        }
    }

    fn adopt(&mut self, bench: &mut WorkerEnvironment, context: Context) -> Option<AttemptRef> {
        let Context { node, work, started } = &context;
        let attempt = work.launch.attempt;
        self.nodes.get_mut(node)?.machine.on_adopted(work, *started);
        let machine = AttemptMachine::adopt(plan_of(&work.launch), started.ms, self.now(bench).ms);

        self.attempts.insert(attempt, Box::new(Running { context, machine, idle: None }));
        bench.world.counts.adopted += 1;

        self.set_attempt_timer(bench, attempt);
        self.wait_for_coordination(bench, attempt);
        self.watch_idleness(bench, attempt);
        Some(attempt)
    }

    /// Chooses the next coordinator to dial and sets the timer for it.
    fn look_for_leader(&mut self, bench: &mut WorkerEnvironment) {
        let Some(next) = self.search.next() else { return };
        (self.coordinator, self.patience_ms) = (next.peer, next.patience_ms);
        let pause_ms = bench.world.chance.between(next.pause_ms / 2, next.pause_ms * 3 / 2);
        bench.in_ms(pause_ms, Timer::Dial);
    }

    fn dial(&mut self, bench: &mut WorkerEnvironment) {
        let at_ms = bench.world.network.dial(bench.world.queue.now_ms());
        let host = bench.host.number;
        let worker = bench.host.workers;
        bench.world.queue.at(at_ms, Event::Dialled { host, worker, coordinator: self.coordinator });
    }

    pub fn dialled(&mut self, bench: &mut WorkerEnvironment, session: Option<SessionId>) {
        let Some(session) = session else { return self.over(bench, SessionEnd::Failed) };

        self.connection = Some(session);
        (self.welcomed, self.heard_parts, self.acks) = (false, 0, Acks::default());
        bench.in_ms(self.patience_ms, Timer::Patience { session, heard: 0 });
        bench.world.send(session, Side::Host, Packet::Resume(self.session.offer()));
    }

    pub fn session_over(&mut self, bench: &mut WorkerEnvironment, session: SessionId) {
        if self.connection == Some(session) {
            self.over(bench, SessionEnd::Failed);
        }
    }

    fn over(&mut self, bench: &mut WorkerEnvironment, why: SessionEnd) {
        let peer = self.coordinator;
        self.connection = None;

        match why {
            _ if std::mem::take(&mut self.welcomed) => {
                self.search.welcomed(peer);
                self.search.session_ended();
                if why == SessionEnd::Silence {
                    self.search.fell_silent(peer);
                }
            }
            SessionEnd::Elsewhere(leader) => self.search.redirected(peer, leader),
            SessionEnd::Slow => self.search.slow(peer),
            SessionEnd::Failed | SessionEnd::Silence => self.search.failed(peer),
        }

        self.look_for_leader(bench);
    }

    fn close(&mut self, bench: &mut WorkerEnvironment, why: SessionEnd) {
        if let Some(session) = self.connection {
            bench.world.close(session, Side::Host, false);
            self.over(bench, why);
        }
    }

    /// Abandons the session because the leader violated the protocol.
    fn hang_up(&mut self, bench: &mut WorkerEnvironment) {
        self.session.give_up();
        self.close(bench, SessionEnd::Failed);
    }

    pub fn on_packet(&mut self, bench: &mut WorkerEnvironment, session: SessionId, packet: Packet) {
        if self.connection != Some(session) {
            return;
        }

        match packet {
            Packet::Resume(answer) => self.resumed(bench, session, answer),
            Packet::Elsewhere(leader) => self.close(bench, SessionEnd::Elsewhere(leader)),
            Packet::Welcome(welcome) => self.welcome(bench, session, *welcome),
            Packet::Sources(sources) => self.on_sources(bench, &sources),
            Packet::FromLeader(frame) => self.heard(bench, session, *frame),
            Packet::Hello(_) | Packet::FromHost(_) | Packet::Swarm(_) => self.hang_up(bench),
        }
    }

    fn heard(
        &mut self,
        bench: &mut WorkerEnvironment,
        session: SessionId,
        frame: Frame<LeaderMessage>,
    ) {
        match frame {
            Frame::Lease(lease) => self.renewed(bench, lease),
            Frame::Ack { up_to } => self.acknowledged(bench, up_to),
            Frame::Message { number, message } => match self.session.inbox.accept(number) {
                Ok(Accept::New) => {
                    self.told(bench, message);
                    if let Ok(Some(up_to)) = self.session.inbox.durable(number) {
                        let now_ms = bench.clock_ms();
                        let is_waited_for = self.acks.due_ms().is_some();
                        self.acks.rose(now_ms, up_to);
                        if !is_waited_for || self.acks.due_ms() <= Some(now_ms) {
                            self.acknowledge(bench, session);
                        }
                    }
                }
                Ok(Accept::Duplicate) => {}
                Err(_) => self.hang_up(bench),
            },
            Frame::Ping { .. } => self.hang_up(bench),
        }
    }

    fn resumed(&mut self, bench: &mut WorkerEnvironment, session: SessionId, answer: Resume) {
        // Drop the unacknowledged messages that `on_answer` returns: the inventory covers them, and
        // nodes resend the important ones.
        if self.session.on_answer(answer).is_err() {
            return self.hang_up(bench);
        }

        let inventory = self.nodes.iter().flat_map(|(key, node)| {
            node.machine.inventory().into_iter().map(move |attempt| (*key, attempt))
        });

        let capacity = bench.world.scenario.capacity(bench.host.number);
        let hello = Hello {
            name: format!("host-{}", bench.host.number),
            boot: BootId(bench.host.boot),
            capacity,
            software: "simulated".to_owned(),
            address: format!("10.0.0.{}", bench.host.number),
            nodes: self.nodes.keys().copied().collect(),
            attempts: inventory.collect(),
            machine: String::new(),
        };

        self.hello_ms = bench.clock_ms();
        self.heard_parts = 1;
        bench.in_ms(self.patience_ms, Timer::Patience { session, heard: 1 });
        bench.world.send(session, Side::Host, Packet::Hello(Box::new(hello)));
    }

    fn welcome(&mut self, bench: &mut WorkerEnvironment, session: SessionId, welcome: Welcome) {
        self.welcomed = true;
        self.lease_ms = welcome.lease_ms;

        // Start the first lease at the time of the `Hello` message, as the leader does. Without
        // this lease, a host that is cut off before its first ping is answered would run tasks for
        // ever.
        self.lease.asked(self.hello_ms);
        self.renewed(
            bench,
            Lease { sent_ms: self.hello_ms, lease_ms: welcome.lease_ms, now: welcome.now },
        );

        let now = self.now(bench);
        let granted: BTreeSet<NodeKey> = welcome.grants.iter().map(|grant| grant.node).collect();
        for grant in welcome.grants {
            self.granted(bench, grant);
        }

        let keep: BTreeSet<AttemptRef> = welcome.keep.into_iter().collect();
        let forgets = bench.world.is_sabotaged(Sabotage::ForgetReports);
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.with_node(bench, node, |machine, _| {
                let mut effects = machine.on_session(now, &keep, !forgets);
                if !granted.contains(&node) {
                    effects.extend(machine.on_revoke(now));
                }
                effects
            });
        }

        self.ping(bench, session);
        self.wait_for_lease(bench, session);
        self.want_file(bench);
    }

    /// Waits for the leader to renew the lease; after half a lease without renewal, closes the
    /// session to try another coordinator.
    fn wait_for_lease(&mut self, bench: &mut WorkerEnvironment, session: SessionId) {
        if self.connection != Some(session) || !self.welcomed {
            return;
        }
        match self.lease.patience(bench.clock_ms(), self.lease_ms) {
            0 => self.close(bench, SessionEnd::Silence),
            patience_ms => bench.in_ms(patience_ms, Timer::Silence(session)),
        }
    }

    fn granted(
        &mut self,
        bench: &mut WorkerEnvironment,
        grant: lote_types::protocol::host::NodeGrant,
    ) {
        let node = grant.node;
        let now = self.now(bench);
        let memory = bench.host.disk.nodes.entry(node);
        memory
            .or_insert_with(|| SavedNodeState { grant: grant.clone(), notes: Vec::new() })
            .grant = grant.clone();

        let effects = match self.nodes.get_mut(&node) {
            Some(known) => known.machine.on_grant(now, grant),
            None => {
                let (machine, effects) = NodeMachine::grant(grant, now);
                self.nodes.insert(node, machine.into());
                effects
            }
        };
        self.node_effects(bench, node, effects);
    }

    fn ping(&mut self, bench: &mut WorkerEnvironment, session: SessionId) {
        if self.connection != Some(session) || !self.welcomed {
            return;
        }

        let sent_ms = bench.clock_ms();
        self.lease.asked(sent_ms);
        bench.world.send(session, Side::Host, Packet::FromHost(Box::new(Frame::Ping { sent_ms })));
        bench.in_ms(LeaseClock::ping_interval_ms(self.lease_ms), Timer::Ping(session));
    }

    fn renewed(&mut self, bench: &mut WorkerEnvironment, lease: Lease) {
        self.heard = Some((lease.now, bench.clock_ms()));
        if self.lease.renewed(&lease)
            && let Some(at_ms) = self.lease.deadline_ms()
        {
            bench.set_deadline(at_ms);
        }
    }

    /// Sends the leader the acknowledgement that is due, or sets a timer for it.
    fn acknowledge(&mut self, bench: &mut WorkerEnvironment, session: SessionId) {
        let now_ms = bench.clock_ms();
        if self.connection != Some(session) {
            return;
        }

        if let Some(up_to) = self.acks.take(now_ms) {
            bench.world.send(session, Side::Host, Packet::FromHost(Box::new(Frame::Ack { up_to })));
        } else if let Some(due_ms) = self.acks.due_ms() {
            bench.at(due_ms, Timer::Acknowledge(session));
        }
    }

    /// Handles the leader's acknowledgement that all messages up to `up_to` are durable.
    fn acknowledged(&mut self, bench: &mut WorkerEnvironment, up_to: u64) {
        let mut ended: BTreeMap<NodeKey, Vec<AttemptRef>> = BTreeMap::new();
        for number in
            self.session.outbox.acknowledged() + 1..=up_to.min(self.session.outbox.pushed())
        {
            if let Some(Some((node, ends))) = self.session.outbox.get(number) {
                ended.entry(*node).or_default().extend(ends);
            }
        }

        if self.session.outbox.ack(up_to).is_err() {
            return self.hang_up(bench);
        }

        for (node, attempts) in ended {
            attempts.iter().for_each(|attempt| bench.world.oracle.acknowledged(*attempt));
            self.with_node(bench, node, |machine, now| machine.on_acknowledged(now, &attempts));
        }
    }

    fn told(&mut self, bench: &mut WorkerEnvironment, message: LeaderMessage) {
        if let LeaderMessage::Grant(grant) = message {
            return self.granted(bench, *grant);
        }
        let Some(node) = message.node() else { return };
        self.with_node(bench, node, |machine, now| machine.on_leader(now, message));
    }

    fn tell(&mut self, bench: &mut WorkerEnvironment, message: HostMessage) {
        // Without a session, drop the message: the next handshake would drop it anyway.
        let Some(session) = self.connection.filter(|_| self.welcomed) else { return };
        match self.session.outbox.push(ends_of(&message), 0) {
            Ok(number) => {
                let frame = Frame::Message { number, message };
                bench.world.send(session, Side::Host, Packet::FromHost(Box::new(frame)));
            }
            Err(_) => self.hang_up(bench),
        }
    }
}

/// Handling of timers, nodes and attempts.
impl Worker {
    pub fn on_timer(&mut self, bench: &mut WorkerEnvironment, timer: Timer) {
        match timer {
            Timer::Dial => {
                if self.connection.is_none() {
                    self.dial(bench);
                }
            }
            Timer::Patience { session, heard } => {
                if self.connection == Some(session) && !self.welcomed && self.heard_parts == heard {
                    self.close(bench, SessionEnd::Slow);
                }
            }
            Timer::Silence(session) => self.wait_for_lease(bench, session),
            Timer::Ping(session) => self.ping(bench, session),
            Timer::Acknowledge(session) => self.acknowledge(bench, session),
            Timer::Exited(exit) => self.exited(bench, exit),
            Timer::Refused(attempt) => {
                let error = SpawnError::Refused;
                let message = LEASE_OVER.to_owned();
                self.attempt_input(
                    bench,
                    attempt,
                    Input::Process(ProcessEnd::NotSpawned { error, message }),
                );
            }
            Timer::NodeTime(node) => {
                if let Some(known) = self.nodes.get_mut(&node) {
                    known.timer_ms = None;
                }
                self.with_node(bench, node, NodeMachine::on_time);
            }
            Timer::Directories(node) => {
                self.with_node(bench, node, |machine, now| machine.on_directories(now, Ok(())));
            }
            Timer::Wiped(node) => self.with_node(bench, node, |machine, _| machine.on_wiped()),
            Timer::Prepared(attempt) => self.attempt_input(bench, attempt, Input::Prepared(Ok(()))),
            Timer::Returned(attempt) => {
                if self.attempts.contains_key(&attempt) {
                    bench.world.oracle.gangs.coordinated(attempt);
                    self.attempt_input(bench, attempt, Input::Coordinated);
                }
            }
            Timer::LookIfIdle(attempt) => self.look_if_idle(bench, attempt, None),
            Timer::Piece(token) => self.piece(bench, token),
            Timer::LookAtSource(pull) => self.look_at_source(bench, pull),
            Timer::AttemptTick(attempt) => self.attempt_input(bench, attempt, Input::Tick),
        }
    }

    /// Runs `act` on the node's state machine, if the node is on this host, and carries out the
    /// effects.
    fn with_node(
        &mut self,
        bench: &mut WorkerEnvironment,
        node: NodeKey,
        act: impl FnOnce(&mut NodeMachine, Now) -> Vec<Effect>,
    ) {
        let now = self.now(bench);
        if let Some(known) = self.nodes.get_mut(&node) {
            let effects = act(&mut known.machine, now);
            self.node_effects(bench, node, effects);
        }
    }

    fn node_effects(&mut self, bench: &mut WorkerEnvironment, node: NodeKey, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::MakeDirectories => {
                    let delay_ms = bench.world.chance.between(1, 5);
                    bench.in_ms(delay_ms, Timer::Directories(node));
                }
                Effect::Wipe => {
                    let delay_ms = bench.world.chance.between(1, 50);
                    bench.in_ms(delay_ms, Timer::Wiped(node));
                }
                Effect::Start(work) => self.start_attempt(bench, node, work),
                Effect::Kill { attempt, reason } => {
                    self.attempt_input(bench, attempt, Input::Kill(reason))
                }
                Effect::ConfirmIdle { attempt, question } => {
                    self.look_if_idle(bench, attempt, Some(question))
                }
                Effect::LastTry { attempt, last_try } => {
                    self.attempt_input(bench, attempt, Input::LastTry(last_try));
                }
                Effect::WallClock { attempt, wall_clock_ms } => {
                    self.attempt_input(bench, attempt, Input::WallClock { wall_clock_ms });
                }
                Effect::HostStopping { attempt } => {
                    self.attempt_input(bench, attempt, Input::ShutDown)
                }
                Effect::Tell(message) => self.tell(bench, message),
                Effect::Remember(notes) => {
                    if let Some(memory) = bench.host.disk.nodes.get_mut(&node) {
                        memory.notes.extend(notes);
                    }
                }
                Effect::Forget(attempts) => {
                    for attempt in attempts {
                        bench.with_keeper(|keeper, _| keeper.acknowledge(attempt));
                    }
                }
                Effect::Gone => {
                    self.nodes.remove(&node);
                    bench.host.disk.nodes.remove(&node);
                }
                // Simulated tasks have no files, and simulated pools have no start tasks.
                Effect::RemoveDirectories(_)
                | Effect::Pack { .. }
                | Effect::RunStartTask { .. }
                | Effect::EndStartTask { .. } => {}
                Effect::Regrant(grant) => {
                    if let Some(memory) = bench.host.disk.nodes.get_mut(&node) {
                        memory.grant = *grant;
                    }
                }
            }
        }

        self.set_node_timer(bench, node);
    }

    fn set_node_timer(&mut self, bench: &mut WorkerEnvironment, node: NodeKey) {
        let now = self.now(bench);
        let Some(known) = self.nodes.get_mut(&node) else { return };
        let Some(due_ms) = known.machine.next_time_ms(now).map(|due_ms| due_ms.max(now.ms)) else {
            return;
        };

        if known.timer_ms.is_none_or(|set_ms| due_ms < set_ms) {
            known.timer_ms = Some(due_ms);
            bench.at(due_ms, Timer::NodeTime(node));
        }
    }

    fn start_attempt(&mut self, bench: &mut WorkerEnvironment, node: NodeKey, work: Arc<Work>) {
        let attempt = work.launch.attempt;
        let started = self.now(bench);
        let (machine, effects) = AttemptMachine::start(plan_of(&work.launch), started.ms);
        let context = Context { node, work, started };
        self.attempts.insert(attempt, Box::new(Running { context, machine, idle: None }));
        self.attempt_effects(bench, attempt, effects);
    }

    fn attempt_input(&mut self, bench: &mut WorkerEnvironment, attempt: AttemptRef, input: Input) {
        let clock_ms = bench.clock_ms();
        let effects =
            self.attempts.get_mut(&attempt).map(|running| running.machine.on(clock_ms, input));
        self.attempt_effects(bench, attempt, effects.unwrap_or_default());
    }

    fn set_attempt_timer(&mut self, bench: &mut WorkerEnvironment, attempt: AttemptRef) {
        let due_ms = self.attempts.get(&attempt).and_then(|running| running.machine.next_tick_ms());
        if let Some(due_ms) = due_ms {
            bench.at(due_ms, Timer::AttemptTick(attempt));
        }
    }

    fn attempt_effects(
        &mut self,
        bench: &mut WorkerEnvironment,
        attempt: AttemptRef,
        effects: machine::Effects,
    ) {
        for effect in effects {
            match effect {
                machine::Effect::Prepare => {
                    let delay_ms = bench.world.chance.between(0, 3);
                    bench.in_ms(delay_ms, Timer::Prepared(attempt));
                }
                machine::Effect::Launch => {
                    let Some(running) = self.attempts.get(&attempt) else { continue };
                    bench.spawn(running.context.clone());
                    self.set_attempt_timer(bench, attempt);
                    self.wait_for_coordination(bench, attempt);
                    self.watch_idleness(bench, attempt);
                }
                machine::Effect::EndProcess { grace_ms } => {
                    bench.with_keeper(|keeper, clock_ms| keeper.end(clock_ms, attempt, grace_ms));
                }
                machine::Effect::Finish { outcome, survivors } => {
                    self.finished(bench, attempt, outcome, survivors)
                }
                machine::Effect::Fetch => self.fetch(bench, attempt),
                machine::Effect::CancelTransfer => self.cancel_fetch(bench, attempt),
                // Simulated tasks have no output files and receive no signals.
                machine::Effect::Upload(_) | machine::Effect::Warn => {}
                machine::Effect::Coordinated => {
                    let Some(node) =
                        self.attempts.get(&attempt).map(|running| running.context.node)
                    else {
                        continue;
                    };
                    self.with_node(bench, node, |machine, now| {
                        machine.on_coordinated(now, attempt)
                    });
                }
            }
        }
    }

    /// Sets a timer for the return of the attempt's coordination command; it fires at once if the
    /// command has already returned.
    fn wait_for_coordination(&mut self, bench: &mut WorkerEnvironment, attempt: AttemptRef) {
        let Some(Running { context, .. }) = self.attempts.get(&attempt).map(Box::as_ref) else {
            return;
        };

        if !matches!(context.work.launch.part, Part::Coordination { .. }) {
            return;
        }

        if bench.world.is_sabotaged(Sabotage::CoordinatedTooEarly) {
            return self.attempt_input(bench, attempt, Input::Coordinated);
        }

        let returns_ms = context.started.ms + coordination_ms(bench.world.random, attempt);
        bench.at(returns_ms.max(bench.clock_ms()), Timer::Returned(attempt));
    }

    fn exited(&mut self, bench: &mut WorkerEnvironment, exit: Exit) {
        let Exit { attempt, exit_code, cause } = exit;
        let is_shutting_down =
            bench.host.keeper.as_ref().is_some_and(|keeper| keeper.is_shutting_down);
        let end = ProcessEnd::of_exit(exit_code, cause, 0, is_shutting_down);
        self.attempt_input(bench, attempt, Input::Process(end));
    }

    fn finished(
        &mut self,
        bench: &mut WorkerEnvironment,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
        survivors: u32,
    ) {
        let Some(running) = self.attempts.remove(&attempt) else { return };
        self.with_node(bench, running.context.node, |machine, now| {
            machine.on_attempt_ended(now, attempt, outcome, survivors)
        });
    }
}
