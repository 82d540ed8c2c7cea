//! The simulator's replacements for the operating system's time, randomness and network, and a
//! trace of all events.
//!
//! This module knows nothing of batch scheduling. [`EventQueue`] orders events, [`RandomStream`]s
//! make all random choices, [`SimulatedNetwork`] decides which bytes arrive and when, and [`Trace`]
//! hashes all events. The caller passes the time in, so each struct can be tested alone.

mod event_queue;
mod network;
mod peer_ids;
mod random;
mod trace;

pub use event_queue::EventQueue;
pub use network::{
    DisconnectNotice, MachineId, NetworkPath, NetworkSessionId, NetworkSettings, PacketArrival,
    Scheduled, Side, SimulatedNetwork,
};
pub use peer_ids::{peer, peer_number};
pub use random::{Random, RandomStream};
pub use trace::{Trace, TraceHash, TraceLine, TraceListener, TraceSource};
