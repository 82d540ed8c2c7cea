//! Handles the one request that stores results. Each commit of a batch is accepted or refused on
//! its own, but they take each step together, and so share the syncs and an entry of the log:
//!
//! ```text
//!            ┌─► sync the contents here ─────────────────────┐
//! authorize ─┤                                               ├─► propose the records
//!            └─► copy attached blobs to other coordinators ──┘
//! ```

use super::ChunkServer;
use super::blob_commits::CheckedBlob;
use crate::chunks::storage::{EarlyCopies, FileStorage};
use futures::future::{join, join_all};
use lote_shared::chunks::fetch::commit::{Upload, UploadContent};
use lote_shared::chunks::fetch::upload::SealedChunk;
use lote_shared::chunks::store::ChunkWriteGroup;
use lote_shared::chunks::verify_manifest::check;
use lote_shared::chunks::{self, ChunkStore, Manifest};
use lote_shared::protocol_io::data::{CommitTarget, Error};
use lote_types::model::AccountId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A commit that has passed the checks which need no content.
struct AuthorizedCommit {
    content: Arc<UploadContent>,
    target: CheckedTarget,
}

enum CheckedTarget {
    Blob(Box<CheckedBlob>),
    /// The state decides about these at the time of their proposal.
    Other(CommitTarget),
}

type CopiesByAccount = BTreeMap<AccountId, Result<EarlyCopies, Error>>;

impl ChunkServer<'_> {
    /// Returns an outcome for each upload.
    pub(super) async fn commit(&mut self, uploads: Vec<Upload>) -> Vec<Result<(), Error>> {
        let mut commits = Vec::new();
        for upload in uploads {
            commits.push(self.authorize_commit(upload).await);
        }

        let storage = &self.api.storage;
        let (synced, copies) = join(self.sync_all(&commits), copy_early(storage, &commits)).await;

        let server = &*self;
        let copies = &copies;
        let propose = |(commit, synced): (Result<_, Error>, Result<(), Error>)| async move {
            let commit = commit?;
            synced?;
            server.propose(commit, copies).await
        };
        let outcomes = join_all(commits.into_iter().zip(synced).map(propose)).await;

        // From now on, the records protect their chunks.
        if outcomes.iter().all(Result::is_ok) {
            self.hold = None;
        }
        outcomes
    }

    async fn authorize_commit(&self, upload: Upload) -> Result<AuthorizedCommit, Error> {
        let Upload { content, target } = upload;
        let target = match target {
            CommitTarget::Blob(blob) => {
                CheckedTarget::Blob(Box::new(self.check_blob(*blob, content.manifest()).await?))
            }
            other => {
                self.check_result(&other, content.manifest())?;
                CheckedTarget::Other(other)
            }
        };
        Ok(AuthorizedCommit { content: Arc::new(content), target })
    }

    /// Makes the contents durable on this coordinator, in one blocking call. Returns an outcome for
    /// each commit.
    async fn sync_all(
        &mut self,
        commits: &[Result<AuthorizedCommit, Error>],
    ) -> Vec<Result<(), Error>> {
        let content_of = |commit: &Result<AuthorizedCommit, Error>| {
            let content = &commit.as_ref().ok()?.content;
            (content.manifest() != Manifest::empty()).then(|| Arc::clone(content))
        };
        let contents: Vec<_> = commits.iter().map(content_of).collect();
        if contents.iter().all(Option::is_none) {
            return vec![Ok(()); commits.len()];
        }

        let store = self.api.storage.chunks.clone();
        let sync = move |group: &mut ChunkWriteGroup| {
            let mut outcomes = Vec::new();
            for content in &contents {
                let added = content.as_ref().map_or(Ok(()), |it| add_content(&store, group, it));
                outcomes.push(added.map_err(super::store_error));
            }
            group.commit().map(|()| outcomes)
        };
        self.with_group(sync).await.unwrap_or_else(|error| vec![Err(error); commits.len()])
    }

    async fn propose(
        &self,
        commit: AuthorizedCommit,
        copies: &CopiesByAccount,
    ) -> Result<(), Error> {
        let AuthorizedCommit { content, target } = commit;
        match target {
            CheckedTarget::Blob(blob) => {
                let copies = match *content {
                    UploadContent::Attached(_) => copies.get(&blob.account).cloned().transpose()?,
                    UploadContent::Sent(_) => None,
                };
                self.propose_blob(*blob, copies).await
            }
            CheckedTarget::Other(target) => self.record_result(target, content.manifest()).await,
        }
    }
}

fn add_content(
    store: &ChunkStore,
    group: &mut ChunkWriteGroup,
    content: &UploadContent,
) -> Result<(), chunks::Error> {
    match content {
        UploadContent::Attached(chunk) => group.add_sealed(chunk.id, &chunk.seal, &chunk.bytes),
        UploadContent::Sent(manifest) => {
            // The chunks of this conversation can be read only under their final names.
            group.flush()?;
            check(store, group, manifest)
        }
    }
}

/// Copies the attached blobs from memory, so that all coordinators sync them at the same time.
async fn copy_early(
    storage: &FileStorage,
    commits: &[Result<AuthorizedCommit, Error>],
) -> CopiesByAccount {
    let mut files: BTreeMap<AccountId, (&CheckedBlob, Vec<&SealedChunk>)> = BTreeMap::new();
    for commit in commits.iter().flatten() {
        if let CheckedTarget::Blob(blob) = &commit.target
            && let UploadContent::Attached(chunk) = &*commit.content
        {
            files.entry(blob.account).or_insert((blob, Vec::new())).1.push(chunk);
        }
    }

    let mut copies = CopiesByAccount::new();
    for (account, (first, chunks)) in files {
        let copied = storage.copy_early(account, &first.action, &chunks).await;
        copies.insert(account, copied.map_err(|error| Error::Busy(error.to_string())));
    }
    copies
}
