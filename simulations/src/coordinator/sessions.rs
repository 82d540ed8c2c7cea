//! The leader's end of the hosts' connections: the handshake, numbered messages and leases.
//!
//! Simulates `lote_coordinator::actors::host_session`. Both drive the same [`Handshake`].

use super::leader::{LeaderTimer, Waiter};
use super::{SimulatedCoordinator, launch_batch};
use crate::planted_bugs::Sabotage;
use crate::simulation::{Packet, World};
use crate::workload::admission;
use crate::world::{NetworkSessionId, Side, peer};
use lote_core::leader::handshake::{Handshake, HandshakeRequest, HandshakeResponse};
use lote_core::leader::host_messages::{MessageHandling, translate};
use lote_core::leader::reconcile::Reconciliation;
use lote_core::leader::{HostsEffect, WelcomedHost};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster, ReplacementMode, Reply};
use lote_types::model::{BootId, HostKey, MemberRole, NodeKey};
use lote_types::protocol::host::{
    AttemptReport, Hello, HostMessage, LeaderMessage, LeaseRenewal, PROTOCOL, SessionFrame, Welcome,
};
use lote_types::protocol::session;
use lote_types::protocol::session::{
    AcceptOutcome, DelayedAcks, Session, SessionLimits, SessionResume,
};

/// The longest usual delay between the decision to end a session and its end.
const END_DELAY_MAX_MS: u64 = 10;
/// How many sessions per million are slow to end: one in twenty.
const SLOW_ENDS_PER_MILLION: u32 = 50_000;
/// The longest delay for a session that is slow to end.
const SLOW_END_DELAY_MAX_MS: u64 = 3_000;
/// The longest delay, in milliseconds, until the leader's actors learn of a new session.
const ACTIVATE_DELAY_MAX_MS: u64 = 10;
/// How long a connected host has to prove that it is alive when another machine claims its
/// identity.
const PROBE_TIMEOUT_MS: u64 = 2_000;

#[derive(Debug)]
pub struct HostConnection {
    /// The number of the host's machine, which also serves as its peer id.
    pub peer: u32,
    stage: ConnectionStage,
    /// The session's protocol state. It only counts outgoing messages: a message that the host
    /// missed is not resent.
    session: Session<()>,
    acks: DelayedAcks,
}

#[derive(Debug)]
enum ConnectionStage {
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
        buffered: Vec<SessionFrame<HostMessage>>,
    },
    Open {
        host: HostKey,
    },
}

impl SimulatedCoordinator {
    /// Accepts a host's connection if this coordinator leads.
    pub fn accept(&mut self, session: NetworkSessionId, peer: u32) {
        if let Some((_, leader)) = self.leader_mut() {
            let stage = ConnectionStage::Greeting;
            let acks = DelayedAcks::default();
            let connection = HostConnection {
                peer,
                stage,
                session: Session::new(SessionLimits::default()),
                acks,
            };
            leader.connections.insert(session, connection);
            *leader.connected.entry(peer).or_default() += 1;
        }
    }

    fn connection(&mut self, id: NetworkSessionId) -> Option<&mut HostConnection> {
        self.leader_mut()?.1.connections.get_mut(&id)
    }

    pub fn on_packet(&mut self, world: &mut World, id: NetworkSessionId, packet: Packet) {
        if self.connection(id).is_none() {
            // Redirect the host to the leader, if that is another coordinator.
            let leader = self.raft.leader().filter(|leader| *leader != self.number);
            world.send(id, Side::Coordinator, Packet::Elsewhere(leader));
            return world.close(id, Side::Coordinator, false);
        }

        match packet {
            Packet::Resume(offer) => self.on_resume(world, id, offer),
            Packet::Hello(hello) => self.hello(world, id, *hello),
            Packet::Swarm(request) => self.on_swarm(world, id, request),
            Packet::FromHost(frame) => self.on_frame(world, id, *frame),
            Packet::Elsewhere(_)
            | Packet::Welcome(_)
            | Packet::Sources(_)
            | Packet::FromLeader(_) => self.end_session(world, id),
        }
    }

    fn on_resume(&mut self, world: &mut World, id: NetworkSessionId, offer: SessionResume) {
        let new_id = session::SessionId(world.chance.number());
        match self.connection(id).map(|connection| connection.session.on_offer(offer, new_id)) {
            Some(Ok((answer, _))) => world.send(id, Side::Coordinator, Packet::Resume(answer)),
            Some(Err(_)) => self.end_session(world, id),
            None => {}
        }
    }

