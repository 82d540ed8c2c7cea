//! The connection handler, which runs in each connection's task and negotiates streams.
//!
//! This replaces the `libp2p-stream` crate. That crate resets streams when its unbuffered accept
//! queue is busy, drops concurrent dial requests, leaks a channel per connection, and hands out
//! streams before the peer's role can be checked.

use super::NetworkShared;
use super::admission::answer_inbound;
use super::error::OpenError;
use super::stream_protocols::Protocol;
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
use std::task::{Context, Poll};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The maximum number of inbound streams per connection that wait for their answer byte. Further
/// streams are reset, which the opener treats as "busy".
const UNANSWERED_MAX: usize = 64;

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
    pub(super) reply: OpenReply,
}

pub(super) struct StreamHandler {
    peer: PeerId,
    shared: Arc<NetworkShared>,
    cancel: CancellationToken,
    requests: VecDeque<OpenStreamRequest>,
    unanswered: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl StreamHandler {
    pub(super) fn new(peer: PeerId, shared: Arc<NetworkShared>, cancel: CancellationToken) -> Self {
        Self {
            peer,
            shared,
            cancel,
            requests: VecDeque::new(),
            unanswered: FuturesUnordered::new(),
        }
    }

    fn on_inbound(&mut self, stream: Stream, protocol: Protocol) {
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
    type FromBehaviour = OpenStreamRequest;
    type ToBehaviour = Infallible;
    type InboundProtocol = Negotiation;
    type OutboundProtocol = Negotiation;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = OpenReply;

    fn listen_protocol(&self) -> SubstreamProtocol<Negotiation, ()> {
        // Offer every protocol to every role: the answer byte says why a stream is refused, a
        // failed negotiation does not.
        SubstreamProtocol::new(Negotiation(&Protocol::ALL), ())
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Negotiation, OpenReply, Infallible>> {
        while let Poll::Ready(Some(())) = self.unanswered.poll_next_unpin(cx) {}

        // The connection polls again after each request it is given, so no waker is needed for this
        // queue.
        while let Some(OpenStreamRequest { protocol, reply }) = self.requests.pop_front() {
            if reply.is_closed() {
                continue;
            }

            let offer = match protocol {
                Protocol::Session => &[Protocol::Session],
                Protocol::Files => &[Protocol::Files],
                Protocol::Data => &[Protocol::Data],
                Protocol::Raft => &[Protocol::Raft],
                Protocol::Snapshot => &[Protocol::Snapshot],
                Protocol::Engine => &[Protocol::Engine],
                Protocol::Build => &[Protocol::Build],
                Protocol::Output => &[Protocol::Output],
                Protocol::Swarm => &[Protocol::Swarm],
                Protocol::Storage => &[Protocol::Storage],
                Protocol::Condition => &[Protocol::Condition],
                Protocol::Tunnel => &[Protocol::Tunnel],
                Protocol::People => &[Protocol::People],
                Protocol::Ends => &[Protocol::Ends],
                Protocol::WorkerDisk => &[Protocol::WorkerDisk],
                Protocol::CompressedSwarm => &[Protocol::CompressedSwarm],
                Protocol::ReusableData => &[Protocol::ReusableData],
            };
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest {
                protocol: SubstreamProtocol::new(Negotiation(offer), reply),
            });
        }

        Poll::Pending
    }

    fn on_behaviour_event(&mut self, request: OpenStreamRequest) {
        self.requests.push_back(request);
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<Negotiation, Negotiation, (), OpenReply>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (stream, protocol),
                ..
            }) => self.on_inbound(stream, protocol),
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

/// Negotiates one of these protocols and returns the raw stream.
pub(super) struct Negotiation(&'static [Protocol]);

/// Provides a protocol's name for libp2p's negotiation.
#[derive(Clone, Copy)]
pub(super) struct ProtocolName(Protocol);

impl AsRef<str> for ProtocolName {
    fn as_ref(&self) -> &str {
        self.0.name()
    }
}

impl UpgradeInfo for Negotiation {
    type Info = ProtocolName;
    type InfoIter = std::vec::IntoIter<ProtocolName>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.iter().copied().map(ProtocolName).collect::<Vec<_>>().into_iter()
    }
}

impl InboundUpgrade<Stream> for Negotiation {
    type Output = (Stream, Protocol);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, name: ProtocolName) -> Self::Future {
        ready(Ok((stream, name.0)))
    }
}

impl OutboundUpgrade<Stream> for Negotiation {
    type Output = (Stream, Protocol);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, name: ProtocolName) -> Self::Future {
        ready(Ok((stream, name.0)))
    }
}
