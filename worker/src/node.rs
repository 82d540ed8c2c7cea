//! A node of this host: a share of the host's resources granted to a pool, with its directory,
//! slots and start task.
//!
//! * [`machine`]: decides the next step; pure. [`prefetch`], [`retention`], [`start`] are its
//!   parts.
//! * [`journal`]: the state that survives a restart of the worker.
//! * [`log`]: recent events, for users to read.

pub mod actor;
pub mod journal;
pub mod machine;
pub mod prefetch;
pub mod reclaim;
pub mod retention;
pub mod start;
