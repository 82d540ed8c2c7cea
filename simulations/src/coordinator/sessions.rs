//! The leader's end of the hosts' connections: the handshake, numbered messages and leases.
//!
//! Simulates `lote_coordinator::pools::host_session`. Both drive the same [`Handshake`].

use super::leader::{Timer, Waiter};
use super::{Coordinator, parcel};
use crate::sabotage::Sabotage;
use crate::simulation::{Packet, World};
use crate::world::{SessionId, Side, peer};
use lote_core::leader::handshake::{Handshake, Request, Response};
use lote_core::leader::reports::{MessageHandling, meaning};
use lote_core::leader::returning::Reconciliation;
use lote_core::leader::{Effect, WelcomedHost};
use lote_core::state::{Action, Admission, Cluster, Replacing, Reply, keys};
use lote_types::model::{BootId, HostKey, MemberRole, NodeKey};
use lote_types::protocol::host::{
    AttemptReport, Frame, Hello, HostMessage, LeaderMessage, Lease, PROTOCOL, Welcome,
};
use lote_types::protocol::session;
use lote_types::protocol::session::{Accept, Acks, Limits, Resume, Session};

/// The longest usual delay between the decision to end a session and its end.
const END_MS: u64 = 10;
/// How many sessions per million are slow to end: one in twenty.
const SLOW: u32 = 50_000;
/// The longest delay for a session that is slow to end.
const SLOW_END_MS: u64 = 3_000;
/// The longest delay, in milliseconds, until the leader's actors learn of a new session.
const UP_MS: u64 = 10;
/// How long a connected host has to prove that it is alive when another machine claims its
/// identity.
const ALIVE_WITHIN_MS: u64 = 2_000;

#[derive(Debug)]
pub struct Connection {
    /// The number of the host's machine, which also serves as its peer id.
    pub peer: u32,
    stage: Stage,
    /// The session's protocol state. It only counts outgoing messages: a message that the host
    /// missed is not resent.
    session: Session<()>,
    acks: Acks,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for the host's `Hello` message.
    Greeting,
    /// Waiting to see whether the host's old session answers, which would mean that two machines
    /// share the host's identity.
    Probing(Box<Handshake>),
    /// Waiting for the reply to a command of the handshake.
    Proposing(Box<Handshake>),
    /// The `Welcome` message was sent, but not all of the leader's actors know of the session yet.
    Welcomed {
        host: HostKey,
        boot: BootId,
        lease_ms: u64,
        plan: Box<Reconciliation>,
        heard: Vec<Frame<HostMessage>>,
    },
    Open {
        host: HostKey,
    },
}

impl Coordinator {
    /// Accepts a host's connection if this coordinator leads.
    pub fn accept(&mut self, session: SessionId, peer: u32) {
        if let Some((_, leader)) = self.led() {
            let stage = Stage::Greeting;
            let acks = Acks::default();
            let connection =
                Connection { peer, stage, session: Session::new(Limits::default()), acks };
            leader.connections.insert(session, connection);
            *leader.connected.entry(peer).or_default() += 1;
        }
    }

    fn connection(&mut self, id: SessionId) -> Option<&mut Connection> {
        self.led()?.1.connections.get_mut(&id)
    }

    pub fn on_packet(&mut self, world: &mut World, id: SessionId, packet: Packet) {
        if self.connection(id).is_none() {
            // Redirect the host to the leader, if that is another coordinator.
            let leader = self.raft.leader().filter(|leader| *leader != self.number);
            world.send(id, Side::Coordinator, Packet::Elsewhere(leader));
            return world.close(id, Side::Coordinator, false);
        }

        match packet {
            Packet::Resume(offer) => self.resumed(world, id, offer),
            Packet::Hello(hello) => self.hello(world, id, *hello),
            Packet::Swarm(request) => self.on_swarm(world, id, request),
            Packet::FromHost(frame) => self.heard(world, id, *frame),
            Packet::Elsewhere(_)
            | Packet::Welcome(_)
            | Packet::Sources(_)
            | Packet::FromLeader(_) => self.end(world, id),
        }
    }

    fn resumed(&mut self, world: &mut World, id: SessionId, offer: Resume) {
        let fresh = session::SessionId(world.chance.number());
        match self.connection(id).map(|connection| connection.session.on_offer(offer, fresh)) {
            Some(Ok((answer, _))) => world.send(id, Side::Coordinator, Packet::Resume(answer)),
            Some(Err(_)) => self.end(world, id),
            None => {}
        }
    }

