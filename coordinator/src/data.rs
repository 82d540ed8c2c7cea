//! File content on coordinators: its storage, distribution and garbage collection.
//!
//! * [`storage`] joins records and chunks; [`backend`] is its view of the state.
//! * [`address`] finds the account, container and blob that a URL names.
//! * [`copies`] tracks whether files have their copies, as far as repair has checked.
//! * [`others`] lists the coordinators that keep chunks, and the ones that are leaving.
//! * [`plan`] decides which host pulls a file from which; [`swarm`] does its I/O.
//! * [`replicas`] makes the second copy of every chunk, and fetches missing chunks.
//! * [`upkeep`] removes and copies chunks in the background. [`collect`] and [`repair`] decide for
//!   it, and [`references`] lists the chunks in use.
//! * [`sweeper`] drives the removal of detached records.
//!
//! Apart from the status file of [`copies`], nothing here survives a crash, and nothing needs to:
//! chunks are on the disk, records in the state.

pub mod address;
pub mod backend;
pub mod collect;
pub mod container_rights;
pub mod copies;
pub mod identity_url;
pub mod others;
pub mod plan;
pub mod quota;
pub mod references;
pub mod repair;
pub mod replicas;
pub mod storage;
pub mod swarm;
pub mod sweeper;
pub mod upkeep;
