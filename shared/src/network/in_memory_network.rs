//! A network in memory, for the simulator: the same handles, admission and streams as over libp2p,
//! over links that the simulator can delay, throttle or cut ([`LinkConditions`]).
//!
//! Links behave like TCP: data arrive in order, though possibly late or never. A silent connection
//! times out, and a connection to a killed process breaks at once. The network is deterministic on
//! a single-threaded runtime with a paused clock.

use super::admission::answer_inbound;
use super::connection_handler::{OpenStreamRequest, OpenedStream};
use super::driver::NetworkCommand;
use super::error::OpenError;
use super::handle::Network;
use super::stream_transport::StreamTransport;
use super::{ConnectionEvent, NetworkShared};
use bytes::{Bytes, BytesMut};
use libp2p::PeerId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{broadcast, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const COMMANDS_MAX: usize = 1_024;
const CONNECTION_EVENTS_MAX: usize = 1_024;
/// The buffer size at each end of a stream.
const BUFFER_BYTES: usize = 64 * 1024;
/// The maximum number of pieces of data in transit on a stream.
const PIECES_MAX: usize = 64;
/// The retry interval on a link that is cut.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);

/// The state of the links between machines.
pub trait LinkConditions: Send + Sync + 'static {
    /// Whether the link from `from` to `to` is up now.
    fn is_open(&self, from: PeerId, to: PeerId) -> bool;
    /// The link's current latency.
    fn delay(&self, from: PeerId, to: PeerId) -> Duration;
    /// The link's current bandwidth, which all its streams share; `None` if it has no limit.
    fn bytes_per_second(&self, _from: PeerId, _to: PeerId) -> Option<NonZeroU32> {
        None
    }
}

/// All machines and the connections between them; clones share their state.
#[derive(Clone)]
pub struct MemoryNetwork(Arc<MemoryNetworkInner>);

struct MemoryNetworkInner {
    conditions: Box<dyn LinkConditions>,
    /// A connection is closed after it has been silent for this long.
    silence_timeout: Duration,
    hosts: Mutex<BTreeMap<PeerId, MemoryHost>>,
    /// The cancellation token of each connection, keyed by the two peer ids, the smaller id first.
    connections: Mutex<BTreeMap<(PeerId, PeerId), CancellationToken>>,
    /// When each direction of a throttled link has sent all that is queued on it.
    busy_until: Mutex<BTreeMap<(PeerId, PeerId), Instant>>,
}

#[derive(Clone)]
struct MemoryHost {
    shared: Arc<NetworkShared>,
    events: broadcast::Sender<ConnectionEvent>,
    stop: CancellationToken,
}

impl MemoryHost {
    fn notify(&self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Connected(peer) => self.shared.connected.lock().insert(peer),
            ConnectionEvent::Disconnected(peer) => self.shared.connected.lock().remove(&peer),
        };
        // Sending fails only if there are no subscribers.
        self.events.send(event).ok();
    }
}

fn connection_key(a: PeerId, b: PeerId) -> (PeerId, PeerId) {
    (a.min(b), a.max(b))
}

impl MemoryNetwork {
    pub fn new(conditions: impl LinkConditions, silence_timeout: Duration) -> MemoryNetwork {
        let conditions = Box::new(conditions);
        let inner = MemoryNetworkInner {
            conditions,
            silence_timeout,
            hosts: Mutex::default(),
            connections: Mutex::default(),
            busy_until: Mutex::default(),
        };
        MemoryNetwork(Arc::new(inner))
    }

    /// Starts a machine on the current runtime, replacing any machine with this peer id. `random`
    /// supplies the random numbers for [`Network::draw`].
    pub fn join(&self, peer: PeerId, random: impl Fn() -> u64 + Send + Sync + 'static) -> Network {
        self.leave(peer, true);

        let (commands, mut queue) = mpsc::channel(COMMANDS_MAX);
        let (events, _) = broadcast::channel(CONNECTION_EVENTS_MAX);
        let shared = Arc::new(NetworkShared::default());
        let stop = CancellationToken::new();
        let host =
            MemoryHost { shared: shared.clone(), events: events.clone(), stop: stop.clone() };
        self.0.hosts.lock().insert(peer, host);

        let network = Network {
            peer,
            open_timeout: OPEN_TIMEOUT,
            commands,
            events,
            shared: shared.clone(),
            stop: stop.clone(),
            random: Arc::new(random),
        };

        let memory_network = self.clone();
        tokio::spawn(async move {
            let _stopped = shared.stopped.clone().drop_guard();
            let serving = async {
                while let Some(NetworkCommand::Open { peer: to, request }) = queue.recv().await {
                    tokio::spawn(memory_network.clone().open(peer, to, request));
                }
            };
            stop.run_until_cancelled(serving).await;
            shared.acceptors.close();
        });

        network
    }

