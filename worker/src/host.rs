//! The host loop, which connects the keeper, the nodes and the leader, and the supervisor that
//! restarts the loop.
//!
//! ```text
//!  HostSupervisor (thread) ── generation ──► Host loop ── NodeActor × n ── AttemptActor × m
//!                                             ▲    ▲
//!                              SessionTask ───┘    └─── keeper's events
//! ```
//!
//! A **generation** is everything that lives as long as one connection to the keeper. A lost keeper
//! connection, or a panic in the loop or in a node, drops the whole generation, and the next is
//! rebuilt from the keeper and the disk. Running processes are adopted with their context; ended
//! ones are collected and reported. Queued tasks and unfinished downloads are missing from the
//! inventory, so the leader hands them out again. A restart of the worker, a fault in it and an
//! upgrade therefore all work the same way. Failures back off from 0.1 to 30 s.

pub(crate) mod condition;
mod config;
mod inputs;
pub(crate) mod load;
mod reboot;
mod stopping;
mod succession;

use crate::WorkerConfig;
use crate::attempt::actor::{AttemptName, AttemptSubject, SavedAttempt, key, parse_key};
use crate::attempt::container::orphans;
use crate::attempt::machine::ProcessEnd;
use crate::attempt::work::Work;
use crate::context::{HostContext, Trust, signal};
use crate::files::Roots;
use crate::hooks::HookRunner;
use crate::machine::clock::{Clock, Now};
use crate::machine::known_folders::KnownFolders;
use crate::node::actor::{Adopted, Inventory, IsQuiet, NodeActor, NodeExit, ToNode};
use crate::node::journal::NodeJournal;
use crate::node::machine::NodeMachine;
use crate::session::coordinators::Coordinators;
use crate::session::outgoing::Outgoing;
use crate::session::{FromSession, SessionTask};
use crate::terminals::Terminals;
use crate::transfer::own::OwnStore;
use crate::users::TaskUsers;
use crate::users::here::People;
use actix::{Actor, Addr};
use futures::future::OptionFuture;
use inputs::{HostInput, HostInputs};
use lote_keeper::client::KeeperConnection;
use lote_keeper::wire::{Event, Exit, Request};
use lote_keeper::{client, wire};
use lote_shared::network::Network;
use lote_types::model::{
    AttemptRef, BootId, GPU_PERCENT, Grant, NodeKey, Others, Timestamp, Usage,
};
use lote_types::protocol::host::{Hello, HostMessage, LeaderMessage, NodeGrant, Part, Welcome};
use lote_types::protocol::session::LeaseClock;
use lote_types::versions::host as released;
use parking_lot::Mutex;
use reboot::Rebooter;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use stopping::given_up;
use succession::{OldKeeper, Succession};
use tokio::sync::{mpsc, oneshot};

const BACK_OFF_FIRST: Duration = Duration::from_millis(100);
const BACK_OFF_MAX: Duration = Duration::from_secs(30);
/// If the worker's actors ran this long before failing, the restart back-off is reset.
const GOOD_AFTER: Duration = Duration::from_secs(60);
const SESSION_EVENTS_MAX: usize = 256;
/// The pause before a keeper that was shut down gets a successor. If the whole machine goes down,
/// the worker is stopped meanwhile.
const AFTER_SHUTDOWN: Duration = Duration::from_secs(3);

/// A request from the `Worker` handle to the supervisor thread.
#[derive(Debug)]
pub(crate) enum Control {
    Stop {
        grace: Duration,
        done: oneshot::Sender<()>,
    },
    /// The machine shuts down.
    ShutDown,
}

/// Why a generation (one run of the worker's actors) ended.
enum GenerationEnd {
    Stopped,
    /// The `Worker` handle was dropped; tasks keep running under the keeper.
    Dropped,
    /// A shutdown has ended the tasks and the keeper.
    ShutDown,
    /// The next generation can replace the keeper of an earlier release.
    OldKeeperIdle,
    Failed(String),
}

