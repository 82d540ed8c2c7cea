//! How a worker and its keeper talk: the sockets, the messages and both ends of the connection.

pub mod client;
pub(super) mod connection;
pub mod other_builds;
mod request_queue;
pub(super) mod requests;
pub mod sockets;
pub mod wire;
