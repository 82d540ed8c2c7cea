//! One simulated coordinator: a machine, and the process that currently runs on it. The process
//! runs [`member_thread::run_member`] like production's `lote-raft` thread, but without a thread of
//! its own.

use super::disks::{DiskHardware, MountedDisks};
use super::host_leases::{LeaseGranter, LeaseHolder};
use super::network_conditions::NetworkConditions;
use super::planted_bugs::{self, Bug, SimulatedLogStore};
use super::runtime::{RaftProcess, TypeConfig};
use super::transport::ObservedTransport;
use super::world::RaftWorld;
use crate::world::{RandomStream, TraceSource, peer};
use lote_coordinator::engine::{Engine, Unavailable};
use lote_coordinator::replication;
use lote_coordinator::replication::data_dir::opening;
use lote_coordinator::replication::member_thread::{self, MemberParts, MemberThreadArgs};
use lote_coordinator::replication::{
    Applied, CommandMachine, EngineMachine, LogStore, MemberId, RaftMember, Replica,
    ReplicationConfig, StartMode, StateMachine, TimeReading, TimeSource,
};
use lote_coordinator::sled_store::{self, MemoryStore, RowStore, RowWrite, SwitchStore};
use lote_core::state::{
    Action, Cluster, ClusterVersion, Command, LoadError, LogStamp, Reply, WriteBatch,
};
use lote_shared::network::PeerRole;
use lote_shared::network::in_memory_network::MemoryNetwork;
use lote_types::model::Timestamp;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// The first moment of every run, in milliseconds since 1970.
const START_TIME_MS: i64 = 1_700_000_000_000;
/// The number of entries between two snapshots.
pub const SNAPSHOT_ENTRIES: u64 = 80;
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all members share.
pub struct RaftEnvironment {
    pub world: Arc<RaftWorld>,
    pub fabric: MemoryNetwork,
    pub conditions: NetworkConditions,
    pub data_dir: PathBuf,
    pub bug: Option<Bug>,
    /// The desired membership of the cluster.
    pub desired_members: Mutex<BTreeMap<MemberId, RaftMember>>,
    pub lease_holder: Arc<LeaseHolder>,
}

pub fn identity(member: MemberId) -> RaftMember {
    RaftMember { peer: peer(member).to_string(), addresses: Vec::new() }
}

/// A member's machine, which outlives its processes.
pub struct MemberMachine {
    pub number: MemberId,
    environment: Arc<RaftEnvironment>,
    pub hardware: Arc<Mutex<DiskHardware>>,
    pub clock: Arc<MachineClock>,
    rng: RandomStream,
    starts: u64,
    pub running: Option<RunningMember>,
}

/// A member's running process.
#[derive(Clone)]
pub struct RunningMember {
    pub process: RaftProcess,
    pub engine: Engine,
    /// The replica; `None` until it has started.
    pub replica: watch::Receiver<Option<Arc<Replica<TypeConfig>>>>,
    pub lease_granter: Arc<LeaseGranter>,
    is_stopping: Arc<AtomicBool>,
}

/// A machine's monotonic clock and wall clock. A fault can shift the wall clock.
#[derive(Debug)]
pub struct MachineClock {
    started: Instant,
    pub ahead_ms: AtomicI64,
}

impl TimeSource for MachineClock {
    fn read(&self) -> TimeReading {
        let elapsed = self.started.elapsed();
        let elapsed_ms = i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX);
        let wall_ms = START_TIME_MS + elapsed_ms + self.ahead_ms.load(Ordering::Relaxed);
        let monotonic_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        TimeReading { wall: Timestamp(wall_ms.unsigned_abs()), monotonic_us }
    }
}

impl MemberMachine {
    pub fn new(environment: Arc<RaftEnvironment>, number: MemberId) -> MemberMachine {
        MemberMachine {
            number,
            rng: environment.world.random.stream("host", &[number]),
            environment,
            hardware: Arc::default(),
            clock: Arc::new(MachineClock { started: Instant::now(), ahead_ms: AtomicI64::new(0) }),
            starts: 0,
            running: None,
        }
    }

    fn trace(&self, kind: &'static str) {
        self.environment.world.trace(
            TraceSource::Member(self.number),
            kind,
            &self.starts.to_le_bytes(),
            String::new,
        );
    }

