//! The errors that the network returns to callers.

use super::stream_protocols::Protocol;
use libp2p::{Multiaddr, PeerId};

/// Why the network could not be started or used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot listen on `{address}`: {reason}")]
    Listen { address: Multiaddr, reason: String },
    #[error("cannot set up the network transport: {0}")]
    Transport(String),
    #[error("internal error: there is already a listener for the {0} protocol")]
    AlreadyAccepted(Protocol),
}

/// Why a stream could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The local allow-list or role rules forbid the stream; nothing was sent.
    #[error("peer `{peer}` is not a cluster member, or does not provide the {protocol} protocol")]
    NotAllowed { peer: PeerId, protocol: Protocol },
    /// The peer's allow-list or role rules forbid the stream.
    #[error(
        "peer `{peer}` refused the request, because this machine's role does not permit the \
         {protocol} protocol"
    )]
    Refused { peer: PeerId, protocol: Protocol },
    #[error("an operator has removed this machine from the cluster")]
    Removed,
    #[error("internal error: this machine tried to connect to itself")]
    ToSelf,
    /// A different peer answered at every address of the peer.
    #[error("expected peer `{peer}` at `{address}`, but peer `{found}` answered")]
    WrongPeer { peer: PeerId, found: PeerId, address: Multiaddr },
    /// This network was shut down.
    #[error("this process has shut down its network connections")]
    ShutDown,
    #[error("no address is known for peer `{0}`")]
    NoAddress(PeerId),
    /// No address of the peer answered.
    #[error("peer `{peer}` cannot be reached: {reason}")]
    Unreachable { peer: PeerId, reason: String },
    /// The peer does not (yet) accept this protocol.
    #[error("the peer is not accepting this kind of request at the moment")]
    NotServed,
    /// The peer has too many open streams, or too many requests are queued locally.
    #[error("too many requests to the peer are in progress")]
    Busy,
    /// The connection broke, or the peer closed it because we are not on its allow-list.
    #[error("the connection was lost")]
    ConnectionLost,
    #[error("timed out while connecting to the peer")]
    Timeout,
}

impl OpenError {
    /// Whether the same call may succeed later without anybody changing a setting.
    pub fn is_retryable(&self) -> bool {
        match self {
            OpenError::NotAllowed { .. }
            | OpenError::Refused { .. }
            | OpenError::Removed
            | OpenError::ToSelf
            | OpenError::WrongPeer { .. }
            | OpenError::ShutDown => false,
            OpenError::NoAddress(_)
            | OpenError::Unreachable { .. }
            | OpenError::NotServed
            | OpenError::Busy
            | OpenError::ConnectionLost
            | OpenError::Timeout => true,
        }
    }
}
