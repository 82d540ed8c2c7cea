//! How a member finds its cluster, which address it announces, and what it remembers of both.

pub mod discover;
pub(super) mod discovery_switch;
pub(super) mod guessed_address;
pub(super) mod leave_cluster;
pub(super) mod local_networks;
pub mod saved_membership;
pub(super) mod worker_address;
