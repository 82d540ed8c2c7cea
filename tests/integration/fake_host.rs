//! A host that speaks the real session protocol over the real network but simulates its processes.
//! A task with the command `forever` never ends, a task with the command `gap` ends when
//! [`FakeHost::end_gap_tasks`] is called, and any other task ends at once with exit code 0.

use lote_shared::network::{
    Multiaddr, Network, NetworkConfig, PeerId, PeerIdentity, PeerRole, Protocol, ReceiveHalf,
    SendHalf,
};
use lote_shared::protocol_io::members::{self, Member};
use lote_types::model::{AttemptOutcome, AttemptRef, BootId, HostCapacity, NodeKey, Timestamp};
use lote_types::protocol::host::{
    AttemptEnd, AttemptReport, Greeting, Hello, HelloResponse, HostMessage, LeaderMessage,
    LeaderRedirect, NodePhase, PROTOCOL, PROTOCOL_LABEL, SessionFrame, Welcome,
};
use lote_types::protocol::session::{Session, SessionLimits};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

const CORES: u32 = 16;
const ASK: u32 = 4;
const PING_EVERY: Duration = Duration::from_millis(300);

/// Observations that the tests check.
#[derive(Debug, Default)]
struct Observations {
    sessions: u64,
    kills: u64,
    /// Redirects from coordinators that do not lead.
    redirects: Vec<LeaderRedirect>,
    /// Every attempt that this host started, listed once per start.
    begun: Vec<AttemptRef>,
    refused: Option<String>,
    members: Vec<Member>,
}

#[derive(Debug, Default)]
struct Shared {
    seen: Mutex<Observations>,
    /// Running attempts.
    held: Mutex<BTreeMap<(NodeKey, AttemptRef), Kind>>,
    ended: Mutex<BTreeSet<(NodeKey, AttemptRef)>>,
    wake: Notify,
    frozen: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Forever,
    Gap,
}

pub struct FakeHost {
    shared: Arc<Shared>,
    pub network: Network,
    task: tokio::task::JoinHandle<()>,
}

impl FakeHost {
    pub async fn start(
        identity: PeerIdentity,
        leader: PeerId,
        addresses: Vec<Multiaddr>,
    ) -> FakeHost {
        FakeHost::with_boot(identity, 1, vec![(leader, addresses)]).await
    }

    /// Starts a host with this boot id. A different `boot` id represents another machine, or the
    /// same machine after a reboot.
    pub async fn with_boot(
        identity: PeerIdentity,
        boot: u64,
        coordinators: Vec<(PeerId, Vec<Multiaddr>)>,
    ) -> FakeHost {
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        let network = Network::start(NetworkConfig::new(identity, listen)).await.unwrap();
        network.set_allowed(
            coordinators.iter().map(|(peer, _)| (*peer, PeerRole::Coordinator)).collect(),
        );
        for (peer, addresses) in &coordinators {
            for address in addresses {
                network.add_address(*peer, address.clone());
            }
        }
        let shared = Arc::new(Shared::default());
        let peers = coordinators.into_iter().map(|(peer, _)| peer).collect();
        let task = tokio::spawn(serve(network.clone(), peers, BootId(boot), Arc::clone(&shared)));
        FakeHost { shared, network, task }
    }

    pub fn kills(&self) -> u64 {
        self.shared.seen.lock().kills
    }

    pub fn sessions(&self) -> u64 {
        self.shared.seen.lock().sessions
    }

    pub fn redirects(&self) -> Vec<LeaderRedirect> {
        self.shared.seen.lock().redirects.clone()
    }

    pub fn begun(&self) -> Vec<AttemptRef> {
        self.shared.seen.lock().begun.clone()
    }

    pub fn refused(&self) -> Option<String> {
        self.shared.seen.lock().refused.clone()
    }

    pub fn members(&self) -> Vec<Member> {
        self.shared.seen.lock().members.clone()
    }