    fn hello(&mut self, world: &mut World, id: SessionId, hello: Hello) {
        world.counts.sessions += 1;
        let Some((cluster, leader)) = self.led() else { return };
        let Some(connection) = leader.connections.get(&id) else { return };

        let peer = peer(connection.peer.into()).to_string();
        if cluster.host_by_peer(&peer).is_none() {
            self.propose(world, keys::CLUSTER, admit(peer.clone()), Waiter::Nobody);
        }

        self.shake_hands(world, id, Box::new(Handshake::new(peer, hello)), Response::Begin);
    }

    /// Continues the handshake of session `id` after the host's old session has ended or stayed
    /// silent.
    pub(super) fn probed(&mut self, world: &mut World, id: SessionId) {
        let Some(connection) = self.connection(id) else { return };
        match std::mem::replace(&mut connection.stage, Stage::Greeting) {
            Stage::Probing(handshake) => {
                self.shake_hands(world, id, handshake, Response::IsCopied(false))
            }
            stage => connection.stage = stage,
        }
    }

    /// Continues the handshake of session `id` with the reply to its command.
    pub(super) fn replied(&mut self, world: &mut World, id: SessionId, reply: Reply) {
        let Some(connection) = self.connection(id) else { return };
        match std::mem::replace(&mut connection.stage, Stage::Greeting) {
            Stage::Proposing(handshake) => {
                self.shake_hands(world, id, handshake, Response::Reply(reply))
            }
            _ => self.end(world, id),
        }
    }

    /// Carries out the requests of a handshake until one has to wait.
    fn shake_hands(
        &mut self,
        world: &mut World,
        id: SessionId,
        mut handshake: Box<Handshake>,
        mut response: Response,
    ) {
        let now = self.now(world);
        let Some((cluster, leader)) = self.led() else { return };

        loop {
            response = match handshake.next(now.time, cluster, response) {
                Request::Probe { .. } if world.is_sabotaged(Sabotage::LoseWhoJoins) => {
                    Response::IsCopied(false)
                }
                Request::Probe { host, boot } => {
                    let other = leader.hosts.on_hello(now, host, id.0, boot).map(SessionId);
                    if let Some(other) =
                        other.filter(|other| leader.connections.contains_key(other))
                    {
                        leader.asked.insert(other, id);
                        self.set_stage(id, Stage::Probing(handshake));
                        return self.tree_timer(world, ALIVE_WITHIN_MS, Timer::Unanswered(id));
                    }
                    Response::IsCopied(false)
                }
                Request::CheckNewest { host } => {
                    Response::IsNewest(leader.hosts.is_newest(host, id.0))
                }
                Request::Propose { account, action } => {
                    self.set_stage(id, Stage::Proposing(handshake));
                    return self.propose(world, account, action, Waiter::Handshake(id));
                }
                Request::Welcome { host, boot, plan } => {
                    return self.welcome(world, id, (host, boot), plan);
                }
                Request::Reject(_) => return self.end(world, id),
            };
        }
    }

    fn set_stage(&mut self, id: SessionId, stage: Stage) {
        if let Some(connection) = self.connection(id) {
            connection.stage = stage;
        }
    }

    /// Sends a host the `Welcome` message. Messages from the host are buffered until the tasks to
    /// resend are read and the actors know the session.
    fn welcome(
        &mut self,
        world: &mut World,
        id: SessionId,
        (host, boot): (HostKey, BootId),
        plan: Box<Reconciliation>,
    ) {
        let now = self.wall(world);
        let Some((cluster, leader)) = self.led() else { return };
        let Some(connection) = leader.connections.get_mut(&id) else { return };

        let lease_ms = cluster.lease_terms(world.scenario.cluster.lease_ms).lease_ms;
        let welcome = Welcome {
            protocol: PROTOCOL,
            host,
            lease_ms,
            now,
            grants: plan
                .nodes
                .iter()
                .filter_map(|node| parcel::grant(world, cluster, *node))
                .collect(),
            keep: plan.keep.clone(),
            storage_endpoints: Vec::new(),
            members: Vec::new(),
        };

        // The tasks to resend are read first, from the disk that also holds the log.
        let is_read = !plan.resend.is_empty();
        connection.stage = Stage::Welcomed { host, boot, lease_ms, plan, heard: Vec::new() };
        world.send(id, Side::Coordinator, Packet::Welcome(Box::new(welcome)));

        let delay_ms = if is_read {
            world.scenario.cluster.commit_ms.draw(&mut world.chance)
        } else {
            world.chance.between(0, UP_MS)
        };
        self.tree_timer(world, delay_ms, Timer::Up(id));
    }

