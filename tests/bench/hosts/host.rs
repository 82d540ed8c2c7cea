//! One benchmark host: the worker's real session and node state machines, with simulated processes.

use crate::seen::Seen;
use lote_coordinator::clock::monotonic;
use lote_shared::network::{Network, NetworkConfig, PeerIdentity};
use lote_types::model::{
    AttemptOutcome, AttemptRef, BootId, HostCapacity, Machine, NodeKey, Resources, Usage,
};
use lote_types::protocol::host::{
    Hello, LeaderMessage, NodeGrant, PROTOCOL, PROTOCOL_LABEL, Welcome,
};
use lote_types::protocol::session::LeaseClock;
use lote_worker::attempt::assigned_attempt::AssignedAttempt;
use lote_worker::machine::clock::{HostClock, HostTime};
use lote_worker::node::state_machine::{NodeEffect, NodeMachine};
use lote_worker::session::coordinators::KnownCoordinators;
use lote_worker::session::outbox::HostOutbox;
use lote_worker::session::{Coordinator, SessionEvent, SessionTask};
use lote_worker::transfer::cluster_store::StorageEndpoints;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const EVENTS_MAX: usize = 256;
const LOOK_EVERY_MS: u64 = 60_000;
const MEMORY_MIB: u64 = 1 << 20;
const DISK_MIB: u64 = 1 << 20;
/// Typical resource usage of a small program.
const USED: Usage =
    Usage { user_ms: 1, kernel_ms: 1, reads: 20, writes: 2, read_bytes: 0, written_bytes: 4_096 };
const PEAK_MIB: u32 = 12;

/// A host that has not started its session yet.
pub struct Host {
    pub identity: PeerIdentity,
    pub name: String,
    /// The id of the host's machine.
    pub machine: String,
    pub cores: u32,
    pub coordinators: Vec<Coordinator>,
}

impl Host {
    pub async fn start(self, folder: &Path, seen: Arc<Seen>) -> anyhow::Result<()> {
        let folder = folder.join(&self.name);
        std::fs::create_dir_all(&folder)?;
        let network = Network::start(NetworkConfig::new(self.identity, Vec::new())).await?;
        let outgoing = HostOutbox::new();
        let clock = HostClock::new();
        let (events, session) = mpsc::channel(EVENTS_MAX);
        let task = SessionTask {
            coordinators: KnownCoordinators::open(&folder, network.clone(), &self.coordinators),
            network,
            outgoing: outgoing.clone(),
            clock: clock.clone(),
            on_lease: Box::new(|_, _| {}),
            events,
            lease: Arc::new(Mutex::new(LeaseClock::new())),
            home: StorageEndpoints::default(),
            folders: None,
        };
        tokio::spawn(task.run());
        let has = Resources { cores: self.cores, memory_mib: MEMORY_MIB, gpus: 0 };
        let machine = Machine { id: self.machine.clone(), has };
        let labels = vec![(PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string()), machine.label()];
        let hello = Hello {
            name: self.name,
            boot: BootId(rand::random()),
            capacity: HostCapacity {
                cores: self.cores,
                memory_mib: MEMORY_MIB,
                disk_mib: DISK_MIB,
                labels,
            },
            software: lote_types::build_name::name().to_owned(),
            address: "127.0.0.1".to_owned(),
            nodes: Vec::new(),
            attempts: Vec::new(),
            machine: self.machine,
        };
        let running =
            Running { hello, outgoing, clock, seen, nodes: BTreeMap::new(), ends: BTreeSet::new() };
        tokio::spawn(running.run(session));
        Ok(())
    }
}

struct Node {
    machine: NodeMachine,
    /// For each free slot, the time at which its last task ended.
    free: VecDeque<Duration>,
}

struct Running {
    /// Template for the `Hello`, without the current nodes and attempts.
    hello: Hello,
    outgoing: HostOutbox,
    clock: HostClock,
    seen: Arc<Seen>,
    nodes: BTreeMap<NodeKey, Node>,
    /// End times of the simulated processes, by the boot clock.
    ends: BTreeSet<(u64, NodeKey, AttemptRef)>,
}

impl Running {
    async fn run(mut self, mut session: mpsc::Receiver<SessionEvent>) {
        loop {
            let now = self.clock.now();
            let nodes = self.nodes.values().filter_map(|node| node.machine.next_time_ms(now));
            let due_ms = nodes.chain(self.ends.first().map(|(end_ms, ..)| *end_ms)).min();
            let wait_ms = due_ms.map_or(LOOK_EVERY_MS, |due_ms| due_ms.saturating_sub(now.ms));
            tokio::select! {
                event = session.recv() => match event {
                    Some(event) => self.on_session(event),
                    None => return,
                },
                () = tokio::time::sleep(Duration::from_millis(wait_ms)) => self.on_time(),
            }
        }
    }

