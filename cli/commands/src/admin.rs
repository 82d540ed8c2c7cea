//! The commands that monitor and administer a cluster.

pub mod account;
pub mod account_token;
pub mod events;
pub mod fairshare;
mod host;
pub mod inspect;
pub mod limit;
pub mod members;
pub mod node;
pub mod person;
mod provenance;
pub mod status;
pub mod upgrade;
pub mod usage;
