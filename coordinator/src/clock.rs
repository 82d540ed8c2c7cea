//! The coordinator's only access to the clocks of the machine. The pure decision logic gets the
//! time as an argument.

use lote_core::leader::LeaderTime;

pub use lote_shared::clock::{files_ms, monotonic, monotonic_ms, wall};

/// Reads the wall clock and the monotonic clock.
pub fn now() -> LeaderTime {
    LeaderTime { time: wall(), ms: monotonic_ms() }
}