    /// Makes `id` the host's active session, resends lost task chunks and handles the buffered
    /// frames.
    pub(super) fn up(&mut self, world: &mut World, id: SessionId) {
        let Some(connection) = self.connection(id) else { return };
        let stage = std::mem::replace(&mut connection.stage, Stage::Greeting);
        let Stage::Welcomed { host, boot, lease_ms, plan, heard } = stage else { return };
        connection.stage = Stage::Open { host };

        let resend = plan.resend.iter().filter(|_| !world.is_sabotaged(Sabotage::ForgetChunks));
        let chunks: Vec<LeaderMessage> =
            resend.filter_map(|(node, attempts)| self.chunk(world, *node, attempts)).collect();
        world.counts.chunks_sent_again += chunks.len() as u64;
        for message in chunks {
            self.say(world, id, message);
        }

        let session = id.0;
        let attempts = plan.attempts();
        let welcomed = WelcomedHost { host, session, boot, lease_ms, nodes: plan.nodes, attempts };
        let forgets = world.is_sabotaged(Sabotage::ReconcileTooEarly);
        self.decide(world, |core, now, cluster| {
            let mut effects = core.on_welcomed(now, cluster, welcomed);
            effects.retain(|effect| !forgets || !matches!(effect, Effect::Launch { .. }));
            effects
        });

        for frame in heard {
            self.heard(world, id, frame);
        }
    }

    fn heard(&mut self, world: &mut World, id: SessionId, frame: Frame<HostMessage>) {
        let Some(connection) = self.connection(id) else { return };
        let host = match &mut connection.stage {
            Stage::Open { host } => *host,
            Stage::Welcomed { heard, .. } => return heard.push(frame),
            _ => return self.end(world, id),
        };

        match frame {
            Frame::Ping { sent_ms } => self.ping(world, id, host, sent_ms),
            Frame::Message { number, message } => match connection.session.inbox.accept(number) {
                Ok(Accept::New) => self.message(world, id, host, number, message),
                Ok(Accept::Duplicate) => {}
                Err(_) => self.end(world, id),
            },
            Frame::Ack { up_to } => {
                if connection.session.outbox.ack(up_to).is_err() {
                    self.end(world, id);
                }
            }
            Frame::Lease(_) => self.end(world, id),
        }
    }

    fn ping(&mut self, world: &mut World, id: SessionId, host: HostKey, sent_ms: u64) {
        let now = self.now(world);
        // The lease counts from when a majority last confirmed this leader.
        let quorum_ms = self.raft.quorum_ms(now.ms);
        let Some((_, leader)) = self.led() else { return };
        if let Some(lease_ms) = leader.hosts.on_ping(now, host, id.0, quorum_ms) {
            let lease = Lease { sent_ms, lease_ms, now: now.time };
            world.send(id, Side::Coordinator, Packet::FromLeader(Box::new(Frame::Lease(lease))));
        }
    }

    fn message(
        &mut self,
        world: &mut World,
        id: SessionId,
        host: HostKey,
        number: u64,
        message: HostMessage,
    ) {
        let Some((cluster, _)) = self.led() else { return };
        world.counts.nodes_rebooted += u64::from(matches!(message, HostMessage::Rebooted { .. }));

        let (account, mut actions) = match meaning(cluster, host, message) {
            MessageHandling::Nothing => return self.durable(world, id, number),
            MessageHandling::Asks { node, slots } => {
                self.decide(world, |core, _, cluster| core.on_ask(cluster, host, node, slots));
                return self.durable(world, id, number);
            }
            MessageHandling::Answer(answer) => {
                self.say(world, id, answer);
                return self.durable(world, id, number);
            }
            MessageHandling::Propose { account, actions } => (account, actions),
        };

        for action in &mut actions {
            if let Action::Report { node, attempts } = action {
                world.counts.fenced += fenced(cluster, attempts);
                if world.is_sabotaged(Sabotage::SkipFence) {
                    take_for_latest(cluster, node, attempts);
                }
            }
        }

        if world.is_sabotaged(Sabotage::AcknowledgeBeforeDurable) {
            self.durable(world, id, number);
            self.acknowledge(world, id, u64::MAX);
        }

        let last = actions.pop();
        for action in actions {
            self.propose(world, account, action, Waiter::Nobody);
        }
        if let Some(action) = last {
            self.propose(world, account, action, Waiter::Report(id, number));
        }
    }

