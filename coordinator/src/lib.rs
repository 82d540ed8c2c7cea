//! The coordinator: replicated state, scheduling, supervised pools, and the REST interfaces.
//!
//! A request becomes a [`state::Command`]; [`engine::Engine`] commits and applies it; the changes
//! wake the actor groups of [`actors`], which ask [`scheduling`] and [`leader`] what to do and
//! propose the next commands.
//!
//! Ownership: [`state`], [`scheduling`] and [`leader`] make decisions and run no threads.
//! [`replication`] and [`sled_store`] own the data on disk. [`actors`] holds only data that can be
//! rebuilt, and [`api`] owns no data.
//!
//! [`state`]: lote_core::state
//! [`state::Command`]: lote_core::state::Command
//! [`scheduling`]: lote_core::scheduling
//! [`leader`]: lote_core::leader

pub mod actors;
pub mod api;
pub mod audit;
pub mod auth;
mod background;
pub mod chunks;
pub mod clock;
mod clock_steps;
pub mod engine;
pub mod folder_snapshots;
pub mod health;
pub mod hold_after_restore;
mod http_server;
pub mod leadership;
pub mod membership;
pub mod node_files;
mod private_file;
pub mod remotes;
pub mod replication;
mod request_span;
pub mod service;
pub mod sign_in;
pub mod sled_store;
pub mod stored_jobs;
mod task_log;
pub mod tunnels;
