//! Replicates content: chunks are sent to other coordinators before a record that names them is
//! proposed, and fetched from the others where they are missing
//! (`docs/development/decisions/0005-a-cluster-of-coordinators.md`, 8).
//!
//! A write is acknowledged once its chunks are durable on as many coordinators as its account asks
//! for (2 by default), or on all if there are fewer. With one coordinator, this module does
//! nothing. If no other coordinator can be reached, the write is refused as busy, because one lost
//! disk would lose it. No record says which coordinators hold a chunk, so a reader asks them in
//! turn. A commit that reuses old content sends the others the chunks that they lack. Leaving
//! coordinators are read from, but get no chunks.

use super::peer_coordinators::{PeerCoordinators, PeerCoordinatorsFn};
use lote_shared::chunks::fetch::{self, DataClient};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::store::RemoteChunkSource;
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest};
use lote_shared::network::{IdleTimeoutStream, Network, OpenError, PeerId, Protocol, StreamPool};
use lote_shared::protocol_io::data::is_small_file;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of concurrent requests: half of the number that a peer accepts. Each request
/// holds one chunk in memory.
const REQUESTS_MAX: usize = 8;
/// How long a write waits for a free request slot.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A write treats a coordinator as down if no stream to it opens within this time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle timeout for a request to another coordinator. The limit allows for a busy disk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a second copy was not made. The caller may retry later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("too much data is already waiting to be copied to another coordinator")]
    Busy,
    #[error(
        "could not make {missing} of the required copies of the data: too few of the other \
         coordinators ({others} in total) are reachable and have free space"
    )]
    TooFew { missing: usize, others: usize },
}

#[derive(Debug, thiserror::Error)]
enum PeerRequestError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Fetch(#[from] fetch::Error),
}

impl PeerRequestError {
    fn is_unreachable(&self) -> bool {
        matches!(self, PeerRequestError::Open(_) | PeerRequestError::Fetch(fetch::Error::Stream(_)))
    }
}

/// A client for the chunks of the other coordinators; clone freely.
#[derive(Clone)]
pub struct ReplicaClient {
    network: Network,
    streams: StreamPool,
    peers: PeerCoordinatorsFn,
    send_permits: Arc<Semaphore>,
    fetch_permits: Arc<Semaphore>,
    /// Coordinators to which the last request failed or timed out.
    failing: Arc<Mutex<BTreeSet<PeerId>>>,
    runtime: Handle,
}

impl fmt::Debug for ReplicaClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaClient").field("others", &(self.peers)()).finish_non_exhaustive()
    }
}

impl ReplicaClient {
    /// Creates the client. Must be called on the tokio runtime that runs the network.
    pub fn new(network: Network, peers: PeerCoordinatorsFn) -> ReplicaClient {
        let new_permits = || Arc::new(Semaphore::new(REQUESTS_MAX));
        ReplicaClient {
            network,
            streams: StreamPool::default(),
            peers,
            send_permits: new_permits(),
            fetch_permits: new_permits(),
            failing: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// Returns the other coordinators that keep chunks now.
    pub fn others(&self) -> PeerCoordinators {
        (self.peers)()
    }

    /// Whether this peer is a coordinator, and so may store chunks here.
    pub fn is_coordinator(&self, peer: PeerId) -> bool {
        (self.peers)().all().contains(&peer)
    }

    /// Puts connected peers first, because they answer or fail at once. A frozen coordinator stays
    /// connected, so peers that failed last time come after the rest.
    fn sort_by_reachability(&self, mut peers: Vec<PeerId>) -> Vec<PeerId> {
        let connected = self.network.connected();
        let failing = self.failing.lock();
        peers.sort_by_key(|peer| (!connected.contains(peer), failing.contains(peer)));
        peers
    }

    fn record_outcome<T>(&self, peer: PeerId, outcome: &Result<T, PeerRequestError>) {
        let mut failing = self.failing.lock();
        if outcome.as_ref().is_err_and(PeerRequestError::is_unreachable) {
            failing.insert(peer);
        } else {
            failing.remove(&peer);
        }
    }

    /// Replicates content from this coordinator's disk until `copies` coordinators hold each chunk,
    /// or all of them in a smaller cluster. Coordinators that are leaving the cluster do not count.
    pub async fn replicate(
        &self,
        store: &ChunkStore,
        content: &Manifest,
        copies: u8,
    ) -> Result<(), Error> {
        let coordinators = (self.peers)();
        let local_copies = usize::from(!coordinators.own_leaves);
        let peers = self.sort_by_reachability(coordinators.staying);
        let mut missing = peers.len().min(usize::from(copies).saturating_sub(local_copies));
        if missing == 0 || content.length == 0 {
            return Ok(());
        }

        let permit = tokio::time::timeout(PERMIT_TIMEOUT, self.send_permits.acquire()).await;
        let Ok(Ok(_permit)) = permit else { return Err(Error::Busy) };

        for peer in &peers {
            let result = self.send_content(*peer, store, content).await;
            self.record_outcome(*peer, &result);
            match result {
                Ok(()) => missing -= 1,
                Err(error) => {
                    tracing::warn!(%peer, %error, "could not copy file data to another coordinator")
                }
            }

            if missing == 0 {
                return Ok(());
            }
        }

        Err(Error::TooFew { missing, others: peers.len() })
    }

    async fn send_content(
        &self,
        peer: PeerId,
        store: &ChunkStore,
        content: &Manifest,
    ) -> Result<(), PeerRequestError> {
        let mut client = self.open(peer).await?;
        if is_small_file(content) {
            client.keep_small_file(store, content.root).await?;
        } else {
            client.give(store, content).await?;
            client.keep().await?;
        }

        client.release(&self.streams).await;
        Ok(())
    }

    async fn open(&self, peer: PeerId) -> Result<DataClient<IdleTimeoutStream>, PeerRequestError> {
        let open =
            self.streams.open(&self.network, peer, &[Protocol::ReusableData, Protocol::Data]);
        let stream =
            tokio::time::timeout(OPEN_TIMEOUT, open).await.unwrap_or(Err(OpenError::Timeout))?;
        Ok(DataClient::new(IdleTimeoutStream::new(stream, IDLE_TIMEOUT)))
    }

    /// Asks the other coordinators for a chunk, one after another.
    pub async fn find(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let _permit = self.fetch_permits.acquire().await.ok()?;
        for peer in self.sort_by_reachability((self.peers)().all()) {
            let request = async {
                let mut client = self.open(peer).await?;
                let chunk = client.chunk(id).await?;
                client.release(&self.streams).await;
                Ok::<_, PeerRequestError>(chunk)
            };
            let result = request.await;
            self.record_outcome(peer, &result);

            match result {
                Ok(chunk) => return Some(chunk),
                Err(error) => tracing::debug!(
                    chunk = %id,
                    %peer,
                    %error,
                    "could not fetch a chunk from another coordinator; trying the next one, if any"
                ),
            }
        }

        None
    }
}

impl RemoteChunkSource for ReplicaClient {
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        // Blocking is safe here, because the store is read only on blocking threads.
        self.runtime.block_on(self.find(id))
    }
}

#[cfg(test)]
mod tests;
