//! The libp2p behaviours of the swarm: Lote's admission and streams, connection limits, and pings.

use super::connection_handler::{OpenStreamRequest, StreamHandler};
use super::handshake_limit::HandshakeLimit;
use super::{ConnectionEvent, NetworkShared};
use libp2p::core::transport::PortUse;
use libp2p::core::{Endpoint, Multiaddr};
use libp2p::swarm::behaviour::{
    ConnectionClosed, ConnectionEstablished, DialFailure, ListenFailure,
};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{PeerId, connection_limits, ping};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio_util::sync::CancellationToken;

/// The maximum number of stream requests that are queued for connection tasks.
const REQUESTS_MAX: usize = 4_096;

/// The swarm's combined behaviours. The field order matters: `streams` rejects a non-member before
/// any other behaviour sees the connection.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    pub(super) streams: StreamsBehaviour,
    handshake_limit: HandshakeLimit,
    limits: connection_limits::Behaviour,
    ping: ping::Behaviour,
}

impl Behaviour {
    pub(super) fn new(
        shared: Arc<NetworkShared>,
        handshake_limit: HandshakeLimit,
        limits: connection_limits::ConnectionLimits,
        ping: ping::Config,
    ) -> Self {
        Self {
            streams: StreamsBehaviour::new(shared),
            handshake_limit,
            limits: connection_limits::Behaviour::new(limits),
            ping: ping::Behaviour::new(ping),
        }
    }
}

/// The peer is not on the allow-list.
#[derive(Debug, thiserror::Error)]
#[error("peer `{0}` is not a member of the cluster")]
pub(super) struct NotAMember(PeerId);

/// Refuses non-members, routes stream requests to connections, and tracks which connections are
/// usable.
///
/// A connection can be *abandoned* before it is closed, because closing writes a final frame, which
/// can block until the system's timeout if the peer is gone or does not read. From then on its
/// streams fail and requests use other connections. If no connection is left, the peer counts as
/// disconnected.
pub(super) struct StreamsBehaviour {
    shared: Arc<NetworkShared>,
    /// The cancellation token of each newly admitted connection, kept until the connection is
    /// established or fails.
    admitted: BTreeMap<ConnectionId, CancellationToken>,
    /// Each connected peer's connections, oldest first; never empty.
    connections: BTreeMap<PeerId, Vec<TrackedConnection>>,
    requests: VecDeque<(PeerId, ConnectionId, OpenStreamRequest)>,
    events: VecDeque<ConnectionEvent>,
}

struct TrackedConnection {
    id: ConnectionId,
    /// Fires when the connection is abandoned or the peer's membership ends.
    cancel: CancellationToken,
    /// The number of liveness checks since the peer last answered a ping on this connection.
    silent_checks: u32,
}

