//! The public handle of the network, which starts it, and accepts and opens streams.

use super::admission::{ACCEPTED, BUSY, NOT_ALLOWED, NOT_SERVED, REMOVED};
use super::behaviour::Behaviour;
use super::config::NetworkConfig;
use super::connection_handler::{OpenStreamRequest, OpenedStream};
use super::discovery::Discovery;
use super::driver::{BulkDials, NetworkCommand, NetworkDriver};
use super::error::{Error, OpenError};
use super::handshake_limit::HandshakeLimit;
use super::muxer::MuxerConfig;
use super::silence::SilenceLimit;
use super::stream::{PeerStream, StreamOrigin};
use super::stream_protocols::{PeerRole, Protocol, Traffic};
use super::{ConnectionEvent, GatewayLookup, MultiaddrProtocol, NetworkShared};
use futures::future::BoxFuture;
use libp2p::connection_limits::ConnectionLimits;
use libp2p::core::upgrade::Version;
use libp2p::{Multiaddr, PeerId, SwarmBuilder, Transport as _, noise, ping, tcp};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The most bytes that wait in a socket before they are sent.
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// The capacity of the driver's command queue. `open` waits while the queue is full.
const COMMANDS_MAX: usize = 1_024;
/// The number of buffered connection events. A receiver that falls further behind gets `Lagged`,
/// and must call `connected()`.
const CONNECTION_EVENTS_MAX: usize = 1_024;
/// The maximum number of streams per connection, over both directions and all protocols.
const STREAMS_PER_CONNECTION_MAX: usize = 256 + Protocol::Tunnel.streams_per_peer_max();
/// For how many ping intervals an idle bulk connection stays open, which is a minute by default.
/// The handlers keep the other connections open for longer.
const IDLE_INTERVALS: u32 = 12;
const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of tries per `open` if the peer is busy or the connection breaks.
const TRIES_MAX: u32 = 5;
/// The delay before the first retry. It doubles with each retry, and has ±50 % jitter.
const RETRY_DELAY_MS: u64 = 20;

/// A running network. Clones are cheap and share the same network; it ends with
/// [`Network::shutdown`], or when the last clone is dropped.
#[derive(Clone)]
pub struct Network {
    pub(super) peer: PeerId,
    pub(super) open_timeout: Duration,
    pub(super) commands: mpsc::Sender<NetworkCommand>,
    pub(super) events: broadcast::Sender<ConnectionEvent>,
    pub(super) shared: Arc<NetworkShared>,
    pub(super) stop: CancellationToken,
    pub(super) random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Network").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// The inbound streams of one protocol, in order of arrival. They have passed the checks of roles
/// and limits. After this value is dropped, the protocol can be accepted again.
pub struct IncomingStreams(mpsc::Receiver<(PeerId, PeerStream)>);

impl IncomingStreams {
    /// Returns the next stream, or `None` after shutdown. Handle each stream in a spawned task: the
    /// queue is bounded, and peers are refused while it is full.
    pub async fn next(&mut self) -> Option<(PeerId, PeerStream)> {
        self.0.recv().await
    }
}

impl Network {
    /// Starts to listen, on the current tokio runtime. No peer is admitted before
    /// [`Network::set_allowed`].
    ///
    /// Boxed, so that libp2p's protocols are compiled only here, and not again in every crate that
    /// starts a network.
    pub fn start(config: NetworkConfig) -> BoxFuture<'static, Result<Network, Error>> {
        Box::pin(Network::listen(config))
    }

