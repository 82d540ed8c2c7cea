//! The host loop, which connects the keeper, the nodes and the leader, and the supervisor that
//! restarts the loop.
//!
//! ```text
//!  Supervisor (thread) ── generation ──► HostLoop ── NodeActor × n ── AttemptActor × m
//!                                         ▲    ▲
//!                          SessionTask ───┘    └─── keeper's events
//! ```
//!
//! A **generation** is everything that lives as long as one connection to the keeper. A lost keeper
//! connection, or a panic in the loop or in a node, drops the whole generation, and the next is
//! rebuilt from the keeper and the disk. Running processes are adopted with their context; ended
//! ones are collected and reported. Queued tasks and unfinished downloads are missing from the
//! inventory, so the leader hands them out again. A restart of the worker, a fault in it and an
//! upgrade therefore all work the same way. Failures back off from 0.1 to 30 s.
//!
//! * `config`, `labels`, `startup`: the settings of a worker, and the steps that start it.
//! * `generation`: builds one generation; `keeper_upgrade`: replaces an earlier release's keeper.
//! * `link_thread`: runs the session and the keeper's socket, apart from the actors.
//! * `inputs`: the channels that the loop listens to; `stopping`: ends all tasks at once.
//! * `health_report`, `load`: report the machine's faults and its load to the leader.
//! * `keeper_watch`: notices a keeper that does not answer.
//! * `disk_report`: reports a fault of the disk to all coordinators.
//! * `reboot`: reboots the machine on the leader's order.
//! * `temporary_loop`: the loop of a worker that is meant to end.

pub(crate) mod capability_labels;
mod config;
pub(crate) mod disk_report;
pub(crate) mod health_report;
mod image_check;
mod input_channels;
mod keeper_generation;
mod keeper_upgrade;
pub(crate) mod keeper_watch;
mod link_thread;
pub(crate) mod load;
mod reboot;
pub(crate) mod startup;
mod stopping;
mod temporary_loop;

use crate::WorkerConfig;
use crate::attempt::actor::{AttemptName, AttemptSubject, SavedAttempt, key, parse_key};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::attempt::state_machine::ProcessEnd;
use crate::context::{HostContext, signal};
use crate::disk::health::WorkerDisk;
use crate::disk_sync::DiskSync;
use crate::machine::clock::{HostClock, HostTime};
use crate::node::actor::{Adopted, DiskChanged, Inventory, IsQuiet, NodeActor, NodeExit, ToNode};
use crate::node::journal::{NodeJournal, SavedNode};
use crate::node::state_machine::{NodeEffect, NodeMachine};
use crate::node::system;
use crate::node_files::ServedNodes;
use crate::node_files::reclaim::Reclaimer;
use crate::session::SessionEvent;
use crate::session::coordinators::KnownCoordinators;
use crate::system::SystemContainer;
use crate::terminals::Terminals;
use crate::transfer::cluster_store::ClusterStore;
use crate::transfer::hint_fetcher::HintLimits;
use crate::transfer::hint_queue::HintQueue;
use actix::Addr;
use futures::future::OptionFuture;
use input_channels::{HostInput, HostInputs};
use keeper_upgrade::{KeeperUpgrade, OldKeeper};
use lote_keeper::leftovers::STOPPED_WORK_PROPERTY;
use lote_keeper::protocol::wire;
use lote_keeper::protocol::wire::{AttemptExit, KeeperEvent, KeeperRequest};
use lote_shared::network::Network;
use lote_types::model::{
    AttemptRef, ExtraProperties, GPU_PERCENT_PROPERTY, Grant, NodeKey, Timestamp, Usage,
};
use lote_types::protocol::host::{
    AttemptRole, Hello, HostMessage, LeaderMessage, NodeGrant, Welcome,
};
use lote_types::protocol::session::LeaseClock;
use lote_types::stored_formats::host as released;
use parking_lot::Mutex;
use reboot::Rebooter;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

