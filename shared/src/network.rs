//! Streams between members of the cluster, over libp2p (TCP, Noise, Yamux). Knows nothing about
//! batch.
//!
//! ```text
//!   Network (handle, clones)            Driver (one task, owns the swarm)
//!     set_allowed ── Members ───────────► cuts who left
//!     add_address ── AddressBook ───────► dials
//!     open ── bounded queue ────────────► request ──► Handler ──► stream
//!                                                     (in the connection's task)
//!     accept ◄── bounded queue ◄── role, limits, ◄── Handler ◄── inbound stream
//!                per protocol      answer byte
//! ```
//!
//! * A peer that is not on the allow-list gets a handshake and nothing more; every protocol has
//!   roles that may open and serve it ([`Protocol`]).
//! * The opener learns from the first byte whether its stream was accepted; busy peers are tried
//!   again with jitter.
//! * A broken connection is re-established by the next [`Network::open`]; nothing here redials by
//!   itself.
//! * Large files travel to and from a coordinator on a second connection (`driver/bulk.rs`).
//! * A connection ends when nothing arrives on it (`silence.rs`). The first connection between two
//!   coordinators also ends when its pings are not answered.
//! * After a failed dial, a coordinator is also tried at loopback. With
//!   [`NetworkConfig::discover`], one that stays away is searched for (`discovery.rs`).
//! * Everything is bounded: queues, streams per peer and protocol, handshakes, connections, frames.
//!
//! The identity file is all that survives a crash. The caller sets the allow-list and the addresses
//! again at each start.

mod addresses;
mod admission;
mod allow_list;
mod behaviour;
mod config;
mod connection_handler;
mod dial_failures;
mod discovery;
mod driver;
mod error;
mod handle;
mod handshake_limit;
pub mod identity;
mod idle_timeout;
pub mod in_memory_network;
mod muxer;
pub mod rate_limit;
mod silence;
mod stream;
mod stream_pool;
mod stream_protocols;
mod stream_transport;
#[cfg(test)]
mod tests;

pub use addresses::{GatewayLookup, host_and_port, is_loopback, multiaddr};
pub use config::{DiscoveryMode, NetworkConfig};
pub use error::{Error, OpenError};
pub use handle::{IncomingStreams, Network};
pub use handshake_limit::address_group;
pub use identity::PeerIdentity;
pub use idle_timeout::IdleTimeoutStream;
pub use libp2p::{Multiaddr, PeerId};
pub use stream::{PeerStream, PeerStreamError, ReceiveHalf, SendHalf};
pub use stream_pool::StreamPool;
pub use stream_protocols::{PeerRole, Protocol};

use libp2p::multiaddr::Protocol as MultiaddrProtocol;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use tokio_util::sync::CancellationToken;

/// A peer's first connection came up, or its last went down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionEvent {
    Connected(PeerId),
    Disconnected(PeerId),
}

/// The state shared by the handles, the driver and the connections' tasks.
#[derive(Default)]
struct NetworkShared {
    members: allow_list::AllowList,
    acceptors: admission::Acceptors,
    addresses: addresses::AddressBook,
    dial_failures: Mutex<dial_failures::DialFailures>,
    listen_addresses: Mutex<Vec<Multiaddr>>,
    connected: Mutex<BTreeSet<PeerId>>,
    /// Whether the remaining connections are reserved for members that have none.
    refuses_bulk: AtomicBool,
    /// Fires when the driver has ended.
    stopped: CancellationToken,
}
