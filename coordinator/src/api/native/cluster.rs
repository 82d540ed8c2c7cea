//! The routes for the cluster itself: its members, health, metrics, backups and upgrades.

pub mod admin_error;
pub mod backup;
pub mod health;
pub mod host_show_and_reboot;
pub mod members;
pub(super) mod metrics;
pub mod monitoring;
pub mod remotes;
pub mod status;
pub mod upgrade;
