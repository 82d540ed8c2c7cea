//! The one task that owns the swarm. It selects between the swarm's events and a bounded queue of
//! commands, and awaits nothing else.

mod bulk;

pub(super) use bulk::BulkDials;

use super::addresses::{
    at_loopback, is_loopback, need_resolving, resolve, resolve_gateway, strip_peer_id,
};
use super::behaviour::{Behaviour, BehaviourEvent};
use super::connection_handler::OpenStreamRequest;
use super::error::OpenError;
use super::silence::SilenceLimit;
use super::stream_protocols::Traffic;
use super::{ConnectionEvent, NetworkShared, PeerRole};
use futures::StreamExt as _;
use libp2p::core::transport::ListenerId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, ListenError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, ping};
use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum number of requests that may wait for a connection to one peer.
const WAITING_PER_PEER_MAX: usize = 256;
/// How many addresses of a peer are tried at once. Each outdated address may take the whole timeout
/// of a connection, and must not delay a newly found one.
const CONCURRENT_ADDRESSES_MAX: NonZeroU8 = NonZeroU8::new(24).unwrap();

/// A request from a handle to the driver.
pub(super) enum NetworkCommand {
    Open { peer: PeerId, request: OpenStreamRequest },
}

pub(super) struct NetworkDriver {
    pub(super) swarm: Swarm<Behaviour>,
    pub(super) shared: Arc<NetworkShared>,
    pub(super) commands: mpsc::Receiver<NetworkCommand>,
    pub(super) events: broadcast::Sender<ConnectionEvent>,
    /// Listeners whose first address is not known yet, each with the caller that waits for the
    /// address.
    pub(super) listening: HashMap<ListenerId, oneshot::Sender<Result<(), String>>>,
    pub(super) dials: BTreeMap<PeerId, PendingDial>,
    pub(super) resolving: JoinSet<(PeerId, Vec<Multiaddr>)>,
    pub(super) stop: CancellationToken,
    pub(super) bulk: BulkDials,
    /// With more connections than this, no further bulk connection is granted.
    pub(super) bulk_refused_above: u32,
    pub(super) silence: SilenceLimit,
}

/// An attempt to connect to a peer, and the requests that wait for it.
pub(super) struct PendingDial {
    began: Instant,
    waiting: Vec<OpenStreamRequest>,
    /// The id of the connection that is being dialled; `None` while DNS names are being resolved.
    connection: Option<ConnectionId>,
    /// The addresses that are being dialled, without DNS names.
    addresses: Vec<Multiaddr>,
}

impl NetworkDriver {
    /// Runs until it is told to stop or every handle is gone. Dropping the swarm then ends all
    /// connections.
    pub(super) async fn run(mut self) {
        // Signal `stopped` even after a panic or a runtime shutdown, so that no caller waits for
        // ever.
        let _stopped = self.shared.stopped.clone().drop_guard();
        let mut checks = self.silence.checks();

        loop {
            tokio::select! {
                () = self.stop.cancelled() => break,
                () = self.shared.members.changed.notified() => self.close_non_members(),
                Some(Ok((peer, addresses))) = self.resolving.join_next() =>
                    self.on_resolved(peer, addresses),
                Some(Ok((first, step))) = self.bulk.steps.join_next() =>
                    self.on_bulk_step(first, step),
                _ = checks.tick() => self.close_stalled_coordinators(),
                event = self.swarm.select_next_some() => self.on_swarm_event(event),
                command = self.commands.recv() => match command {
                    Some(NetworkCommand::Open { peer, request }) => self.open(peer, request),
                    None => break,
                },
            }
        }

        self.shared.acceptors.close();
        for dial in std::mem::take(&mut self.dials).into_values() {
            dial.fail(&OpenError::ShutDown);
        }
        drop(self.swarm);
    }

    fn open(&mut self, peer: PeerId, request: OpenStreamRequest) {
        if let Some(first) = self.swarm.behaviour_mut().streams.choose_connection(&peer) {
            if request.traffic == Traffic::Bulk && self.may_dial_bulk(&peer) {
                self.open_bulk(peer, first, request);
            } else {
                self.swarm.behaviour_mut().streams.open(peer, first, request.into());
            }
            return;
        }

        if let Some(dial) = self.dials.get_mut(&peer) {
            dial.waiting.retain(|other| !other.reply.is_closed());
            if dial.waiting.len() < WAITING_PER_PEER_MAX {
                dial.waiting.push(request);
            } else {
                request.reply.send(Err(OpenError::Busy)).ok();
            }
            return;
        }

        let dial = PendingDial::new(request);
        if let Some(lookup) = self.shared.addresses.gateway.get().cloned()
            && self.shared.members.has_role(&peer, PeerRole::Coordinator)
        {
            self.dials.insert(peer, dial);
            self.resolving.spawn(async move { (peer, resolve_gateway(lookup).await) });
            return;
        }

        let addresses = self.addresses_to_try(peer);
        if need_resolving(&addresses) {
            self.dials.insert(peer, dial);
            self.resolving.spawn(async move { (peer, resolve(addresses).await) });
        } else {
            self.dial(peer, dial, addresses);
        }
    }