/// Starts the worker's actors, restarts them after a failure, and holds the state that survives
/// those restarts.
pub(crate) struct Supervisor {
    pub config: WorkerConfig,
    pub network: Network,
    pub coordinators: Coordinators,
    pub roots: Roots,
    pub terminals: Terminals,
    pub store: OwnStore,
    pub folders: Arc<crate::folders::Folders>,
    pub control: mpsc::Receiver<Control>,
}

impl Supervisor {
    /// Runs the worker's actors, restarting them after each failure, until asked to stop. Blocks
    /// its thread.
    pub fn run(mut self) {
        let clock = Clock::new();
        let lease = Arc::new(Mutex::new(LeaseClock::new()));
        let mut back_off = Duration::ZERO;
        let mut succession = Succession::default();

        loop {
            let began_ms = clock.now().ms;
            let generation = || {
                let system = actix_rt::System::new();
                system.block_on(self.generation(
                    back_off,
                    clock.clone(),
                    Arc::clone(&lease),
                    &mut succession,
                ))
            };
            let end = catch_unwind(AssertUnwindSafe(generation));
            self.roots.clear();

            let reason = match end {
                Ok(GenerationEnd::Stopped | GenerationEnd::Dropped) => return,
                Ok(GenerationEnd::ShutDown) => {
                    back_off = AFTER_SHUTDOWN;
                    continue;
                }
                Ok(GenerationEnd::OldKeeperIdle) => {
                    back_off = Duration::ZERO;
                    continue;
                }
                Ok(GenerationEnd::Failed(reason)) => reason,
                Err(_) => "the host's loop panicked".to_owned(),
            };

            tracing::error!(
                reason,
                "the worker's actors failed and are restarted; tasks keep running"
            );

            let good = Duration::from_millis(clock.now().ms.saturating_sub(began_ms)) > GOOD_AFTER;
            back_off = if good || back_off.is_zero() {
                BACK_OFF_FIRST
            } else {
                (back_off * 2).min(BACK_OFF_MAX)
            };
        }
    }

