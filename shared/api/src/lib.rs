//! What coordinators and their clients agree on: the requests and answers of Lote's own routes,
//! error codes and credentials.

pub mod accounts;
pub mod applications;
pub mod azure_pool;
pub mod credentials;
pub mod errors;
pub mod events;
pub mod filter;
pub mod folder;
pub mod fragments;
pub mod hosts;
pub mod inspect;
pub mod jobs;
pub mod labels;
pub mod measured;
pub mod members;
pub mod needs;
pub mod nodes;
pub mod overview;
pub mod partitions;
pub mod people;
pub mod pools;
pub mod retry;
pub mod running;
pub mod schedule;
pub mod sizes;
pub mod states;
pub mod status;
pub mod storage;
pub mod submission;
pub mod tasks;
pub mod upgrade;
pub mod usage;
pub mod views;
pub mod wording;
