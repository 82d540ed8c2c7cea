//! Admits inbound streams: checks the peer's role and limits, then queues the stream for its
//! protocol's server.
//!
//! The first byte on every stream is our answer, so that the opener knows whether the stream is
//! accepted, the server is busy, or the stream is forbidden. A place in the queue is reserved
//! before the answer is sent: a stream answered with `ACCEPTED` is always delivered.

use super::allow_list::AllowList;
use super::stream::{PeerStream, StreamOrigin};
use super::stream_protocols::{PeerRole, Protocol};
use super::stream_transport::StreamTransport;
use libp2p::PeerId;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

/// The answer byte for an accepted stream.
pub(super) const ACCEPTED: u8 = 1;
/// The answer byte when the peer is at its stream limit or the server's queue is full.
pub(super) const BUSY: u8 = 2;
/// The answer byte when the allow-list or the role rules forbid the stream.
pub(super) const NOT_ALLOWED: u8 = 3;
/// The answer byte when the protocol has no server here.
pub(super) const NOT_SERVED: u8 = 4;
/// The answer byte for a peer that was removed from the cluster.
pub(super) const REMOVED: u8 = 5;

/// The timeout for writing the answer byte.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

type AcceptedStream = (PeerId, PeerStream);

/// The queue of accepted streams for each protocol.
#[derive(Default)]
pub(super) struct Acceptors([Mutex<Option<mpsc::Sender<AcceptedStream>>>; Protocol::ALL.len()]);

impl Acceptors {
    /// Returns a protocol's queue for its server; `None` if the protocol already has a server.
    pub(super) fn register(&self, protocol: Protocol) -> Option<mpsc::Receiver<AcceptedStream>> {
        let mut acceptor = self.0[protocol.index()].lock();
        if acceptor.as_ref().is_some_and(|sender| !sender.is_closed()) {
            return None;
        }

        let (sender, receiver) = mpsc::channel(protocol.accept_queue_max());
        *acceptor = Some(sender);
        Some(receiver)
    }

    /// Ends all queues: every [`super::IncomingStreams`] yields its queued streams and then `None`.
    pub(super) fn close(&self) {
        for acceptor in &self.0 {
            acceptor.lock().take();
        }
    }

    /// Whether this member is a coordinator, which its allow-list need not say.
    pub(super) fn is_coordinator(&self) -> bool {
        self.get(Protocol::Engine).is_some()
    }

    fn get(&self, protocol: Protocol) -> Option<mpsc::Sender<AcceptedStream>> {
        self.0[protocol.index()].lock().clone()
    }
}

/// An inbound stream's reserved places in the limits and the queue.
struct AdmissionPermits {
    slot: OwnedSemaphorePermit,
    queue_permit: mpsc::OwnedPermit<AcceptedStream>,
}

/// Checks one inbound stream; the error is the byte to answer with.
fn admit(
    members: &AllowList,
    acceptors: &Acceptors,
    peer: &PeerId,
    protocol: Protocol,
) -> Result<AdmissionPermits, u8> {
    let member = members
        .get(peer)
        .ok_or_else(|| members.get_removed(peer).map_or(NOT_ALLOWED, |_| REMOVED))?;
    let role: PeerRole = member.role;
    if !protocol.may_open(role) {
        tracing::warn!(
            %peer,
            %role,
            %protocol,
            "refused a request from a peer whose role does not permit this protocol"
        );
        return Err(NOT_ALLOWED);
    }

    let acceptor = acceptors.get(protocol).ok_or(NOT_SERVED)?;
    let slot = member.take_slot(protocol).ok_or(BUSY)?;
    let queue_permit = acceptor.try_reserve_owned().map_err(|error| match error {
        mpsc::error::TrySendError::Full(_) => BUSY,
        mpsc::error::TrySendError::Closed(_) => NOT_SERVED,
    })?;
    Ok(AdmissionPermits { slot, queue_permit })
}

/// Answers an inbound stream and passes it on, or refuses it.
pub(super) async fn answer_inbound(
    members: &AllowList,
    acceptors: &Acceptors,
    peer: PeerId,
    protocol: Protocol,
    mut stream: StreamTransport,
    cancel: CancellationToken,
) {
    let admitted = admit(members, acceptors, &peer, protocol);
    let answer = match &admitted {
        Ok(_) => ACCEPTED,
        Err(refusal) => *refusal,
    };

    let answering = async {
        stream.write_all(&[answer]).await?;
        match admitted {
            Ok(_) => stream.flush().await,
            Err(_) => stream.shutdown().await,
        }
    };

    match tokio::time::timeout(ANSWER_TIMEOUT, answering).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            return tracing::debug!(
                %peer,
                %protocol,
                %error,
                "could not tell a peer whether its new stream is accepted; dropping the stream"
            );
        }
        Err(_) => {
            return tracing::debug!(
                %peer,
                %protocol,
                "timed out telling a peer whether its new stream is accepted; dropping the stream"
            );
        }
    }

    if let Ok(AdmissionPermits { slot, queue_permit }) = admitted {
        let origin = StreamOrigin { peer, protocol, cancel, _slot: Some(slot) };
        queue_permit.send((peer, PeerStream::new(stream, origin)));
    }
}
