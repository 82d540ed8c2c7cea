//! The formats in which the older releases 07d097f and 430dd06 (cluster versions 8 and 9) store and
//! send specs and messages, and their conversion to and from the current [`crate::spec`] and
//! [`crate::protocol::host`].
//!
//! These types must not change: users' data folders contain these bytes, and older releases expect
//! them from their peers. The formats have no field names and could not be extended, so later
//! fields are stored in separate lists of *extras*. Converting to these formats drops the fields
//! added after 430dd06; the cluster version stops users from setting those fields while an older
//! release may still be running.

pub mod delivery;
pub mod host;
pub mod job;
pub mod pool;
pub mod process_settings_as_shell;
pub mod slurm;
pub mod task;

/// Converts each item of a list.
fn convert_all<A, B: From<A>>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(B::from).collect()
}

#[cfg(test)]
mod tests;