    async fn listen(config: NetworkConfig) -> Result<Network, Error> {
        let shared = Arc::new(NetworkShared::default());
        let limits = ConnectionLimits::default()
            .with_max_pending_incoming(Some(config.handshakes_max))
            .with_max_pending_outgoing(Some(config.handshakes_max))
            .with_max_established(Some(config.connections_max))
            .with_max_established_per_peer(Some(config.connections_per_peer_max));
        let ping = ping::Config::new()
            .with_interval(config.ping_interval)
            .with_timeout(config.ping_timeout);
        let behaviour_shared = shared.clone();

        let silence = SilenceLimit::new(config.ping_interval, config.ping_timeout);
        let idle_timeout = silence.check_interval.saturating_mul(IDLE_INTERVALS);
        let encryption = noise::Config::new(config.identity.keypair())
            .map_err(|error| Error::Transport(error.to_string()))?;
        let transport = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
            .map(|stream, _| limit_unsent_bytes(stream))
            .upgrade(Version::V1Lazy)
            .authenticate(encryption)
            .multiplex_ext(move |peer, _| MuxerConfig {
                peer: *peer,
                streams_max: STREAMS_PER_CONNECTION_MAX,
                silence,
            });

        let handshakes_per_address_max = (config.handshakes_max as usize / 2).max(1);
        let mut swarm = SwarmBuilder::with_existing_identity(config.identity.keypair().clone())
            .with_tokio()
            .with_other_transport(|_| transport)
            .map_err(|error| Error::Transport(error.to_string()))?
            .with_behaviour(|_| {
                Behaviour::new(
                    behaviour_shared,
                    HandshakeLimit::new(handshakes_per_address_max),
                    limits,
                    ping,
                )
            })
            .map_err(|error| Error::Transport(error.to_string()))?
            .with_swarm_config(|swarm| swarm.with_idle_connection_timeout(idle_timeout))
            .with_connection_timeout(config.connect_timeout)
            .build();

        let mut listening = HashMap::new();
        let mut listeners = Vec::new();
        for address in config.listen {
            let listen_error = |reason| Error::Listen { address: address.clone(), reason };
            check_port_free(&address).map_err(|error| listen_error(error.to_string()))?;
            let listener = swarm
                .listen_on(address.clone())
                .map_err(|error| listen_error(error.to_string()))?;
            let (waiter, waiting) = oneshot::channel();
            listening.insert(listener, waiter);
            listeners.push((address, waiting));
        }

        let (commands, queue) = mpsc::channel(COMMANDS_MAX);
        let (events, _) = broadcast::channel(CONNECTION_EVENTS_MAX);
        let stop = CancellationToken::new();
        let peer = config.identity.peer();
        let driver = NetworkDriver {
            swarm,
            shared: shared.clone(),
            commands: queue,
            events: events.clone(),
            listening,
            dials: BTreeMap::new(),
            resolving: JoinSet::new(),
            stop: stop.clone(),
            bulk: BulkDials::default(),
            bulk_refused_above: config.connections_max / 2,
            silence,
        };
        tokio::spawn(driver.run());

        let open_timeout = config.open_timeout;
        let random = Arc::new(rand::random::<u64>);
        let network = Network { peer, open_timeout, commands, events, shared, stop, random };

        for (address, waiting) in listeners {
            let reason = match tokio::time::timeout(LISTEN_TIMEOUT, waiting).await {
                Ok(Ok(Ok(()))) => continue,
                Ok(Ok(Err(reason))) => reason,
                Ok(Err(_)) => "the background task for networking has stopped".to_owned(),
                Err(_) => "the socket was not ready within 5 s".to_owned(),
            };
            network.stop.cancel();
            return Err(Error::Listen { address, reason });
        }

        if config.discover {
            tokio::spawn(Discovery::new(network.shared.clone(), peer, config.discovery_mode).run());
        }
        Ok(network)
    }

    /// Asks the local network once for the addresses of the admitted coordinators, whatever
    /// [`NetworkConfig::discover`] says.
    pub async fn search_by_multicast(&self) {
        let mode = super::DiscoveryMode::Worker;
        Discovery::new(self.shared.clone(), self.peer, mode).search_by_multicast().await;
    }

    /// The addresses that discovery has found; empty if discovery is disabled.
    pub fn neighbours(&self) -> Vec<Multiaddr> {
        self.shared.addresses.all_discovered()
    }