    /// Stops a machine. With `resets_connections` its connections are reset, as after a kill;
    /// otherwise they fall silent, as after a power loss.
    pub fn leave(&self, peer: PeerId, resets_connections: bool) {
        if let Some(host) = self.0.hosts.lock().remove(&peer) {
            host.stop.cancel();
        }

        if resets_connections {
            let mut keys: Vec<_> = self.0.connections.lock().keys().copied().collect();
            keys.retain(|(a, b)| *a == peer || *b == peer);
            keys.into_iter().for_each(|pair| self.disconnect(pair));
        }
    }

    fn disconnect(&self, (a, b): (PeerId, PeerId)) {
        let Some(connection) = self.0.connections.lock().remove(&(a, b)) else { return };
        connection.cancel();
        for (local, remote) in [(a, b), (b, a)] {
            let host = self.0.hosts.lock().get(&local).cloned();
            host.into_iter().for_each(|host| host.notify(ConnectionEvent::Disconnected(remote)));
        }
    }

    async fn open(self, from: PeerId, to: PeerId, request: OpenStreamRequest) {
        let OpenStreamRequest { protocol, reply, .. } = request;
        let opened = match self.connect(from, to).await {
            Ok((host, cancel)) => {
                let (near, near_end) = tokio::io::duplex(BUFFER_BYTES);
                let (far, far_end) = tokio::io::duplex(BUFFER_BYTES);
                tokio::spawn(self.relay(from, to, near_end, far_end, cancel.clone()));
                let inbound_cancel = cancel.clone();
                tokio::spawn(async move {
                    let members = &host.shared.members;
                    let acceptors = &host.shared.acceptors;
                    answer_inbound(
                        members,
                        acceptors,
                        from,
                        protocol,
                        StreamTransport::Memory(far),
                        inbound_cancel,
                    )
                    .await;
                });
                Ok(OpenedStream { stream: StreamTransport::Memory(near), cancel })
            }
            Err(error) => Err(error),
        };
        reply.send(opened).ok();
    }

    /// Returns the existing connection, or creates one.
    async fn connect(
        &self,
        from: PeerId,
        to: PeerId,
    ) -> Result<(MemoryHost, CancellationToken), OpenError> {
        let existing = |memory_network: &MemoryNetwork| {
            let cancel =
                memory_network.0.connections.lock().get(&connection_key(from, to)).cloned()?;
            Some((memory_network.0.hosts.lock().get(&to).cloned()?, cancel))
        };
        if let Some(existing) = existing(self) {
            return Ok(existing);
        }

        let conditions = &self.0.conditions;
        let unreachable =
            |reason: &str| OpenError::Unreachable { peer: to, reason: reason.to_owned() };
        if !conditions.is_open(from, to) || !conditions.is_open(to, from) {
            tokio::time::sleep(CONNECT_TIMEOUT).await;
            return Err(unreachable("it does not answer"));
        }
        tokio::time::sleep(conditions.delay(from, to) + conditions.delay(to, from)).await;

        if let Some(existing) = existing(self) {
            return Ok(existing);
        }

        let hosts = [from, to].map(|peer| self.0.hosts.lock().get(&peer).cloned());
        let [Some(local), Some(remote)] = hosts else {
            return Err(unreachable("nothing is listening at its address"));
        };

        let cancel = CancellationToken::new();
        self.0.connections.lock().insert(connection_key(from, to), cancel.clone());
        local.notify(ConnectionEvent::Connected(to));
        remote.notify(ConnectionEvent::Connected(from));
        tokio::spawn(self.clone().close_when_silent(connection_key(from, to), cancel.clone()));
        Ok((remote, cancel))
    }

    /// Closes the connection once it has been silent for too long.
    async fn close_when_silent(self, (a, b): (PeerId, PeerId), cancel: CancellationToken) {
        let watching = async {
            let mut last_heard = Instant::now();
            while last_heard.elapsed() < self.0.silence_timeout {
                tokio::time::sleep(self.0.silence_timeout / 8).await;
                let are_both_running =
                    [a, b].iter().all(|peer| self.0.hosts.lock().contains_key(peer));
                if are_both_running
                    && self.0.conditions.is_open(a, b)
                    && self.0.conditions.is_open(b, a)
                {
                    last_heard = Instant::now();
                }
            }
        };

        if cancel.run_until_cancelled(watching).await.is_some() {
            self.disconnect((a, b));
        }
    }

