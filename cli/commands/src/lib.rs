//! The commands of `lote` that only talk to a running cluster.

pub mod admin;
pub mod app;
mod confirmation;
pub mod console;
pub mod job;
pub mod login;
pub mod pool;
mod released_paths;
pub mod schedule;
mod spreadsheet;
pub mod storage;
mod times;

#[doc(hidden)]
pub use crate::released_paths::root::*;
