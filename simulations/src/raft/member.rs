//! One simulated coordinator: a machine, and the process that currently runs on it. The process
//! runs [`life::live`] like production's `lote-raft` thread, but without a thread of its own.

use super::bug::{self, Adapter, Bug};
use super::disks::{Hardware, Mounted};
use super::runtime::{Process, TypeConfig};
use super::tenant::{LeaseGranter, Tenant};
use super::weather::Weather;
use super::world::World;
use crate::world::{Source, Stream, peer};
use lote_coordinator::engine::{Engine, Unavailable};
use lote_coordinator::replication::life::{self, Life, Parts};
use lote_coordinator::replication::{
    self, Applied, Config, EngineMachine, LogStore, Machine, Member, MemberId, Reading, Replica,
    Start, StateMachine, Time, opening,
};
use lote_coordinator::store::{self, MemoryStore, Store, SwitchStore, Write};
use lote_core::state::{Action, Batch, Cluster, ClusterVersion, Command, LoadError, Reply, Stamp};
use lote_shared::network::Role;
use lote_shared::network::memory::Fabric;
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
const BEGIN_MS: i64 = 1_700_000_000_000;
const FLUSH_EVERY: Duration = Duration::from_millis(500);

/// The state that all members share.
pub struct Site {
    pub world: Arc<World>,
    pub fabric: Fabric,
    pub weather: Weather,
    pub folder: PathBuf,
    pub bug: Option<Bug>,
    /// The desired membership of the cluster.
    pub roster: Mutex<BTreeMap<MemberId, Member>>,
    pub tenant: Arc<Tenant>,
}

pub fn identity(member: MemberId) -> Member {
    Member { peer: peer(member).to_string(), addresses: Vec::new() }
}

/// A member's machine, which outlives its processes.
pub struct Host {
    pub number: MemberId,
    site: Arc<Site>,
    pub hardware: Arc<Mutex<Hardware>>,
    pub clock: Arc<Clock>,
    chance: Stream,
    lives: u64,
    pub running: Option<Running>,
}

/// A member's running process.
#[derive(Clone)]
pub struct Running {
    pub process: Process,
    pub engine: Engine,
    /// The replica; `None` until it has started.
    pub replica: watch::Receiver<Option<Arc<Replica<TypeConfig>>>>,
    pub landlord: Arc<LeaseGranter>,
    is_told_to_end: Arc<AtomicBool>,
}

/// A machine's monotonic clock and wall clock. A fault can shift the wall clock.
#[derive(Debug)]
pub struct Clock {
    began: Instant,
    pub ahead_ms: AtomicI64,
}

impl Time for Clock {
    fn read(&self) -> Reading {
        let passed = self.began.elapsed();
        let passed_ms = i64::try_from(passed.as_millis()).unwrap_or(i64::MAX);
        let wall_ms = BEGIN_MS + passed_ms + self.ahead_ms.load(Ordering::Relaxed);
        let monotonic_us = u64::try_from(passed.as_micros()).unwrap_or(u64::MAX);
        Reading { wall: Timestamp(wall_ms.unsigned_abs()), monotonic_us }
    }
}

impl Host {
    pub fn new(site: Arc<Site>, number: MemberId) -> Host {
        Host {
            number,
            chance: site.world.random.stream("host", &[number]),
            site,
            hardware: Arc::default(),
            clock: Arc::new(Clock { began: Instant::now(), ahead_ms: AtomicI64::new(0) }),
            lives: 0,
            running: None,
        }
    }

    fn note(&self, kind: &'static str) {
        self.site.world.note(
            Source::Member(self.number),
            kind,
            &self.lives.to_le_bytes(),
            String::new,
        );
    }