    async fn generation(
        &mut self,
        back_off: Duration,
        clock: Clock,
        lease: Arc<Mutex<LeaseClock>>,
        succession: &mut Succession,
    ) -> GenerationEnd {
        let keeper = self.config.keeper();
        if !back_off.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(back_off) => {}
                control = self.control.recv() => return given_up(control, client::find(&keeper)).await,
            }
        }

        let mut connecting = std::pin::pin!(succession.connect(&keeper));
        let (connection, old_keeper) = tokio::select! {
            connection = &mut connecting => match connection {
                Ok(connection) => connection,
                Err(error) => return GenerationEnd::Failed(error.to_string()),
            },
            // Finish connecting: a keeper may just have been started and would otherwise keep
            // running.
            control = self.control.recv() => return given_up(control, async { Ok(connecting.await?.0) }).await,
        };

        let KeeperConnection {
            boot,
            is_shutting_down,
            running,
            exited,
            told,
            features,
            link,
            events,
            ..
        } = connection;

        let task_users = self.config.task_users.unwrap_or(TaskUsers::Worker);
        if task_users != TaskUsers::Worker && !features.credentials {
            return GenerationEnd::Failed(
                "the keeper is of a build before the first release, and would run tasks as root; \
                 end it"
                    .to_owned(),
            );
        }

        orphans::remove(self.config.data_dir.clone(), BootId(boot)).await;

        let home = self.store.home();
        let store = Arc::new(self.store.clone());
        let outgoing = Outgoing::new();
        let hooks =
            HookRunner::new(self.config.hooks.clone(), &self.config.data_dir, outgoing.clone());
        let context = Arc::new(HostContext {
            name: self.config.name.clone(),
            program: self
                .config
                .keeper_command
                .first()
                .map_or_else(String::new, |program| program.to_string_lossy().into_owned()),
            data_dir: self.config.data_dir.clone(),
            boot: BootId(boot),
            clock,
            keeper: link,
            outgoing,
            source: store.clone(),
            sink: store,
            retries: self.config.retries,
            grace_ms: u64::try_from(self.config.grace.as_millis()).unwrap_or(u64::MAX),
            slurm_grace_ms: self.config.slurm_grace_ms,
            task_users,
            serves_root: self.config.serves_root,
            people: People::default(),
            user: self.config.user.clone(),
            keeper_features: features,
            terminals: self.terminals.clone(),
            machine: self.config.shares.clone(),
            step_ports: self.config.step_ports,
            address: self.config.address.clone(),
            trust: Trust::new(&self.config.data_dir),
            reserved_disk_bytes: self.config.reserved_disk_bytes,
            kept_logs: self.config.kept_logs.clone(),
            hooks: Arc::new(hooks),
            known_folders: KnownFolders::open(&self.config.data_dir),
            folders: Arc::clone(&self.folders),
        });

        // Send the current lease deadline, in case the keeper has just started.
        if let Some(at_ms) = lease.lock().deadline_ms() {
            context.ask_keeper(Request::Deadline { at_ms, lease_ms: 60_000 });
        }

        #[expect(
            clippy::disallowed_methods,
            reason = "a node sends one signal, its last word, so there are never more of them \
                      than nodes"
        )]
        let (signal_sender, signals) = mpsc::unbounded_channel();
        let (session_sender, session) = mpsc::channel(SESSION_EVENTS_MAX);
        let mut host = Host {
            config: self.config.clone(),
            context: Arc::clone(&context),
            roots: self.roots.clone(),
            nodes: BTreeMap::new(),
            waiting: Vec::new(),
            signals: signal_sender,
            inputs: HostInputs { events, session, signals, is_keeper_gone: false },
            rebooter: Rebooter::start(Arc::clone(&context), self.config.hooks.reboot.clone()),
            is_shutting_down,
        };

        // An exit without a context is an earlier keeper's, and no attempt adopts it.
        let adopted_exits = exited.iter().filter(|(_, context)| !context.is_empty());
        self.folders.keep_stages(
            running.iter().map(|one| &*one.key).chain(adopted_exits.map(|(exit, _)| &*exit.key)),
        );
        if let Err(error) = host.load(running, exited) {
            return GenerationEnd::Failed(format!(
                "the nodes' directories cannot be read: {error}"
            ));
        }

        if is_shutting_down {
            host.begin_shutdown();
        }
        for event in told {
            host.on_keeper(event);
        }

        let watch = load::LoadReporter {
            outgoing: context.outgoing.clone(),
            data_dir: context.data_dir.clone(),
        };
        actix_rt::spawn(watch.run());
        actix_rt::spawn(condition::report(Arc::clone(&context), self.roots.clone()));
        actix_rt::spawn(condition::share_cores(Arc::clone(&context)));

        let task = SessionTask {
            network: self.network.clone(),
            coordinators: self.coordinators.clone(),
            outgoing: context.outgoing.clone(),
            clock: context.clock.clone(),
            on_lease: Box::new(move |at_ms, lease_ms| {
                context.ask_keeper(Request::Deadline { at_ms, lease_ms });
            }),
            events: session_sender,
            lease,
            home,
            folders: Some(Arc::clone(&self.folders)),
        };
        actix_rt::spawn(task.run());
        host.run(&mut self.control, old_keeper).await
    }
}

struct Node {
    actor: Addr<NodeActor>,
    node_id: String,
    leaving: bool,
}

struct Host {
    config: WorkerConfig,
    context: Arc<HostContext>,
    roots: Roots,
    nodes: BTreeMap<NodeKey, Node>,
    /// Nodes that cannot start yet, because an earlier node's directory of the same name is still
    /// being deleted.
    waiting: Vec<NodeGrant>,
    /// The channel for nodes to report their end. It can be unbounded, because each node sends at
    /// most once.
    signals: mpsc::UnboundedSender<NodeExit>,
    inputs: HostInputs,
    rebooter: Option<Rebooter>,
    is_shutting_down: bool,
}

