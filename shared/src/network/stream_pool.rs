//! Keeps streams to coordinators between transfers, because opening one takes a round trip.

use super::stream_protocols::Traffic;
use super::{Network, OpenError, PeerId, PeerStream, Protocol};
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

/// Opening a stream also shows quickly whether the peer still answers, so that step is skipped only
/// if it has just answered.
const IDLE_MAX: Duration = Duration::from_millis(200);

/// The streams that no transfer uses, oldest first. Clones share them.
///
/// A stream is opened only if there is none to take, so the caller's limit of concurrent transfers
/// also limits the streams to each peer.
#[derive(Clone)]
pub struct StreamPool {
    idle: Arc<Mutex<Vec<IdleStream>>>,
    protocol: Protocol,
    /// Overrides what the protocol usually carries.
    traffic: Traffic,
}

struct IdleStream {
    stream: PeerStream,
    since: Instant,
}

impl StreamPool {
    pub fn for_small_files(protocol: Protocol) -> StreamPool {
        StreamPool { idle: Arc::default(), protocol, traffic: Traffic::Control }
    }

    pub fn for_large_files(protocol: Protocol) -> StreamPool {
        StreamPool { idle: Arc::default(), protocol, traffic: Traffic::Bulk }
    }

    pub async fn open(&self, network: &Network, peer: PeerId) -> Result<PeerStream, OpenError> {
        match self.take(peer) {
            Some(stream) => Ok(stream),
            None => network.open_for(peer, self.protocol, self.traffic).await,
        }
    }

    /// Takes the stream to this peer that was used last, and drops those that are too old.
    fn take(&self, peer: PeerId) -> Option<PeerStream> {
        let mut streams = self.idle.lock();
        streams.retain(|idle| idle.since.elapsed() < IDLE_MAX);

        loop {
            let index = streams.iter().rposition(|idle| idle.stream.peer() == peer)?;
            let mut stream = streams.remove(index).stream;
            // A peer sends nothing unasked, so a read returns only if the stream has ended.
            if stream.read_u8().now_or_never().is_none() {
                return Some(stream);
            }
        }
    }

    pub(crate) fn takes(&self, protocol: Protocol) -> bool {
        self.protocol == protocol
    }

    /// Keeps a stream on which every answer has been read.
    pub(crate) fn put(&self, stream: PeerStream) {
        debug_assert!(self.takes(stream.protocol()));
        self.idle.lock().push(IdleStream { stream, since: Instant::now() });
    }
}
