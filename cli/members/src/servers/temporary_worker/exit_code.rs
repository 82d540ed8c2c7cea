//! The exit codes of `lote worker --temporary`, besides 0 for a planned end and 1 for any other
//! error.

/// A remote's worker cannot mount snapshots.
pub const CANNOT_MOUNT: u8 = 3;
/// The worker did not reach the cluster in time, or gave up waiting for a lost connection.
pub const NO_CONNECTION: u8 = 4;
/// The worker has ended with results that the cluster does not have.
pub const UNSENT_RESULTS: u8 = 5;
