//! Simulation of consensus between coordinators: the real openraft on the real log, driver,
//! transport and state machine, determined by one seed.
//!
//! ```text
//!  clients ──► Engine ─► driver ─► openraft ─► log ─► simulated disk
//!  (client)                │          │                (disks)
//!                          └── links, streams ── MemoryNetwork ── the other members
//!                                                (network_conditions)
//! ```
//! The drawing shows one of three or more members, as `member_thread::run_member` runs it.
//! [`cluster`] injects the faults: crashes, freezes, partitions, slow and full disks, wrong clocks
//! and replaced members. Afterwards, a member may have to catch up over a [`slow_link`].
//!
//! Everything runs on one tokio thread with a paused clock ([`runtime`]), so a simulated hour takes
//! only as long as its events, and a seed always gives the same run. The simulator's other tier
//! only models the durable log and leader changes; here they are real. That tier runs many hosts
//! and their tasks; this one has a single host with its lease ([`host_leases`]). [`world`] holds
//! the invariants, and [`planted_bugs`] the bugs that show that they detect faults.

mod client;
mod cluster;
mod disks;
mod host_leases;
mod member;
mod network_conditions;
pub mod planted_bugs;
mod runtime;
mod slow_link;
mod transport;
mod world;

pub use planted_bugs::Bug;

use self::client::RaftClients;
use self::cluster::RaftCluster;
use self::host_leases::LeaseHolder;
use self::member::RaftEnvironment;
use self::network_conditions::NetworkConditions;
use self::world::RaftWorld;
use crate::oracle::OracleViolation;
use crate::world::{Random, Trace, TraceHash, TraceLine, TraceListener};
use lote_shared::network::in_memory_network::MemoryNetwork;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const WRITERS: u64 = 3;
const READERS: u64 = 2;
/// Length of the phase in which faults are injected.
const FAULT_PHASE_DURATION: Duration = Duration::from_secs(25);
/// Time limit for all work to finish after the last fault.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Options for observing a run. Only `bug` changes the run's behaviour.
#[derive(Default)]
pub struct RaftOptions {
    pub bug: Option<Bug>,
    /// Number of most recent events to keep as text.
    pub lines: usize,
    pub listener: Option<TraceListener>,
}

/// Event counts of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftCounts {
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

impl RaftCounts {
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
pub struct RaftReport {
    pub seed: u64,
    pub virtual_ms: u64,
    pub events: u64,
    pub hash: TraceHash,
    pub counts: RaftCounts,
    pub violations: Vec<OracleViolation>,
    pub last_lines: Vec<TraceLine>,
}

impl RaftReport {
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for RaftReport {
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
pub fn run(seed: u64) -> RaftReport {
    run_with(seed, RaftOptions::default())
}

/// Like [`run`], with options.
pub fn run_with(seed: u64, options: RaftOptions) -> RaftReport {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without a thread or a socket");

    // Use a memory file system if possible: syncs on a real disk would take real time.
    let data_dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let data_dir = data_dir.expect("a folder for small files");

    let report = runtime.block_on(simulate(seed, options, data_dir.path()));
    drop(runtime);
    report
}

async fn simulate(seed: u64, options: RaftOptions, data_dir: &std::path::Path) -> RaftReport {
    let random = Random::new(seed);
    let world = Arc::new(RaftWorld::new(random, Trace::new(options.lines, options.listener)));
    let conditions = NetworkConditions::new(random);
    let site = Arc::new(RaftEnvironment {
        world: world.clone(),
        fabric: MemoryNetwork::new(conditions.clone(), Duration::from_secs(12)),
        conditions,
        data_dir: data_dir.to_owned(),
        bug: options.bug,
        desired_members: Mutex::default(),
        lease_holder: Arc::new(LeaseHolder::new(world.clone(), options.bug)),
    });

    let members = client::RunningMembers::default();
    tokio::spawn(site.lease_holder.clone().run(members.clone()));
    let mut cluster = RaftCluster::new(site.clone(), members.clone());
    cluster.bootstrap();

    let clients = Arc::new(RaftClients::new(site.clone(), members.clone()));
    if tokio::time::timeout(SETTLE_TIMEOUT, clients.set_up()).await.is_err() {
        world.report_violation("everything_finishes", cluster.describe_status());
    }

    let mut client_tasks = Vec::new();
    for writer in 0..WRITERS {
        let clients = clients.clone();
        client_tasks.push(tokio::spawn(async move { clients.run_writer(writer).await }));
    }
    for reader in 0..READERS {
        let clients = clients.clone();
        client_tasks.push(tokio::spawn(async move { clients.run_reader(reader, WRITERS).await }));
    }

    let mut rng = random.stream("faults", &[]);
    while world.now_ms() < FAULT_PHASE_DURATION.as_millis() as u64 && world.is_clean() {
        tokio::time::sleep(Duration::from_millis(rng.exponential(700))).await;
        cluster.inject_fault(&mut rng).await;
    }

    clients.should_stop.store(true, Ordering::Relaxed);
    if world.is_clean() {
        let settling = async {
            for task in client_tasks {
                // Ignore the error: a client that panicked has already printed its message.
                let _ = task.await;
            }
            cluster.wait_until_caught_up().await;
        };
        if tokio::time::timeout(SETTLE_TIMEOUT, settling).await.is_err() {
            world.report_violation("everything_finishes", cluster.describe_status());
        }
    }

    // The other planted bugs are to be found by the faults.
    if world.is_clean()
        && options.bug.is_none_or(|bug| bug == Bug::ResendSlowAppend)
        && let Some(backlog) = slow_link::Backlog::for_seed(seed)
    {
        slow_link::check_catching_up(&mut cluster, &clients, backlog).await;
    }

    if world.is_clean() {
        for (member, running) in &*members.lock() {
            clients.check_end(*member, running);
        }
        cluster.check_rows();
    }

    let virtual_ms = world.now_ms();
    let data = world.finish();
    RaftReport {
        seed,
        virtual_ms,
        events: data.trace.events(),
        hash: data.trace.hash(),
        counts: data.counts,
        violations: data.violations,
        last_lines: data.trace.lines().cloned().collect(),
    }
}