    /// Ends every `gap` task now, even if the host has no session in which to report it.
    pub fn end_gap_tasks(&self) {
        let mut ended = self.shared.ended.lock();
        for (key, kind) in self.shared.held.lock().iter() {
            if *kind == Kind::Gap {
                ended.insert(*key);
            }
        }
        drop(ended);
        self.shared.wake.notify_one();
    }

    /// Stops reading and answering, but leaves its streams open, as a frozen machine does.
    pub fn freeze(&self) {
        self.shared.frozen.store(true, Ordering::Relaxed);
        self.shared.wake.notify_one();
    }
}

impl Drop for FakeHost {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(network: Network, mut coordinators: Vec<PeerId>, boot: BootId, shared: Arc<Shared>) {
    loop {
        // Reconnect after a session breaks; the tests count the sessions.
        let directed = join(&network, coordinators[0], boot, &shared).await;
        match directed.and_then(|directions| directions.leader?.parse().ok()) {
            Some(leader) => coordinators.insert(0, leader),
            None => coordinators.rotate_left(1),
        }
        coordinators.truncate(8);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Runs one session with `peer`. Returns the redirect if `peer` is not the leader.
async fn join(
    network: &Network,
    peer: PeerId,
    boot: BootId,
    shared: &Shared,
) -> Option<LeaderRedirect> {
    let mut stream = network.open(peer, Protocol::Session).await.ok()?;
    let mut session = Session::<HostMessage>::new(SessionLimits::default());
    stream.send(&session.offer()).await.ok()?;
    let answer = match stream.receive().await.ok()?? {
        Greeting::Leads(answer) => answer,
        Greeting::Elsewhere(directions) => {
            let known = members::read(&directions.coordinators);
            network.set_allowed(known.iter().map(|member| (member.peer, member.role)).collect());
            for member in known {
                member
                    .addresses
                    .into_iter()
                    .for_each(|address| network.add_address(member.peer, address));
            }
            shared.seen.lock().redirects.push(directions.clone());
            return Some(directions);
        }
    };
    session.on_answer(answer).ok()?;
    let labels = vec![(PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string())];
    let capacity = HostCapacity { cores: CORES, memory_mib: 65_536, disk_mib: 65_536, labels };
    let held = shared.held.lock().keys().copied().collect();
    let hello = Hello {
        name: "fake".to_owned(),
        boot,
        capacity,
        software: "test".to_owned(),
        address: "127.0.0.1".to_owned(),
        nodes: Vec::new(),
        attempts: held,
        machine: String::new(),
    };
    stream.send(&hello).await.ok()?;
    let welcome = match stream.receive().await.ok()?? {
        HelloResponse::Welcome(welcome) => welcome,
        HelloResponse::Retired => panic!("no leader sends this"),
        HelloResponse::Refused(why) => {
            shared.seen.lock().refused = Some(why);
            return None;
        }
    };
    {
        let mut seen = shared.seen.lock();
        seen.sessions += 1;
        seen.members = welcome.members.clone();
    }
    let (send, receive) = stream.split();
    let mut talk = FakeSession { session, send, shared, now: welcome.now };
    talk.run(*welcome, receive).await;
    None
}

struct FakeSession<'a> {
    session: Session<HostMessage>,
    send: SendHalf,
    shared: &'a Shared,
    now: Timestamp,
}

impl FakeSession<'_> {
    async fn run(&mut self, welcome: Welcome, mut receive: ReceiveHalf) {
        for grant in welcome.grants {
            self.ready(grant.node).await;
        }
        loop {
            if self.shared.frozen.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            self.report_ended().await;
            let frame = tokio::select! {
                frame = receive.receive::<SessionFrame<LeaderMessage>>() => frame,
                () = self.shared.wake.notified() => continue,
                () = tokio::time::sleep(PING_EVERY) => {
                    let _ = self.send.send(&SessionFrame::<HostMessage>::Ping { sent_ms: 1 }).await;
                    continue;
                }
            };
            match frame {
                Ok(Some(SessionFrame::Message { number, message })) => {
                    self.take(message).await;
                    let _ = self.session.inbox.accept(number);
                    if let Ok(Some(up_to)) = self.session.inbox.durable(number) {
                        let _ = self.send.send(&SessionFrame::<HostMessage>::Ack { up_to }).await;
                    }
                }
                Ok(Some(SessionFrame::Ack { up_to })) => self.session.outbox.ack(up_to).unwrap(),
                Ok(Some(SessionFrame::Ping { .. })) => {
                    let _ = self.send.send(&SessionFrame::<HostMessage>::Ping { sent_ms: 1 }).await;
                }
                Ok(Some(SessionFrame::Lease(_))) => {}
                _ => return,
            }
        }
    }