const BACK_OFF_FIRST: Duration = Duration::from_millis(100);
const BACK_OFF_MAX: Duration = Duration::from_secs(30);
/// If the worker's actors ran this long before failing, the restart back-off is reset.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The pause before a keeper that was shut down gets a successor. If the whole machine goes down,
/// the worker is stopped meanwhile.
const PAUSE_AFTER_SHUTDOWN: Duration = Duration::from_secs(3);
/// How long a worker that has ended its tasks waits for its last sync.
const STOP_SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for a worker that leaves its tasks running, while their lease runs out.
const DETACH_SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// A request from the `Worker` handle to the supervisor thread.
#[derive(Debug)]
pub(crate) enum Control {
    Stop {
        grace: Duration,
        /// Is cancelled when uploads get no more time than the grace period.
        give_up: CancellationToken,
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
    pub coordinators: KnownCoordinators,
    pub roots: ServedNodes,
    pub terminals: Terminals,
    pub store: ClusterStore,
    pub disk: WorkerDisk,
    pub disk_sync: Option<Arc<DiskSync>>,
    pub clock: HostClock,
    pub reclaimer: Arc<Reclaimer>,
    pub hint_limits: HintLimits,
    pub folders: Arc<crate::snapshots::SnapshotStore>,
    pub control: mpsc::Receiver<Control>,
}

impl Supervisor {
    /// Runs the worker's actors, restarting them after each failure, until asked to stop. Blocks
    /// its thread.
    pub fn run(mut self) {
        let clock = self.clock.clone();
        let lease = Arc::new(Mutex::new(LeaseClock::new()));
        let mut back_off = Duration::ZERO;
        let mut keeper_upgrade = KeeperUpgrade::default();

        loop {
            let started_ms = clock.now().ms;
            let generation = || {
                let system = actix_rt::System::new();
                system.block_on(self.run_generation(
                    back_off,
                    clock.clone(),
                    Arc::clone(&lease),
                    &mut keeper_upgrade,
                ))
            };
            let end = catch_unwind(AssertUnwindSafe(generation));
            self.roots.clear();
            if matches!(end, Ok(GenerationEnd::Stopped | GenerationEnd::ShutDown)) {
                system::stop_all(&self.config.data_dir);
            }
            if let Some(disk_sync) = &self.disk_sync {
                match end {
                    Ok(GenerationEnd::Stopped | GenerationEnd::ShutDown) => {
                        disk_sync.finish(STOP_SYNC_TIMEOUT)
                    }
                    Ok(GenerationEnd::Dropped) => disk_sync.finish(DETACH_SYNC_TIMEOUT),
                    _ => {}
                }
            }

            let reason = match end {
                Ok(GenerationEnd::Stopped | GenerationEnd::Dropped) => return,
                Ok(GenerationEnd::ShutDown) => {
                    back_off = PAUSE_AFTER_SHUTDOWN;
                    continue;
                }
                Ok(GenerationEnd::OldKeeperIdle) => {
                    back_off = Duration::ZERO;
                    continue;
                }
                Ok(GenerationEnd::Failed(reason)) => reason,
                Err(_) => "the worker's main loop panicked".to_owned(),
            };

            tracing::error!(
                reason,
                "the worker had an internal error and is restarting its components; tasks keep \
                 running"
            );

            let was_stable =
                Duration::from_millis(clock.now().ms.saturating_sub(started_ms)) > STABLE_AFTER;
            back_off = if was_stable || back_off.is_zero() {
                BACK_OFF_FIRST
            } else {
                (back_off * 2).min(BACK_OFF_MAX)
            };
        }
    }
}

struct NodeHandle {
    actor: Addr<NodeActor>,
    node_id: String,
    leaving: bool,
}

/// The attempts that are queued, run, or have an unacknowledged end.
struct HeldAttempts {
    attempts: Vec<(NodeKey, AttemptRef)>,
    /// False if the actor of a node has ended.
    is_complete: bool,
}

struct HostLoop {
    config: WorkerConfig,
    context: Arc<HostContext>,
    coordinators: KnownCoordinators,
    network: Network,
    roots: ServedNodes,
    nodes: BTreeMap<NodeKey, NodeHandle>,
    /// Nodes that cannot start yet, because an earlier node's directory of the same name is still
    /// being deleted, or because the disk has a fault.
    waiting_grants: Vec<NodeGrant>,
    /// The channel for nodes to report their end. It can be unbounded, because each node sends at
    /// most once.
    signals: mpsc::UnboundedSender<NodeExit>,
    inputs: HostInputs,
    hints: watch::Sender<HintQueue>,
    rebooter: Option<Rebooter>,
    is_shutting_down: bool,
}

impl HostLoop {
    /// Loads the nodes from disk and gives each node its attempts that the keeper still tracks.
    fn load(
        &mut self,
        running: Vec<lote_keeper::protocol::wire::ListedAttempt>,
        exited: Vec<(AttemptExit, Vec<u8>)>,
    ) -> std::io::Result<()> {
        let mut adopted: BTreeMap<NodeKey, Vec<(AttemptName, Adopted)>> = BTreeMap::new();
        let mut tracked: Vec<(String, Vec<u8>, Option<AttemptExit>)> =
            running.into_iter().map(|running| (running.key, running.context, None)).collect();
        tracked.extend(
            exited.into_iter().map(|(exit, context)| (exit.key.clone(), context, Some(exit))),
        );

        let found = self.open_journals()?;
        for (key, context, exit) in tracked {
            let known = parse_key(&key).filter(|(node, _)| found.contains_key(node));
            let subject = known.and_then(|(node, name)| {
                let grant = &found.get(&node)?.1.grant;
                let (subject, started_ms) =
                    restore_subject(name, SavedAttempt::decode(&context)?, grant)?;
                Some((node, name, subject, started_ms))
            });
            let Some((node, name, subject, started_ms)) = subject else {
                // End and discard an attempt that cannot be adopted: its node is unknown, or its
                // exit is from an earlier keeper.
                self.context.send_to_keeper(KeeperRequest::End {
                    key: key.clone(),
                    grace_ms: self.context.grace_ms,
                });
                self.context.send_to_keeper(KeeperRequest::Acknowledge { key });
                continue;
            };

            let now = self.context.clock.now();
            let time = Timestamp(now.time.0.saturating_sub(now.ms.saturating_sub(started_ms)));
            let attempt = Adopted {
                subject,
                started: HostTime::new(started_ms, time),
                end: exit.as_ref().map(|exit| self.process_end(exit)),
                ended_ms: exit.map(|exit| exit.ended_ms),
            };
            adopted.entry(node).or_default().push((name, attempt));
        }

        let keys = adopted
            .iter()
            .flat_map(|(node, attempts)| attempts.iter().map(|(name, _)| key(*node, *name)));
        actix_rt::spawn(Arc::clone(&self.context.hooks).run(keys.collect()));

        for (node, (journal, found)) in found {
            let adopted = adopted.remove(&node).unwrap_or_default();
            let start_run = adopted.iter().find_map(|(name, _)| match name {
                AttemptName::Start(run) => Some(*run),
                AttemptName::Task(_) => None,
            });
            let adopted: Vec<Adopted> = adopted.into_iter().map(|(_, adopted)| adopted).collect();

            let now = self.context.clock.now();
            let (mut machine, effects) =
                NodeMachine::resume(found.grant.clone(), found.notes, start_run, now);
            if !found.same_boot && adopted.is_empty() {
                machine.await_grant();
            }
            self.start_node(machine, effects, Some(journal), adopted);
        }
        Ok(())
    }

