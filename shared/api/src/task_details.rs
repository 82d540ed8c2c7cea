//! Requests and answers about single tasks: their attempts, results and usage, and access to
//! running ones.

pub mod python_calls;
pub mod resource_usage;
pub mod running_tasks;
pub mod task_history;
pub mod task_views;
pub mod task_waits;
pub mod websocket_fragments;
