//! One attempt of a task on this host: prepare → fetch → launch → wait → collect → upload → report
//! (`task-execution.md` §2).
//!
//! * [`state_machine`]: decides the next step and the outcome; pure.
//! * [`environment`], `command_line`: the variables and arguments of the process; pure.
//!   [`pattern`]: finds the files of an output pattern.
//! * [`container`]: builds the command of a task that runs in a container.
//! * [`transfer`]: the traits for downloads and uploads; [`http`] implements them for any URL,
//!   [`own`] for the storage of the cluster.
//! * `keys`, `versions`: an attempt's name and data at the keeper; `sent_files`: checks hashes.
//! * `diagnose`: examines a failed attempt; `failure_line`: finds the error line in its output.
//! * [`fetch`], [`upload`], [`directories`]: the steps that touch disk and network.

pub mod actor;
pub mod assigned;
mod command_line;
pub mod container;
mod coordination;
mod diagnose;
pub mod directories;
pub mod environment;
mod failure_line;
pub mod fetch;
pub mod idle;
mod keys;
pub(crate) mod mounts;
mod notices;
pub(crate) mod output;
pub mod packages;
mod process;
mod registry_auth;
mod sent_files;
mod slurm_commands;
pub mod state_machine;
mod unpack;
pub mod upload;
mod versions;

pub use lote_shared::file_pattern as pattern;

#[doc(hidden)]
pub use crate::released_paths::attempt::*;
