//! The coordinator's only access to the clocks of the machine. The pure decision logic gets the
//! time as an argument.

use lote_core::leader::LeaderTime;
use std::time::Duration;

pub use lote_shared::clock::{files_ms, monotonic, monotonic_ms, wall};

/// Reads the wall clock and the monotonic clock.
pub fn now() -> LeaderTime {
    LeaderTime { time: wall(), ms: monotonic_ms() }
}

/// Sleeps until the next multiple of `interval`. Loops that poll in this way wake together, which
/// lets an idle machine sleep longer. It reads the real clock, so code that the simulator runs must
/// not use it.
pub(crate) async fn next_tick(interval: Duration) {
    let interval_ms = interval.as_millis() as u64;
    tokio::time::sleep(Duration::from_millis(interval_ms - monotonic_ms() % interval_ms)).await;
}
