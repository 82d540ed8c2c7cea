//! Simulation of the copies of files: uploads, repair, failing disks, and an operator who replaces
//! a disk or a coordinator whenever `lote status --wait` says that this is safe.
//!
//! ```text
//!  operator ──► HealthInputs::answer ─► Census ◄── RepairSchedule, Tally
//!                        ▲                                 │
//!                   health polls                           ▼
//!  uploads ──► log ──► machines, each with a set of chunks ◄── faults
//! ```
//! The types in the drawing are the coordinator's own, and make every decision about repair and
//! safety. [`repair`] and [`health`] replace their drivers. [`uploads`] and the [`log`] are models:
//! a run on the real Raft ([`crate::raft`]) takes about thirty times as long. [`oracle`] holds
//! the invariants, and [`planted_bugs`] the bugs that show that they detect faults.

mod faults;
mod health;
mod log;
mod machine;
mod operator;
mod oracle;
mod planted_bugs;
mod repair;
mod simulation;
mod uploads;

pub use self::planted_bugs::CopiesBug;

use crate::oracle::OracleViolation;
use crate::world::{TraceHash, TraceListener};
use std::fmt;

/// Options for observing a run. Only `bug` changes the run's behaviour.
#[derive(Default)]
pub struct CopiesOptions {
    pub bug: Option<CopiesBug>,
    pub listener: Option<TraceListener>,
}

/// Event counts of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopiesCounts {
    faults: u64,
    uploads: u64,
    passes: u64,
    copies_made: u64,
    safe_answers: u64,
    disks_replaced: u64,
    members_replaced: u64,
}

impl CopiesCounts {
    /// The counts with their labels, for display.
    pub fn named(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("faults", self.faults),
            ("uploads acknowledged", self.uploads),
            ("passes of repair", self.passes),
            ("copies made", self.copies_made),
            ("times safe", self.safe_answers),
            ("disks replaced", self.disks_replaced),
            ("members replaced", self.members_replaced),
        ]
    }
}

/// The result of a run, which ends at its first violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiesReport {
    pub seed: u64,
    pub virtual_ms: u64,
    pub hash: TraceHash,
    pub counts: CopiesCounts,
    pub violation: Option<OracleViolation>,
}

impl fmt::Display for CopiesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "copies seed {}: {} s", self.seed, self.virtual_ms / 1_000)?;
        for (name, count) in self.counts.named() {
            write!(f, ", {count} {name}")?;
        }
        write!(f, "; trace {}", self.hash)?;
        self.violation.iter().try_for_each(|violation| write!(f, "\nVIOLATION {violation}"))
    }
}

/// Runs a seed.
pub fn run(seed: u64, options: CopiesOptions) -> CopiesReport {
    simulation::Simulation::new(seed, options).run(seed)
}
