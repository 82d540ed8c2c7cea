//! The errors that the network returns to callers.

use super::stream_protocols::Protocol;
use libp2p::{Multiaddr, PeerId};

/// Why the network could not be started or used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot listen on `{address}`: {reason}")]
    Listen { address: Multiaddr, reason: String },
    #[error("cannot set up the transport: {0}")]
    Transport(String),
    #[error("there is already a listener for {0}")]
    AlreadyAccepted(Protocol),
}

/// Why a stream could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The local allow-list or role rules forbid the stream; nothing was sent.
    #[error("peer `{peer}` is not a member that serves {protocol}")]
    NotAllowed { peer: PeerId, protocol: Protocol },
    /// The peer's allow-list or role rules forbid the stream.
    #[error("peer `{peer}` refused {protocol}: this machine's role does not permit it")]
    Refused { peer: PeerId, protocol: Protocol },
    #[error("an operator has removed this machine from the cluster")]
    Removed,
    #[error("a machine cannot open a stream to itself")]
    ToSelf,
    /// A different peer answered at every address of the peer.
    #[error("the wrong peer answered at `{address}`: `{found}` instead of `{peer}`")]
    WrongPeer { peer: PeerId, found: PeerId, address: Multiaddr },
    /// This network was shut down.
    #[error("the network was shut down")]
    ShutDown,
    #[error("no address is known for peer `{0}`")]
    NoAddress(PeerId),
    /// No address of the peer answered.
    #[error("peer `{peer}` cannot be reached: {reason}")]
    Unreachable { peer: PeerId, reason: String },
    /// The peer does not (yet) accept this protocol.
    #[error("the peer is not serving this protocol at the moment")]
    NotServed,
    /// The peer has too many open streams, or too many requests are queued locally.
    #[error("too many streams are open at once")]
    Busy,
    /// The connection broke, or the peer closed it because we are not on its allow-list.
    #[error("the connection was lost")]
    ConnectionLost,
    #[error("opening the stream took too long")]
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
