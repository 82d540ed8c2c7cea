//! File content on coordinators: its storage, distribution and garbage collection.
//!
//! * [`storage`] joins records and chunks; [`state_backend`] is its view of the state.
//! * [`blob_address`] finds the account, container and blob that a URL names.
//! * [`census`] counts and judges the copies of files; [`copies_status`] keeps its evidence.
//! * [`peer_coordinators`] lists the coordinators that keep chunks, and the ones that are leaving.
//! * [`swarm_plan`] decides which host pulls a file from which; [`swarm`] does its I/O.
//! * [`replicas`] makes the second copy of every chunk, and fetches missing chunks.
//! * [`maintenance`] removes and copies chunks in the background. [`gc`] and [`repair`] decide for
//!   it, and [`referenced_chunks`] lists the chunks in use.
//! * `capacity` says how much more fits, and `folder_marker` notices a missing mount.
//! * [`lost_files`] names the files that a lost chunk belongs to.
//! * [`sweeper`] drives the removal of detached records.
//!
//! Apart from the status file of [`copies_status`] and the marker, nothing here survives a crash,
//! and nothing needs to: chunks are on the disk, records in the state.

pub mod blob_address;
pub(crate) mod capacity;
pub mod census;
pub mod container_rights;
pub mod copies_status;
pub mod folder_marker;
pub mod gc;
pub mod identity_url;
pub mod lost_files;
pub mod maintenance;
pub mod peer_coordinators;
pub mod quota;
pub mod referenced_chunks;
pub mod repair;
pub mod replicas;
pub mod state_backend;
pub mod storage;
pub mod swarm;
pub mod swarm_plan;
pub mod sweeper;
