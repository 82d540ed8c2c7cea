//! A fake leader for one worker: real network, real session, scripted decisions.

#![allow(dead_code)]
#![expect(
    clippy::disallowed_methods,
    reason = "this leader is a process of its own kind, with the machine's clock"
)]

use lote_shared::network::{
    IncomingStreams, Network, NetworkConfig, PeerId, PeerIdentity, PeerRole, PeerStream, Protocol,
};
use lote_shared::protocol_io::data::{self, DataRequest, DataResponse};
use lote_shared::protocol_io::members::{Member, member};
use lote_types::model::{
    AccountId, Attempt, AttemptOutcome, AttemptRef, HostCapacity, HostKey, NodeKey, TaskId,
    TaskKey, Timestamp, UserIdentity,
};
use lote_types::protocol::host::{
    AttemptReport, AttemptRole, Greeting, Hello, HelloResponse, HostMessage, LeaderMessage,
    LeaderRedirect, LeaseRenewal, NodeGrant, NodePhase, PROTOCOL, SessionFrame, SharedJobData,
    TaskChunk, TaskLaunch, Welcome,
};
use lote_types::protocol::session::{
    ResumeOutcome, Session, SessionId, SessionLimits, SessionResume,
};
use lote_types::spec::{StartTask, TaskSpec};
use lote_worker::users::TaskUsers;
use lote_worker::{Worker, WorkerConfig};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub const NODE: NodeKey = NodeKey(3);
const PATIENCE: Duration = Duration::from_secs(30);

pub fn attempt(task: u64) -> AttemptRef {
    AttemptRef { task: TaskKey(task), attempt: Attempt(1) }
}

pub fn grant(node: NodeKey, slots: u16, start_task: Option<StartTask>) -> NodeGrant {
    NodeGrant {
        node,
        node_id: format!("tvm-{node}"),
        pool_id: "pool".into(),
        account: AccountId(1),
        account_name: "local".into(),
        account_url: "http://batch".into(),
        dedicated: true,
        slots,
        cores: 2,
        start_task,
    }
}

pub fn start_task(command_line: &str) -> StartTask {
    StartTask {
        command_line: command_line.into(),
        container: None,
        resource_files: vec![],
        environment: vec![],
        user_identity: UserIdentity::default(),
        has_shared_on_path: false,
        max_retry_count: 0,
        wait_for_success: true,
        azure_route: None,
        system: None,
        system_obstacle: None,
    }
}

pub fn launch(task: u64, command_line: &str) -> TaskLaunch {
    TaskLaunch {
        attempt: attempt(task),
        job: 0,
        slots: 1,
        wall_clock_ms: None,
        retention_ms: Some(3_600_000),
        last_try: true,
        part: AttemptRole::Whole,
        grant: Default::default(),
        spec: TaskSpec::new(TaskId::new(&format!("t{task}")).unwrap(), command_line.into()),
    }
}

pub async fn worker(directory: &Path, leader: &Leader, identity: &PeerIdentity) -> Worker {
    worker_with(directory, leader, identity, keeper_command()).await
}

pub fn keeper_command() -> Vec<OsString> {
    match option_env!("CARGO_BIN_EXE_lote-test-keeper") {
        Some(program) => vec![program.into()],
        // An example has no test keeper binary, so it starts its own executable as the keeper.
        None => vec![std::env::current_exe().unwrap().into(), "keeper".into()],
    }
}

pub async fn worker_with(
    directory: &Path,
    leader: &Leader,
    identity: &PeerIdentity,
    keeper: Vec<OsString>,
) -> Worker {
    let capacity = HostCapacity { cores: 2, memory_mib: 1024, disk_mib: 1024, labels: vec![] };
    let coordinator = (leader.network.peer(), leader.network.addresses());
    let mut config = WorkerConfig::new(
        directory.join("data"),
        "host".into(),
        vec![coordinator],
        capacity,
        keeper,
    );
    config.identity = Some(identity.clone());
    config.grace = Duration::from_millis(300);
    // Run tasks as the worker's user, so that root behaves like any user.
    // `tests/clients/test_users.py` tests the other modes.
    config.task_users = Some(TaskUsers::Worker);
    config.retries.first_delay = Duration::from_millis(5);
    config.retries.patience = Duration::from_secs(2);
    Worker::start(config).await.unwrap()
}

