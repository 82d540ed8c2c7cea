//! The messages between hosts and coordinators, and their limits.
//!
//! * [`build_report`]: which build a coordinator is, and what it supports.
//! * [`coordinator_health`]: a coordinator's health, and the state of file replication.
//! * [`disk_health`]: the verdict on a disk of a coordinator or a worker.
//! * [`codec`]: bincode with a format byte, a schema version and a size limit. The only entry point
//!   to bincode.
//! * [`host`]: the messages of a host's session with the leader.
//! * [`input_hints`]: the inputs that a host should fetch before their tasks are assigned.
//! * [`members`]: the member list that members exchange.
//! * [`local_sign_in`]: a worker's requests on behalf of the users of its machine.
//! * [`session`]: numbering, acknowledgement and resend of those messages; a pure state machine.
//! * [`content_transfer`]: content of our own storage, chunk by chunk.
//! * [`swarm`]: content from host to host, and the plan of who pulls from whom.
//! * [`storage`]: which chunks a coordinator keeps, and how its upkeep of them is doing.
//! * [`files`]: reading a node's files through a substream.
//! * [`logins`]: the users who may log in to a node.
//! * [`log_ends`]: the ends of logs that a worker stores in the cluster.
//! * [`output_archives`]: the output that a node stores before it leaves.
//! * [`tunnel`]: bytes to and from a running task: its terminal, or a port of its machine.

pub mod build_report;
pub mod codec;
pub mod content_transfer;
pub mod coordinator_health;
pub mod disk_health;
pub mod files;
pub mod folder;
pub mod host;
pub mod input_hints;
pub mod local_sign_in;
pub mod log_ends;
pub mod logins;
pub mod members;
pub mod output_archives;
pub mod results_delivery;
pub mod session;
pub mod snapshot_results;
pub mod storage;
pub mod swarm;
pub mod tunnel;
