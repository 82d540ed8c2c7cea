//! The communication between coordinators: messages, streams and their handlers.

mod append_limit;
pub(super) mod forward;
pub(super) mod request_stream;
pub(super) mod serve;
pub(super) mod snapshot_transfer;
pub(super) mod transport;
pub(super) mod wire;