    fn on_time(&mut self) {
        let now = self.clock.now();
        while let Some(ended) = self.ends.first().copied().filter(|(end_ms, ..)| *end_ms <= now.ms)
        {
            self.ends.remove(&ended);
            let (_, node, attempt) = ended;
            self.end(node, attempt, exited());
        }
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.step(node, NodeMachine::on_time);
        }
    }

    fn on_session(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::NeedHello(reply) => {
                let held = |(key, node): (&NodeKey, &Node)| {
                    let key = *key;
                    node.machine.inventory().into_iter().map(move |attempt| (key, attempt))
                };
                let attempts = self.nodes.iter().flat_map(held).collect();
                let nodes = self.nodes.keys().copied().collect();
                let _ = reply.send(Hello { nodes, attempts, ..self.hello.clone() });
            }
            SessionEvent::Welcome { welcome, restarted } => self.on_welcome(*welcome, restarted),
            SessionEvent::Message(message) => self.on_leader(message),
            SessionEvent::Acknowledged(acknowledged) => {
                for (node, attempts) in acknowledged {
                    self.step(node, |machine, now| machine.on_acknowledged(now, &attempts));
                }
            }
            SessionEvent::Refused | SessionEvent::Disconnected => {}
        }
    }

    fn on_welcome(&mut self, welcome: Welcome, restarted: bool) {
        self.seen.welcome();
        let keep: BTreeSet<AttemptRef> = welcome.keep.into_iter().collect();
        let granted: BTreeSet<NodeKey> = welcome.grants.iter().map(|grant| grant.node).collect();
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.step(node, |machine, now| machine.on_session(now, &keep, restarted));
            if !granted.contains(&node) {
                self.step(node, NodeMachine::on_revoke);
            }
        }
        welcome.grants.into_iter().for_each(|grant| self.on_grant(grant));
    }

    fn on_leader(&mut self, message: LeaderMessage) {
        match message {
            LeaderMessage::Grant(grant) => self.on_grant(*grant),
            message => {
                if let Some(node) = message.node() {
                    self.step(node, |machine, now| machine.on_leader(now, message));
                }
            }
        }
    }

    fn on_grant(&mut self, grant: NodeGrant) {
        let key = grant.node;
        if self.nodes.contains_key(&key) {
            return self.step(key, |machine, now| machine.on_grant(now, grant));
        }
        let (machine, effects) = NodeMachine::grant(grant, self.clock.now());
        self.nodes.insert(key, Node { machine, free: VecDeque::new() });
        self.carry_out(key, effects);
    }

    fn step(
        &mut self,
        key: NodeKey,
        step: impl FnOnce(&mut NodeMachine, HostTime) -> Vec<NodeEffect>,
    ) {
        let now = self.clock.now();
        if let Some(node) = self.nodes.get_mut(&key) {
            let effects = step(&mut node.machine, now);
            self.carry_out(key, effects);
        }
    }

    fn carry_out(&mut self, key: NodeKey, effects: Vec<NodeEffect>) {
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front() {
            let now = self.clock.now();
            let Some(node) = self.nodes.get_mut(&key) else { return };
            let more = match effect {
                NodeEffect::Tell(message) => {
                    self.outgoing.push(message);
                    continue;
                }
                NodeEffect::Start(work) => {
                    if let Some(ended) = node.free.pop_front() {
                        self.seen.starts_after(ended);
                    }
                    let attempt = work.launch.attempt;
                    match length_ms(&work) {
                        0 => node.end(now, attempt, exited()),
                        length_ms => {
                            self.ends.insert((now.ms + length_ms, key, attempt));
                            continue;
                        }
                    }
                }
                NodeEffect::Kill { attempt, .. } | NodeEffect::HostStopping { attempt } => {
                    self.ends.retain(|(_, _, running)| *running != attempt);
                    node.end(now, attempt, AttemptOutcome::Killed { exit_code: None })
                }
                NodeEffect::MakeDirectories => node.machine.on_directories(now, Ok(())),
                NodeEffect::RunStartTask { .. } => node.machine.on_start_task_ended(now, exited()),
                NodeEffect::Wipe => node.machine.on_wiped(),
                NodeEffect::Gone => {
                    self.nodes.remove(&key);
                    return;
                }
                // These effects concern files and real processes, and this host has neither.
                NodeEffect::EndStartTask { .. }
                | NodeEffect::Prepare(_)
                | NodeEffect::Regrant(_)
                | NodeEffect::ConfirmIdle { .. }
                | NodeEffect::LastTry { .. }
                | NodeEffect::WallClock { .. }
                | NodeEffect::RemoveDirectories(_)
                | NodeEffect::Pack { .. }
                | NodeEffect::Remember(_)
                | NodeEffect::Forget(_) => continue,
            };
            queue.extend(more);
        }
    }

    fn end(&mut self, key: NodeKey, attempt: AttemptRef, outcome: AttemptOutcome) {
        let now = self.clock.now();
        if let Some(node) = self.nodes.get_mut(&key) {
            let effects = node.end(now, attempt, outcome);
            self.carry_out(key, effects);
        }
    }
}

impl Node {
    fn end(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
    ) -> Vec<NodeEffect> {
        self.free.push_back(monotonic());
        let mut effects = self.machine.on_attempt_ended(now, attempt, outcome, 0);
        effects.extend(self.machine.on_used(now, attempt, USED, PEAK_MIB));
        effects
    }
}

fn exited() -> AttemptOutcome {
    AttemptOutcome::Exited { exit_code: 0, upload: None }
}

/// A random run time between zero and twice the command's `sleep`, so that tasks which start
/// together do not end together.
fn length_ms(work: &AssignedAttempt) -> u64 {
    let seconds =
        work.launch.spec.command_line.strip_prefix("sleep ").and_then(|text| text.parse().ok());
    let mean = Duration::try_from_secs_f64(seconds.unwrap_or(0.0)).unwrap_or_default();
    let most_ms = u64::try_from(mean.as_millis()).unwrap_or(0).saturating_mul(2);
    rand::random_range(0..=most_ms)
}
