//! The supervised actor groups of the leader, and the sessions of hosts.
//!
//! ```text
//! TermActors                      everything that runs during one term of leadership
//! ├─ ClusterSupervisor            owns the groups as generations, watches their progress
//! │   └─ PoolActor (one per pool) a generation of the pool's scheduler, on one of a few arbiters
//! ├─ HostRegistry                 actor around leader::Hosts: sessions, leases, node allocation
//! ├─ deadlines                    task that proposes the actions found by leader::due_commands
//! ├─ autoscaler                   task that drives leader::scaling
//! └─ job_retention                task that deletes old jobs
//! ```
//!
//! Actors hold only data that can be rebuilt from the replicated state; data that must survive is
//! proposed to the engine. actix does not restart an actor after a panic, so the supervisor does.
//! Each handler, timer and `started` of a group runs under [`panic_guard`]. After an error, a panic or a
//! missed progress check, the supervisor drops the group's actors (one generation) and builds new
//! ones. Sessions propose their hosts' reports directly, not through the groups, so running tasks
//! never notice a restart.

mod age_time;
pub mod autoscaler;
mod cluster_supervisor;
mod deadlines;
pub mod faults;
pub mod host_registry;
pub mod host_session;
pub mod input_locator;
pub mod job_retention;
mod leader_actors;
mod line_pipefail;
pub mod message_builder;
pub(crate) mod own_urls;
mod packages;
pub mod panic_guard;
mod pool_actor;
pub(crate) mod pool_mounts;
pub(crate) mod saved_ends;
pub mod signed_urls;
mod store_urls;
mod stored_launch;
mod task_users;
mod term_actors;

pub use cluster_supervisor::PoolActorStatus;
pub use leader_actors::{LeaderActors, LeaderDependencies};
pub use term_actors::{TermActors, TermDependencies};