impl Host {
    /// Loads the nodes from disk and gives each node its attempts that the keeper still tracks.
    fn load(
        &mut self,
        running: Vec<lote_keeper::wire::Running>,
        exited: Vec<(Exit, Vec<u8>)>,
    ) -> std::io::Result<()> {
        let mut adopted: BTreeMap<NodeKey, Vec<(AttemptName, Adopted)>> = BTreeMap::new();
        let mut held: Vec<(String, Vec<u8>, Option<Exit>)> =
            running.into_iter().map(|running| (running.key, running.context, None)).collect();
        held.extend(
            exited.into_iter().map(|(exit, context)| (exit.key.clone(), context, Some(exit))),
        );

        let directory = self.config.data_dir.join("nodes");
        std::fs::create_dir_all(&directory)?;
        let mut found = BTreeMap::new();
        for entry in std::fs::read_dir(&directory)? {
            let path = entry?.path();
            match NodeJournal::open(&path, self.context.boot) {
                Ok(Some((journal, node))) => {
                    found.insert(node.grant.node, (journal, node));
                }
                Ok(None) => {
                    tracing::warn!(path = %path.display(), "removing a directory that belongs to no node");
                    let _ = lote_keeper::removal::remove_tree(&path);
                }
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "could not read the journal of a node")
                }
            }
        }

        for (key, context, exit) in held {
            let known = parse_key(&key).filter(|(node, _)| found.contains_key(node));
            let subject = known.and_then(|(node, name)| {
                let grant = &found.get(&node)?.1.grant;
                let (subject, started_ms) = subject(name, SavedAttempt::decode(&context)?, grant)?;
                Some((node, name, subject, started_ms))
            });
            let Some((node, name, subject, started_ms)) = subject else {
                // End and discard an attempt that cannot be adopted: its node is unknown, or its
                // exit is from an earlier keeper.
                self.context
                    .ask_keeper(Request::End { key: key.clone(), grace_ms: self.context.grace_ms });
                self.context.ask_keeper(Request::Acknowledge { key });
                continue;
            };

            let now = self.context.clock.now();
            let time = Timestamp(now.time.0.saturating_sub(now.ms.saturating_sub(started_ms)));
            let end = exit.map(|exit| self.end_of(&exit));
            let started = Now { ms: started_ms, time };
            adopted.entry(node).or_default().push((name, Adopted { subject, started, end }));
        }

        let keys =
            adopted.iter().flat_map(|(node, all)| all.iter().map(|(name, _)| key(*node, *name)));
        actix_rt::spawn(Arc::clone(&self.context.hooks).run(keys.collect()));

        for (node, (journal, found)) in found {
            let adopted = adopted.remove(&node).unwrap_or_default();
            let start_run = adopted.iter().find_map(|(name, _)| match name {
                AttemptName::Start(run) => Some(*run),
                AttemptName::Task(_) => None,
            });
            let adopted: Vec<Adopted> = adopted.into_iter().map(|(_, adopted)| adopted).collect();

            let now = self.context.clock.now();
            let mut made = NodeMachine::resume(found.grant.clone(), found.notes, start_run, now);
            if !found.same_boot && adopted.is_empty() {
                made.0.await_grant();
            }
            self.start_node(&found.grant, made, Some(journal), adopted);
        }
        Ok(())
    }

    fn start_node(
        &mut self,
        grant: &NodeGrant,
        made: (NodeMachine, Vec<crate::node::machine::Effect>),
        journal: Option<NodeJournal>,
        adopted: Vec<Adopted>,
    ) {
        let context = Arc::clone(&self.context);
        let roots = self.roots.clone();
        let actor =
            NodeActor::new(context, made, journal, adopted, self.signals.clone(), roots).start();
        self.nodes
            .insert(grant.node, Node { actor, node_id: grant.node_id.clone(), leaving: false });
    }

    async fn run(
        mut self,
        control: &mut mpsc::Receiver<Control>,
        mut old_keeper: Option<OldKeeper>,
    ) -> GenerationEnd {
        while !self.is_shutting_down {
            tokio::select! {
                input = self.inputs.next() => {
                    if let (HostInput::Keeper(_), Some(keeper)) = (&input, &mut old_keeper) {
                        keeper.postpone_look();
                    }
                    if let Err(fault) = self.on_input(input).await {
                        return GenerationEnd::Failed(fault);
                    }
                    if self.inputs.is_keeper_gone {
                        return self.on_keeper_lost().await;
                    }
                }
                command = control.recv() => match command {
                    Some(Control::Stop { grace, done }) => return self.stop(grace, done).await,
                    Some(Control::ShutDown) => self.begin_shutdown(),
                    None => return GenerationEnd::Dropped,
                },
                Some(process) = OptionFuture::from(old_keeper.as_mut().map(OldKeeper::next_look)) => {
                    if self.is_quiet().await && succession::is_childless(process).await {
                        return GenerationEnd::OldKeeperIdle;
                    }
                }
            }
        }

        self.finish_shutdown().await
    }

    /// The error is a fault that ends the generation.
    async fn on_input(&mut self, input: HostInput) -> Result<(), String> {
        match input {
            HostInput::Keeper(events) => events.into_iter().for_each(|event| self.on_keeper(event)),
            HostInput::Session(Some(event)) => self.on_session(event).await,
            HostInput::Session(None) => return Err("the session's task ended".to_owned()),
            HostInput::Node(NodeExit::Gone(node)) => self.on_gone(node),
            HostInput::Node(NodeExit::Crashed { node, fault }) => {
                return Err(format!("node {node} failed: {fault}"));
            }
        }
        Ok(())
    }

    async fn is_quiet(&self) -> bool {
        for node in self.nodes.values() {
            if !node.actor.send(IsQuiet).await.unwrap_or(true) {
                return false;
            }
        }
        true
    }

    fn end_of(&self, exit: &Exit) -> ProcessEnd {
        ProcessEnd::of_exit(exit.exit_code, exit.cause, exit.survivors, self.is_shutting_down)
    }

    fn on_keeper(&mut self, event: Event) {
        let (key, end) = match event {
            Event::Used { key, usage } => {
                return self.on_keeper(Event::UsedAtMost { key, usage, peak_mib: 0 });
            }
            Event::UsedAtMost { key, usage, peak_mib } => {
                if let Some((number, AttemptName::Task(attempt))) = parse_key(&key)
                    && let Some(node) = self.nodes.get(&number)
                {
                    if let Some(load) =
                        self.context.machine.gpus().mean_load_of((number, attempt.task))
                    {
                        let members = Others::new(
                            [(GPU_PERCENT.to_owned(), load.into())].into_iter().collect(),
                        );
                        signal(&node.actor, ToNode::Result { attempt, members });
                    }
                    signal(
                        &node.actor,
                        ToNode::Used { attempt, usage: known_usage(usage), peak_mib },
                    );
                }
                return;
            }
            Event::Result { key, members } => {
                if let Some((node, AttemptName::Task(attempt))) = parse_key(&key)
                    && let Some(node) = self.nodes.get(&node)
                {
                    signal(
                        &node.actor,
                        ToNode::Result { attempt, members: members.as_str().into() },
                    );
                }
                return;
            }
            Event::Exited(exit) => (exit.key.clone(), self.end_of(&exit)),
            Event::ShuttingDown => return self.begin_shutdown(),
            Event::NotSpawned { key, error, message } => {
                (key, ProcessEnd::NotSpawned { error, message })
            }
            Event::Hello { .. }
            | Event::KnowsMore
            | Event::KnowsTerms
            | Event::KnowsBounds
            | Event::KnowsTerminals
            | Event::KnowsStart(_)
            | Event::KnowsGroups(_)
            | Event::Listing { .. }
            | Event::Bye => return,
        };

        let node = parse_key(&key).and_then(|(node, name)| Some((self.nodes.get(&node)?, name)));
        match node {
            Some((node, name)) => signal(&node.actor, ToNode::Process { name, end }),
            None => self.context.ask_keeper(Request::Acknowledge { key }),
        }
    }

    async fn on_session(&mut self, event: FromSession) {
        match event {
            FromSession::NeedHello(reply) => {
                self.config.address.settle().await;
                let hello = self.hello().await;
                let _ = reply.send(hello);
            }
            FromSession::Welcome { welcome, restarted } => self.on_welcome(*welcome, restarted),
            FromSession::Message(LeaderMessage::RebootMachine(order)) => {
                // The leader repeats the order, so a worker that is still busy can skip it.
                if let Some(rebooter) = &self.rebooter
                    && self.is_quiet().await
                {
                    actix_rt::spawn(rebooter.clone().obey(order));
                }
            }
            FromSession::Message(message) => self.on_leader(message),
            FromSession::Acknowledged(acknowledged) => {
                for (node, attempts) in acknowledged {
                    if let Some(node) = self.nodes.get(&node) {
                        signal(&node.actor, ToNode::Acknowledged(attempts));
                    } else {
                        for attempt in attempts {
                            let key = key(node, AttemptName::Task(attempt));
                            self.context.ask_keeper(Request::Acknowledge { key });
                        }
                    }
                }
            }
            FromSession::Refused => {
                for node in self.nodes.values() {
                    signal(&node.actor, ToNode::Session { keep: Arc::default(), restarted: false });
                }
            }
            FromSession::Disconnected => {}
        }
    }

    async fn hello(&self) -> Hello {
        let mut attempts: Vec<(NodeKey, AttemptRef)> = Vec::new();
        for (key, node) in &self.nodes {
            let held = node.actor.send(Inventory).await.unwrap_or_default();
            attempts.extend(held.into_iter().map(|attempt| (*key, attempt)));
        }

        let mut capacity = self.config.capacity.clone();
        capacity.set_gpus(self.context.machine.gpus().usable());
        capacity.set_gpu_model(self.context.machine.gpus().model());
        capacity.labels.push(self.context.mounts_label());
        Hello {
            name: self.config.name.clone(),
            boot: self.context.boot,
            capacity,
            software: lote_types::software::name().to_owned(),
            address: self.config.address.get(),
            nodes: self.nodes.keys().copied().collect(),
            attempts,
            machine: self.config.machine.clone(),
        }
    }

    fn on_welcome(&mut self, welcome: Welcome, restarted: bool) {
        if let Some(rebooter) = &self.rebooter {
            rebooter.report();
        }

        self.context.outgoing.push(HostMessage::Survey(condition::survey(&self.context)));
        self.context
            .outgoing
            .push(HostMessage::Condition(condition::now(&self.context, &self.roots)));

        let keep: Arc<BTreeSet<AttemptRef>> = Arc::new(welcome.keep.into_iter().collect());
        for node in self.nodes.values() {
            signal(&node.actor, ToNode::Session { keep: Arc::clone(&keep), restarted });
        }

        let granted: BTreeSet<NodeKey> = welcome.grants.iter().map(|grant| grant.node).collect();
        self.waiting.retain(|grant| granted.contains(&grant.node));
        let unwanted: Vec<NodeKey> =
            self.nodes.keys().filter(|node| !granted.contains(node)).copied().collect();
        for node in unwanted {
            self.on_leader(LeaderMessage::Revoke(node));
        }

        for grant in welcome.grants {
            self.on_grant(grant);
        }
    }

    fn on_leader(&mut self, message: LeaderMessage) {
        match message {
            LeaderMessage::Trust(authority) => self.context.trust.set(&authority),
            LeaderMessage::Grant(grant) => self.on_grant(*grant),
            message => {
                let Some(key) = message.node() else { return };
                let revoked = matches!(message, LeaderMessage::Revoke(_));
                match self.nodes.get_mut(&key) {
                    Some(node) => {
                        node.leaving |= revoked;
                        signal(&node.actor, ToNode::Leader(message));
                    }
                    None if revoked => {
                        self.waiting.retain(|grant| grant.node != key);
                        self.context.outgoing.push(HostMessage::NodeGone { node: key });
                    }
                    // The leader sent the message before it learnt that the node is gone.
                    None => {
                        tracing::debug!(node = %key, "ignored a message for a node that is not on this host")
                    }
                }
            }
        }
    }

    fn on_grant(&mut self, grant: NodeGrant) {
        if let Some(node) = self.nodes.get(&grant.node)
            && !node.leaving
        {
            signal(&node.actor, ToNode::Leader(LeaderMessage::Grant(grant.into())));
            return;
        }

        let taken = self.nodes.values().any(|node| node.node_id == grant.node_id);
        if taken || self.nodes.contains_key(&grant.node) {
            self.waiting.retain(|waiting| waiting.node != grant.node);
            self.waiting.push(grant);
            return;
        }

        if !is_directory_name(&grant.node_id) {
            tracing::error!(node = %grant.node, id = grant.node_id, "ignored a node whose id is not a valid directory name");
            return;
        }

        // Remove any existing directory: it is a leftover, since no node of this host has this id.
        let directory = self.context.node_directory(&grant.node_id);
        let journal = lote_keeper::removal::remove_tree(&directory)
            .and_then(|()| NodeJournal::create(&directory, self.context.boot, &grant));
        let journal = journal
            .map_err(|error| tracing::error!(%error, "could not write the journal of a node"))
            .ok();

        let made = NodeMachine::grant(grant.clone(), self.context.clock.now());
        self.start_node(&grant, made, journal, Vec::new());
    }

    fn on_gone(&mut self, node: NodeKey) {
        self.nodes.remove(&node);
        for grant in std::mem::take(&mut self.waiting) {
            self.on_grant(grant);
        }
    }
}

