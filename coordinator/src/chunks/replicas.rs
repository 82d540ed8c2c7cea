//! Replicates content: chunks are sent to other coordinators before a record that names them is
//! proposed, and fetched from the others where they are missing
//! (`docs/development/decisions/0005-a-cluster-of-coordinators.md`, 8).
//!
//! A write is acknowledged once its chunks are durable on as many coordinators as its account asks
//! for (a majority by default), or on all if there are fewer. A sole coordinator has nothing to
//! do here. If no other coordinator can be reached, the write is refused as busy, because one lost
//! disk would lose it. No record says which coordinators hold a chunk, so a reader asks them in
//! turn. A commit that reuses old content sends the others the chunks that they lack. Leaving
//! coordinators are read from, but get no chunks. The blob's name decides which of the others are
//! tried first ([`placement`]), unless some of them already hold the content.

mod existing_copies;

use super::maintenance::rpc;
use super::peer_coordinators::{PeerCoordinators, PeerCoordinatorsFn};
use crate::clock;
use futures::future::join_all;
use lote_shared::chunks::fetch::commit::{Upload, UploadContent};
use lote_shared::chunks::fetch::upload::SealedChunk;
use lote_shared::chunks::fetch::{self, DataClient, read_chunk};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::store::RemoteChunkSource;
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest, placement};
use lote_shared::network::{IdleTimeoutStream, Network, OpenError, PeerId, Protocol, StreamPool};
use lote_shared::protocol_io::data::{self, CommitTarget, is_small_file};
use lote_types::protocol::storage::{ExpectedChunk, HOLDS_MAX, StorageRequest, StorageResponse};
use parking_lot::Mutex;
use std::collections::BTreeMap;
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
/// For how long a coordinator is tried last after it has failed or was full.
const AVOIDED_MS: u64 = 5 * 60_000;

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
    fn is_unreachable_or_full(&self) -> bool {
        matches!(
            self,
            PeerRequestError::Open(_)
                | PeerRequestError::Fetch(
                    fetch::Error::Stream(_) | fetch::Error::Refused(data::Error::Busy(_))
                )
        )
    }
}

/// What the other coordinators get a copy of.
#[derive(Clone, Copy)]
enum CopySource<'a> {
    OnDisk(&'a ChunkStore, &'a Manifest),
    SmallFiles(&'a [&'a SealedChunk]),
}

/// A client for the chunks of the other coordinators; clone freely.
#[derive(Clone)]
pub struct ReplicaClient {
    network: Network,
    small_file_streams: StreamPool,
    large_file_streams: StreamPool,
    peers: PeerCoordinatorsFn,
    send_permits: Arc<Semaphore>,
    fetch_permits: Arc<Semaphore>,
    /// Lets one write at a time ask for existing copies, because a coordinator accepts only a few
    /// streams for such questions, and repairs need them too.
    asking_turn: Arc<tokio::sync::Mutex<()>>,
    /// When the last request to a coordinator failed, in ms of the monotonic clock.
    failing: Arc<Mutex<BTreeMap<PeerId, u64>>>,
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
            small_file_streams: StreamPool::for_small_files(Protocol::Commit),
            large_file_streams: StreamPool::for_large_files(Protocol::ReusableData),
            peers,
            send_permits: new_permits(),
            fetch_permits: new_permits(),
            asking_turn: Arc::default(),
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
        let now_ms = clock::monotonic_ms();
        let mut failing = self.failing.lock();
        failing.retain(|_, failed_ms| now_ms < *failed_ms + AVOIDED_MS);

