//! How a worker and its keeper talk: the sockets, the messages and both ends of the connection.

pub mod client;
pub(super) mod connection;
mod request_queue;
pub(super) mod requests;
pub mod sockets;
pub mod versions;
pub mod wire;
