//! Collects what the cluster's health is judged by, and tells the operator when it changes.

pub mod health_exchange;
pub(super) mod own_disks;
pub(super) mod status_command;
pub(super) mod worker_disks;
