//! The simulator: runs the production decision logic in a deterministic, simulated environment.
//!
//! One event queue in virtual milliseconds drives the real `Cluster`, `Dispatcher`, `Allocator`,
//! `Reconciliation`, `Session`, `LeaseTable`, `LeaseClock`, `NodeMachine` and `AttemptMachine`
//! through a virtual network, disk, keeper and processes. Everything random comes
//! from one seed, every event goes into one hash; so a run can be repeated to the bit, and a bug
//! has a seed.
//!
//! ```text
//!  client ──► coordinator ── sessions over the network ──► host ── worker ──► keeper ──► processes
//!              log ─► apply ─► rows on disk                        NodeMachine         (pretended)
//!              Cluster, Dispatcher, Allocator                      AttemptMachine
//!                                  └────────────── oracle: checks all of it ──────────────┘
//! ```
//!
//! [`coordinator`] and [`host`] replace the actors and tokio tasks of production, and must stay
//! equally thin. [`world`] knows nothing of batch scheduling. [`oracle`] checks global properties
//! that no single machine can observe.

pub mod client;
pub mod coordinator;
pub mod copies;
mod dense_map;
mod executors;
pub mod faults;
pub mod host;
pub mod html;
mod inject_fault;
mod link_bandwidth;
pub mod oracle;
pub mod planted_bugs;
pub mod raft;
pub mod report;
pub mod scenario;
mod simulation;
pub mod time_series;
mod workflow;
mod workload;
pub mod world;

pub use oracle::OracleViolation;
pub use planted_bugs::Sabotage;
pub use report::{Counts, SimulationReport};
pub use scenario::Scenario;

/// Options for observing a run. Only a planted bug changes the run's behaviour.
#[derive(Default)]
pub struct SimulationOptions {
    pub sabotage: Option<Sabotage>,
    /// Number of most recent events to keep as text.
    pub lines: usize,
    /// The time at which the run stops early, without the final checks.
    pub until_ms: Option<u64>,
    /// A callback for every event.
    pub listener: Option<world::TraceListener>,
}

/// Runs a scenario from a seed.
pub fn run(scenario: &Scenario, seed: u64) -> SimulationReport {
    run_with(scenario, seed, SimulationOptions::default())
}

/// Like [`run`], with options.
pub fn run_with(scenario: &Scenario, seed: u64, options: SimulationOptions) -> SimulationReport {
    simulation::Simulation::new(scenario, seed, options).run(seed)
}