    fn hello(&mut self, world: &mut World, id: NetworkSessionId, on_hello: Hello) {
        world.counts.sessions += 1;
        let Some((cluster, leader)) = self.leader_mut() else { return };
        let Some(connection) = leader.connections.get(&id) else { return };

        let peer = peer(connection.peer.into()).to_string();
        if cluster.host_by_peer(&peer).is_none() {
            self.propose(world, keys::CLUSTER, admit_action(peer.clone()), Waiter::Absent);
        }

        self.drive_handshake(
            world,
            id,
            Box::new(Handshake::new(peer, on_hello)),
            HandshakeResponse::Begin,
        );
    }

    /// Continues the handshake of session `id` after the host's old session has ended or stayed
    /// silent.
    pub(super) fn on_probe_done(&mut self, world: &mut World, id: NetworkSessionId) {
        let Some(connection) = self.connection(id) else { return };
        match std::mem::replace(&mut connection.stage, ConnectionStage::Greeting) {
            ConnectionStage::Probing(handshake) => {
                self.drive_handshake(world, id, handshake, HandshakeResponse::IsCopied(false))
            }
            stage => connection.stage = stage,
        }
    }

    /// Continues the handshake of session `id` with the reply to its command.
    pub(super) fn on_handshake_reply(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        reply: Reply,
    ) {
        let Some(connection) = self.connection(id) else { return };
        match std::mem::replace(&mut connection.stage, ConnectionStage::Greeting) {
            ConnectionStage::Proposing(handshake) => {
                self.drive_handshake(world, id, handshake, HandshakeResponse::Reply(reply))
            }
            _ => self.end_session(world, id),
        }
    }

    /// Carries out the requests of a handshake until one has to wait.
    fn drive_handshake(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        mut handshake: Box<Handshake>,
        mut response: HandshakeResponse,
    ) {
        let now = self.now(world);
        let Some((cluster, leader)) = self.leader_mut() else { return };

        loop {
            response = match handshake.next(now.time, cluster, response) {
                HandshakeRequest::Probe { .. } if world.has_bug(Sabotage::LoseWhoJoins) => {
                    HandshakeResponse::IsCopied(false)
                }
                HandshakeRequest::Probe { host, boot } => {
                    let old_session =
                        leader.hosts.on_hello(now, host, id.0, boot).map(NetworkSessionId);
                    if let Some(old_session) = old_session
                        .filter(|old_session| leader.connections.contains_key(old_session))
                    {
                        leader.probes.insert(old_session, id);
                        self.set_stage(id, ConnectionStage::Probing(handshake));
                        return self.set_leader_timer(
                            world,
                            PROBE_TIMEOUT_MS,
                            LeaderTimer::Unanswered(id),
                        );
                    }
                    HandshakeResponse::IsCopied(false)
                }
                HandshakeRequest::CheckNewest { host } => {
                    HandshakeResponse::IsNewest(leader.hosts.is_newest(host, id.0))
                }
                HandshakeRequest::Propose { account, action } => {
                    self.set_stage(id, ConnectionStage::Proposing(handshake));
                    return self.propose(world, account, action, Waiter::Handshake(id));
                }
                HandshakeRequest::Welcome { host, boot, plan } => {
                    return self.welcome(world, id, (host, boot), plan);
                }
                HandshakeRequest::Reject(_) => return self.end_session(world, id),
            };
        }
    }

    fn set_stage(&mut self, id: NetworkSessionId, stage: ConnectionStage) {
        if let Some(connection) = self.connection(id) {
            connection.stage = stage;
        }
    }

    /// Sends a host the `Welcome` message. Messages from the host are buffered until the tasks to
    /// resend are read and the actors know the session.
    fn welcome(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        (host, boot): (HostKey, BootId),
        plan: Box<Reconciliation>,
    ) {
        let now = self.wall_clock(world);
        let Some((cluster, leader)) = self.leader_mut() else { return };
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
                .filter_map(|node| launch_batch::node_grant(world, cluster, *node))
                .collect(),
            keep: plan.keep.clone(),
            storage_endpoints: Vec::new(),
            members: Vec::new(),
        };

        // The tasks to resend are read first, from the disk that also holds the log.
        let needs_read = !plan.resend.is_empty();
        connection.stage =
            ConnectionStage::Welcomed { host, boot, lease_ms, plan, buffered: Vec::new() };
        world.send(id, Side::Coordinator, Packet::Welcome(Box::new(welcome)));

