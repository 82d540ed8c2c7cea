//! The routes for single tasks: their attempts, results and usage, and access to running ones.

pub(super) mod attempts;
pub mod python_calls;
pub mod resource_usage;
pub mod signals;
pub mod task_history;
pub mod task_views;
pub mod task_waits;
pub mod tunnels;
