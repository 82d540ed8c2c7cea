//! The simulator's replacements for the operating system's time, randomness and network, and a
//! trace of all events.
//!
//! This module knows nothing of batch scheduling. [`Queue`] orders events, [`Stream`]s make all
//! random choices, [`Network`] decides which bytes arrive and when, and [`Trace`] hashes all
//! events. The caller passes the time in, so each struct can be tested alone.

mod network;
mod peer;
mod queue;
mod random;
mod trace;

pub use network::{Arrival, Due, Machine, Network, NetworkSettings, Notice, SessionId, Side, Way};
pub use peer::{number_of, peer};
pub use queue::Queue;
pub use random::{Random, Stream};
pub use trace::{Line, Listener, Source, Trace, TraceHash};
