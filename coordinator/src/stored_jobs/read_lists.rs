//! Where the lists of what tasks have read are stored ([`lote_api::stored_jobs::read_lists`]).
//!
//! Each user has one private container for them, and each stage a folder in it. Workers add the
//! parts of lists there, under their digests. The client adds its verdict under a secret name,
//! because a remote may write to the container too.

use super::{StorageReader, recipes, secret};
use crate::engine::{Engine, Unavailable};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::stored_jobs::read_lists::SavedCheck;
use lote_api::stored_jobs::recipe::StageId;
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, Cluster, Precondition};
use lote_shared::chunks::{ChunkStore, read};
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use lote_types::model::{AccountId, Owner, Timestamp};
use lote_types::spec::stored_job::StoredFolder;

pub(crate) const CONTAINER_PREFIX: &str = "lote-reads";
const BLOB_BYTES_MAX: u64 = 128 << 20;
/// Deletions that are proposed together share the syncs of the log.
const CONCURRENT_DELETIONS_MAX: usize = 128;

/// The folder of one user's stage.
#[derive(Debug, Clone)]
pub(crate) struct ListFolder {
    account: AccountId,
    pub folder: StoredFolder,
    pub salt: Digest,
    pub site: Digest,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Unreadable {
    Missing,
    Damaged,
}

pub(crate) fn container_name(owner: Option<&Owner>) -> String {
    match owner {
        Some(owner) => format!("{CONTAINER_PREFIX}-{}", Digest::of([owner.tag()])),
        None => CONTAINER_PREFIX.to_owned(),
    }
}

fn prefix(account: AccountId, stage: &StageId) -> String {
    format!("{}/", Digest::of([recipes::blob_name(account, stage)]))
}

impl ListFolder {
    /// Returns `None` if the cluster has lost its secret.
    pub fn of(
        cluster: &Cluster,
        account: AccountId,
        owner: Option<&Owner>,
        stage: &StageId,
    ) -> Option<ListFolder> {
        let key = secret::key(cluster, account, owner)?;
        let prefix = prefix(account, stage);
        let derive = |purpose| DigestHasher::with_key(&key).add(purpose).add(&prefix).finish();

        Some(ListFolder {
            account,
            salt: derive("salt of variables"),
            site: derive("not on a remote"),
            folder: StoredFolder { container: container_name(owner), prefix },
        })
    }

    pub fn part_name(&self, part: Digest) -> String {
        format!("{}{part}", self.folder.prefix)
    }

    pub fn check_name(&self) -> String {
        format!("{}check-{}", self.folder.prefix, self.site)
    }

    /// Reads a blob without checking the caller's rights, and returns its time too. Blocks.
    pub fn read(
        &self,
        engine: &Engine,
        chunks: &ChunkStore,
        name: &str,
    ) -> Result<(Vec<u8>, Timestamp), Unreadable> {
        let found = engine.read(|cluster| {
            let blob = cluster.blobs().blob(self.account, &self.folder.container, name).ok()?;
            Some((blob.content, blob.version.modified))
        });
        let (content, modified) = found.ok_or(Unreadable::Missing)?;

        let bytes = read::read_all(chunks, &content, BLOB_BYTES_MAX);
        Ok((bytes.map_err(|_| Unreadable::Damaged)?, modified))
    }

    /// The last verdict of a client, and its time. Blocks.
    pub fn load_check(
        &self,
        engine: &Engine,
        chunks: &ChunkStore,
    ) -> Result<(SavedCheck, Timestamp), Unreadable> {
        let (text, modified) = self.read(engine, chunks, &self.check_name())?;
        Ok((serde_json::from_slice(&text).map_err(|_| Unreadable::Damaged)?, modified))
    }
}

/// Deletes all users' lists of a stage whose job and results are gone.
pub(super) async fn delete(
    storage: &StorageReader<'_>,
    stage: &StageId,
) -> Result<(), Unavailable> {
    let containers: Vec<String> = storage.engine.read(|cluster| {
        let containers = cluster.blobs().containers_with(storage.account, CONTAINER_PREFIX);
        containers.map(|container| container.name.to_string()).collect()
    });

    let mut deletions = Vec::new();
    for container in containers {
        let folder = StoredFolder { container, prefix: prefix(storage.account, stage) };
        storage.visit_folder(&folder, &mut |name, blob| {
            let if_match = Some(vec![blob.version.etag_text()]);
            deletions.push(BlobAction::Delete {
                container: folder.container.clone(),
                blob: name.to_owned(),
                condition: Precondition { if_match, ..Precondition::default() },
            });
        });
    }

    let mut proposals = Vec::new();
    for delete in deletions {
        proposals.push(storage.engine.propose(storage.account, Action::Blob(Box::new(delete))));
    }
    // A refusal means that a new job has just stored the same list.
    let outcomes = stream::iter(proposals).buffer_unordered(CONCURRENT_DELETIONS_MAX);
    outcomes.try_collect::<Vec<_>>().await.map(drop)
}
