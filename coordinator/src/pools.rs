//! The supervised actor groups of the leader, and the sessions of hosts.
//!
//! ```text
//! Tree                              everything that runs during one term of leadership
//!  ├─ ClusterSupervisor             owns the groups as generations, watches their progress
//!  │   └─ PoolGroup (one per pool)  actor around one generation of leader::Group, on one of a few arbiters
//!  ├─ HostRegistry                  actor around leader::Hosts: sessions, leases, allocation of nodes
//!  ├─ job_keeper                    task that proposes the actions found by leader::due
//!  ├─ autoscaler                    task that drives leader::scaling
//!  └─ old_jobs                      task that deletes old jobs
//! ```
//!
//! Actors hold only data that can be rebuilt from the replicated state; data that must survive is
//! proposed to the engine. actix does not restart an actor after a panic, so the supervisor does.
//! Each handler, timer and `started` of a group runs under [`guard`]. After an error, a panic or a
//! missed progress check, the supervisor drops the group's actors (one generation) and builds new
//! ones. Sessions propose their hosts' reports directly, not through the groups, so running tasks
//! never notice a restart.

pub mod autoscaler;
mod cluster_supervisor;
pub mod faults;
pub mod guard;
pub mod host_registry;
pub mod host_session;
pub mod identities;
pub mod inputs;
mod job_keeper;
mod leader_tree;
pub mod messages;
mod mounts;
pub mod old_jobs;
mod packages;
mod pool_group;
mod tree;
mod users;
mod wire;

pub use cluster_supervisor::GroupStatus;
pub use leader_tree::{LeaderParts, LeaderTree};
pub use tree::{Tree, TreeParts};
