//! Finds the coordinators that already hold some content. Under a second name, that content has
//! other places, and would otherwise get a needless further copy.

use super::{OPEN_TIMEOUT, ReplicaClient};
use crate::chunks::maintenance::rpc;
use crate::clock;
use futures::future::join_all;
use lote_shared::chunks::{CHUNK, ChunkStore, Manifest, read};
use lote_shared::network::{OpenError, PeerId};
use lote_types::protocol::storage::{ExpectedChunk, HOLDS_MAX, StorageRequest, StorageResponse};

/// A further copy of shorter content costs less than a round trip in every upload.
const CONTENT_BYTES_MIN: u64 = CHUNK as u64;

impl ReplicaClient {
    /// Returns those of `peers` that seem to hold the content. This only affects the order in which
    /// they are tried, so a failure here is no failure of the write.
    pub(super) async fn find_holders(
        &self,
        peers: &[PeerId],
        store: &ChunkStore,
        content: Manifest,
    ) -> Vec<PeerId> {
        if content.length < CONTENT_BYTES_MIN {
            return Vec::new();
        }
        let Some(chunks) = first_chunks(store.clone(), content).await else { return Vec::new() };
        let request = StorageRequest::Holds { chunks };

        let _turn = self.asking_turn.lock().await;
        let connected = self.network.connected();
        let mut asked = peers.to_vec();
        asked.retain(|peer| connected.contains(peer) && !self.failing.lock().contains_key(peer));

        let answers = join_all(asked.iter().map(|peer| self.holds_all(*peer, &request))).await;
        asked.into_iter().zip(answers).filter_map(|(peer, holds)| holds.then_some(peer)).collect()
    }

    async fn holds_all(&self, peer: PeerId, request: &StorageRequest) -> bool {
        let answer = rpc::request_once(&self.network, peer, request);
        match tokio::time::timeout(OPEN_TIMEOUT, answer).await {
            Ok(Ok(StorageResponse::Holds(held))) => !held.contains(&false),
            // A frozen coordinator must not delay the next write too.
            Ok(Err(rpc::Error::Open(OpenError::Timeout))) | Err(_) => {
                self.failing.lock().insert(peer, clock::monotonic_ms());
                false
            }
            Ok(_) => false,
        }
    }
}

/// The content's root, and as many of its other chunks as fit into one request.
async fn first_chunks(store: ChunkStore, content: Manifest) -> Option<Vec<ExpectedChunk>> {
    let list = move || {
        let mut chunks = Vec::new();
        let mut visit = |chunk| {
            if chunks.len() < HOLDS_MAX {
                chunks.push(chunk);
            }
        };
        read::expected_chunks(&store, &content, &mut visit).ok()?;
        Some(chunks)
    };
    tokio::task::spawn_blocking(list).await.ok()?
}
