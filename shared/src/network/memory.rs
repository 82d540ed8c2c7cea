//! A network in memory, for the simulator: the same handles, admission and streams as over libp2p,
//! over links that the simulator can delay or cut ([`Conditions`]).
//!
//! Links behave like TCP: data arrive in order, though possibly late or never. A silent connection
//! times out, and a connection to a killed process breaks at once. The network is deterministic on
//! a single-threaded runtime with a paused clock.

use super::admission::greet;
use super::driver::Command;
use super::error::OpenError;
use super::handle::Network;
use super::handler::{Opened, Request};
use super::wire::Wire;
use super::{ConnectionEvent, Shared};
use bytes::{Bytes, BytesMut};
use libp2p::PeerId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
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
const TRY_EVERY: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);

/// The state of the links between machines.
pub trait Conditions: Send + Sync + 'static {
    /// Whether the link from `from` to `to` is up now.
    fn is_open(&self, from: PeerId, to: PeerId) -> bool;
    /// The link's current latency.
    fn delay(&self, from: PeerId, to: PeerId) -> Duration;
}

/// All machines and the connections between them; clones share their state.
#[derive(Clone)]
pub struct Fabric(Arc<Inner>);

struct Inner {
    conditions: Box<dyn Conditions>,
    /// A connection is closed after it has been silent for this long.
    quiet_max: Duration,
    hosts: Mutex<BTreeMap<PeerId, Host>>,
    /// The cancellation token of each connection, keyed by the two peer ids, the smaller id first.
    connections: Mutex<BTreeMap<(PeerId, PeerId), CancellationToken>>,
}

#[derive(Clone)]
struct Host {
    shared: Arc<Shared>,
    events: broadcast::Sender<ConnectionEvent>,
    stop: CancellationToken,
}

impl Host {
    fn tell(&self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Connected(peer) => self.shared.connected.lock().insert(peer),
            ConnectionEvent::Disconnected(peer) => self.shared.connected.lock().remove(&peer),
        };
        // Sending fails only if there are no subscribers.
        self.events.send(event).ok();
    }
}

fn pair(a: PeerId, b: PeerId) -> (PeerId, PeerId) {
    (a.min(b), a.max(b))
}

impl Fabric {
    pub fn new(conditions: impl Conditions, quiet_max: Duration) -> Fabric {
        let conditions = Box::new(conditions);
        let inner =
            Inner { conditions, quiet_max, hosts: Mutex::default(), connections: Mutex::default() };
        Fabric(Arc::new(inner))
    }

    /// Starts a machine on the current runtime, replacing any machine with this peer id. `chance`
    /// supplies the random numbers for [`Network::draw`].
    pub fn join(&self, peer: PeerId, chance: impl Fn() -> u64 + Send + Sync + 'static) -> Network {
        self.leave(peer, true);

        let (commands, mut queue) = mpsc::channel(COMMANDS_MAX);
        let (events, _) = broadcast::channel(CONNECTION_EVENTS_MAX);
        let shared = Arc::new(Shared::default());
        let stop = CancellationToken::new();
        let host = Host { shared: shared.clone(), events: events.clone(), stop: stop.clone() };
        self.0.hosts.lock().insert(peer, host);

        let network = Network {
            peer,
            open_timeout: OPEN_TIMEOUT,
            commands,
            events,
            shared: shared.clone(),
            stop: stop.clone(),
            chance: Arc::new(chance),
        };

        let fabric = self.clone();
        tokio::spawn(async move {
            let _stopped = shared.stopped.clone().drop_guard();
            let serving = async {
                while let Some(Command::Open { peer: to, request }) = queue.recv().await {
                    tokio::spawn(fabric.clone().open(peer, to, request));
                }
            };
            stop.run_until_cancelled(serving).await;
            shared.acceptors.close();
        });

        network
    }

    /// Stops a machine. With `breaks` its connections are reset, as after a kill; otherwise they
    /// fall silent, as after a power loss.
    pub fn leave(&self, peer: PeerId, breaks: bool) {
        if let Some(host) = self.0.hosts.lock().remove(&peer) {
            host.stop.cancel();
        }

        if breaks {
            let mut all: Vec<_> = self.0.connections.lock().keys().copied().collect();
            all.retain(|(a, b)| *a == peer || *b == peer);
            all.into_iter().for_each(|pair| self.cut(pair));
        }
    }

    fn cut(&self, (a, b): (PeerId, PeerId)) {
        let Some(connection) = self.0.connections.lock().remove(&(a, b)) else { return };
        connection.cancel();
        for (here, there) in [(a, b), (b, a)] {
            let host = self.0.hosts.lock().get(&here).cloned();
            host.into_iter().for_each(|host| host.tell(ConnectionEvent::Disconnected(there)));
        }
    }