    /// Starts a process, unless one runs.
    pub fn start(&mut self) {
        if self.running.is_some() {
            return;
        }

        self.starts += 1;
        self.trace("starts");

        let environment = self.environment.clone();
        let process = RaftProcess::new(environment.world.random, self.number, self.starts);
        let rng =
            Mutex::new(environment.world.random.stream("network", &[self.number, self.starts]));
        let network = environment.fabric.join(peer(self.number), move || rng.lock().number());
        network.set_allowed((1..=64).map(|member| (peer(member), PeerRole::Coordinator)).collect());

        let store = Arc::new(SwitchStore::new(Arc::new(MemoryStore::new())));
        let (engine, queue) = Engine::new(Cluster::new(), store.clone());
        let state_machine = EngineMachine::new(&engine, store);
        let state_machine = Arc::new(ObservedStateMachine {
            inner: state_machine,
            member: self.number,
            environment: environment.clone(),
        });

        let config = ReplicationConfig {
            snapshot_entries: Some(SNAPSHOT_ENTRIES),
            keep_entries: 10,
            segment_bytes: 60_000,
            ..ReplicationConfig::new(environment.data_dir.join(self.number.to_string()))
        };
        let disks = Arc::new(MountedDisks {
            hardware: self.hardware.clone(),
            process: process.clone(),
            rng: environment.world.random.stream("disk", &[self.number, self.starts]),
            bug: environment.bug,
        });

        let start = match self.number {
            1 => StartMode::Found { me: identity(1) },
            member => StartMode::Join { member },
        };
        let args = MemberThreadArgs {
            config,
            start,
            network: Some(network),
            queue,
            time: self.clock.clone(),
            disks,
        };

        let (replica_sender, replica) = watch::channel(None);
        let (lease_granter, is_stopping) = Default::default();
        let running =
            RunningMember { process: process.clone(), engine, replica, lease_granter, is_stopping };
        process.spawn(run(
            environment,
            self.number,
            running.clone(),
            args,
            state_machine,
            replica_sender,
        ));
        self.running = Some(running);
    }

    /// Kills the process. If `loses_power` is true, the machine also loses power.
    pub fn crash(&mut self, loses_power: bool) {
        let Some(running) = self.running.take() else { return };
        self.trace(if loses_power { "loses power" } else { "is killed" });
        running.process.kill();
        self.environment.conditions.thaw(self.number);
        self.environment.fabric.leave(peer(self.number), !loses_power);

        let mut hardware = self.hardware.lock();
        if loses_power {
            hardware.lose_power(&mut self.rng);
        } else {
            hardware.lose_process(&mut self.rng);
        }
    }

    /// Shuts the process down gracefully.
    pub async fn stop(&mut self) {
        let Some(running) = &self.running else { return };
        self.trace("is stopped");
        running.is_stopping.store(true, Ordering::Relaxed);

        let replica = running.replica.borrow().clone();
        if let Some(replica) = replica {
            // Kill the process if its shutdown hangs, as a service manager would.
            let _ = tokio::time::timeout(Duration::from_secs(10), replica.shutdown()).await;
        }
        self.crash(false);
    }

    pub fn freeze(&self) {
        let Some(running) = &self.running else { return };
        self.trace("is paused");
        self.environment.conditions.freeze(self.number);
        running.process.freeze();
    }

    pub fn thaw(&self) {
        let Some(running) = &self.running else { return };
        self.trace("resumes");
        self.environment.conditions.thaw(self.number);
        running.process.thaw();
    }
}

/// Runs a member's process like [`member_thread::run`], but on a single thread.
async fn run(
    environment: Arc<RaftEnvironment>,
    number: MemberId,
    running: RunningMember,
    args: MemberThreadArgs,
    observed: Arc<ObservedStateMachine>,
    replica_sender: watch::Sender<Option<Arc<Replica<TypeConfig>>>>,
) {
    let process = running.process.clone();
    let report_failure = |error: &replication::Error| {
        environment
            .world
            .report_violation("members_go_on", format!("member {number} failed to start: {error}"));
    };
    let opened = opening::open(&args.config, &args.start, &args.disks, observed.clone());
    let (opening::OpenedDataDir { member, log, clock, folder: data_dir }, applier) = match opened {
        Ok(opened) => opened,
        Err(error) => return report_failure(&error),
    };

    if environment.bug == Some(Bug::LoseTail)
        && let Some(last) = log
            .state()
            .last
            .filter(|last| log.state().purged.is_none_or(|purged| purged.index < last.index))
    {
        let _ = log.truncate(last.index, Box::new(drop));
    }

    let state_machine = StateMachine::inline(applier);
    let (end_sender, ended) = watch::channel(false);
    let store = LogStore::for_member(log.clone(), member);
    let log_store = SimulatedLogStore {
        store,
        member: number,
        world: environment.world.clone(),
        bug: environment.bug,
    };
    let parts = MemberParts { member, log: log.clone(), log_store, state_machine, clock, ended };
    let (started_sender, started_receiver) = oneshot::channel();

    process.spawn({
        let observed = observed.clone();
        async move {
            loop {
                tokio::time::sleep(FLUSH_INTERVAL).await;
                let _ = observed.store().flush();
            }
        }
    });

    let lease_granter = running.lease_granter.clone();
    let rng = environment.world.random.stream("landlord", &[number, environment.world.now_ms()]);
    process.spawn(async move { lease_granter.watch_expiry(rng).await });

    process.spawn({
        let environment = environment.clone();
        async move {
            let reason = match started_receiver.await {
                Ok(Ok((replica, _))) => {
                    let replica: Arc<Replica<TypeConfig>> = Arc::new(replica);
                    replica_sender.send_replace(Some(replica.clone()));
                    track_leadership(&environment, number, &running, &replica).await;
                    if running.is_stopping.load(Ordering::Relaxed) {
                        return;
                    }
                    // Treat a stop without a reason as a panic: openraft reports no reason when it
                    // panics.
                    replica
                        .status()
                        .stopped
                        .unwrap_or_else(|| "the Raft library panicked".to_owned())
                }
                Ok(Err(error)) => format!("start-up failed: {error}"),
                Err(_) => return,
            };
            environment
                .world
                .report_violation("members_go_on", format!("member {number} stopped: {reason}"));
        }
    });

    let observe = |inner| ObservedTransport { inner, environment };
    member_thread::run_member_with_transport::<TypeConfig, _, _, _>(
        args,
        parts,
        started_sender,
        observe,
    )
    .await;

    let _ = observed.store().flush();
    log.close();
    drop(data_dir);
    let _ = end_sender.send(true);
}

