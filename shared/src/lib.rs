//! Code that coordinators, workers and commands share: domain types, wire messages, the network and
//! the chunk store.
//!
//! * [`network`]: libp2p identity, admission, sessions and streams. Independent of batch computing.
//! * [`chunks`]: the content-addressed chunk store, manifests, and the fetcher.
//! * [`snapshots`]: snapshots of folders, and the results that come back to them.
//! * [`blob_list`]: Blob storage listings, for clients of the Blob API.
//! * [`disk_monitor`]: detects a disk that fails, hangs or vanishes.
//! * [`machine_id`]: identifies the local machine.
//! * [`user_database`]: looks up the local machine's users and groups.
//! * [`ca_bundle`]: the certificate authorities that programs trust.
//! * [`sign_in`]: tokens that let a user access a cluster without an account key.
//! * [`voucher`]: a worker's signed statement of which user made a request.

pub mod atomic_file;
pub mod blob_list;
pub mod c_library;
pub mod ca_bundle;
pub mod chunks;
pub mod clock;
pub mod disk_monitor;
pub mod file_names;
pub mod file_pattern;
pub mod file_selection;
pub mod hook;
pub mod keyed_lock;
pub mod large_files;
pub mod machine_id;
pub mod manual;
pub mod network;
pub mod open_files;
pub mod package_zip;
pub mod protocol_io;
pub mod sign_in;
pub mod snapshots;
pub mod socket_owner;
pub mod sparse;
pub mod tty;
pub mod user_database;
pub mod voucher;