    /// Relays both directions of a stream, until its connection is cut.
    async fn relay(
        self,
        from: PeerId,
        to: PeerId,
        near: DuplexStream,
        far: DuplexStream,
        cancel: CancellationToken,
    ) {
        let (near_read, near_write) = tokio::io::split(near);
        let (far_read, far_write) = tokio::io::split(far);
        let forward = self.relay_one_way(from, to, near_read, far_write);
        let back = self.relay_one_way(to, from, far_read, near_write);
        cancel.run_until_cancelled(futures::future::join(forward, back)).await;
    }

    /// Waits until the link has sent what other streams have queued, and then `bytes` more.
    async fn transmit(&self, from: PeerId, to: PeerId, bytes: usize) {
        let Some(rate) = self.0.conditions.bytes_per_second(from, to) else { return };
        let duration = Duration::from_secs(bytes as u64) / rate.get();

        let now = Instant::now();
        let sent_at = {
            let mut busy_until = self.0.busy_until.lock();
            let free_at = busy_until.entry((from, to)).or_insert(now);
            *free_at = now.max(*free_at) + duration;
            *free_at
        };
        tokio::time::sleep_until(sent_at).await;
    }

    async fn relay_one_way(
        &self,
        from: PeerId,
        to: PeerId,
        mut source: impl AsyncRead + Unpin,
        mut sink: impl AsyncWrite + Unpin,
    ) {
        let conditions = &self.0.conditions;
        let (sender, mut in_transit) = mpsc::channel::<(Instant, Bytes)>(PIECES_MAX);
        let sending = async move {
            let mut piece = BytesMut::new();
            loop {
                piece.reserve(BUFFER_BYTES);
                match source.read_buf(&mut piece).await {
                    Ok(0) | Err(_) => return,
                    Ok(bytes) => self.transmit(from, to, bytes).await,
                }
                let arrival_time = Instant::now() + conditions.delay(from, to);
                if sender.send((arrival_time, piece.split().freeze())).await.is_err() {
                    return;
                }
            }
        };

        let receiving = async {
            while let Some((arrival_time, piece)) = in_transit.recv().await {
                tokio::time::sleep_until(arrival_time).await;
                while !conditions.is_open(from, to) {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                sink.write_all(&piece).await?;
            }
            sink.shutdown().await
        };

        let _: ((), io::Result<()>) = futures::future::join(sending, receiving).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::{PeerRole, Protocol};

    /// A link with a latency of ten milliseconds each way, which can be cut.
    #[derive(Clone, Default)]
    struct Line(Arc<Mutex<bool>>);

    impl LinkConditions for Line {
        fn is_open(&self, _: PeerId, _: PeerId) -> bool {
            !*self.0.lock()
        }
        fn delay(&self, _: PeerId, _: PeerId) -> Duration {
            Duration::from_millis(10)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_cross_and_break_as_connections_do() {
        let line = Line::default();
        let memory_network = MemoryNetwork::new(line.clone(), Duration::from_secs(8));
        let [a, b] = [(); 2].map(|()| PeerId::random());
        let [local, there] = [a, b].map(|peer| memory_network.join(peer, || 0));
        let allowed = BTreeMap::from([(a, PeerRole::Coordinator), (b, PeerRole::Coordinator)]);
        local.set_allowed(allowed.clone());
        assert_eq!(
            local.open(b, Protocol::Raft).await.err(),
            Some(OpenError::Refused { peer: b, protocol: Protocol::Raft })
        );
        there.set_allowed(allowed);
        let mut incoming = there.accept(Protocol::Raft).unwrap();
        let mut events = local.connections();
        let started = Instant::now();
        let mut near = local.open(b, Protocol::Raft).await.unwrap();
        assert_eq!(
            started.elapsed(),
            Duration::from_millis(10),
            "the answer comes back on the connection there is"
        );
        let (peer, mut far) = incoming.next().await.unwrap();
        assert_eq!(peer, a);
        near.send(&7_u64).await.unwrap();
        assert_eq!(far.receive::<u64>().await.unwrap(), Some(7));

        *line.0.lock() = true;
        let cut_at = Instant::now();
        near.send(&8_u64).await.unwrap();
        assert!(far.receive::<u64>().await.is_err());
        assert_eq!(events.recv().await.unwrap(), ConnectionEvent::Disconnected(b));
        assert!(cut_at.elapsed() >= Duration::from_secs(7), "silence is noticed late");
        *line.0.lock() = false;

        let _near = local.open(b, Protocol::Raft).await.unwrap();
        let (_, mut far) = incoming.next().await.unwrap();
        memory_network.leave(a, true);
        assert!(far.receive::<u64>().await.is_err(), "a killed process is noticed at once");
        assert!(there.connected().is_empty());
    }
}
