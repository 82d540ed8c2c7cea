//! Requests and answers about the cluster itself: its members, health, backups and upgrades.

pub mod backups;
pub mod hosts;
pub mod members;
pub mod remotes;
pub mod status;
pub mod upgrade;