    /// Starts a process, unless one runs.
    pub fn start(&mut self) {
        if self.running.is_some() {
            return;
        }

        self.lives += 1;
        self.note("starts");

        let site = self.site.clone();
        let process = Process::new(site.world.random, self.number, self.lives);
        let draw = Mutex::new(site.world.random.stream("network", &[self.number, self.lives]));
        let network = site.fabric.join(peer(self.number), move || draw.lock().number());
        network.set_allowed((1..=64).map(|member| (peer(member), Role::Coordinator)).collect());

        let store = Arc::new(SwitchStore::new(Arc::new(MemoryStore::new())));
        let (engine, queue) = Engine::new(Cluster::new(), store.clone());
        let machine = EngineMachine::new(&engine, store);
        let machine = Arc::new(Watched { machine, member: self.number, site: site.clone() });

        let config = Config {
            snapshot_entries: Some(80),
            keep_entries: 10,
            segment_bytes: 60_000,
            ..Config::new(site.folder.join(self.number.to_string()))
        };
        let disks = Arc::new(Mounted {
            hardware: self.hardware.clone(),
            process: process.clone(),
            chance: site.world.random.stream("disk", &[self.number, self.lives]),
            bug: site.bug,
        });

        let start = match self.number {
            1 => Start::Found { me: identity(1) },
            member => Start::Join { member },
        };
        let life =
            Life { config, start, network: Some(network), queue, time: self.clock.clone(), disks };

        let (tell, replica) = watch::channel(None);
        let (landlord, is_told_to_end) = Default::default();
        let running =
            Running { process: process.clone(), engine, replica, landlord, is_told_to_end };
        process.spawn(run(site, self.number, running.clone(), life, machine, tell));
        self.running = Some(running);
    }

    /// Kills the process. If `power` is true, the machine also loses power.
    pub fn crash(&mut self, power: bool) {
        let Some(running) = self.running.take() else { return };
        self.note(if power { "loses power" } else { "is killed" });
        running.process.kill();
        self.site.weather.thaw(self.number);
        self.site.fabric.leave(peer(self.number), !power);

        let mut hardware = self.hardware.lock();
        if power {
            hardware.lose_power(&mut self.chance);
        } else {
            hardware.lose_process(&mut self.chance);
        }
    }

    /// Shuts the process down gracefully.
    pub async fn stop(&mut self) {
        let Some(running) = &self.running else { return };
        self.note("is stopped");
        running.is_told_to_end.store(true, Ordering::Relaxed);

        let replica = running.replica.borrow().clone();
        if let Some(replica) = replica {
            // Kill the process if its shutdown hangs, as a service manager would.
            let _ = tokio::time::timeout(Duration::from_secs(10), replica.shutdown()).await;
        }
        self.crash(false);
    }

    pub fn freeze(&self) {
        let Some(running) = &self.running else { return };
        self.note("stands still");
        self.site.weather.freeze(self.number);
        running.process.freeze();
    }

    pub fn thaw(&self) {
        let Some(running) = &self.running else { return };
        self.note("goes on");
        self.site.weather.thaw(self.number);
        running.process.thaw();
    }
}

/// Runs a member's process like [`life::run`], but on a single thread.
async fn run(
    site: Arc<Site>,
    number: MemberId,
    running: Running,
    life: Life,
    machine: Arc<Watched>,
    tell: watch::Sender<Option<Arc<Replica<TypeConfig>>>>,
) {
    let process = running.process.clone();
    let failed = |error: &replication::Error| {
        site.world.violated("members_go_on", format!("member {number} does not start: {error}"));
    };
    let opened = opening::open(&life.config, &life.start, &life.disks, machine.clone());
    let (opening::Opened { member, log, clock, folder }, applier) = match opened {
        Ok(opened) => opened,
        Err(error) => return failed(&error),
    };

    if site.bug == Some(Bug::LoseTail)
        && let Some(last) = log
            .state()
            .last
            .filter(|last| log.state().purged.is_none_or(|purged| purged.index < last.index))
    {
        let _ = log.truncate(last.index, Box::new(drop));
    }

    let state_machine = StateMachine::inline(applier);
    let (end, ended) = watch::channel(false);
    let store = LogStore::of_member(log.clone(), member);
    let log_store = Adapter { store, member: number, world: site.world.clone(), bug: site.bug };
    let parts = Parts { member, log: log.clone(), log_store, state_machine, clock, ended };
    let (started, starting) = oneshot::channel();

    process.spawn({
        let machine = machine.clone();
        async move {
            loop {
                tokio::time::sleep(FLUSH_EVERY).await;
                let _ = machine.store().flush();
            }
        }
    });

    let landlord = running.landlord.clone();
    let chance = site.world.random.stream("landlord", &[number, site.world.now_ms()]);
    process.spawn(async move { landlord.watch(chance).await });

    process.spawn({
        let site = site.clone();
        async move {
            let why = match starting.await {
                Ok(Ok((replica, _))) => {
                    let replica: Arc<Replica<TypeConfig>> = Arc::new(replica);
                    tell.send_replace(Some(replica.clone()));
                    watch_over(&site, number, &running, &replica).await;
                    if running.is_told_to_end.load(Ordering::Relaxed) {
                        return;
                    }
                    // Treat a stop without a reason as a panic: openraft reports no reason when it
                    // panics.
                    replica.status().stopped.unwrap_or_else(|| "its Raft panicked".to_owned())
                }
                Ok(Err(error)) => format!("it does not start: {error}"),
                Err(_) => return,
            };
            site.world.violated("members_go_on", format!("member {number} stopped: {why}"));
        }
    });

    life::live::<TypeConfig, _, _>(life, parts, started).await;

    let _ = machine.store().flush();
    log.close();
    drop(folder);
    let _ = end.send(true);
}

