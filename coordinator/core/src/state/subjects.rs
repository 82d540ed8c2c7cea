//! The subjects into which the state is divided.
//!
//! A subject owns its tables and indexes, and loads and saves its rows. Its fields are private, and
//! it lends its records only for reading, so every change is one of its operations, which also
//! writes the rows and updates the indexes.
//!
//! A subject never sees `Cluster`. It may import the subjects before it in this order, and takes
//! them as arguments where an operation needs them:
//!
//! ```text
//! clock, counters, operations, accounts, blobs, hosts, members,
//! tasks, pools, jobs, schedules, usage
//! ```
//!
//! The blobs are in [`super::blobs`], because their types are public. A house rule checks the order
//! (`xtask/src/tidy/state_subjects.rs`).
//!
//! **The order of an operation's writes is part of its result**, because coordinators compare a
//! running hash of all writes. Where the rows of a higher subject lie between those of a lower one,
//! the lower one's operation takes a closure that writes them.

pub mod accounts;
pub mod clock;
pub mod counters;
pub mod hosts;
pub mod jobs;
pub mod members;
pub mod operations;
pub mod pools;
pub mod schedules;
pub mod tasks;
pub mod usage;

/// Fails with a message unless the condition holds.
pub fn ensure(holds: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message()) }
}
