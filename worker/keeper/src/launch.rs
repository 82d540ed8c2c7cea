//! Starts the processes of attempts, as their users and with their streams.

pub(super) mod descriptor_limit;
pub mod exec_in_task;
pub mod spawn;
pub(super) mod spawner_threads;
pub mod terminals;
pub mod user_setup;
pub mod users;
pub(super) mod vfork_choice;