/// Converts resource usage from the wire format of the keeper to the model's type.
fn known_usage(usage: wire::Usage) -> Usage {
    let wire::Usage { user_ms, kernel_ms, reads, writes, read_bytes, written_bytes } = usage;
    Usage { user_ms, kernel_ms, reads, writes, read_bytes, written_bytes }
}

/// Rebuilds an attempt's task and start time from the data saved with the keeper.
fn subject(
    name: AttemptName,
    kept: SavedAttempt,
    grant: &NodeGrant,
) -> Option<(AttemptSubject, u64)> {
    let task = |attempt, job, launch: released::TaskLaunch, part| {
        let launch = launch.join(part, Grant::default());
        (launch.attempt == attempt)
            .then(|| AttemptSubject::Task(Arc::new(Work { job: Arc::new(job), launch })))
    };

    match (name, kept) {
        (AttemptName::Task(attempt), SavedAttempt::Task { started_ms, job, launch }) => {
            Some((task(attempt, job, *launch, Part::Whole)?, started_ms))
        }
        (AttemptName::Task(attempt), SavedAttempt::Part { started_ms, job, launch, part }) => {
            Some((task(attempt, job, *launch, part)?, started_ms))
        }
        (AttemptName::Start(run), SavedAttempt::Start { started_ms }) => {
            let task = Box::new(grant.start_task.clone()?);
            Some((AttemptSubject::Start { task, run }, started_ms))
        }
        _ => None,
    }
}

/// Whether a node id, which comes from the network, is safe to use as a directory name.
fn is_directory_name(id: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=128).contains(&id.len()) && id.chars().all(plain) && !id.starts_with('.')
}