/// Until the member stops, records leadership changes and, while the member leads, adjusts Raft's
/// membership to the desired members.
async fn track_leadership(
    environment: &Arc<RaftEnvironment>,
    number: MemberId,
    running: &RunningMember,
    replica: &Replica<TypeConfig>,
) {
    let shared = environment.clone();
    replica.keep_membership(move || Some(shared.desired_members.lock().clone()));

    let mut leadership = replica.leadership();
    let mut previous_term = None;
    loop {
        let current = leadership.borrow_and_update().clone();
        let leading_term = current.is_ours.then_some(current.term);
        if leading_term != previous_term {
            running.lease_granter.end_term();
            if let Some(term) = leading_term {
                environment.world.record_leader(number, term);
                let engine = running.engine.in_term(term, replica.leadership(), true);
                running.lease_granter.begin_term(
                    environment.world.clone(),
                    engine,
                    environment.bug,
                );
            }
        }
        previous_term = leading_term;

        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Wraps the engine's state so that the simulation can check every applied entry.
struct ObservedStateMachine {
    inner: EngineMachine,
    member: MemberId,
    environment: Arc<RaftEnvironment>,
}

impl CommandMachine for ObservedStateMachine {
    fn apply(
        &self,
        stamp: LogStamp,
        commands: &[Command],
        position: &mut dyn FnMut(&WriteBatch) -> Vec<RowWrite>,
    ) -> Result<Vec<Reply>, sled_store::Error> {
        let mut applied = None;
        let mut position_writes = Vec::new();
        let mut observe_position = |batch: &WriteBatch| {
            let mut writes = position(batch);
            applied = writes
                .iter()
                .find(|(key, _)| *key == Applied::key())
                .and_then(|(_, row)| row.clone());
            if self.environment.bug == Some(Bug::PositionApart) {
                position_writes = std::mem::take(&mut writes);
            }
            writes
        };

        let commands = planted_bugs::alter_commands(self.environment.bug, stamp.index, commands);
        let replies = self.inner.apply(stamp, &commands, &mut observe_position)?;

        if commands.iter().any(|command| matches!(command.action, Action::HostLost { .. })) {
            self.environment.lease_holder.on_host_lost(stamp.index);
        }
        if !position_writes.is_empty() {
            self.inner.store().write(&position_writes)?;
        }
        if let Some(applied) = applied.and_then(|row| Applied::decode(&row).ok()) {
            self.environment.world.applied(self.member, &applied);
        }
        Ok(replies)
    }

    fn set_voters(&self, voters: &[BTreeSet<MemberId>]) {
        self.inner.set_voters(voters);
    }

    fn store(&self) -> Arc<dyn RowStore> {
        self.inner.store()
    }

    fn version(&self) -> ClusterVersion {
        self.inner.version()
    }

    fn load(&self, store: Arc<dyn RowStore>) -> Result<(), LoadError> {
        self.inner.load(store)
    }
}

impl RunningMember {
    /// Waits until reads on this member see every acknowledged write.
    pub async fn linearize(&self, bug: Option<Bug>) -> Result<(), Unavailable> {
        let replica = self.replica.borrow().clone();
        let is_leader = replica.is_some_and(|replica| replica.leadership().borrow().is_ours);
        if bug == Some(Bug::ReadWithoutQuorum) && is_leader {
            Ok(())
        } else {
            self.engine.linearize().await
        }
    }
}
