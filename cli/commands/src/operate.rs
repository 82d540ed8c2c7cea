//! The commands that monitor and administer a cluster.

pub mod access;
pub mod account;
pub mod events;
mod host;
pub mod inspect;
pub mod limit;
pub mod members;
pub mod node;
pub mod person;
pub mod status;
pub mod turn;
pub mod upgrade;
pub mod usage;
