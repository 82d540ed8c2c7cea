//! The libp2p behaviours of the swarm: Lote's admission and streams, connection limits, and pings.

use super::connection_handler::{NegotiationRequest, StreamHandler};
use super::error::OpenError;
use super::handshake_limit::HandshakeLimit;
use super::stream_protocols::{PeerRole, Traffic};
use super::{ConnectionEvent, NetworkShared};
use libp2p::core::transport::PortUse;
use libp2p::core::{ConnectedPoint, Endpoint, Multiaddr};
use libp2p::swarm::behaviour::{
    ConnectionClosed, ConnectionEstablished, DialFailure, ListenFailure,
};
use libp2p::swarm::{
    CloseConnection, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler,
    THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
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
///
/// Bulk connections have a table of their own, and cause no events.
pub(super) struct StreamsBehaviour {
    shared: Arc<NetworkShared>,
    /// The cancellation token of each newly admitted connection, kept until the connection is
    /// established or fails.
    admitted: BTreeMap<ConnectionId, CancellationToken>,
    /// Each connected peer's first connections, oldest first; never empty.
    connections: BTreeMap<PeerId, Vec<TrackedConnection>>,
    /// Every peer in this table also has a first connection.
    bulk: BTreeMap<ConnectionId, BulkConnection>,
    /// The bulk connections that are being dialled, each with the request that will mark it.
    bulk_dials: BTreeMap<ConnectionId, NegotiationRequest>,
    requests: VecDeque<(PeerId, ConnectionId, NegotiationRequest)>,
    /// The abandoned bulk connections that the swarm has yet to close.
    closing: VecDeque<(PeerId, ConnectionId)>,
    events: VecDeque<ConnectionEvent>,
}

struct TrackedConnection {
    id: ConnectionId,
    /// Fires when the connection is abandoned or the peer's membership ends.
    cancel: CancellationToken,
    /// The number of liveness checks since the peer last answered a ping on this connection.
    unanswered_checks: u32,
    /// The address, if this member has dialled it.
    dialled: Option<Multiaddr>,
    /// Whether the peer may still mark it as a bulk connection, because it has carried no stream.
    is_undecided: bool,
}

struct BulkConnection {
    peer: PeerId,
    cancel: CancellationToken,
}

impl StreamsBehaviour {
    fn new(shared: Arc<NetworkShared>) -> Self {
        Self {
            shared,
            admitted: BTreeMap::new(),
            connections: BTreeMap::new(),
            bulk: BTreeMap::new(),
            bulk_dials: BTreeMap::new(),
            requests: VecDeque::new(),
            closing: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    pub(super) fn is_connected(&self, peer: &PeerId) -> bool {
        self.connections.contains_key(peer)
    }

    pub(super) fn is_bulk(&self, id: ConnectionId) -> bool {
        self.bulk.contains_key(&id)
    }

    /// Returns the first connection for a new stream. That is the newest, since an older one may
    /// have died unnoticed. An undecided connection is the last resort.
    pub(super) fn choose_connection(&mut self, peer: &PeerId) -> Option<ConnectionId> {
        let connections = self.connections.get_mut(peer)?.iter_mut();
        // Of equal elements, this returns the last.
        let chosen = connections.max_by_key(|connection| !connection.is_undecided)?;
        chosen.is_undecided = false;
        Some(chosen.id)
    }

    pub(super) fn dialled_address(&self, peer: &PeerId, id: ConnectionId) -> Option<Multiaddr> {
        self.connections.get(peer)?.iter().find(|connection| connection.id == id)?.dialled.clone()
    }

    /// Passes the request to a connection's task, or refuses it if the queue is full.
    ///
    /// Called only by the swarm's task, which polls the swarm right after; so no waker is needed.
    pub(super) fn open(&mut self, peer: PeerId, id: ConnectionId, request: NegotiationRequest) {
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push_back((peer, id, request));
        } else {
            request.reply.send(Err(OpenError::Busy)).ok();
        }
    }

    /// Announces that the dial `id` is for a bulk connection, whose first stream will be `mark`.
    pub(super) fn expect_bulk(&mut self, id: ConnectionId, mark: NegotiationRequest) {
        self.bulk_dials.insert(id, mark);
    }

    fn on_established(&mut self, peer: PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        let mark = self.bulk_dials.remove(&id);
        let Some(cancel) = self.admitted.remove(&id) else { return };
        if cancel.is_cancelled() {
            // Trigger another sweep for non-members: the membership ended during the handshake, so
            // the last sweep may have missed this connection.
            self.shared.members.changed.notify_one();
        }

        if let Some(mark) = mark {
            if self.is_connected(&peer) {
                self.bulk.insert(id, BulkConnection { peer, cancel });
                self.open(peer, id, mark);
            } else {
                self.closing.push_back((peer, id));
            }
            return;
        }

        let dialled = match endpoint {
            ConnectedPoint::Dialer { address, .. } => Some(address.clone()),
            ConnectedPoint::Listener { .. } => None,
        };
        let is_undecided = dialled.is_none();

        let connections = self.connections.entry(peer).or_default();
        if connections.is_empty() {
            self.events.push_back(ConnectionEvent::Connected(peer));
        }
        connections.push(TrackedConnection {
            id,
            cancel,
            unanswered_checks: 0,
            dialled,
            is_undecided,
        });
    }

    /// Records what the peer's first stream has shown about a connection.
    fn on_purpose_shown(&mut self, peer: PeerId, id: ConnectionId, purpose: Traffic) {
        let Some(connections) = self.connections.get_mut(&peer) else { return };
        let Some(index) = connections.iter().position(|other| other.id == id) else { return };

        match purpose {
            Traffic::Control => connections[index].is_undecided = false,
            Traffic::Bulk if connections[index].is_undecided && connections.len() > 1 => {
                let cancel = connections.remove(index).cancel;
                self.bulk.insert(id, BulkConnection { peer, cancel });
            }
            // The connection on which the peer has asked for this one is gone.
            Traffic::Bulk => {
                self.abandon(peer, id);
                self.closing.push_back((peer, id));
            }
        }
    }

    /// Marks a connection as dead and fails its streams. Idempotent.
    fn abandon(&mut self, peer: PeerId, id: ConnectionId) {
        // Drop the connection's queued requests, which tells their callers that the connection is
        // gone.
        self.requests.retain(|(_, connection, _)| *connection != id);
        if let Some(bulk) = self.bulk.remove(&id) {
            return bulk.cancel.cancel();
        }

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
            self.close_bulk_connections(peer);
        }
    }

    fn close_bulk_connections(&mut self, peer: PeerId) {
        let own = self.bulk.iter().filter(|(_, bulk)| bulk.peer == peer);
        let ids: Vec<ConnectionId> = own.map(|(id, _)| *id).collect();
        for id in ids {
            self.abandon(peer, id);
            self.closing.push_back((peer, id));
        }
    }

    /// Abandons every connection whose peer's membership has ended, and returns them to be closed.
    pub(super) fn abandon_non_members(&mut self) -> Vec<(PeerId, ConnectionId)> {
        self.abandon_where(|_, connection| connection.cancel.is_cancelled())
    }

    /// Records that a ping on this connection was answered.
    pub(super) fn on_ping_answered(&mut self, peer: PeerId, id: ConnectionId) {
        let connections = self.connections.get_mut(&peer).into_iter().flatten();
        for connection in connections.filter(|connection| connection.id == id) {
            connection.unanswered_checks = 0;
        }
    }

    /// Abandons the first connections to coordinators that answered no ping during the last
    /// `checks_max` checks, and returns them to be closed. Called at regular intervals.
    pub(super) fn abandon_stalled_coordinators(
        &mut self,
        checks_max: u32,
    ) -> Vec<(PeerId, ConnectionId)> {
        for connection in self.connections.values_mut().flatten() {
            connection.unanswered_checks = connection.unanswered_checks.saturating_add(1);
        }

        let shared = self.shared.clone();
        self.abandon_where(|peer, connection| {
            connection.unanswered_checks > checks_max
                && shared.members.has_role(peer, PeerRole::Coordinator)
        })
    }

    fn abandon_where(
        &mut self,
        matches: impl Fn(&PeerId, &TrackedConnection) -> bool,
    ) -> Vec<(PeerId, ConnectionId)> {
        let mut abandoned = Vec::new();
        for (peer, connections) in &self.connections {
            let ids = connections.iter().filter(|connection| matches(peer, connection));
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
                endpoint,
                ..
            }) => self.on_established(peer_id, connection_id, endpoint),
            FromSwarm::ConnectionClosed(ConnectionClosed { peer_id, connection_id, .. }) => {
                self.abandon(peer_id, connection_id);
            }
            // Forget an admitted connection that another behaviour, such as a connection limit, has
            // denied.
            FromSwarm::DialFailure(DialFailure { connection_id, .. })
            | FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) => {
                self.admitted.remove(&connection_id);
                self.bulk_dials.remove(&connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        purpose: THandlerOutEvent<Self>,
    ) {
        self.on_purpose_shown(peer, id, purpose);
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ToSwarm<ConnectionEvent, THandlerInEvent<Self>>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(ToSwarm::GenerateEvent(event));
        }

        if let Some((peer_id, id)) = self.closing.pop_front() {
            let connection = CloseConnection::One(id);
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection });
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
