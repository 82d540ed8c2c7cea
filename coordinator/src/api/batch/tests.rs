//! Tests the Azure Batch API through the real actix application and the real state machine, without
//! a log or a network.

mod files;
mod jobs;
mod pools;
mod protocol;
mod server;
mod socket;
mod tasks;
