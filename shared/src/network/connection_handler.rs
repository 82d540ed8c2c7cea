//! The connection handler, which runs in each connection's task and negotiates streams.
//!
//! This replaces the `libp2p-stream` crate. That crate resets streams when its unbuffered accept
//! queue is busy, drops concurrent dial requests, leaks a channel per connection, and hands out
//! streams before the peer's role can be checked.

use super::NetworkShared;
use super::admission::answer_inbound;
use super::error::OpenError;
use super::stream_protocols::{Protocol, Traffic};
use super::stream_transport::StreamTransport;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};
use libp2p::swarm::handler::{
    ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound,
};
use libp2p::swarm::{
    ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
};
use libp2p::{PeerId, Stream};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum number of inbound streams per connection that wait for their answer byte. Further
/// streams are reset, which the opener treats as "busy".
const UNANSWERED_MAX: usize = 64;
/// How long a first connection stays open without a new stream. This is long, since closing idle
/// connections between members saves nothing.
const KEEP_ALIVE: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the negotiation of a stream may take. On a slow link, it waits behind file data.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The channel for the opened stream or the error.
pub(super) type OpenReply = oneshot::Sender<Result<OpenedStream, OpenError>>;

/// A stream, and the token that fires when its connection is abandoned.
#[derive(Debug)]
pub(super) struct OpenedStream {
    pub(super) stream: StreamTransport,
    pub(super) cancel: CancellationToken,
}

/// A local request to open a stream.
#[derive(Debug)]
pub(super) struct OpenStreamRequest {
    pub(super) protocol: Protocol,
    pub(super) traffic: Traffic,
    pub(super) reply: OpenReply,
}

/// A request to open a stream on one connection.
#[derive(Debug)]
pub(super) struct NegotiationRequest {
    pub(super) name: StreamName,
    pub(super) reply: OpenReply,
}

impl From<OpenStreamRequest> for NegotiationRequest {
    fn from(request: OpenStreamRequest) -> NegotiationRequest {
        NegotiationRequest { name: StreamName::Protocol(request.protocol), reply: request.reply }
    }
}

pub(super) struct StreamHandler {
    peer: PeerId,
    shared: Arc<NetworkShared>,
    cancel: CancellationToken,
    requests: VecDeque<NegotiationRequest>,
    unanswered: FuturesUnordered<BoxFuture<'static, ()>>,
    /// What the connection is for, which its first stream shows.
    purpose: Option<Traffic>,
    /// The purpose, if the peer has shown it and the behaviour does not know it yet.
    unreported_purpose: Option<Traffic>,
    last_stream_at: Instant,
}

impl StreamHandler {
    pub(super) fn new(peer: PeerId, shared: Arc<NetworkShared>, cancel: CancellationToken) -> Self {
        Self {
            peer,
            shared,
            cancel,
            requests: VecDeque::new(),
            unanswered: FuturesUnordered::new(),
            purpose: None,
            unreported_purpose: None,
            last_stream_at: Instant::now(),
        }
    }

    fn note_stream(&mut self, name: StreamName) {
        self.purpose.get_or_insert(name.connection_purpose());
        self.last_stream_at = Instant::now();
    }

    fn on_inbound(&mut self, stream: Stream, name: StreamName) {
        if self.purpose.is_none() || name == StreamName::BulkMark {
            self.unreported_purpose = Some(name.connection_purpose());
        }
        self.note_stream(name);

        let StreamName::Protocol(protocol) = name else { return };
        if self.unanswered.len() >= UNANSWERED_MAX {
            tracing::debug!(
                peer = %self.peer,
                %protocol,
                "too many streams at once; one was reset"
            );
            return;
        }

        let shared = self.shared.clone();
        let peer = self.peer;
        let cancel = self.cancel.clone();
        self.unanswered.push(Box::pin(async move {
            answer_inbound(
                &shared.members,
                &shared.acceptors,
                peer,
                protocol,
                stream.into(),
                cancel,
            )
            .await;
        }));
    }
}

impl ConnectionHandler for StreamHandler {
    type FromBehaviour = NegotiationRequest;
    type ToBehaviour = Traffic;
    type InboundProtocol = Negotiation;
    type OutboundProtocol = Negotiation;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = OpenReply;

