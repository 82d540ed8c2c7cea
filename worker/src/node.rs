//! A node of this host: a share of the host's resources granted to a pool, with its directory,
//! slots and start task.
//!
//! * [`state_machine`]: decides the next step; pure. [`prefetch`], [`retention`], [`start_task`]
//!   are its parts.
//! * [`journal`]: the state that survives a restart of the worker.
//! * [`system`]: the container of a node that has an operating system of its own.

pub mod actor;
pub mod free_disk_space;
pub mod journal;
pub(crate) mod old_output;
mod output_upload;
pub mod prefetch;
pub mod retention;
mod root_runs;
pub mod start_task;
pub mod state_machine;
pub mod system;
