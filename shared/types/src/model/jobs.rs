//! Jobs and schedules, and what they ask of the machines that run them.

pub(super) mod fault_policy;
pub(super) mod host_choice;
pub mod job;
pub(super) mod job_label;
pub(super) mod port_range;
pub(super) mod ranks;
pub mod schedule;
pub mod task_resources;