    /// The local peer id.
    pub fn peer(&self) -> PeerId {
        self.peer
    }

    /// Where we listen, with real ports; wildcard addresses are replaced by those of the
    /// interfaces.
    pub fn addresses(&self) -> Vec<Multiaddr> {
        self.shared.listen_addresses.lock().clone()
    }

    /// Replaces the allow-list; acts at once. A peer that is no longer on it loses streams,
    /// connection and addresses; a peer whose role changed loses its streams.
    pub fn set_allowed(&self, peers: BTreeMap<PeerId, PeerRole>) {
        for peer in self.shared.members.replace(peers) {
            self.shared.addresses.forget(&peer);
            self.shared.dial_failures.lock().forget(&peer);
        }
    }

    /// Replaces the list of former workers, which get [`OpenError::Removed`] and nothing else.
    pub fn set_removed(&self, workers: impl Iterator<Item = PeerId>) {
        self.shared.members.replace_removed(workers);
    }

    /// A random number for jitter. The in-memory network derives it from a seed.
    pub fn draw(&self) -> u64 {
        (self.random)()
    }

    /// Remembers where a peer may be reached; IP addresses and DNS names, with or without a final
    /// `/p2p/…`.
    pub fn add_address(&self, peer: PeerId, address: Multiaddr) {
        self.shared.addresses.add(peer, address);
    }

    /// Dials coordinators only at the addresses that `lookup` returns at that moment. Only the
    /// first call has an effect.
    pub fn use_gateway(&self, lookup: GatewayLookup) {
        self.shared.addresses.gateway.get_or_init(|| lookup);
    }

    /// Remembers the name that discovery looks up if this coordinator is lost.
    pub fn set_host_name(&self, coordinator: PeerId, name: String) {
        self.shared.addresses.set_host_name(coordinator, name);
    }

    /// Where a peer may be reached: the given addresses, newest first, and then those that
    /// discovery has found.
    pub fn addresses_of(&self, peer: PeerId) -> Vec<Multiaddr> {
        self.shared.addresses.get(&peer)
    }

    /// Begins to serve a protocol. There is one [`IncomingStreams`] per protocol at a time.
    pub fn accept(&self, protocol: Protocol) -> Result<IncomingStreams, Error> {
        let receiver =
            self.shared.acceptors.register(protocol).ok_or(Error::AlreadyAccepted(protocol))?;
        Ok(IncomingStreams(receiver))
    }

    /// Opens a stream, connecting first if necessary. Returns once the peer has accepted the
    /// stream, so an error means that no handler at the peer saw it. Retries a few times if the
    /// peer is busy or the connection breaks.
    pub async fn open(&self, peer: PeerId, protocol: Protocol) -> Result<PeerStream, OpenError> {
        self.open_for(peer, protocol, protocol.traffic()).await
    }

    pub(super) async fn open_for(
        &self,
        peer: PeerId,
        protocol: Protocol,
        traffic: Traffic,
    ) -> Result<PeerStream, OpenError> {
        let opening = self.open_with_retries(peer, protocol, traffic);
        // On a slow link, the request for a bulk stream waits behind the data of the other ones.
        let timeout =
            if traffic == Traffic::Bulk { 2 * self.open_timeout } else { self.open_timeout };
        tokio::time::timeout(timeout, opening).await.unwrap_or(Err(OpenError::Timeout))
    }

    /// Subscribes to connection events. Per peer: `Connected` with the first connection,
    /// `Disconnected` after the last.
    pub fn connections(&self) -> broadcast::Receiver<ConnectionEvent> {
        self.events.subscribe()
    }

    /// The peers that are connected now.
    pub fn connected(&self) -> BTreeSet<PeerId> {
        self.shared.connected.lock().clone()
    }