pub struct Leader {
    pub network: Network,
    incoming: IncomingStreams,
    stream: Option<PeerStream>,
    session: Session<LeaderMessage>,
    sent: u64,
    pub lease_ms: u64,
    /// Whether pings are answered.
    pub renews: bool,
    pub grants: Vec<NodeGrant>,
    /// Attempts that the next `Welcome` message tells the host to keep; `None` keeps its whole
    /// inventory.
    pub keep: Option<BTreeSet<AttemptRef>>,
    pub hello: Option<Hello>,
    seen: VecDeque<HostMessage>,
    /// Reports of ended attempts.
    pub ends: BTreeMap<AttemptRef, AttemptReport>,
    pub asked: u32,
    /// Whether messages are acknowledged.
    pub acknowledges: bool,
    pub pings: u32,
    /// The member list sent in the `Welcome` message.
    pub members: Vec<Member>,
}

fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64)
}

/// Answers the query that a node sends before it is wiped.
async fn want_no_output(mut incoming: IncomingStreams) {
    while let Some((_, mut stream)) = incoming.next().await {
        if let Ok(Some(DataRequest::MissingOutput(_))) = data::receive(&mut stream).await {
            data::send(&mut stream, &DataResponse::MissingOutput(Vec::new())).await.unwrap();
            stream.close().await;
        }
    }
}

