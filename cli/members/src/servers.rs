//! The commands that set up and run the coordinators and workers of a cluster of several machines.

pub mod coordinator;
pub mod init;
pub mod member_settings;
pub(super) mod misspelt_settings;
pub mod service;
pub mod shared_options;
pub mod stop_signals;
pub mod temporary_worker;
pub mod worker;
