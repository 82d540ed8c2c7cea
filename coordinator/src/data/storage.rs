//! The storage of files: their records, their chunks, and the copies on other coordinators.

use super::backend::Backend;
use super::others::Others;
use super::quota::{Reservation, StorageQuota};
use super::replicas::{self, Replicas};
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
pub struct Storage {
    pub backend: Arc<dyn Backend>,
    pub chunks: ChunkStore,
    /// The clock for checking dates and expiry times.
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// The other coordinators' stores; `None` with a single coordinator.
    replicas: Option<Replicas>,
    /// `None` for a backend without people.
    pub quota: Option<Arc<StorageQuota>>,
}

impl Storage {
    pub fn new(
        backend: Arc<dyn Backend>,
        chunks: ChunkStore,
        clock: impl Fn() -> Timestamp + Send + Sync + 'static,
    ) -> Storage {
        Storage { backend, chunks, clock: Arc::new(clock), replicas: None, quota: None }
    }

    /// Adds the other coordinators. Content is copied there before its commit, and missing chunks
    /// are read from there.
    #[must_use]
    pub fn with_replicas(self, replicas: Replicas) -> Storage {
        let chunks = self.chunks.with_elsewhere(Arc::new(replicas.clone()));
        Storage { chunks, replicas: Some(replicas), ..self }
    }

    /// Holds people to their storage limit. Call this after [`Storage::with_replicas`], because
    /// chunk lists may be on other coordinators.
    #[must_use]
    pub fn with_quota(self, engine: Engine) -> Storage {
        Storage { quota: Some(Arc::new(StorageQuota::new(engine, self.chunks.clone()))), ..self }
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
            None => Ok(Reservation::default()),
        };
        let _reservation = match admitted {
            Ok(reservation) => reservation,
            Err(refusal) => return Ok(Err(refusal)),
        };

        let contents = action.contents();
        let keepers = self.others();
        self.secure(account, &contents).await?;
        let reply = match producer {
            None => self.backend.propose(account, action).await?,
            Some((producer, peer)) => {
                self.backend.propose_output(account, producer, peer, action).await?
            }
        };

        if reply.is_ok() && self.others() != keepers {
            self.secure(account, &contents).await?;
        }
        Ok(reply)
    }

    fn others(&self) -> Option<Others> {
        self.replicas.as_ref().map(Replicas::others)
    }

    async fn secure(
        &self,
        account: AccountId,
        contents: &[Manifest],
    ) -> Result<(), replicas::Error> {
        let Some(replicas) = &self.replicas else { return Ok(()) };
        let copies = self.backend.read(|blobs| blobs.copies(account)).unwrap_or(COPIES_DEFAULT);
        for content in contents {
            replicas.secure(&self.chunks, content, copies).await?;
        }
        Ok(())
    }
}