    /// Ends all streams and connections, and returns once the swarm is gone.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.shared.stopped.cancelled().await;
    }

    async fn open_with_retries(
        &self,
        peer: PeerId,
        protocol: Protocol,
        traffic: Traffic,
    ) -> Result<PeerStream, OpenError> {
        let mut tries = 1;
        loop {
            match self.try_open(peer, protocol, traffic).await {
                Err(OpenError::Busy | OpenError::ConnectionLost) if tries < TRIES_MAX => {
                    let delay_ms = RETRY_DELAY_MS << tries;
                    let jittered_ms = delay_ms / 2 + self.draw() % (delay_ms + 1);
                    tokio::time::sleep(Duration::from_millis(jittered_ms)).await;
                    tries += 1;
                }
                result => return result,
            }
        }
    }

    async fn try_open(
        &self,
        peer: PeerId,
        protocol: Protocol,
        traffic: Traffic,
    ) -> Result<PeerStream, OpenError> {
        if peer == self.peer {
            return Err(OpenError::ToSelf);
        }

        let not_allowed = OpenError::NotAllowed { peer, protocol };
        let member = self.shared.members.get(&peer).ok_or(not_allowed.clone())?;
        if !protocol.may_serve(member.role) {
            return Err(not_allowed);
        }

        // Hold a permit until the peer answers, to limit the pending streams on both sides. The
        // multiplexer closes a connection that has too many streams.
        let _permit = member.acquire_open_permit().await;
        let (reply, answer) = oneshot::channel();
        let request = OpenStreamRequest { protocol, traffic, reply };
        let command = NetworkCommand::Open { peer, request };
        self.commands.send(command).await.map_err(|_| OpenError::ShutDown)?;
        // If the request was dropped, its connection closed before it could be handled.
        let OpenedStream { mut stream, cancel } = match answer.await {
            Ok(result) => result?,
            Err(_) if self.shared.stopped.is_cancelled() => return Err(OpenError::ShutDown),
            Err(_) => return Err(OpenError::ConnectionLost),
        };

        let mut byte = [0];
        match stream.read(&mut byte).await {
            Ok(1) => match byte[0] {
                ACCEPTED => {
                    let origin = StreamOrigin { peer, protocol, cancel, _slot: None };
                    Ok(PeerStream::new(stream, origin))
                }
                BUSY => Err(OpenError::Busy),
                NOT_ALLOWED => Err(OpenError::Refused { peer, protocol }),
                REMOVED => Err(OpenError::Removed),
                NOT_SERVED => Err(OpenError::NotServed),
                other => {
                    tracing::warn!(
                        %peer,
                        answer = other,
                        "a peer sent an invalid response when a stream was opened"
                    );
                    Err(OpenError::NotServed)
                }
            },
            // The stream was reset before the answer: the peer was at its limit, or the connection
            // broke.
            _ => Err(OpenError::ConnectionLost),
        }
    }
}

/// Fails if somebody listens at this address already. libp2p listens with `SO_REUSEPORT`, by which
/// two processes that are given the same port would silently share its connections.
fn check_port_free(address: &Multiaddr) -> std::io::Result<()> {
    let mut parts = address.iter();
    let ip = match parts.next() {
        Some(MultiaddrProtocol::Ip4(ip)) => IpAddr::from(ip),
        Some(MultiaddrProtocol::Ip6(ip)) => IpAddr::from(ip),
        // The transport refuses other kinds of address itself.
        _ => return Ok(()),
    };

    match parts.next() {
        Some(MultiaddrProtocol::Tcp(port)) if port != 0 => TcpListener::bind((ip, port)).map(drop),
        _ => Ok(()),
    }
}

/// The kernel keeps the large buffer of a fast link when that slows down. All streams of the
/// connection would then wait behind many seconds of file data, and no new one would open in time.
fn limit_unsent_bytes(stream: tcp::tokio::TcpStream) -> tcp::tokio::TcpStream {
    if let Err(error) = socket2::SockRef::from(&stream.0).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::debug!(%error, "could not limit the unsent bytes of a connection");
    }
    stream
}