        let delay_ms = if needs_read {
            world.scenario.cluster.commit_ms.draw(&mut world.chance)
        } else {
            world.chance.between(0, ACTIVATE_DELAY_MAX_MS)
        };
        self.set_leader_timer(world, delay_ms, LeaderTimer::Up(id));
    }

    /// Makes `id` the host's active session, resends lost task chunks and handles the buffered
    /// frames.
    pub(super) fn activate_session(&mut self, world: &mut World, id: NetworkSessionId) {
        let Some(connection) = self.connection(id) else { return };
        let stage = std::mem::replace(&mut connection.stage, ConnectionStage::Greeting);
        let ConnectionStage::Welcomed { host, boot, lease_ms, plan, buffered } = stage else {
            return;
        };
        connection.stage = ConnectionStage::Open { host };

        let resend = plan.resend.iter().filter(|_| !world.has_bug(Sabotage::ForgetChunks));
        let chunks: Vec<LeaderMessage> = resend
            .filter_map(|(node, attempts)| self.launch_message(world, *node, attempts))
            .collect();
        world.counts.chunks_sent_again += chunks.len() as u64;
        for message in chunks {
            self.send_to_host(world, id, message);
        }

        let session = id.0;
        let attempts = plan.attempts();
        let welcomed = WelcomedHost { host, session, boot, lease_ms, nodes: plan.nodes, attempts };
        let drops_launches = world.has_bug(Sabotage::ReconcileTooEarly);
        self.decide(world, |core, now, cluster| {
            let mut effects = core.on_welcomed(now, cluster, welcomed);
            effects
                .retain(|effect| !drops_launches || !matches!(effect, HostsEffect::Launch { .. }));
            effects
        });

        for frame in buffered {
            self.on_frame(world, id, frame);
        }
    }

    fn on_frame(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        frame: SessionFrame<HostMessage>,
    ) {
        let Some(connection) = self.connection(id) else { return };
        let host = match &mut connection.stage {
            ConnectionStage::Open { host } => *host,
            ConnectionStage::Welcomed { buffered, .. } => return buffered.push(frame),
            _ => return self.end_session(world, id),
        };

        match frame {
            SessionFrame::Ping { sent_ms } => self.on_ping(world, id, host, sent_ms),
            SessionFrame::Message { number, message } => {
                match connection.session.inbox.accept(number) {
                    Ok(AcceptOutcome::New) => self.on_message(world, id, host, number, message),
                    Ok(AcceptOutcome::Duplicate) => {}
                    Err(_) => self.end_session(world, id),
                }
            }
            SessionFrame::Ack { up_to } => {
                if connection.session.outbox.ack(up_to).is_err() {
                    self.end_session(world, id);
                }
            }
            SessionFrame::Lease(_) => self.end_session(world, id),
        }
    }

    fn on_ping(&mut self, world: &mut World, id: NetworkSessionId, host: HostKey, sent_ms: u64) {
        let now = self.now(world);
        // The lease counts from when a majority last confirmed this leader.
        let quorum_ms = self.raft.quorum_ms(now.ms);
        let Some((_, leader)) = self.leader_mut() else { return };
        if let Some(lease_ms) = leader.hosts.on_ping(now, host, id.0, quorum_ms) {
            let lease = LeaseRenewal { sent_ms, lease_ms, now: now.time };
            world.send(
                id,
                Side::Coordinator,
                Packet::FromLeader(Box::new(SessionFrame::Lease(lease))),
            );
        }
    }

    fn on_message(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        host: HostKey,
        number: u64,
        message: HostMessage,
    ) {
        let Some((cluster, _)) = self.leader_mut() else { return };
        world.counts.nodes_rebooted += u64::from(matches!(message, HostMessage::Rebooted { .. }));

        let (account, mut actions) = match translate(cluster, host, message) {
            MessageHandling::Nothing => return self.mark_durable(world, id, number),
            MessageHandling::Asks { node, slots } => {
                self.decide(world, |core, _, cluster| {
                    core.on_slot_request(cluster, host, node, slots)
                });
                return self.mark_durable(world, id, number);
            }
            MessageHandling::Answer(answer) => {
                self.send_to_host(world, id, answer);
                return self.mark_durable(world, id, number);
            }
            MessageHandling::Propose { account, actions } => (account, actions),
        };

        for action in &mut actions {
            if let Action::Report { node, attempts } = action {
                world.counts.fenced += count_fenced(cluster, attempts);
                if world.has_bug(Sabotage::SkipFence) {
                    rewrite_to_latest_attempt(cluster, node, attempts);
                }
            }
        }

        if world.has_bug(Sabotage::AcknowledgeBeforeDurable) {
            self.mark_durable(world, id, number);
            self.acknowledge(world, id, u64::MAX);
        }

        let last = actions.pop();
        for action in actions {
            self.propose(world, account, action, Waiter::Absent);
        }
        if let Some(action) = last {
            self.propose(world, account, action, Waiter::Report(id, number));
        }
    }

    /// Marks a host's message as durable, so that it can be acknowledged.
    pub(super) fn mark_durable(&mut self, world: &mut World, id: NetworkSessionId, number: u64) {
        let now_ms = self.clock_ms(world);
        let Some(connection) = self.connection(id) else { return };
        match connection.session.inbox.durable(number) {
            Ok(Some(up_to)) => {
                let is_timer_set = connection.acks.due_ms().is_some();
                connection.acks.mark_durable(now_ms, up_to);
                if !is_timer_set || connection.acks.due_ms() <= Some(now_ms) {
                    self.acknowledge(world, id, now_ms);
                }
            }
            Ok(None) => {}
            Err(_) => self.end_session(world, id),
        }
    }

    /// Sends a host the acknowledgement that is due, or sets a timer for it.
    pub(super) fn acknowledge(&mut self, world: &mut World, id: NetworkSessionId, now_ms: u64) {
        let Some(HostConnection { acks, .. }) = self.connection(id) else { return };
        if let Some(up_to) = acks.take(now_ms) {
            world.send(
                id,
                Side::Coordinator,
                Packet::FromLeader(Box::new(SessionFrame::Ack { up_to })),
            );
        } else if let Some(due_ms) = acks.due_ms() {
            self.set_leader_timer(world, due_ms - now_ms, LeaderTimer::Acknowledge(id));
        }
    }

    /// Sends a numbered message to a host.
    pub(super) fn send_to_host(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        message: LeaderMessage,
    ) {
        let Some(connection) = self.connection(id) else { return };
        match connection.session.outbox.push((), 0) {
            Ok(number) => {
                let frame = Box::new(SessionFrame::Message { number, message });
                world.send(id, Side::Coordinator, Packet::FromLeader(frame));
            }
            Err(_) => self.end_session(world, id),
        }
    }

    /// Ends a session after a delay: the real session is a separate task, which accepts the host's
    /// messages until that task is notified.
    pub(super) fn schedule_session_end(&mut self, world: &mut World, id: NetworkSessionId) {
        let delay_max_ms = if world.chance.chance(SLOW_ENDS_PER_MILLION) {
            SLOW_END_DELAY_MAX_MS
        } else {
            END_DELAY_MAX_MS
        };
        let delay_ms = world.chance.between(0, delay_max_ms);
        self.set_leader_timer(world, delay_ms, LeaderTimer::End(id));
    }

    /// Closes a session from the leader's side and cleans up.
    pub(super) fn end_session(&mut self, world: &mut World, id: NetworkSessionId) {
        world.close(id, Side::Coordinator, false);
        self.session_over(world, id);
    }

    /// Cleans up after a session that ended for any reason.
    pub fn session_over(&mut self, world: &mut World, id: NetworkSessionId) {
        let Some((_, leader)) = self.leader_mut() else { return };
        let Some(connection) = leader.connections.remove(&id) else { return };

        let connection_count = leader.connected.entry(connection.peer).or_insert(1);
        *connection_count -= 1;
        if *connection_count == 0 {
            leader.connected.remove(&connection.peer);
            leader.files.gone(peer(connection.peer.into()));
        }

        let waiting = leader.probes.remove(&id);
        if let ConnectionStage::Open { host } = connection.stage {
            self.decide(world, |core, _, cluster| core.on_session_over(cluster, host, id.0));
        }
        if let Some(waiting) = waiting {
            self.on_probe_done(world, waiting);
        }
    }
}

/// Returns the action that admits a peer as a worker, as joining with a token does.
fn admit_action(peer: String) -> Action {
    Action::MemberAdmit {
        token: None,
        admission: Box::new(admission(peer, MemberRole::Worker)),
        replacing: ReplacementMode::AtOnce,
    }
}

/// Counts the reports that are not about the latest attempt of their task.
fn count_fenced(cluster: &Cluster, attempts: &[AttemptReport]) -> u64 {
    attempts.iter().filter(|report| cluster.run(report.attempt).is_none()).count() as u64
}

/// Rewrites reports to name the latest attempt, as if the leader did not check which attempt they
/// are about.
fn rewrite_to_latest_attempt(
    cluster: &Cluster,
    node: &mut NodeKey,
    attempts: &mut [AttemptReport],
) {
    for report in &mut *attempts {
        if let Some(task) = cluster.task(report.attempt.task) {
            report.attempt.attempt = task.attempt;
        }
    }

    let latest = attempts.first().and_then(|report| cluster.task(report.attempt.task));
    *node = latest.and_then(|task| task.last_node).unwrap_or(*node);
}