impl StreamsBehaviour {
    fn new(shared: Arc<NetworkShared>) -> Self {
        Self {
            shared,
            admitted: BTreeMap::new(),
            connections: BTreeMap::new(),
            requests: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    pub(super) fn is_connected(&self, peer: &PeerId) -> bool {
        self.connections.contains_key(peer)
    }

    /// Passes the request to the peer's newest connection: an older connection may have died
    /// unnoticed. Gives the request back if the peer is not connected or the queue is full.
    ///
    /// Called only by the swarm's task, which polls the swarm right after; so no waker is needed.
    pub(super) fn open(
        &mut self,
        peer: PeerId,
        request: OpenStreamRequest,
    ) -> Result<(), OpenStreamRequest> {
        let newest = self.connections.get(&peer).and_then(|connections| connections.last());
        match newest {
            Some(connection) if self.requests.len() < REQUESTS_MAX => {
                self.requests.push_back((peer, connection.id, request));
                Ok(())
            }
            _ => Err(request),
        }
    }

    /// Marks a connection as dead and fails its streams. Idempotent.
    fn abandon(&mut self, peer: PeerId, id: ConnectionId) {
        let Some(connections) = self.connections.get_mut(&peer) else { return };
        connections.retain(|connection| {
            if connection.id == id {
                connection.cancel.cancel();
            }
            connection.id != id
        });

        if connections.is_empty() {
            self.connections.remove(&peer);
            self.events.push_back(ConnectionEvent::Disconnected(peer));
        }

        // Drop the connection's queued requests, which tells their callers that the connection is
        // gone.
        self.requests.retain(|(_, connection, _)| *connection != id);
    }

    /// Abandons every connection whose peer's membership has ended, and returns them to be closed.
    pub(super) fn abandon_non_members(&mut self) -> Vec<(PeerId, ConnectionId)> {
        self.abandon_where(|connection| connection.cancel.is_cancelled())
    }

    /// Records that a ping on this connection was answered.
    pub(super) fn on_ping_answered(&mut self, peer: PeerId, id: ConnectionId) {
        let connections = self.connections.get_mut(&peer).into_iter().flatten();
        for connection in connections.filter(|connection| connection.id == id) {
            connection.silent_checks = 0;
        }
    }

    /// Abandons the connections that answered no ping during the last `checks_max` checks, and
    /// returns them to be closed. Called at regular intervals. Counts checks instead of time, so
    /// that a pause of this process does not make all peers look silent.
    pub(super) fn abandon_silent(&mut self, checks_max: u32) -> Vec<(PeerId, ConnectionId)> {
        for connection in self.connections.values_mut().flatten() {
            connection.silent_checks = connection.silent_checks.saturating_add(1);
        }
        self.abandon_where(|connection| connection.silent_checks > checks_max)
    }

    fn abandon_where(
        &mut self,
        matches: impl Fn(&TrackedConnection) -> bool,
    ) -> Vec<(PeerId, ConnectionId)> {
        let mut abandoned = Vec::new();
        for (peer, connections) in &self.connections {
            let ids = connections.iter().filter(|connection| matches(connection));
            abandoned.extend(ids.map(|connection| (*peer, connection.id)));
        }

        for (peer, id) in &abandoned {
            self.abandon(*peer, *id);
        }
        abandoned
    }

    fn new_handler(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
    ) -> Result<StreamHandler, ConnectionDenied> {
        let member =
            self.shared.members.get(&peer).or_else(|| self.shared.members.get_removed(&peer));
        let member = member.ok_or_else(|| ConnectionDenied::new(NotAMember(peer)))?;

        let cancel = member.ended().child_token();
        self.admitted.insert(id, cancel.clone());
        Ok(StreamHandler::new(peer, self.shared.clone(), cancel))
    }
}

impl NetworkBehaviour for StreamsBehaviour {
    type ConnectionHandler = StreamHandler;
    type ToSwarm = ConnectionEvent;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.new_handler(peer, id)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.new_handler(peer, id)
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        match event {
            FromSwarm::ConnectionEstablished(ConnectionEstablished {
                peer_id,
                connection_id,
                ..
            }) => {
                let Some(cancel) = self.admitted.remove(&connection_id) else { return };
                if cancel.is_cancelled() {
                    // Trigger another sweep for non-members: the membership ended during the
                    // handshake, so the last sweep may have missed this connection.
                    self.shared.members.changed.notify_one();
                }

                let connections = self.connections.entry(peer_id).or_default();
                if connections.is_empty() {
                    self.events.push_back(ConnectionEvent::Connected(peer_id));
                }
                connections.push(TrackedConnection { id: connection_id, cancel, silent_checks: 0 });
            }
            FromSwarm::ConnectionClosed(ConnectionClosed { peer_id, connection_id, .. }) => {
                self.abandon(peer_id, connection_id);
            }
            // Forget an admitted connection that another behaviour, such as a connection limit, has
            // denied.
            FromSwarm::DialFailure(DialFailure { connection_id, .. })
            | FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) => {
                self.admitted.remove(&connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        _: PeerId,
        _: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ToSwarm<ConnectionEvent, THandlerInEvent<Self>>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(ToSwarm::GenerateEvent(event));
        }

        match self.requests.pop_front() {
            Some((peer_id, connection, event)) => Poll::Ready(ToSwarm::NotifyHandler {
                peer_id,
                handler: NotifyHandler::One(connection),
                event,
            }),
            None => Poll::Pending,
        }
    }
}