    /// The known addresses of a peer. A coordinator that was not reached there is also tried at
    /// loopback, since it may run on this machine, whose address has changed.
    fn addresses_to_try(&self, peer: PeerId) -> Vec<Multiaddr> {
        let mut addresses = self.shared.addresses.get(&peer);

        let streams = &self.swarm.behaviour().streams;
        let failures = self.shared.dial_failures.lock();
        if failures.calls_for_loopback(&peer, |other| streams.is_connected(other)) {
            let fallbacks: Vec<Multiaddr> = addresses.iter().filter_map(at_loopback).collect();
            addresses.extend(fallbacks);
        }
        addresses
    }

    fn on_resolved(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        // Skip the dial if its entry is gone: the peer has connected to us during name resolution.
        if let Some(dial) = self.dials.remove(&peer) {
            self.dial(peer, dial, addresses);
        }
    }

    fn dial(&mut self, peer: PeerId, mut dial: PendingDial, addresses: Vec<Multiaddr>) {
        dial.addresses.clone_from(&addresses);

        let options = dial_options(peer, addresses);
        dial.connection = Some(options.connection_id());
        match self.swarm.dial(options) {
            Ok(()) => {
                self.dials.insert(peer, dial);
            }
            Err(error) => self.give_up(peer, dial, &error),
        }
    }

    fn on_dial_failed(&mut self, peer: PeerId, connection: ConnectionId, error: &DialError) {
        // Ignore an error from an earlier dial attempt.
        if self.dials.get(&peer).is_none_or(|dial| dial.connection != Some(connection)) {
            return;
        }

        let Some(mut dial) = self.dials.remove(&peer) else { return };
        if let DialError::WrongPeerId { address, obtained } = error
            && is_loopback(address)
        {
            self.shared.dial_failures.lock().record_peer_at_loopback(peer, *obtained);
        }

        // A dial ends at the first address that connects, even to the wrong peer. So retry with the
        // remaining addresses.
        if let DialError::WrongPeerId { address, .. } | DialError::LocalPeerId { address } = error {
            let wrong_address = strip_peer_id(address.clone());
            let (wrong, remaining): (Vec<_>, Vec<_>) = std::mem::take(&mut dial.addresses)
                .into_iter()
                .partition(|address| *address == wrong_address);
            if !wrong.is_empty() && !remaining.is_empty() {
                return self.dial(peer, dial, remaining);
            }
        }

        self.give_up(peer, dial, error);
    }

    fn give_up(&mut self, peer: PeerId, dial: PendingDial, error: &DialError) {
        if self.shared.members.has_role(&peer, PeerRole::Coordinator) {
            self.shared.dial_failures.lock().record(peer, dial.began, Instant::now());
        }
        dial.fail(&open_error(peer, error));
    }

    fn on_connection(&mut self, event: ConnectionEvent) {
        tracing::debug!(?event);
        match event {
            ConnectionEvent::Connected(peer) => {
                self.shared.connected.lock().insert(peer);
                self.shared.dial_failures.lock().forget(&peer);
                let waiting = self.dials.remove(&peer).map(|dial| dial.waiting).unwrap_or_default();
                for request in waiting {
                    self.open(peer, request);
                }
            }
            ConnectionEvent::Disconnected(peer) => {
                self.shared.connected.lock().remove(&peer);
            }
        }

        // Sending fails only if there are no subscribers.
        self.events.send(event).ok();
    }

