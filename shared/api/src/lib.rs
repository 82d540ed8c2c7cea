//! The requests and answers of Lote's own interface, which coordinators and commands share. Plain data, sent as JSON.

pub mod filter;
pub mod folder;
pub mod labels;
pub mod measured;
pub mod people;
pub mod pools;
pub mod retry;
pub mod running;
pub mod submission;
pub mod tasks;
pub mod views;
