//! Applies committed entries to the state, stores the state, and makes snapshots.

pub(super) mod applied;
pub(super) mod applier;
pub(super) mod build;
pub(super) mod command_machine;
pub(super) mod snapshot;
pub(super) mod state_machine;