    async fn say(&mut self, message: HostMessage) {
        let number = self.session.outbox.push(message.clone(), 0).expect("room for a message");
        let _ = self.send.send(&SessionFrame::Message { number, message }).await;
    }

    async fn ready(&mut self, node: NodeKey) {
        self.say(HostMessage::Node {
            node,
            phase: NodePhase::Ready,
            start_task: None,
            errors: Vec::new(),
        })
        .await;
        self.say(HostMessage::Ask { node, slots: ASK }).await;
    }

    /// Reports the ended `gap` tasks, including those that ended between sessions. Each end is sent
    /// once, acknowledged or not.
    async fn report_ended(&mut self) {
        let ended: Vec<_> = self.shared.ended.lock().iter().copied().collect();
        for (node, attempt) in ended {
            let reports =
                vec![AttemptReport { attempt, started: Some(self.now), end: Some(self.exited()) }];
            self.say(HostMessage::Report { node, attempts: reports }).await;
            self.shared.ended.lock().remove(&(node, attempt));
            self.shared.held.lock().remove(&(node, attempt));
        }
    }

    fn exited(&self) -> AttemptEnd {
        AttemptEnd { at: self.now, outcome: AttemptOutcome::Exited { exit_code: 0, upload: None } }
    }

    async fn take(&mut self, message: LeaderMessage) {
        match message {
            LeaderMessage::Grant(grant) => self.ready(grant.node).await,
            LeaderMessage::Run(chunk) => {
                let node = chunk.node;
                let mut attempts = Vec::new();
                for launch in chunk.tasks {
                    let kind = match launch.spec.command_line.as_str() {
                        "forever" => Some(Kind::Forever),
                        "gap" => Some(Kind::Gap),
                        _ => None,
                    };
                    self.shared.seen.lock().begun.push(launch.attempt);
                    if let Some(kind) = kind {
                        self.shared.held.lock().insert((node, launch.attempt), kind);
                    }
                    let end = kind.is_none().then(|| self.exited());
                    attempts.push(AttemptReport {
                        attempt: launch.attempt,
                        started: Some(self.now),
                        end,
                    });
                }
                self.say(HostMessage::Report { node, attempts }).await;
            }
            LeaderMessage::Kill { .. } => self.shared.seen.lock().kills += 1,
            LeaderMessage::Revoke(node) => self.say(HostMessage::NodeGone { node }).await,
            LeaderMessage::Recall { node, .. } => {
                self.say(HostMessage::Recalled { node, attempts: Vec::new() }).await;
            }
            LeaderMessage::Members { members, .. } => self.shared.seen.lock().members = members,
            LeaderMessage::WallClock { .. }
            | LeaderMessage::Limits { .. }
            | LeaderMessage::Clean { .. }
            | LeaderMessage::AgeTime(_)
            | LeaderMessage::Hints(_)
            | LeaderMessage::Trust(_)
            | LeaderMessage::RebootMachine(_)
            | LeaderMessage::Reboot { .. }
            | LeaderMessage::Forget { .. }
            | LeaderMessage::SlurmJobsEnded { .. }
            | LeaderMessage::ConfirmIdle { .. }
            | LeaderMessage::JobsEnded { .. } => {}
        }
    }
}
