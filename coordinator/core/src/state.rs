//! The replicated state machine.
//!
//! [`Cluster`] takes committed [`Command`]s with the leader's time and answers with a [`Reply`],
//! the store rows that changed, and [`StateEvent`]s for the surrounding I/O code. It never reads a
//! clock, draws a random number, does I/O or follows hash order, so every replica that applies the
//! same log holds the same state.
//!
//! All data that commands read is in memory, in `records`. Data that only the API or a node needs
//! (command lines, files, environments) is *cold*: written to the store as given and never looked
//! at here. After a restart [`Cluster::load`] rebuilds memory from the other (*hot*) rows.
//!
//! Where to read next: `subjects` for the parts into which the state is divided, and
//! [`Cluster::apply`] for the order of processing. The other modules hold the *rules*, which span
//! subjects: `attempts` has the central ones (which node may run which task, and how an attempt's
//! end is handled). `query` has the read-only queries, and [`invariants`] the conditions that
//! always hold.

pub mod accounts;
mod applying;
pub mod attempts;
mod backups;
pub mod blobs;
mod clock_correction;
mod cluster;
pub mod cluster_version;
pub mod collections;
pub mod command;
mod events;
pub mod invariants;
pub mod jobs;
pub mod members;
mod outage_samples;
pub mod people;
pub mod persistence;
pub mod planner_view;
pub mod pools;
pub mod query;
pub mod queue;
pub mod records;
pub mod remotes;
pub mod reply;
mod stored_formats;
mod subjects;
pub mod tasks;
pub mod testing;
mod url_history;

pub use accounts::applications::{APPLICATIONS_MAX, PACKAGES_MAX};
pub use applying::apply_context::{LogStamp, RECORDS_MAX, ROW_VERSION};
pub use applying::precondition::PreconditionFailure;
pub use attempts::assign::{TASK_LIFETIME_MS, held_slots_max};
pub use attempts::attempt_ends::INTERNAL_FAULTS_MAX;
pub use attempts::gangs::INSTANCES_MAX;
pub use attempts::{LatestRun, RunRecordKind};
pub use cluster::Cluster;
pub use cluster_version::ClusterVersion;
pub use command::{
    Action, AdmissionRequest, Command, IdempotencyKey, Precondition, ReplacementMode, TokenClaim,
};
pub use events::{StateEvent, TaskEventKind, TaskKind, TaskLifecycleEvent};
pub use jobs::JOBS_ACTIVE_MAX;
pub use jobs::retries::RETRIES_MAX;
pub use jobs::start_conditions::StartObstacle;
pub use persistence::spec_rows::read_task_spec;
pub use persistence::stored_row::LoadError;
pub use persistence::write_batch::WriteBatch;
pub use pools::POOLS_MAX;
pub use pools::blocked_workers::BlockedWorker;
pub use pools::node_changes::NodeOrder;
pub use pools::nodes::DispatchNode;
pub use records::*;
pub use reply::{CommandOutcome, MembershipCode, Refusal, RefusalCode, Reply};
pub use subjects::clock::LEAP_MS;
pub use subjects::hosts::drains::{PlannedDrain, PrologFailure};
pub use subjects::jobs::failures::FailureGroup;
pub use subjects::jobs::search_index::{JobFilter, NOT_ENDED};
pub use subjects::jobs::unfit_hosts::StartFailure;
pub use subjects::members::backups::{BackupFault, BackupScheduleChange};
pub use subjects::members::lease::{LEASE_RANGE_MS, LeaseTerms};
pub use subjects::pools::NodeCounts;
pub use subjects::pools::indexed_node::{NodeLoad, NodeRequirements};
pub use subjects::pools::nodes::{DEPARTED_MAX, DepartedNode};
pub use subjects::tasks::gangs::TaskPart;
pub use subjects::tasks::index_entry::TaskTimes;
pub use tasks::stuck::{NeverStarts, WaitingGroup};

#[cfg(test)]
mod tests;
