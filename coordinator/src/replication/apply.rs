//! Applies committed entries to the state, stores the state, and makes snapshots.

pub(super) mod applied_position;
pub(super) mod applier;
pub(super) mod build_snapshot;
pub(super) mod command_machine;
pub(super) mod snapshot;
pub(super) mod state_machine;
