//! Visits every chunk that the cluster state refers to, including chunks that hold chunk lists.
//! Reads the blob records in batches.

use crate::chunks::state_backend::Backend;
use lote_core::state::blobs::{ManifestCursor, ReferencedContent};
use lote_shared::chunks::{self, ChunkStore, read};
use lote_types::protocol::storage::ExpectedChunk;
use std::sync::Arc;

/// The number of records read each time the state's lock is taken.
const BATCH_SIZE: usize = 4_096;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the cluster's state cannot be read")]
    NoState,
    #[error("the coordinator is stopping")]
    Stopping,
    /// A blob's chunk list cannot be read, so the blob's chunks are unknown.
    #[error(
        "cannot read the chunk list of blob `{blob}` in container `{container}` of account \
         `{account}` ({source}); no space is freed while the list is unreadable \
         (see `lote storage status`)"
    )]
    List { account: String, container: Arc<str>, blob: Arc<str>, source: chunks::Error },
}

/// Calls `visit` once for every reference to a chunk, with the number of copies that its account
/// has asked for. `on_unreadable` decides whether to continue after a list of chunks that no
/// coordinator has. Blocks.
pub fn for_each(
    backend: &dyn Backend,
    store: &ChunkStore,
    is_stopping: &dyn Fn() -> bool,
    mut on_unreadable: impl FnMut(Error) -> Result<(), Error>,
    mut visit: impl FnMut(ExpectedChunk, Option<u8>),
) -> Result<(), Error> {
    for_each_file(backend, is_stopping, |file| {
        let ReferencedContent { content, account, container, blob, copies } = file;
        read::expected_chunks(store, &content, &mut |chunk| visit(chunk, copies)).or_else(
            |source| {
                let account = backend.account_name(account).unwrap_or_default();
                on_unreadable(Error::List { account, container, blob, source })
            },
        )
    })
}

/// Calls `visit` with the content of every blob, block list and staged block.
pub(super) fn for_each_file(
    backend: &dyn Backend,
    is_stopping: &dyn Fn() -> bool,
    mut visit: impl FnMut(ReferencedContent) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut cursor = ManifestCursor::default();
    loop {
        let page = backend.read(|blobs| blobs.manifests(&cursor, BATCH_SIZE));
        let (manifests, next) = page.ok_or(Error::NoState)?;

        for file in manifests {
            if is_stopping() {
                return Err(Error::Stopping);
            }
            visit(file)?;
        }

        match next {
            Some(next) => cursor = next,
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::blob::tests::rig::Rig;
    use lote_types::model::AccountId;

    #[actix_rt::test]
    async fn a_lost_list_is_told_by_the_name_of_its_blob() {
        let rig = Rig::new();
        rig.create("cont").await;
        for blob in ["whole", "broken"] {
            let content = blob.repeat(500_000);
            assert_eq!(
                rig.put(&format!("/acct/cont/{blob}"), &[], content.as_bytes()).await.status,
                201
            );
        }
        let backend = &*rig.api.storage.backend;
        let content =
            backend.read(|blobs| blobs.blob(AccountId(1), "cont", "broken").unwrap().content);
        let (list, _) = content.unwrap().list().unwrap();
        std::fs::remove_file(rig.api.storage.chunks.path(list)).unwrap();
        let error = for_each(backend, &rig.api.storage.chunks, &|| false, Err, |_, _| {})
            .unwrap_err()
            .to_string();
        assert!(error.contains("blob `broken` in container `cont` of account `acct`"), "{error}");
    }
}
