//! The storage of files: their records, their chunks, and the copies on other coordinators.

use super::lost_files::KnownLosses;
use super::peer_coordinators::PeerCoordinators;
use super::quota::{QuotaReservation, StorageQuota};
use super::replicas::{self, ReplicaClient};
use super::state_backend::Backend;
use crate::engine::{Engine, Unavailable};
use lote_core::state::Reply;
use lote_core::state::blobs::{BlobAction, COPIES_DEFAULT};
use lote_shared::chunks::{ChunkStore, Manifest};
use lote_types::model::{AccountId, Producer, Timestamp};
use std::sync::Arc;

/// Why a write was not committed, or may not be acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Copies(#[from] replicas::Error),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// A handle to the file storage; clone freely.
#[derive(Clone)]
pub struct FileStorage {
    pub backend: Arc<dyn Backend>,
    pub chunks: ChunkStore,
    /// The clock for checking dates and expiry times.
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// The other coordinators' stores; `None` with a single coordinator.
    replicas: Option<ReplicaClient>,
    /// `None` for a backend without people.
    pub quota: Option<Arc<StorageQuota>>,
    pub(crate) losses: Arc<KnownLosses>,
}

impl FileStorage {
    pub fn new(
        backend: Arc<dyn Backend>,
        chunks: ChunkStore,
        clock: impl Fn() -> Timestamp + Send + Sync + 'static,
    ) -> FileStorage {
        FileStorage {
            backend,
            chunks,
            clock: Arc::new(clock),
            replicas: None,
            quota: None,
            losses: Arc::default(),
        }
    }

    /// Adds the other coordinators. Content is copied there before its commit, and missing chunks
    /// are read from there.
    #[must_use]
    pub fn with_replicas(self, replicas: ReplicaClient) -> FileStorage {
        let chunks = self.chunks.with_remote_source(Arc::new(replicas.clone()));
        FileStorage { chunks, replicas: Some(replicas), ..self }
    }

    /// Holds people to their storage limit. Call this after [`FileStorage::with_replicas`], because
    /// chunk lists may be on other coordinators.
    #[must_use]
    pub fn with_quota(self, engine: Engine) -> FileStorage {
        FileStorage {
            quota: Some(Arc::new(StorageQuota::new(engine, self.chunks.clone()))),
            ..self
        }
    }

    /// Proposes an action whose content is already durable here. Makes as many copies of the
    /// content as the account asks for, both before and after the commit: a coordinator with a copy
    /// may be replaced before the record exists, and the following repair may miss the record.
    /// `producer` names the attempt that wrote the content, and its host. An abandoned attempt is
    /// refused as `Fenced`.
    pub async fn propose(
        &self,
        account: AccountId,
        action: BlobAction,
        producer: Option<(Producer, String)>,
    ) -> Result<Reply, Error> {
        let admitted = match &self.quota {
            Some(quota) => quota.admit(account, &action).await,
            None => Ok(QuotaReservation::default()),
        };
        let _reservation = match admitted {
            Ok(reservation) => reservation,
            Err(refusal) => return Ok(Err(refusal)),
        };

        let contents = action.contents();
        let peers_before = self.peer_coordinators();
        self.replicate(account, &contents).await?;
        let reply = match producer {
            None => self.backend.propose(account, action).await?,
            Some((producer, peer)) => {
                self.backend.propose_output(account, producer, peer, action).await?
            }
        };

        if reply.is_ok() && self.peer_coordinators() != peers_before {
            self.replicate(account, &contents).await?;
        }
        self.losses.note_write(&contents);
        Ok(reply)
    }

    fn peer_coordinators(&self) -> Option<PeerCoordinators> {
        self.replicas.as_ref().map(ReplicaClient::others)
    }

    async fn replicate(
        &self,
        account: AccountId,
        contents: &[Manifest],
    ) -> Result<(), replicas::Error> {
        let Some(replicas) = &self.replicas else { return Ok(()) };
        let copies = self.backend.read(|blobs| blobs.copies(account)).unwrap_or(COPIES_DEFAULT);
        for content in contents {
            replicas.replicate(&self.chunks, content, copies).await?;
        }
        Ok(())
    }
}
