//! The commands of `lote` that only talk to a running cluster.

pub mod app;
pub mod console;
pub mod job;
pub mod login;
pub mod operate;
pub mod pool;
pub mod schedule;
mod spreadsheet;
pub mod storage;
mod times;
