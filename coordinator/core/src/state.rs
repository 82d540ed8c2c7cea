//! The replicated state machine.
//!
//! [`Cluster`] takes committed [`Command`]s with the leader's time and answers with a [`Reply`],
//! the store rows that changed, and [`Event`]s for the surrounding I/O code. It never reads a
//! clock, draws a random number, does I/O or follows hash order, so every replica that applies the
//! same log holds the same state.
//!
//! All data that commands read is in memory, in `records`. Data that only the API or a node needs
//! (command lines, files, environments) is *cold*: written to the store as given and never looked
//! at here. After a restart [`Cluster::load`] rebuilds memory from the other (*hot*) rows.
//!
//! Where to read next: [`Cluster::apply`] for the order of processing, `runs` for the core (which
//! node may run which task, and how an attempt's end is handled), `cursors` for multi-command
//! operations, `index` for the indexes beside the records, `query` for the read-only queries,
//! [`invariants`] for the conditions that always hold.

mod accounts;
mod backups;
mod batch;
pub mod blobs;
mod clock;
mod cluster;
pub mod command;
mod condition;
mod cursors;
mod digest;
mod idempotency;
mod index;
mod intervals;
pub mod invariants;
mod jobs;
pub mod keys;
mod load;
mod marks;
pub mod members;
pub mod packing;
pub mod people;
pub mod planning;
mod pools;
pub mod query;
pub mod queue;
pub mod records;
pub mod reply;
mod rows;
mod runs;
mod step;
mod table;
mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod version;
mod versions;

pub use accounts::applications::{APPLICATIONS_MAX, PACKAGES_MAX};
pub use accounts::{access, audit, certificates};
pub use batch::Batch;
pub use clock::LEAP_MS;
pub use cluster::{Cluster, DepartedNode, Event, LoadError, Stamp};
pub use command::{Action, Admission, Command, Condition, IdempotencyKey, Replacing, TokenClaim};
pub use condition::Unmet;
pub use index::{Deadline, Needs, NodeCounts, NodeLoad};
pub use jobs::dependencies::Dependency;
pub use jobs::failures::FailureGroup;
pub use jobs::retries::RETRIES_MAX;
pub use jobs::search::{JobFilter, NOT_YET};
pub use jobs::start::Obstacle;
pub use jobs::times::Times;
pub use jobs::unfit_hosts::StartFailure;
pub use jobs::{EMPTY_GRACE_MS, JOBS_ACTIVE_MAX, folders, retention};
pub use members::hook_faults::PrologFailure;
pub use members::lease::{LEASE_MS, LeaseTerms};
pub use members::planned_drain::PlannedDrain;
pub use pools::node_changes::NodeOrder;
pub use pools::nodes::{DEPARTED_MAX, DispatchNode};
pub use pools::{POOLS_MAX, autoscale, machines};
pub use records::*;
pub use reply::{MembershipCode, Outcome, Refusal, RefusalCode, Reply};
pub use rows::read_task_spec;
pub use runs::assign::{TASK_LIFETIME_MS, held_slots_max};
pub use runs::divisions::TaskPart;
pub use runs::ends::INTERNAL_FAULTS_MAX;
pub use runs::gangs::INSTANCES_MAX;
pub use runs::{Run, RunKind, preemption};
pub use step::{RECORDS_MAX, ROW_VERSION};
pub use tasks::arrays::ARRAY_MAX;
pub use tasks::stuck::{NeverStarts, WaitingGroup};
pub use tasks::task_events::{TaskEvent, TaskEventKind, TaskKind};
pub use tasks::task_set;
pub use version::ClusterVersion;

#[cfg(test)]
mod tests;
