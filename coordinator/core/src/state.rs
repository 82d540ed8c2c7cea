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
//! Where to read next: [`Cluster::apply`] for the order of processing, `attempts` for the core
//! (which node may run which task, and how an attempt's end is handled), `cursors` for
//! multi-command operations, `index` for the indexes beside the records, `query` for the read-only
//! queries, [`invariants`] for the conditions that always hold.

mod accounts;
mod applying;
mod attempts;
mod backups;
pub mod blobs;
mod clock_correction;
mod cluster;
pub mod cluster_version;
mod collections;
pub mod command;
mod index;
pub mod invariants;
mod jobs;
pub mod members;
pub mod people;
mod persistence;
pub mod planner_view;
mod pools;
pub mod query;
pub mod queue;
pub mod records;
pub mod remotes;
pub mod reply;
mod tasks;
#[doc(hidden)]
pub mod testing;
mod url_history;
mod versions;

use self::applying::{apply_context, idempotency, long_operations, precondition, stored_message};
pub use self::collections::delta_encoding;
use self::collections::{dense_map, dirty_set, interval_set};
pub use self::persistence::keys;
use self::persistence::{spec_rows, write_batch};

pub use accounts::applications::{APPLICATIONS_MAX, PACKAGES_MAX};
pub use accounts::{access_tokens, audit, certificates};
pub use apply_context::{RECORDS_MAX, ROW_VERSION};
pub use attempts::assign::{TASK_LIFETIME_MS, held_slots_max};
pub use attempts::attempt_ends::INTERNAL_FAULTS_MAX;
pub use attempts::gangs::INSTANCES_MAX;
pub use attempts::rank_divisions::TaskPart;
pub use attempts::{LatestRun, RunRecordKind, preemption};
pub use backups::{BackupFault, BackupScheduleChange};
pub use clock_correction::LEAP_MS;
pub use cluster::{Cluster, DepartedNode, LoadError, LogStamp, StateEvent};
pub use cluster_version::ClusterVersion;
pub use command::{
    Action, AdmissionRequest, Command, IdempotencyKey, Precondition, ReplacementMode, TokenClaim,
};
pub use index::{Deadline, NodeCounts, NodeLoad, NodeRequirements};
pub use jobs::failures::FailureGroup;
pub use jobs::retries::RETRIES_MAX;
pub use jobs::run_times::TaskTimes;
pub use jobs::search_index::{JobFilter, NOT_ENDED};
pub use jobs::start_conditions::StartObstacle;
pub use jobs::task_dependencies::Dependency;
pub use jobs::unfit_hosts::StartFailure;
pub use jobs::{EMPTY_GRACE_MS, JOBS_ACTIVE_MAX, results, retention};
pub use members::hook_faults::PrologFailure;
pub use members::lease_length::{LEASE_RANGE_MS, LeaseTerms};
pub use members::planned_drain::PlannedDrain;
pub use pools::blocked_workers::BlockedWorker;
pub use pools::node_changes::NodeOrder;
pub use pools::nodes::{DEPARTED_MAX, DispatchNode};
pub use pools::{POOLS_MAX, autoscale, per_machine_pools};
pub use precondition::PreconditionFailure;
pub use records::*;
pub use reply::{CommandOutcome, MembershipCode, Refusal, RefusalCode, Reply};
pub use spec_rows::read_task_spec;
pub use tasks::arrays::ARRAY_MAX;
pub use tasks::stuck::{NeverStarts, WaitingGroup};
pub use tasks::task_events::{TaskEventKind, TaskKind, TaskLifecycleEvent};
pub use tasks::task_set;
pub use write_batch::WriteBatch;

#[doc(hidden)]
pub use crate::released_paths::state::*;

#[cfg(test)]
mod tests;