    fn listen_protocol(&self) -> SubstreamProtocol<Negotiation, ()> {
        // Offer every protocol to every role: the answer byte says why a stream is refused, a
        // failed negotiation does not.
        let grants_bulk = !self.shared.refuses_bulk.load(Ordering::Relaxed);
        SubstreamProtocol::new(Negotiation::All { grants_bulk }, ())
            .with_timeout(NEGOTIATION_TIMEOUT)
    }

    fn connection_keep_alive(&self) -> bool {
        self.purpose != Some(Traffic::Bulk) && self.last_stream_at.elapsed() < KEEP_ALIVE
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Negotiation, OpenReply, Traffic>> {
        if let Some(purpose) = self.unreported_purpose.take() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(purpose));
        }

        while let Poll::Ready(Some(())) = self.unanswered.poll_next_unpin(cx) {}

        // The connection polls again after each request it is given, so no waker is needed for this
        // queue.
        while let Some(NegotiationRequest { name, reply }) = self.requests.pop_front() {
            if reply.is_closed() {
                continue;
            }

            self.note_stream(name);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest {
                protocol: SubstreamProtocol::new(Negotiation::Only(name), reply)
                    .with_timeout(NEGOTIATION_TIMEOUT),
            });
        }

        Poll::Pending
    }

    fn on_behaviour_event(&mut self, request: NegotiationRequest) {
        self.requests.push_back(request);
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<Negotiation, Negotiation, (), OpenReply>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (stream, name),
                ..
            }) => self.on_inbound(stream, name),
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: (stream, _),
                info: reply,
            }) => {
                // If the caller no longer waits, the stream is dropped here, which resets it.
                reply
                    .send(Ok(OpenedStream { stream: stream.into(), cancel: self.cancel.clone() }))
                    .ok();
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info: reply, error }) => {
                let error = match error {
                    StreamUpgradeError::Timeout => OpenError::Timeout,
                    StreamUpgradeError::NegotiationFailed => OpenError::NotServed,
                    StreamUpgradeError::Io(error) => {
                        tracing::debug!(peer = %self.peer, %error, "opening a stream failed");
                        OpenError::ConnectionLost
                    }
                };
                reply.send(Err(error)).ok();
            }
            _ => {}
        }
    }
}

/// What a stream is opened for. The two streams that set up a bulk connection carry no data: the
/// result of their negotiation is the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamName {
    Protocol(Protocol),
    /// Asks whether a bulk connection may be dialled.
    BulkRequest,
    /// The first stream of a bulk connection.
    BulkMark,
}

impl StreamName {
    /// What a connection is for if this is its first stream.
    fn connection_purpose(self) -> Traffic {
        match self {
            StreamName::Protocol(_) | StreamName::BulkRequest => Traffic::Control,
            StreamName::BulkMark => Traffic::Bulk,
        }
    }
}

impl AsRef<str> for StreamName {
    fn as_ref(&self) -> &str {
        match self {
            StreamName::Protocol(protocol) => protocol.name(),
            StreamName::BulkRequest => "/lote/bulk/1",
            StreamName::BulkMark => "/lote/bulk-mark/1",
        }
    }
}

/// Negotiates one of these names and returns the raw stream.
pub(super) enum Negotiation {
    Only(StreamName),
    All { grants_bulk: bool },
}

impl UpgradeInfo for Negotiation {
    type Info = StreamName;
    type InfoIter = Vec<StreamName>;

    fn protocol_info(&self) -> Vec<StreamName> {
        match *self {
            Negotiation::Only(name) => vec![name],
            Negotiation::All { grants_bulk } => {
                let protocols = Protocol::ALL.into_iter().map(StreamName::Protocol);
                let request = grants_bulk.then_some(StreamName::BulkRequest);
                protocols.chain([StreamName::BulkMark]).chain(request).collect()
            }
        }
    }
}

impl InboundUpgrade<Stream> for Negotiation {
    type Output = (Stream, StreamName);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, name: StreamName) -> Self::Future {
        ready(Ok((stream, name)))
    }
}

impl OutboundUpgrade<Stream> for Negotiation {
    type Output = (Stream, StreamName);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, name: StreamName) -> Self::Future {
        ready(Ok((stream, name)))
    }
}