/// Until the member stops, records leadership changes and, while the member leads, adjusts Raft's
/// membership to the roster.
async fn watch_over(
    site: &Arc<Site>,
    number: MemberId,
    running: &Running,
    replica: &Replica<TypeConfig>,
) {
    let roster = site.clone();
    replica.keep_membership(move || Some(roster.roster.lock().clone()));

    let mut leadership = replica.leadership();
    let mut led = None;
    loop {
        let now = leadership.borrow_and_update().clone();
        let leads = now.is_ours.then_some(now.term);
        if leads != led {
            running.landlord.end();
            if let Some(term) = leads {
                site.world.leads(number, term);
                let engine = running.engine.in_term(term, replica.leadership(), true);
                running.landlord.begin(site.world.clone(), engine, site.bug);
            }
        }
        led = leads;

        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Wraps the engine's state so that the simulation can check every applied entry.
struct Watched {
    machine: EngineMachine,
    member: MemberId,
    site: Arc<Site>,
}

impl Machine for Watched {
    fn apply(
        &self,
        stamp: Stamp,
        commands: &[Command],
        position: &mut dyn FnMut(&Batch) -> Vec<Write>,
    ) -> Result<Vec<Reply>, store::Error> {
        let mut applied = None;
        let mut apart = Vec::new();
        let mut watch = |batch: &Batch| {
            let mut more = position(batch);
            applied = more
                .iter()
                .find(|(key, _)| *key == Applied::key())
                .and_then(|(_, row)| row.clone());
            if self.site.bug == Some(Bug::PositionApart) {
                apart = std::mem::take(&mut more);
            }
            more
        };

        let commands = bug::commands(self.site.bug, stamp.index, commands);
        let replies = self.machine.apply(stamp, &commands, &mut watch)?;

        if commands.iter().any(|command| matches!(command.action, Action::HostLost { .. })) {
            self.site.tenant.lost(stamp.index);
        }
        if !apart.is_empty() {
            self.machine.store().write(&apart)?;
        }
        if let Some(applied) = applied.and_then(|row| Applied::decode(&row).ok()) {
            self.site.world.applied(self.member, &applied);
        }
        Ok(replies)
    }

    fn set_voters(&self, voters: &[BTreeSet<MemberId>]) {
        self.machine.set_voters(voters);
    }

    fn store(&self) -> Arc<dyn Store> {
        self.machine.store()
    }

    fn version(&self) -> ClusterVersion {
        self.machine.version()
    }

    fn load(&self, store: Arc<dyn Store>) -> Result<(), LoadError> {
        self.machine.load(store)
    }
}

impl Running {
    /// Waits until reads on this member see every acknowledged write.
    pub async fn linearize(&self, bug: Option<Bug>) -> Result<(), Unavailable> {
        let replica = self.replica.borrow().clone();
        let leads = replica.is_some_and(|replica| replica.leadership().borrow().is_ours);
        if bug == Some(Bug::ReadWithoutQuorum) && leads {
            Ok(())
        } else {
            self.engine.linearize().await
        }
    }
}