    fn on_swarm_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Streams(event)) => self.on_connection(event),
            SwarmEvent::ConnectionEstablished { .. } => self.count_connections(),
            SwarmEvent::ConnectionClosed { connection_id, .. } => {
                self.bulk.forget(connection_id);
                self.count_connections();
            }
            SwarmEvent::OutgoingConnectionError { peer_id: Some(peer), connection_id, error } => {
                tracing::debug!(%peer, %error, "dial failed");
                self.on_dial_failed(peer, connection_id, &error);
            }
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => match error {
                ListenError::LocalPeerId { .. } => tracing::error!(
                    from = %send_back_addr,
                    "refused another machine that uses a copy of this machine's identity file"
                ),
                error => {
                    tracing::debug!(from = %send_back_addr, %error, "inbound connection refused")
                }
            },
            SwarmEvent::NewListenAddr { listener_id, address } => {
                tracing::info!(%address, "listening");
                self.shared.listen_addresses.lock().push(address);
                if let Some(waiter) = self.listening.remove(&listener_id) {
                    waiter.send(Ok(())).ok();
                }
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.shared.listen_addresses.lock().retain(|other| *other != address);
            }
            SwarmEvent::ListenerClosed { listener_id, addresses, reason } => {
                self.shared.listen_addresses.lock().retain(|other| !addresses.contains(other));
                let reason =
                    reason.err().map_or_else(|| "closed".to_owned(), |error| error.to_string());
                match self.listening.remove(&listener_id) {
                    Some(waiter) => {
                        waiter.send(Err(reason)).ok();
                    }
                    None => {
                        tracing::error!(
                            ?addresses,
                            %reason,
                            "stopped listening for connections from other machines"
                        )
                    }
                }
            }
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(%error, "a listening socket reported an error")
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(ping::Event {
                peer,
                connection,
                result,
            })) => {
                match result {
                    Ok(_) => self.swarm.behaviour_mut().streams.on_ping_answered(peer, connection),
                    // Only log: the periodic checks close dead connections, because libp2p
                    // reports some failures late or never.
                    Err(error) => tracing::debug!(%peer, %error, "ping failed"),
                }
            }
            _ => {}
        }
    }

    fn count_connections(&self) {
        let established = self.swarm.network_info().connection_counters().num_established();
        self.shared.refuses_bulk.store(established > self.bulk_refused_above, Ordering::Relaxed);
    }

    /// Closes the first connections between coordinators on which pings are not answered, even if
    /// bytes arrive. They carry proposals, and the collection of chunks relies on a proposal
    /// arriving within this time or never.
    fn close_stalled_coordinators(&mut self) {
        if !self.shared.acceptors.is_coordinator() {
            return;
        }

        let streams = &mut self.swarm.behaviour_mut().streams;
        for (peer, connection) in streams.abandon_stalled_coordinators(self.silence.checks_max) {
            tracing::info!(%peer, "closed the connection to a peer that does not answer pings");
            self.swarm.close_connection(connection);
        }
    }

    /// Closes the connections of peers that are no longer members or whose role has changed.
    fn close_non_members(&mut self) {
        for (peer, connection) in self.swarm.behaviour_mut().streams.abandon_non_members() {
            tracing::info!(
                %peer,
                "closed the connection to a peer that has been removed from the cluster or has \
                 changed its role"
            );
            self.swarm.close_connection(connection);
        }
    }
}

impl PendingDial {
    fn new(request: OpenStreamRequest) -> PendingDial {
        let began = Instant::now();
        PendingDial { began, waiting: vec![request], connection: None, addresses: Vec::new() }
    }

    fn fail(self, error: &OpenError) {
        for request in self.waiting {
            request.reply.send(Err(error.clone())).ok();
        }
    }
}

/// libp2p leaves out duplicate addresses, and those on which this member listens.
fn dial_options(peer: PeerId, addresses: Vec<Multiaddr>) -> DialOpts {
    DialOpts::peer_id(peer)
        // Always dial: the driver has already decided that a dial is needed, from the same events
        // that libp2p would use.
        .condition(PeerCondition::Always)
        .addresses(addresses)
        .override_dial_concurrency_factor(CONCURRENT_ADDRESSES_MAX)
        // Use a new port: two members that dial each other from their listening ports would
        // collide.
        .allocate_new_port()
        .build()
}

fn open_error(peer: PeerId, error: &DialError) -> OpenError {
    match error {
        DialError::NoAddresses => OpenError::NoAddress(peer),
        DialError::LocalPeerId { .. } => OpenError::ToSelf,
        DialError::WrongPeerId { obtained, address } => {
            OpenError::WrongPeer { peer, found: *obtained, address: address.clone() }
        }
        DialError::Denied { cause }
            if cause.downcast_ref::<super::behaviour::NotAMember>().is_some() =>
        {
            OpenError::ConnectionLost
        }
        other => OpenError::Unreachable { peer, reason: dial_failure_reason(other) },
    }
}

/// The causes of a failed dial on one line: libp2p's own text spreads over many and hides the
/// system's error.
fn dial_failure_reason(error: &DialError) -> String {
    match error {
        DialError::Transport(attempts) => {
            let reasons = attempts
                .iter()
                .map(|(address, error)| format!("{address}: {}", error_chain(error)));
            reasons.collect::<Vec<_>>().join("; ")
        }
        other => error_chain(other),
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}
