//! The storage of files: their records, their chunks, and the copies on other coordinators.

use super::lost_files::KnownLosses;
use super::peer_coordinators::PeerCoordinators;
use super::quota::{QuotaReservation, StorageQuota};
use super::replicas::{self, ReplicaClient};
use super::state_backend::Backend;
use crate::engine::{Engine, Unavailable};
use crate::replication::UploadSpaceCheck;
use lote_core::state::Reply;
use lote_core::state::blobs::BlobAction;
use lote_shared::chunks::fetch::upload::SealedChunk;
use lote_shared::chunks::{self, ChunkStore, Manifest};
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

/// Shows that content has been copied before its proposal.
#[derive(Debug, Clone)]
pub(crate) struct EarlyCopies {
    /// The other coordinators at that time.
    peers: Option<PeerCoordinators>,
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
    /// Measures the disk of the chunks; `None` for a store without a reservation.
    pub(super) space: Option<Arc<UploadSpaceCheck>>,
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
            space: None,
        }
    }

    /// Adds the other coordinators. Content is copied there before its commit, and missing chunks
    /// are read from there. Reads keep nothing, or every coordinator would end up with every file.
    #[must_use]
    pub(crate) fn with_replicas(self, replicas: ReplicaClient) -> FileStorage {
        let chunks = self.chunks.with_remote_source(Arc::new(replicas.clone())).without_keeping();
        FileStorage { chunks, replicas: Some(replicas), ..self }
    }

    #[must_use]
    pub(crate) fn with_space_check(self, space: Arc<UploadSpaceCheck>) -> FileStorage {
        FileStorage { space: Some(space), ..self }
    }

    /// Holds people to their storage limit. Call this after [`FileStorage::with_replicas`], because
    /// chunk lists may be on other coordinators.
    #[must_use]
    pub(crate) fn with_quota(self, engine: Engine) -> FileStorage {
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
        self.propose_with_copies(account, action, producer, None).await
    }

    /// Copies small files from memory, to the places of the blob that `action` writes.
    pub(crate) async fn copy_early(
        &self,
        account: AccountId,
        action: &BlobAction,
        files: &[&SealedChunk],
    ) -> Result<EarlyCopies, replicas::Error> {
        let peers = self.peer_coordinators();
        if let Some(replicas) = &self.replicas {
            replicas
                .replicate_files(&blob_name(action), files, self.copies_wanted(account))
                .await?;
        }
        Ok(EarlyCopies { peers })
    }

    /// Like [`FileStorage::propose`], for content that may have its copies already.
    pub(crate) async fn propose_with_copies(
        &self,
        account: AccountId,
        action: BlobAction,
        producer: Option<(Producer, String)>,
        copies: Option<EarlyCopies>,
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
        let blob = blob_name(&action);
        let peers_before = match copies {
            Some(EarlyCopies { peers }) => peers,
            None => {
                let peers = self.peer_coordinators();
                self.replicate(account, &blob, &contents).await?;
                peers
            }
        };

        let reply = match producer {
            None => self.backend.propose(account, action).await?,
            Some((producer, peer)) => {
                self.backend.propose_output(account, producer, peer, action).await?
            }
        };

        if reply.is_ok() && self.peer_coordinators() != peers_before {
            self.replicate(account, &blob, &contents).await?;
        }
        self.losses.note_write(&contents);
        Ok(reply)
    }

    fn peer_coordinators(&self) -> Option<PeerCoordinators> {
        self.replicas.as_ref().map(ReplicaClient::others)
    }

    fn copies_wanted(&self, account: AccountId) -> u8 {
        let requested = self.backend.read(|blobs| blobs.requested_copies(account)).flatten();
        requested.unwrap_or_else(|| self.peer_coordinators().unwrap_or_default().default_copies())
    }

    async fn replicate(
        &self,
        account: AccountId,
        blob: &str,
        contents: &[Manifest],
    ) -> Result<(), replicas::Error> {
        let Some(replicas) = &self.replicas else { return Ok(()) };
        let copies = self.copies_wanted(account);
        for content in contents {
            replicas.replicate_blob(&self.chunks, blob, content, copies).await?;
        }
        Ok(())
    }

    /// Fails unless this coordinator and enough others have room for `bytes` of the account.
    pub(crate) async fn ask_for_room(
        &self,
        account: AccountId,
        bytes: u64,
    ) -> Result<(), chunks::Error> {
        self.chunks.run_blocking(move |store| store.ask_for_room(bytes)).await?;

        let Some(replicas) = &self.replicas else { return Ok(()) };
        let asked = replicas.ask_for_room(bytes, self.copies_wanted(account)).await;
        asked.map_err(|error| chunks::Error::Full(error.to_string()))
    }

    /// Why a read that has just failed may succeed later; `None` if waiting would not help.
    pub(crate) fn outage_reason(&self, error: &chunks::Error) -> Option<String> {
        if matches!(error, chunks::Error::Io { .. }) {
            return Some(error.to_string());
        }

        let id = error.lacking_chunk()?;
        let may_return =
            self.replicas.as_ref()?.has_failing_peer() && !self.losses.get().chunks.contains(&id);
        may_return.then(|| {
            "this file is unreachable, because coordinators that may store it are unavailable; \
             `lote status` names them"
                .to_owned()
        })
    }

    /// Whether every chunk of the content has as many copies now as the account asks for.
    pub(crate) async fn has_all_copies(&self, account: AccountId, content: Manifest) -> bool {
        let list_chunks = move |store: &ChunkStore| {
            let mut expected = Vec::new();
            chunks::read::expected_chunks(store, &content, &mut |chunk| expected.push(chunk))?;
            let held = store.holds_each(&expected).unwrap_or_else(|_| vec![false; expected.len()]);
            Ok(Vec::from_iter(expected.into_iter().zip(held)))
        };
        let Ok(held) = self.chunks.run_blocking(list_chunks).await else { return false };

        match &self.replicas {
            Some(replicas) => replicas.have_copies(&held, self.copies_wanted(account)).await,
            None => held.iter().all(|(_, is_here)| *is_here),
        }
    }
}

/// The name by which the places of an action's content are chosen; empty if it has no content.
fn blob_name(action: &BlobAction) -> String {
    match action {
        BlobAction::Put { container, blob, .. }
        | BlobAction::PutWith { container, blob, .. }
        | BlobAction::Stage { container, blob, .. }
        | BlobAction::Append { container, blob, .. } => format!("{container}/{blob}"),
        BlobAction::Holding { action, .. } => blob_name(action),
        _ => String::new(),
    }
}