    /// Marks a host's message as durable, so that it can be acknowledged.
    pub(super) fn durable(&mut self, world: &mut World, id: SessionId, number: u64) {
        let now_ms = self.clock_ms(world);
        let Some(connection) = self.connection(id) else { return };
        match connection.session.inbox.durable(number) {
            Ok(Some(up_to)) => {
                let is_waited_for = connection.acks.due_ms().is_some();
                connection.acks.rose(now_ms, up_to);
                if !is_waited_for || connection.acks.due_ms() <= Some(now_ms) {
                    self.acknowledge(world, id, now_ms);
                }
            }
            Ok(None) => {}
            Err(_) => self.end(world, id),
        }
    }

    /// Sends a host the acknowledgement that is due, or sets a timer for it.
    pub(super) fn acknowledge(&mut self, world: &mut World, id: SessionId, now_ms: u64) {
        let Some(Connection { acks, .. }) = self.connection(id) else { return };
        if let Some(up_to) = acks.take(now_ms) {
            world.send(id, Side::Coordinator, Packet::FromLeader(Box::new(Frame::Ack { up_to })));
        } else if let Some(due_ms) = acks.due_ms() {
            self.tree_timer(world, due_ms - now_ms, Timer::Acknowledge(id));
        }
    }

    /// Sends a numbered message to a host.
    pub(super) fn say(&mut self, world: &mut World, id: SessionId, message: LeaderMessage) {
        let Some(connection) = self.connection(id) else { return };
        match connection.session.outbox.push((), 0) {
            Ok(number) => {
                let frame = Box::new(Frame::Message { number, message });
                world.send(id, Side::Coordinator, Packet::FromLeader(frame));
            }
            Err(_) => self.end(world, id),
        }
    }

    /// Ends a session after a delay: the real session is a separate task, which accepts the host's
    /// messages until that task is notified.
    pub(super) fn end_soon(&mut self, world: &mut World, id: SessionId) {
        let late_ms = if world.chance.chance(SLOW) { SLOW_END_MS } else { END_MS };
        let delay_ms = world.chance.between(0, late_ms);
        self.tree_timer(world, delay_ms, Timer::End(id));
    }

    /// Closes a session from the leader's side and cleans up.
    pub(super) fn end(&mut self, world: &mut World, id: SessionId) {
        world.close(id, Side::Coordinator, false);
        self.session_over(world, id);
    }

    /// Cleans up after a session that ended for any reason.
    pub fn session_over(&mut self, world: &mut World, id: SessionId) {
        let Some((_, leader)) = self.led() else { return };
        let Some(connection) = leader.connections.remove(&id) else { return };

        let others = leader.connected.entry(connection.peer).or_insert(1);
        *others -= 1;
        if *others == 0 {
            leader.connected.remove(&connection.peer);
            leader.files.gone(peer(connection.peer.into()));
        }

        let waiting = leader.asked.remove(&id);
        if let Stage::Open { host } = connection.stage {
            self.decide(world, |core, _, cluster| core.on_session_over(cluster, host, id.0));
        }
        if let Some(waiting) = waiting {
            self.probed(world, waiting);
        }
    }
}

/// Returns the action that admits a peer as a worker, as joining with a token does.
fn admit(peer: String) -> Action {
    let admission = Admission {
        peer,
        role: MemberRole::Worker,
        name: "simulated".to_owned(),
        addresses: Vec::new(),
        endpoints: None,
        machine: String::new(),
        replaces: None,
    };
    Action::MemberAdmit {
        token: None,
        admission: Box::new(admission),
        replacing: Replacing::AtOnce,
    }
}

/// Counts the reports that are not about the latest attempt of their task.
fn fenced(cluster: &Cluster, attempts: &[AttemptReport]) -> u64 {
    attempts.iter().filter(|report| cluster.run(report.attempt).is_none()).count() as u64
}

/// Rewrites reports to name the latest attempt, as if the leader did not check which attempt they
/// are about.
fn take_for_latest(cluster: &Cluster, node: &mut NodeKey, attempts: &mut [AttemptReport]) {
    for report in &mut *attempts {
        if let Some(task) = cluster.task(report.attempt.task) {
            report.attempt.attempt = task.attempt;
        }
    }

    let latest = attempts.first().and_then(|report| cluster.task(report.attempt.task));
    *node = latest.and_then(|task| task.last_node).unwrap_or(*node);
}
