//! The network's configuration.

use super::identity::PeerIdentity;
use libp2p::Multiaddr;
use std::time::Duration;

/// Settings of a [`super::Network`]; start from [`NetworkConfig::new`].
#[derive(Clone)]
pub struct NetworkConfig {
    pub identity: PeerIdentity,
    /// Where to listen, e.g. `/ip4/0.0.0.0/tcp/11010`; port 0 = any free. May be empty for a
    /// machine that only dials.
    pub listen: Vec<Multiaddr>,
    /// The maximum total number of established connections.
    pub connections_max: u32,
    /// The maximum number of connections per peer. Several are needed, because two members may dial
    /// each other at the same time and a broken connection may linger until a ping fails.
    pub connections_per_peer_max: u32,
    /// The maximum number of concurrent handshakes in each direction. One address may use at most
    /// half of them.
    pub handshakes_max: u32,
    /// The interval of the pings that detect dead connections; must be above zero.
    pub ping_interval: Duration,
    /// A peer that sends nothing for this long is cut off, up to two intervals later. Between
    /// coordinators, the same holds for a ping that is not answered.
    pub ping_timeout: Duration,
    /// The timeout of one attempt to connect, handshakes included.
    pub connect_timeout: Duration,
    /// The timeout of one [`super::Network::open`] with all its attempts. A stream for files gets
    /// twice as long.
    pub open_timeout: Duration,
    /// Whether to use multicast and name look-ups to find peers.
    pub discover: bool,
    /// What this member announces and looks for, if `discover` is set.
    pub discovery_mode: DiscoveryMode,
}

/// The part that a machine takes in discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscoveryMode {
    /// Announces itself, and searches for the coordinators that it has lost.
    Coordinator,
    /// Only searches for the coordinators that it has lost.
    Worker,
    /// Like `Coordinator`, but keeps the addresses of all peers for
    /// [`super::Network::neighbours`], because it knows no peer id yet.
    Newcomer,
}

impl NetworkConfig {
    pub fn new(identity: PeerIdentity, listen: Vec<Multiaddr>) -> Self {
        Self {
            identity,
            listen,
            connections_max: 8_192,
            connections_per_peer_max: 8,
            handshakes_max: 256,
            ping_interval: Duration::from_secs(5),
            ping_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(5),
            open_timeout: Duration::from_secs(15),
            discover: false,
            discovery_mode: DiscoveryMode::Newcomer,
        }
    }
}
