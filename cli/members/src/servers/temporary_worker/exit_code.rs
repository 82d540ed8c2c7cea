//! The exit codes of `lote worker --temporary`, besides 0 for a planned end and 1 for any other
//! error.

/// A remote's worker cannot mount snapshots.
pub(crate) const CANNOT_MOUNT: u8 = 3;
/// The worker did not reach the cluster in time, or gave up waiting for a lost connection.
pub(crate) const NO_CONNECTION: u8 = 4;
/// The worker has ended with results that the cluster does not have.
pub(crate) const UNSENT_RESULTS: u8 = 5;