        peers.sort_by_key(|peer| (!connected.contains(peer), failing.contains_key(peer)));
        peers
    }

    /// Whether the last request to any of the other coordinators found it unreachable or busy.
    pub(super) fn has_failing_peer(&self) -> bool {
        (self.peers)().all().iter().any(|peer| self.failing.lock().contains_key(peer))
    }

    fn record_outcome<T>(&self, peer: PeerId, outcome: &Result<T, PeerRequestError>) {
        let mut failing = self.failing.lock();
        if outcome.as_ref().is_err_and(PeerRequestError::is_unreachable_or_full) {
            failing.insert(peer, clock::monotonic_ms());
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
        self.replicate_blob(store, "", content, copies).await
    }

    /// Like [`ReplicaClient::replicate`], to the places of the blob `container/name`.
    pub(super) async fn replicate_blob(
        &self,
        store: &ChunkStore,
        blob: &str,
        content: &Manifest,
        copies: u8,
    ) -> Result<(), Error> {
        if content.length == 0 {
            return Ok(());
        }
        self.make_copies(blob, CopySource::OnDisk(store, content), copies).await
    }

    /// Like [`ReplicaClient::replicate_blob`], for a batch of small files in memory.
    pub(super) async fn replicate_files(
        &self,
        blob: &str,
        files: &[&SealedChunk],
        copies: u8,
    ) -> Result<(), Error> {
        self.make_copies(blob, CopySource::SmallFiles(files), copies).await
    }

    async fn make_copies(
        &self,
        blob: &str,
        source: CopySource<'_>,
        copies: u8,
    ) -> Result<(), Error> {
        let mut coordinators = (self.peers)();
        let mut missing = coordinators.copies_elsewhere(copies);
        if missing == 0 {
            return Ok(());
        }

        if !blob.is_empty() {
            placement::sort_for_blob(&mut coordinators.staying, blob);
        }

        let permit = tokio::time::timeout(PERMIT_TIMEOUT, self.send_permits.acquire()).await;
        let Ok(Ok(_permit)) = permit else { return Err(Error::Busy) };

        let mut peers = coordinators.staying;
        if let CopySource::OnDisk(store, content) = source
            && peers.len() > missing
        {
            let holders = self.find_holders(&peers, store, *content).await;
            peers.sort_by_key(|peer| !holders.contains(peer));
        }
        let peers = self.sort_by_reachability(peers);

        for peer in &peers {
            let result = self.send_copy(*peer, source).await;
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

    /// Fails if so many coordinators have no room for `bytes` that too few copies would be made.
    /// One that does not answer may have room.
    pub(super) async fn ask_for_room(&self, bytes: u64, copies: u8) -> Result<(), Error> {
        let coordinators = (self.peers)();
        let answers = self.ask_all(&coordinators.staying, &StorageRequest::HasRoom { bytes }).await;
        let refusal = Some(StorageResponse::HasRoom(false));
        let with_room = answers.iter().filter(|answer| **answer != refusal).count();

        match coordinators.copies_elsewhere(copies).saturating_sub(with_room) {
            0 => Ok(()),
            missing => Err(Error::TooFew { missing, others: answers.len() }),
        }
    }

    /// Whether the coordinators that stay have enough copies of these chunks. Each chunk comes with
    /// whether this coordinator holds it.
    pub(super) async fn have_copies(&self, chunks: &[(ExpectedChunk, bool)], copies: u8) -> bool {
        let coordinators = (self.peers)();
        let stays = !coordinators.own_leaves;
        let wanted = (coordinators.copies_elsewhere(copies) + usize::from(stays)).max(1);

        for batch in chunks.chunks(HOLDS_MAX) {
            let mut counts: Vec<usize> =
                batch.iter().map(|(_, is_here)| usize::from(stays && *is_here)).collect();
            let chunks = Vec::from_iter(batch.iter().map(|(chunk, _)| *chunk));
            let request = StorageRequest::Holds { chunks };
            for answer in self.ask_all(&coordinators.staying, &request).await {
                let Some(StorageResponse::Holds(held)) = answer else { continue };
                for (count, holds) in counts.iter_mut().zip(held) {
                    *count += usize::from(holds);
                }
            }

            if counts.iter().any(|count| *count < wanted) {
                return false;
            }
        }
        true
    }

    async fn ask_all(
        &self,
        peers: &[PeerId],
        request: &StorageRequest,
    ) -> Vec<Option<StorageResponse>> {
        let ask = |peer: &PeerId| {
            tokio::time::timeout(OPEN_TIMEOUT, rpc::request_once(&self.network, *peer, request))
        };
        let answers = join_all(peers.iter().map(ask)).await;
        answers.into_iter().map(|answer| answer.ok()?.ok()).collect()
    }

    async fn send_copy(
        &self,
        peer: PeerId,
        source: CopySource<'_>,
    ) -> Result<(), PeerRequestError> {
        let files = match source {
            CopySource::SmallFiles(files) => files.iter().copied().cloned().collect(),
            CopySource::OnDisk(store, content) if is_small_file(content) => {
                vec![read_chunk(store.clone(), content.root).await?]
            }
            CopySource::OnDisk(store, content) => {
                let mut client = self.open(&self.large_file_streams, peer).await?;
                client.give(store, content).await?;
                client.keep().await?;
                client.release(Some(&self.large_file_streams)).await;
                return Ok(());
            }
        };

        let as_copy =
            |file| Upload { content: UploadContent::Attached(file), target: CommitTarget::Copy };
        let uploads = Vec::from_iter(files.into_iter().map(as_copy));

        let mut client = self.open(&self.small_file_streams, peer).await?;
        for outcome in client.commit_batch(uploads).await? {
            outcome.map_err(fetch::Error::Refused)?;
        }
        client.release(Some(&self.small_file_streams)).await;
        Ok(())
    }

    async fn open(
        &self,
        streams: &StreamPool,
        peer: PeerId,
    ) -> Result<DataClient<IdleTimeoutStream>, PeerRequestError> {
        let open = streams.open(&self.network, peer);
        let stream =
            tokio::time::timeout(OPEN_TIMEOUT, open).await.unwrap_or(Err(OpenError::Timeout))?;
        Ok(DataClient::over(stream, IDLE_TIMEOUT))
    }

    /// Asks the other coordinators for a chunk, one after another.
    pub async fn find(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let _permit = self.fetch_permits.acquire().await.ok()?;
        for peer in self.sort_by_reachability((self.peers)().all()) {
            let request = async {
                // An id does not tell the size of its chunk.
                let mut client = self.open(&self.large_file_streams, peer).await?;
                let chunk = client.chunk(id).await?;
                client.release(Some(&self.large_file_streams)).await;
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