    /// Opens the journal of each node on the disk, and removes the directories that have none.
    fn open_journals(&self) -> std::io::Result<BTreeMap<NodeKey, (NodeJournal, SavedNode)>> {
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
                    tracing::warn!(
                        path = %path.display(),
                        "removing a directory that does not belong to any node"
                    );
                    system::remove(&path);
                    let _ = lote_keeper::remove_tree::remove_tree(&path);
                }
                Err(error) => {
                    tracing::warn!(
                        path = %path.display(),
                        %error,
                        "could not read the journal of a node"
                    )
                }
            }
        }
        Ok(found)
    }

    fn start_node(
        &mut self,
        machine: NodeMachine,
        initial_effects: Vec<NodeEffect>,
        journal: Option<NodeJournal>,
        adopted: Vec<Adopted>,
    ) {
        let NodeGrant { node, node_id, pool_id: pool, .. } = machine.grant_of().clone();
        let context = Arc::clone(&self.context);
        let signals = self.signals.clone();
        let roots = self.roots.clone();
        let actor =
            NodeActor::new(context, (machine, initial_effects), journal, adopted, signals, roots);

        let span = tracing::error_span!(target: "lote_span", "node", %pool, node = %node_id);
        let actor = crate::spans::start_actor(actor, span);
        self.nodes.insert(node, NodeHandle { actor, node_id, leaving: false });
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
                        keeper.postpone_check();
                    }
                    if let Err(fault) = self.on_input(input).await {
                        return GenerationEnd::Failed(fault);
                    }
                    if self.inputs.is_keeper_gone {
                        return self.on_keeper_lost().await;
                    }
                }
                command = control.recv() => match command {
                    Some(Control::Stop { grace, give_up, done }) => {
                        return self.stop(grace, give_up, done).await;
                    }
                    Some(Control::ShutDown) => self.begin_shutdown(),
                    None => return GenerationEnd::Dropped,
                },
                Some(process) = OptionFuture::from(
                    old_keeper.as_mut().map(OldKeeper::next_check)
                ) => {
                    if self.is_quiet().await && keeper_upgrade::is_childless(process).await {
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
            HostInput::Session(Some(event)) => self.on_session(event).await?,
            HostInput::Session(None) => {
                return Err("the component that connects to the coordinators stopped unexpectedly"
                    .to_owned());
            }
            HostInput::DiskChanged => self.on_disk_changed(),
            HostInput::Node(exit) => self.on_node_exit(exit)?,
        }
        Ok(())
    }

    fn on_node_exit(&mut self, exit: NodeExit) -> Result<(), String> {
        match exit {
            NodeExit::Gone(node) => self.on_gone(node),
            NodeExit::Crashed { node, fault } => {
                return Err(format!("node {node} failed: {fault}"));
            }
        }
        Ok(())
    }

    /// A node whose actor has ended may still have processes, until its exit shows why it ended.
    async fn is_quiet(&self) -> bool {
        for node in self.nodes.values() {
            if !matches!(node.actor.send(IsQuiet).await, Ok(true)) {
                return false;
            }
        }
        true
    }

    fn process_end(&self, exit: &AttemptExit) -> ProcessEnd {
        ProcessEnd::from_exit(exit.exit_code, exit.cause, exit.survivors, self.is_shutting_down)
    }

    fn on_keeper(&mut self, event: KeeperEvent) {
        let (key, end) = match event {
            KeeperEvent::Used { key, usage } => {
                return self.on_keeper(KeeperEvent::UsedAtMost { key, usage, peak_mib: 0 });
            }
            KeeperEvent::UsedAtMost { key, usage, peak_mib } => {
                if let Some((node_key, AttemptName::Task(attempt))) = parse_key(&key)
                    && let Some(node) = self.nodes.get(&node_key)
                {
                    if let Some(load) =
                        self.context.machine.gpus().mean_load((node_key, attempt.task))
                    {
                        let properties = ExtraProperties::new(
                            [(GPU_PERCENT_PROPERTY.to_owned(), load.into())].into_iter().collect(),
                        );
                        signal(&node.actor, ToNode::Result { attempt, members: properties });
                    }
                    signal(
                        &node.actor,
                        ToNode::Used { attempt, usage: usage_from_wire(usage), peak_mib },
                    );
                }
                return;
            }
            KeeperEvent::Result { key, members: properties } => {
                if let Some((node, AttemptName::Task(attempt))) = parse_key(&key)
                    && let Some(node) = self.nodes.get(&node)
                {
                    let members = ExtraProperties::from(properties.as_str());
                    // A process that has exited with 0 has no other property. The attempt decides
                    // what follows from this one.
                    match members.get(STOPPED_WORK_PROPERTY) {
                        Some(work) => _ = self.context.stopped_work.lock().insert(key, work),
                        None => signal(&node.actor, ToNode::Result { attempt, members }),
                    }
                }
                return;
            }
            KeeperEvent::Exited(exit) => (exit.key.clone(), self.process_end(&exit)),
            KeeperEvent::ShuttingDown => return self.begin_shutdown(),
            KeeperEvent::NotSpawned { key, error, message } => {
                (key, ProcessEnd::NotSpawned { error, message })
            }
            KeeperEvent::Hello { .. } => return self.context.keeper_watch.lock().on_answer(),
            KeeperEvent::KnowsMore
            | KeeperEvent::KnowsTerms
            | KeeperEvent::KnowsBounds
            | KeeperEvent::KnowsTerminals
            | KeeperEvent::KnowsStart(_)
            | KeeperEvent::KnowsGroups(_)
            | KeeperEvent::Listing { .. }
            | KeeperEvent::Bye => return,
        };

        let node = parse_key(&key).and_then(|(node, name)| Some((self.nodes.get(&node)?, name)));
        match node {
            Some((node, name)) => signal(&node.actor, ToNode::Process { name, end }),
            None => self.context.send_to_keeper(KeeperRequest::Acknowledge { key }),
        }
    }

    async fn on_session(&mut self, event: SessionEvent) -> Result<(), String> {
        match event {
            SessionEvent::NeedHello(reply) => {
                let peers = self.coordinators.peers().into_iter();
                let addresses = peers.flat_map(|peer| self.network.addresses_of(peer)).collect();
                self.config.address.renew(addresses).await;

                let attempts = self.take_inventory().await?;
                let _ = reply.send(self.hello(attempts));
            }
            SessionEvent::Welcome { welcome, restarted } => {
                self.context.has_session.store(true, Ordering::Relaxed);
                self.context.leader_protocol.store(welcome.protocol, Ordering::Relaxed);
                self.on_welcome(*welcome, restarted);
            }
            SessionEvent::Message(LeaderMessage::RebootMachine(order)) => {
                // The leader repeats the order, so a worker that is still busy can skip it.
                if let Some(rebooter) = &self.rebooter
                    && self.is_quiet().await
                {
                    actix_rt::spawn(rebooter.clone().handle_order(order));
                }
            }
            SessionEvent::Message(message) => self.on_leader(message),
            SessionEvent::Acknowledged(acknowledged) => {
                self.context.ends.acknowledge(&acknowledged);
                for (node, attempts) in acknowledged {
                    if let Some(node) = self.nodes.get(&node) {
                        signal(&node.actor, ToNode::Acknowledged(attempts));
                    } else {
                        for attempt in attempts {
                            let key = key(node, AttemptName::Task(attempt));
                            self.context.send_to_keeper(KeeperRequest::Acknowledge { key });
                        }
                    }
                }
            }
            SessionEvent::Refused => {
                for node in self.nodes.values() {
                    signal(&node.actor, ToNode::Session { keep: Arc::default(), restarted: false });
                }
            }
            SessionEvent::Disconnected => self.context.has_session.store(false, Ordering::Relaxed),
        }
        Ok(())
    }

    /// Lists the attempts of all nodes. The leader runs a missing attempt again, so there is no list
    /// if a node has crashed.
    async fn take_inventory(&mut self) -> Result<Vec<(NodeKey, AttemptRef)>, String> {
        loop {
            let HeldAttempts { attempts, is_complete } = self.held_attempts().await;
            if is_complete {
                return Ok(attempts);
            }

            // An actor sends its exit before it stops answering.
            let exit =
                self.inputs.signals.try_recv().map_err(|_| "a node has failed".to_owned())?;
            self.on_node_exit(exit)?;
        }
    }

    async fn held_attempts(&self) -> HeldAttempts {
        let mut held = HeldAttempts { attempts: Vec::new(), is_complete: true };
        for (key, node) in &self.nodes {
            match node.actor.send(Inventory).await {
                Ok(attempts) => {
                    held.attempts.extend(attempts.into_iter().map(|attempt| (*key, attempt)))
                }
                Err(_) => held.is_complete = false,
            }
        }
        held
    }

    fn hello(&self, attempts: Vec<(NodeKey, AttemptRef)>) -> Hello {
        let mut capacity = self.config.capacity.clone();
        capacity.set_gpus(self.context.machine.gpus().usable());
        capacity.set_gpu_model(self.context.machine.gpus().models_label().as_deref());
        capacity.labels.push(self.context.mounts_label());
        if let Some(temporary) = &self.config.temporary {
            capacity.set_temporary(&temporary.announcement());
        }
        if let Some(disk_sync) = &self.context.disk_sync {
            capacity.announce_syncs(disk_sync.unsynced_since());
        }

        Hello {
            name: self.config.name.clone(),
            boot: self.context.boot,
            capacity,
            software: lote_types::build_name::name().to_owned(),
            address: self.config.address.get(),
            nodes: self.nodes.keys().copied().collect(),
            attempts,
            machine: self.config.machine.clone(),
        }
    }

    fn on_welcome(&mut self, welcome: Welcome, restarted: bool) {
        if let Some(disk_sync) = &self.context.disk_sync {
            disk_sync.on_welcome();
        }
        if let Some(rebooter) = &self.rebooter {
            rebooter.report();
        }

        self.context.outgoing.push(HostMessage::Survey(health_report::survey(&self.context)));
        let health = self.context.health(|node| self.roots.has(node));
        self.context.outgoing.push(HostMessage::Condition(health));

        let keep: Arc<BTreeSet<AttemptRef>> = Arc::new(welcome.keep.into_iter().collect());
        self.context.ends.retain(&keep);
        for node in self.nodes.values() {
            signal(&node.actor, ToNode::Session { keep: Arc::clone(&keep), restarted });
        }

        self.hints.send_modify(HintQueue::on_new_session);

        let granted: BTreeSet<NodeKey> = welcome.grants.iter().map(|grant| grant.node).collect();
        self.waiting_grants.retain(|grant| granted.contains(&grant.node));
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
            LeaderMessage::Hints(hints) => {
                if self.nodes.contains_key(&hints.node) {
                    self.hints.send_modify(|queue| queue.on_hints(hints));
                }
            }
            message => {
                let Some(key) = message.node() else { return };
                let revoked = matches!(message, LeaderMessage::Revoke(_));
                match self.nodes.get_mut(&key) {
                    Some(node) => {
                        node.leaving |= revoked;
                        signal(&node.actor, ToNode::Leader(message));
                    }
                    None if revoked => {
                        self.waiting_grants.retain(|grant| grant.node != key);
                        self.context.outgoing.push(HostMessage::NodeGone { node: key });
                    }
                    // The leader sent the message before it learnt that the node is gone.
                    None => {
                        tracing::debug!(
                            node = %key,
                            "ignored a message for a node that is not on this host"
                        )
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

        let is_name_taken = self.nodes.values().any(|node| node.node_id == grant.node_id);
        if is_name_taken || self.nodes.contains_key(&grant.node) || self.context.disk.has_fault() {
            self.waiting_grants.retain(|waiting| waiting.node != grant.node);
            self.waiting_grants.push(grant);
            return;
        }

        if !is_directory_name(&grant.node_id) {
            tracing::error!(
                node = %grant.node,
                id = grant.node_id,
                "ignored a node whose id is not a valid directory name"
            );
            return;
        }

        let journal = self
            .create_node_directory(&grant)
            .map_err(|error| tracing::error!(%error, "could not write the journal of a node"))
            .ok();

        let (machine, effects) = NodeMachine::grant(grant, self.context.clock.now());
        self.start_node(machine, effects, journal, Vec::new());
    }

    fn create_node_directory(&self, grant: &NodeGrant) -> std::io::Result<NodeJournal> {
        // Remove any existing directory: it is a leftover, since no node of this host has this id.
        let directory = self.context.node_directory(&grant.node_id);
        system::remove(&directory);
        lote_keeper::remove_tree::remove_tree(&directory)?;

        // The journal does not name the system, so it must never exist without this record.
        if let Some(system) = grant.system() {
            SystemContainer::create(&directory, system)?;
        }
        NodeJournal::create(&directory, self.context.boot, grant)
    }

    fn on_gone(&mut self, node: NodeKey) {
        self.nodes.remove(&node);
        self.hints.send_modify(|queue| queue.on_node_gone(node));
        self.retry_waiting_grants();
    }

    fn on_disk_changed(&mut self) {
        for node in self.nodes.values() {
            signal(&node.actor, DiskChanged);
        }
        self.retry_waiting_grants();
    }

    fn retry_waiting_grants(&mut self) {
        for grant in std::mem::take(&mut self.waiting_grants) {
            self.on_grant(grant);
        }
    }
}

/// Converts resource usage from the wire format of the keeper to the model's type.
fn usage_from_wire(usage: wire::ProcessUsage) -> Usage {
    let wire::ProcessUsage { user_ms, kernel_ms, reads, writes, read_bytes, written_bytes } = usage;
    Usage { user_ms, kernel_ms, reads, writes, read_bytes, written_bytes }
}

/// Rebuilds an attempt's task and start time from the data saved with the keeper.
fn restore_subject(
    name: AttemptName,
    saved: SavedAttempt,
    grant: &NodeGrant,
) -> Option<(AttemptSubject, u64)> {
    let task = |attempt, job, launch: released::TaskLaunch, part| {
        let launch = launch.join(part, Grant::default());
        (launch.attempt == attempt)
            .then(|| AttemptSubject::Task(Arc::new(AssignedAttempt { job: Arc::new(job), launch })))
    };

    match (name, saved) {
        (AttemptName::Task(attempt), SavedAttempt::Task { started_ms, job, launch }) => {
            Some((task(attempt, job, *launch, AttemptRole::Whole)?, started_ms))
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
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=128).contains(&id.len()) && id.chars().all(is_plain) && !id.starts_with('.')
}
