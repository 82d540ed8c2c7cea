//! The coordinator: replicated state, scheduling, supervised pools, and the REST interfaces.
//!
//! A request becomes a [`state::Command`]; [`engine::Engine`] commits and applies it; the changes
//! wake the actor groups of [`pools`], which ask [`scheduling`] and [`leader`] what to do and
//! propose the next commands.
//!
//! Ownership: [`state`], [`scheduling`] and [`leader`] make decisions and run no threads.
//! [`replication`] and [`store`] own the data on disk. [`pools`] holds only data that can be
//! rebuilt, and [`api`] owns no data.

pub mod api;
pub mod audit;
pub mod auth;
mod background;
pub mod clock;
pub mod conditions;
pub mod data;
pub mod directory;
pub mod engine;
pub mod folders;
pub mod join;
pub mod leadership;
pub mod members;
pub mod node_files;
pub mod passes;
pub mod pools;
mod private_file;
pub mod replication;
pub mod restored;
pub mod service;
mod status_command;
pub mod store;
pub mod tunnels;
pub mod versions;
mod web;