    async fn open(self, from: PeerId, to: PeerId, request: Request) {
        let Request { protocol, reply } = request;
        let opened = match self.connect(from, to).await {
            Ok((host, cut)) => {
                let (near, near_end) = tokio::io::duplex(BUFFER_BYTES);
                let (far, far_end) = tokio::io::duplex(BUFFER_BYTES);
                tokio::spawn(self.carry(from, to, near_end, far_end, cut.clone()));
                let greeted = cut.clone();
                tokio::spawn(async move {
                    let members = &host.shared.members;
                    let acceptors = &host.shared.acceptors;
                    greet(members, acceptors, from, protocol, Wire::Memory(far), greeted).await;
                });
                Ok(Opened { stream: Wire::Memory(near), cut })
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
    ) -> Result<(Host, CancellationToken), OpenError> {
        let known = |fabric: &Fabric| {
            let cut = fabric.0.connections.lock().get(&pair(from, to)).cloned()?;
            Some((fabric.0.hosts.lock().get(&to).cloned()?, cut))
        };
        if let Some(known) = known(self) {
            return Ok(known);
        }

        let conditions = &self.0.conditions;
        let unreachable =
            |reason: &str| OpenError::Unreachable { peer: to, reason: reason.to_owned() };
        if !conditions.is_open(from, to) || !conditions.is_open(to, from) {
            tokio::time::sleep(CONNECT_TIMEOUT).await;
            return Err(unreachable("it does not answer"));
        }
        tokio::time::sleep(conditions.delay(from, to) + conditions.delay(to, from)).await;

        if let Some(known) = known(self) {
            return Ok(known);
        }

        let hosts = [from, to].map(|peer| self.0.hosts.lock().get(&peer).cloned());
        let [Some(here), Some(there)] = hosts else {
            return Err(unreachable("nobody listens there"));
        };

        let cut = CancellationToken::new();
        self.0.connections.lock().insert(pair(from, to), cut.clone());
        here.tell(ConnectionEvent::Connected(to));
        there.tell(ConnectionEvent::Connected(from));
        tokio::spawn(self.clone().watch(pair(from, to), cut.clone()));
        Ok((there, cut))
    }

    /// Closes the connection once it has been silent for too long.
    async fn watch(self, (a, b): (PeerId, PeerId), cut: CancellationToken) {
        let watching = async {
            let mut heard = Instant::now();
            while heard.elapsed() < self.0.quiet_max {
                tokio::time::sleep(self.0.quiet_max / 8).await;
                let there = [a, b].iter().all(|peer| self.0.hosts.lock().contains_key(peer));
                if there && self.0.conditions.is_open(a, b) && self.0.conditions.is_open(b, a) {
                    heard = Instant::now();
                }
            }
        };

        if cut.run_until_cancelled(watching).await.is_some() {
            self.cut((a, b));
        }
    }

    /// Relays both directions of a stream, until its connection is cut.
    async fn carry(
        self,
        from: PeerId,
        to: PeerId,
        near: DuplexStream,
        far: DuplexStream,
        cut: CancellationToken,
    ) {
        let (near_read, near_write) = tokio::io::split(near);
        let (far_read, far_write) = tokio::io::split(far);
        let there = self.one_way(from, to, near_read, far_write);
        let back = self.one_way(to, from, far_read, near_write);
        cut.run_until_cancelled(futures::future::join(there, back)).await;
    }

    async fn one_way(
        &self,
        from: PeerId,
        to: PeerId,
        mut source: impl AsyncRead + Unpin,
        mut sink: impl AsyncWrite + Unpin,
    ) {
        let conditions = &self.0.conditions;
        let (sent, mut on_the_way) = mpsc::channel::<(Instant, Bytes)>(PIECES_MAX);
        let sending = async move {
            let mut piece = BytesMut::new();
            loop {
                piece.reserve(BUFFER_BYTES);
                match source.read_buf(&mut piece).await {
                    Ok(0) | Err(_) => return,
                    Ok(_) => {}
                }
                let arrives = Instant::now() + conditions.delay(from, to);
                if sent.send((arrives, piece.split().freeze())).await.is_err() {
                    return;
                }
            }
        };

        let arriving = async {
            while let Some((arrives, piece)) = on_the_way.recv().await {
                tokio::time::sleep_until(arrives).await;
                while !conditions.is_open(from, to) {
                    tokio::time::sleep(TRY_EVERY).await;
                }
                sink.write_all(&piece).await?;
            }
            sink.shutdown().await
        };

        let _: ((), io::Result<()>) = futures::future::join(sending, arriving).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::{Protocol, Role};

    /// A link with a latency of ten milliseconds each way, which can be cut.
    #[derive(Clone, Default)]
    struct Line(Arc<Mutex<bool>>);

    impl Conditions for Line {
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
        let fabric = Fabric::new(line.clone(), Duration::from_secs(8));
        let [a, b] = [(); 2].map(|()| PeerId::random());
        let [here, there] = [a, b].map(|peer| fabric.join(peer, || 0));
        let allowed = BTreeMap::from([(a, Role::Coordinator), (b, Role::Coordinator)]);
        here.set_allowed(allowed.clone());
        assert_eq!(
            here.open(b, Protocol::Raft).await.err(),
            Some(OpenError::Refused { peer: b, protocol: Protocol::Raft })
        );
        there.set_allowed(allowed);
        let mut incoming = there.accept(Protocol::Raft).unwrap();
        let mut events = here.connections();
        let started = Instant::now();
        let mut near = here.open(b, Protocol::Raft).await.unwrap();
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

        let _near = here.open(b, Protocol::Raft).await.unwrap();
        let (_, mut far) = incoming.next().await.unwrap();
        fabric.leave(a, true);
        assert!(far.receive::<u64>().await.is_err(), "a killed process is noticed at once");
        assert!(there.connected().is_empty());
    }
}
