//! The second connection, for large files.

use super::lost_peers::socket;
use super::*;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// One TCP connection through a [`Relay`].
#[derive(Clone, Default)]
struct RelayedConnection {
    /// Stops all bytes, and leaves both sockets open.
    freeze: CancellationToken,
    /// Closes both sockets. It also fires when either side has closed its own.
    end: CancellationToken,
}

/// Forwards connections to a coordinator, and lets a test disturb each of them.
struct Relay {
    address: Multiaddr,
    connections: Arc<Mutex<Vec<RelayedConnection>>>,
    /// Makes further connections hang from their start.
    freeze_new: CancellationToken,
}

impl Relay {
    async fn start(target: &Network) -> Relay {
        let target = socket(&target.addresses()[0]);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = multiaddr("127.0.0.1", listener.local_addr().unwrap().port());
        let relay =
            Relay { address, connections: Arc::default(), freeze_new: CancellationToken::new() };

        let connections = relay.connections.clone();
        let freeze_new = relay.freeze_new.clone();
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let connection = RelayedConnection::default();
                if freeze_new.is_cancelled() {
                    connection.freeze.cancel();
                }
                connections.lock().push(connection.clone());
                tokio::spawn(connection.forward(near, TcpStream::connect(target).await.unwrap()));
            }
        });
        relay
    }

    fn count(&self) -> usize {
        self.connections.lock().len()
    }

    fn connection(&self, index: usize) -> RelayedConnection {
        self.connections.lock()[index].clone()
    }
}

impl RelayedConnection {
    async fn forward(self, mut near: TcpStream, mut far: TcpStream) {
        let forwarding = tokio::io::copy_bidirectional(&mut near, &mut far);
        let until_frozen = self.freeze.run_until_cancelled(forwarding);
        if let Some(None) = self.end.run_until_cancelled(until_frozen).await {
            self.end.cancelled().await;
        }
        self.end.cancel();
    }
}

/// A worker that reaches its coordinator through a relay. Both echo what they may serve.
struct RelayedPair {
    worker: Network,
    coordinator: Network,
    relay: Relay,
}

impl RelayedPair {
    async fn start(adjust: impl Fn(&mut NetworkConfig)) -> RelayedPair {
        let start = || {
            let mut config = config();
            adjust(&mut config);
            Network::start(config)
        };
        let worker = start().await.unwrap();
        let coordinator = start().await.unwrap();

        let roles =
            [(worker.peer(), PeerRole::Worker), (coordinator.peer(), PeerRole::Coordinator)];
        for network in [&worker, &coordinator] {
            network.set_allowed(roles.into());
            for protocol in [Protocol::Session, Protocol::Files, Protocol::Commit] {
                echo(network, protocol);
            }
        }

        let relay = Relay::start(&coordinator).await;
        worker.add_address(coordinator.peer(), relay.address.clone());
        RelayedPair { worker, coordinator, relay }
    }

    async fn echo(&self, protocol: Protocol) {
        within("echo", echo_once(&self.worker, self.coordinator.peer(), protocol)).await.unwrap();
    }

    /// Opens a stream on the bulk connection. On a busy machine, the first ones may not get it.
    async fn open_bulk_stream(&self) -> PeerStream {
        self.echo(Protocol::Commit).await;
        let opening = async {
            loop {
                let peer = self.coordinator.peer();
                let stream = self.worker.open(peer, Protocol::Commit).await.unwrap();
                let session = self.worker.open(peer, Protocol::Session).await.unwrap();
                if !stream.shares_connection_with(&session) {
                    return stream;
                }
            }
        };
        within("a bulk connection", opening).await
    }
}

fn ping_often(config: &mut NetworkConfig) {
    config.ping_interval = Duration::from_millis(100);
    config.ping_timeout = Duration::from_secs(2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_large_files_dial_a_second_connection_and_nothing_else_uses_it() {
    let pair = RelayedPair::start(|_| ()).await;
    pair.echo(Protocol::Session).await;
    assert_eq!(pair.relay.count(), 1);

    let _upload = pair.open_bulk_stream().await;
    pair.echo(Protocol::Commit).await;
    assert_eq!(pair.relay.count(), 2);

    pair.relay.connection(1).freeze.cancel();
    pair.echo(Protocol::Session).await;
    let to_worker = echo_once(&pair.coordinator, pair.worker.peer(), Protocol::Files);
    within("echo", to_worker).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bulk_connection_ends_with_the_first_and_hides_no_event() {
    let pair = RelayedPair::start(|_| ()).await;
    let ends = [
        (pair.worker.connections(), pair.coordinator.peer()),
        (pair.coordinator.connections(), pair.worker.peer()),
    ];
    let mut upload = pair.open_bulk_stream().await;

    pair.relay.connection(0).end.cancel();

    for (mut events, peer) in ends {
        for expected in [ConnectionEvent::Connected(peer), ConnectionEvent::Disconnected(peer)] {
            assert_eq!(within("event", events.recv()).await.unwrap(), expected);
        }
    }
    assert!(within("cut", upload.receive::<Message>()).await.is_err());
    within("close", pair.relay.connection(1).end.cancelled()).await;

    pair.open_bulk_stream().await;
    assert_eq!(pair.relay.count(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_or_idle_bulk_connection_ends_alone() {
    let pair = RelayedPair::start(ping_often).await;
    let mut upload = pair.open_bulk_stream().await;
    let mut events = pair.worker.connections();

    pair.relay.connection(1).freeze.cancel();
    assert!(within("cut", upload.receive::<Message>()).await.is_err());

    drop(pair.open_bulk_stream().await);
    within("idle close", pair.relay.connection(2).end.cancelled()).await;
    assert!(!pair.relay.connection(0).end.is_cancelled());
    assert!(events.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_use_the_first_connection_if_the_coordinator_has_no_room() {
    let pair = RelayedPair::start(|config| config.connections_max = 1).await;
    pair.echo(Protocol::Session).await;
    pair.echo(Protocol::Commit).await;
    assert_eq!(pair.relay.count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_use_the_first_connection_through_a_gateway() {
    let pair = RelayedPair::start(|_| ()).await;
    let gateway = pair.relay.address.clone();
    pair.worker.use_gateway(Arc::new(move || Ok(vec![gateway.clone()])));

    pair.echo(Protocol::Commit).await;
    assert_eq!(pair.relay.count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_use_the_first_connection_while_a_dial_hangs() {
    let pair = RelayedPair::start(|config| config.connect_timeout = 4 * PATIENCE).await;
    pair.echo(Protocol::Session).await;

    pair.relay.freeze_new.cancel();
    pair.echo(Protocol::Commit).await;
    pair.echo(Protocol::Commit).await;
    assert!(pair.relay.count() <= 2);
}
