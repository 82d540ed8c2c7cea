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

use super::others::{Others, Roll};
use lote_shared::chunks::fetch::{self, Client};
use lote_shared::chunks::seal::Seal;
use lote_shared::chunks::store::Elsewhere;
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest};
use lote_shared::network::{Network, OpenError, Patient, PeerId, Protocol};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of concurrent requests: half of the number that a peer accepts. Each request
/// holds one chunk in memory.
const CONVERSATIONS_MAX: usize = 8;
/// How long a write waits for a free request slot.
const TURN_WITHIN: Duration = Duration::from_secs(20);
/// A write treats a coordinator as down if no stream to it opens within this time.
const OPEN_WITHIN: Duration = Duration::from_secs(3);
/// Idle timeout for a request to another coordinator. The limit allows for a busy disk.
const IDLE: Duration = Duration::from_secs(10);

/// Why a second copy was not made. The caller may retry later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("too much content waits to be copied to another coordinator")]
    Busy,
    #[error(
        "{missing} copies of the content could not be made; of the {others} other coordinators \
         too few can be reached and have room"
    )]
    TooFew { missing: usize, others: usize },
}

#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Fetch(#[from] fetch::Error),
}

impl Trouble {
    fn is_silence(&self) -> bool {
        matches!(self, Trouble::Open(_) | Trouble::Fetch(fetch::Error::Stream(_)))
    }
}

/// A client for the chunks of the other coordinators; clone freely.
#[derive(Clone)]
pub struct Replicas {
    network: Network,
    others: Roll,
    giving: Arc<Semaphore>,
    fetching: Arc<Semaphore>,
    /// Coordinators to which the last request failed or timed out.
    failing: Arc<Mutex<BTreeSet<PeerId>>>,
    runtime: Handle,
}

impl fmt::Debug for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicas").field("others", &(self.others)()).finish_non_exhaustive()
    }
}

impl Replicas {
    /// Creates the client. Must be called on the tokio runtime that runs the network.
    pub fn new(network: Network, others: Roll) -> Replicas {
        let room = || Arc::new(Semaphore::new(CONVERSATIONS_MAX));
        Replicas {
            network,
            others,
            giving: room(),
            fetching: room(),
            failing: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// Returns the other coordinators that keep chunks now.
    pub fn others(&self) -> Others {
        (self.others)()
    }

    /// Whether this peer is a coordinator, and so may store chunks here.
    pub fn is_coordinator(&self, peer: PeerId) -> bool {
        (self.others)().all().contains(&peer)
    }

    /// Puts connected peers first, because they answer or fail at once. A frozen coordinator stays
    /// connected, so peers that failed last time come after the rest.
    fn in_order(&self, mut others: Vec<PeerId>) -> Vec<PeerId> {
        let connected = self.network.connected();
        let failing = self.failing.lock();
        others.sort_by_key(|peer| (!connected.contains(peer), failing.contains(peer)));
        others
    }

    fn remember<T>(&self, peer: PeerId, outcome: &Result<T, Trouble>) {
        let mut failing = self.failing.lock();
        if outcome.as_ref().is_err_and(Trouble::is_silence) {
            failing.insert(peer);
        } else {
            failing.remove(&peer);
        }
    }

    /// Replicates content from this coordinator's disk until `copies` coordinators hold each chunk,
    /// or all of them in a smaller cluster. Coordinators that are leaving the cluster do not count.
    pub async fn secure(
        &self,
        store: &ChunkStore,
        content: &Manifest,
        copies: u8,
    ) -> Result<(), Error> {
        let known = (self.others)();
        let here = usize::from(!known.own_leaves);
        let others = self.in_order(known.staying);
        let mut missing = others.len().min(usize::from(copies).saturating_sub(here));
        if missing == 0 || content.length == 0 {
            return Ok(());
        }

        let turn = tokio::time::timeout(TURN_WITHIN, self.giving.acquire()).await;
        let Ok(Ok(_turn)) = turn else { return Err(Error::Busy) };

        for peer in &others {
            let given = self.give(*peer, store, content).await;
            self.remember(*peer, &given);
            match given {
                Ok(()) => missing -= 1,
                Err(error) => {
                    tracing::warn!(%peer, %error, "could not copy content to another coordinator")
                }
            }

            if missing == 0 {
                return Ok(());
            }
        }

        Err(Error::TooFew { missing, others: others.len() })
    }

    async fn give(
        &self,
        peer: PeerId,
        store: &ChunkStore,
        content: &Manifest,
    ) -> Result<(), Trouble> {
        let mut client = self.open(peer).await?;
        client.give(store, content).await?;
        client.keep().await?;
        end(client).await;
        Ok(())
    }

    async fn open(&self, peer: PeerId) -> Result<Client<Patient>, Trouble> {
        let open = self.network.open(peer, Protocol::Data);
        let stream =
            tokio::time::timeout(OPEN_WITHIN, open).await.unwrap_or(Err(OpenError::Timeout))?;
        Ok(Client::new(Patient::new(stream, IDLE)))
    }

    /// Asks the other coordinators for a chunk, one after another.
    pub async fn find(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        let _turn = self.fetching.acquire().await.ok()?;
        for peer in self.in_order((self.others)().all()) {
            let asked = async {
                let mut client = self.open(peer).await?;
                let chunk = client.chunk(id).await?;
                end(client).await;
                Ok::<_, Trouble>(chunk)
            };
            let found = asked.await;
            self.remember(peer, &found);

            match found {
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

async fn end(mut client: Client<Patient>) {
    client.end().await;
    client.into_inner().into_inner().close().await;
}

impl Elsewhere for Replicas {
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
        // Blocking is safe here, because the store is read only on blocking threads.
        self.runtime.block_on(self.find(id))
    }
}

#[cfg(test)]
mod tests;
