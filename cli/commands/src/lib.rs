//! The commands of `lote` that only talk to a running cluster.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod admin;
pub mod app;
pub mod console;
pub mod job;
pub mod login;
pub mod pool;
pub mod schedule;
mod spreadsheet;
pub mod storage;
mod times;
