//! Who belongs to the cluster: how members join, how they are reached, and which versions they run.

pub mod discovery;
pub mod join;
pub mod members;
pub(crate) mod peer_monitor;
pub mod replaced_coordinators;
pub mod version_upgrade;
