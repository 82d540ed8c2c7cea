//! Code that coordinators, workers and commands share: domain types, wire messages, the network and
//! the chunk store.
//!
//! * [`network`]: libp2p identity, admission, sessions and streams. Independent of batch computing.
//! * [`chunks`]: the content-addressed chunk store, manifests, and the fetcher.
//! * [`folders`]: snapshots of folders, and the results that come back to them.
//! * [`blob_list`]: Blob storage listings, for clients of the Blob API.
//! * [`machine`]: identifies the local machine.
//! * [`trust`]: the certificate authorities that programs trust.
//! * [`pass`]: tokens that let a user access a cluster without an account key.
//! * [`voucher`]: a worker's signed statement of which user made a request.

pub mod blob_list;
pub mod c_library;
pub mod chunks;
pub mod clock;
pub mod file_names;
pub mod file_pattern;
pub mod folders;
pub mod hook;
pub mod large_files;
pub mod machine;
pub mod manual;
pub mod network;
pub mod open_files;
pub mod package_zip;
pub mod pass;
pub mod protocol;
pub mod sparse;
pub mod trust;
pub mod tty;
pub mod turns;
pub mod voucher;
