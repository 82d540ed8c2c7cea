//! Simulation of consensus between coordinators: the real openraft on the real log, driver,
//! transport and state machine, determined by one seed.
//!
//! ```text
//!  clients ──► Engine ─► driver ─► openraft ─► log ─► simulated disk        (one of three or more members,
//!  (client)                │          │                (disks)               as `life::live` runs it)
//!                          └── links, streams ── Fabric ── weather ── the other members
//!  faults (cluster): crashes, freezes, partitions, slow and full disks, wrong clocks, members replaced
//! ```
//! Everything runs on one tokio thread with a paused clock ([`runtime`]), so a simulated hour takes
//! only as long as its events, and a seed always gives the same run. The simulator's other tier
//! only models the durable log and leader changes; here they are real. That tier runs many hosts
//! and their tasks; this one has a single host with its lease ([`tenant`]). [`world`] holds the
//! invariants, and [`bug`] holds planted bugs that show that the invariants detect faults.

pub mod bug;
mod client;
mod cluster;
mod disks;
mod member;
mod runtime;
mod tenant;
mod weather;
mod world;

pub use bug::Bug;

use self::client::Clients;
use self::cluster::Cluster;
use self::member::Site;
use self::tenant::Tenant;
use self::weather::Weather;
use self::world::World;
use crate::oracle::Violation;
use crate::world::{Line, Listener, Random, Trace, TraceHash};
use lote_shared::network::memory::Fabric;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const WRITERS: u64 = 3;
const READERS: u64 = 2;
/// Length of the phase in which faults are injected.
const FAULTS_FOR: Duration = Duration::from_secs(25);
/// Time limit for all work to finish after the last fault.
const SETTLE_WITHIN: Duration = Duration::from_secs(60);

/// Options for observing a run. Only `bug` changes the run's behaviour.
#[derive(Default)]
pub struct Options {
    pub bug: Option<Bug>,
    /// Number of most recent events to keep as text.
    pub lines: usize,
    pub listener: Option<Listener>,
}

/// Event counts of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    pub faults: u64,
    pub leaders: u64,
    pub replaced: u64,
    pub writes: u64,
    pub reads: u64,
    /// Requests that no member could answer.
    pub unavailable: u64,
    /// Applied entries, counted once per member.
    pub applied: u64,
    /// How often the host was declared lost because its lease expired.
    pub hosts_lost: u64,
}

impl Counts {
    /// The counts with their labels, for display.
    pub fn named(&self) -> [(&'static str, u64); 8] {
        [
            ("faults", self.faults),
            ("leaders", self.leaders),
            ("members replaced", self.replaced),
            ("writes acknowledged", self.writes),
            ("reads", self.reads),
            ("requests without an answer", self.unavailable),
            ("entries applied", self.applied),
            ("hosts lost", self.hosts_lost),
        ]
    }
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    pub virtual_ms: u64,
    pub events: u64,
    pub hash: TraceHash,
    pub counts: Counts,
    pub violations: Vec<Violation>,
    pub last_lines: Vec<Line>,
}

impl Report {
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "raft seed {}: {} s", self.seed, self.virtual_ms / 1_000)?;
        for (name, count) in self.counts.named() {
            write!(f, ", {count} {name}")?;
        }
        write!(f, "; {} events; trace {}", self.events, self.hash)?;
        self.violations.iter().try_for_each(|violation| write!(f, "\nVIOLATION {violation}"))
    }
}

/// Runs a seed.
pub fn run(seed: u64) -> Report {
    run_with(seed, Options::default())
}

/// Like [`run`], with options.
pub fn run_with(seed: u64, options: Options) -> Report {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without a thread or a socket");

    // Use a memory file system if possible: syncs on a real disk would take real time.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let folder = folder.expect("a folder for small files");

    let report = runtime.block_on(simulate(seed, options, folder.path()));
    drop(runtime);
    report
}

async fn simulate(seed: u64, options: Options, folder: &std::path::Path) -> Report {
    let random = Random::new(seed);
    let world = Arc::new(World::new(random, Trace::new(options.lines, options.listener)));
    let weather = Weather::new(random);
    let site = Arc::new(Site {
        world: world.clone(),
        fabric: Fabric::new(weather.clone(), Duration::from_secs(12)),
        weather,
        folder: folder.to_owned(),
        bug: options.bug,
        roster: Mutex::default(),
        tenant: Arc::new(Tenant::new(world.clone(), options.bug)),
    });

    let open = client::RunningMembers::default();
    tokio::spawn(site.tenant.clone().live(open.clone()));
    let mut cluster = Cluster::new(site.clone(), open.clone());
    cluster.begin();

    let clients = Arc::new(Clients::new(site.clone(), open.clone()));
    if tokio::time::timeout(SETTLE_WITHIN, clients.set_up()).await.is_err() {
        world.violated("everything_finishes", cluster.standing());
    }

    let mut working = Vec::new();
    for writer in 0..WRITERS {
        let clients = clients.clone();
        working.push(tokio::spawn(async move { clients.write(writer).await }));
    }
    for reader in 0..READERS {
        let clients = clients.clone();
        working.push(tokio::spawn(async move { clients.look(reader, WRITERS).await }));
    }

    let mut chance = random.stream("faults", &[]);
    while world.now_ms() < FAULTS_FOR.as_millis() as u64 && world.is_content() {
        tokio::time::sleep(Duration::from_millis(chance.exponential(700))).await;
        cluster.suffer(&mut chance).await;
    }

    clients.is_over.store(true, Ordering::Relaxed);
    let settling = async {
        for work in working {
            // Ignore the error: a client that panicked has already printed its message.
            let _ = work.await;
        }
        while !cluster.is_even() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    if world.is_content() && tokio::time::timeout(SETTLE_WITHIN, settling).await.is_err() {
        world.violated("everything_finishes", cluster.standing());
    }

    if world.is_content() {
        for (member, running) in &*open.lock() {
            clients.check_end(*member, running);
        }
        cluster.check_rows();
    }

    let virtual_ms = world.now_ms();
    let left = world.leave();
    Report {
        seed,
        virtual_ms,
        events: left.trace.events(),
        hash: left.trace.hash(),
        counts: left.counts,
        violations: left.violations,
        last_lines: left.trace.lines().cloned().collect(),
    }
}