impl Leader {
    pub async fn new(worker: PeerId) -> Leader {
        let config = NetworkConfig::new(
            PeerIdentity::ephemeral(),
            vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()],
        );
        let network = Network::start(config).await.unwrap();
        network.set_allowed([(worker, PeerRole::Worker)].into());
        let incoming = network.accept(Protocol::Session).unwrap();
        tokio::spawn(want_no_output(network.accept(Protocol::ReusableData).unwrap()));
        Leader {
            network,
            incoming,
            stream: None,
            session: Session::new(SessionLimits::default()),
            sent: 0,
            lease_ms: 10_000,
            renews: true,
            grants: vec![],
            keep: None,
            hello: None,
            seen: VecDeque::new(),
            ends: BTreeMap::new(),
            asked: 0,
            acknowledges: true,
            pings: 0,
            members: vec![],
        }
    }

    /// Accepts the host's next stream and greets it. Returns whether a new session began.
    pub async fn greet(&mut self) -> bool {
        let (_, mut stream) = tokio::time::timeout(PATIENCE, self.incoming.next())
            .await
            .expect("no host came")
            .unwrap();
        let offer: SessionResume = stream.receive().await.unwrap().unwrap();
        let (answer, resumed) = self.session.on_offer(offer, SessionId(rand::random())).unwrap();
        stream.send(&Greeting::Leads(answer)).await.unwrap();
        let hello: Hello = stream.receive().await.unwrap().unwrap();
        let inventory = hello.attempts.iter().map(|(_, attempt)| *attempt);
        let keep =
            inventory.filter(|a| self.keep.as_ref().is_none_or(|keep| keep.contains(a))).collect();
        let grants = self.grants.clone();
        let lease_ms = self.lease_ms;
        let storage_endpoints = vec![];
        let members = self.members.clone();
        let welcome = Welcome {
            protocol: PROTOCOL,
            host: HostKey(1),
            lease_ms,
            now: now(),
            grants,
            keep,
            storage_endpoints,
            members,
        };
        stream.send(&HelloResponse::Welcome(Box::new(welcome))).await.unwrap();
        self.sent = self.session.outbox.acknowledged();
        self.stream = Some(stream);
        self.hello = Some(hello);
        resumed != ResumeOutcome::Continued
    }

    /// Accepts the host's next stream and redirects the host to `leader`.
    pub async fn redirect(&mut self, leader: Option<&Leader>) {
        let (_, mut stream) = tokio::time::timeout(PATIENCE, self.incoming.next())
            .await
            .expect("no host came")
            .unwrap();
        let _offer: SessionResume = stream.receive().await.unwrap().unwrap();
        let coordinators = leader.map(Leader::member).into_iter().collect();
        let leader = leader.map(|leader| leader.network.peer().to_string());
        stream
            .send(&Greeting::Elsewhere(LeaderRedirect { term: 2, leader, coordinators }))
            .await
            .unwrap();
        stream.close().await;
    }

    /// This leader's entry in a member list.
    pub fn member(&self) -> Member {
        member(self.network.peer(), PeerRole::Coordinator, &self.network.addresses())
    }

    /// Pings the host to check that it is alive.
    pub async fn probe(&mut self) {
        let stream = self.stream.as_mut().unwrap();
        stream.send(&SessionFrame::<LeaderMessage>::Ping { sent_ms: 0 }).await.unwrap();
    }

    /// Breaks the stream.
    pub fn hang_up(&mut self) {
        self.stream = None;
    }

    pub async fn say(&mut self, message: LeaderMessage) {
        self.session.outbox.push(message, 1).unwrap();
        self.send_waiting().await;
    }

    async fn send_waiting(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        while let Some(message) = self.session.outbox.get(self.sent + 1).cloned() {
            self.sent += 1;
            stream.send(&SessionFrame::Message { number: self.sent, message }).await.unwrap();
        }
    }

    pub async fn run(&mut self, tasks: Vec<TaskLaunch>) {
        let jobs = vec![SharedJobData { job_id: "job".into(), environment: vec![] }];
        self.say(LeaderMessage::Run(TaskChunk { node: NODE, jobs, tasks })).await;
    }

    /// Reads one frame; false if the stream ended.
    pub async fn turn(&mut self) -> bool {
        let Some(stream) = &mut self.stream else { return false };
        let frame = tokio::time::timeout(PATIENCE, stream.receive::<SessionFrame<HostMessage>>());
        let Ok(Some(frame)) = frame.await.expect("the host is silent") else {
            self.stream = None;
            return false;
        };
        // The host may have closed the stream before an answer. The next turn then finds its end.
        match frame {
            SessionFrame::Message { number, message } => {
                let new = self.session.inbox.accept(number).unwrap();
                if self.acknowledges
                    && let Some(up_to) = self.session.inbox.durable(number).unwrap()
                {
                    let _ = stream.send(&SessionFrame::<LeaderMessage>::Ack { up_to }).await;
                }
                if new == lote_types::protocol::session::AcceptOutcome::New {
                    self.take(message);
                }
            }
            SessionFrame::Ack { up_to } => self.session.outbox.ack(up_to).unwrap(),
            SessionFrame::Ping { sent_ms } => {
                self.pings += 1;
                if self.renews {
                    let lease = LeaseRenewal { sent_ms, lease_ms: self.lease_ms, now: now() };
                    let _ = stream.send(&SessionFrame::<LeaderMessage>::Lease(lease)).await;
                }
            }
            SessionFrame::Lease(_) => panic!("a host grants no lease"),
        }
        true
    }

    fn take(&mut self, message: HostMessage) {
        if let HostMessage::Ask { slots, .. } = &message {
            self.asked = *slots;
        }
        if let HostMessage::Report { attempts, .. } = &message {
            for report in attempts.iter().filter(|report| report.end.is_some()) {
                self.ends.insert(report.attempt, report.clone());
            }
        }
        self.seen.push_back(message);
    }

    /// Reads frames until `done` holds; panics on timeout or if the stream ends.
    pub async fn until(&mut self, what: &str, done: impl Fn(&Leader) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(started.elapsed() < PATIENCE, "never: {what}");
            assert!(self.turn().await, "the stream ended before: {what}");
        }
    }

    pub fn heard(&self, wanted: impl Fn(&HostMessage) -> bool) -> bool {
        self.seen.iter().any(wanted)
    }

    pub fn forget_heard(&mut self) {
        self.seen.clear();
    }

    pub async fn ready(&mut self) {
        self.until("the node is ready", |leader| {
            leader.heard(|m| matches!(m, HostMessage::Node { phase: NodePhase::Ready, .. }))
        })
        .await;
    }

    pub async fn outcome(&mut self, task: u64) -> AttemptOutcome {
        let wanted = attempt(task);
        self.until(&format!("task {task} ends"), |leader| leader.ends.contains_key(&wanted)).await;
        self.ends.remove(&wanted).unwrap().end.unwrap().outcome
    }

    pub async fn started(&mut self, task: u64) {
        let wanted = attempt(task);
        self.until(&format!("task {task} is started"), |leader| {
            leader.heard(|m| match m {
                HostMessage::Report { attempts, .. } => {
                    attempts.iter().any(|r| r.attempt == wanted)
                }
                _ => false,
            })
        })
        .await;
    }
}
