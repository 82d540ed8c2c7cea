//! Uploads a blob in blocks, for large files and for the snapshots of folders.
//!
//! The caller derives each block's id from its content. So a block can be sent twice without harm,
//! and the blocks that the cluster has already can be left out.

use super::requests::BlobRequest;
use super::upload_body::UploadBody;
use super::{ONLY_INTACT, blob_path};
use crate::{Client, error_status, xml};
use anyhow::Context;
use bytes::Bytes;
use futures::{Stream, StreamExt, future};
use indicatif::ProgressBar;
use reqwest::Method;
use std::collections::BTreeSet;
use std::sync::OnceLock;
use tokio::task::spawn_blocking;

const CONCURRENT_BLOCKS_MAX: usize = 8;

impl Client {
    /// Lists the ids of a blob's committed and staged blocks, except lost ones. The blob need not
    /// exist.
    pub async fn block_ids(&self, container: &str, name: &str) -> anyhow::Result<BTreeSet<String>> {
        let query = [("blocklisttype", "all"), ("comp", "blocklist"), ONLY_INTACT];
        match self.read_whole(&blob_path(container, name), &query).await {
            Err(error) if error_status(&error) == Some(404) => Ok(BTreeSet::new()),
            list => xml::block_ids(&list?)
                .with_context(|| format!("could not read the block list of {container}/{name}")),
        }
    }

    /// Stages the blocks, each of which comes with its id, several at a time. After a failure, the
    /// blocks on their way still arrive, so that none is staged after this call has returned.
    pub async fn stage_blocks(
        &self,
        (container, name): (&str, &str),
        blocks: impl Stream<Item = anyhow::Result<(String, Bytes)>>,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let stage = |block: anyhow::Result<(String, Bytes)>| async move {
            let (id, bytes) = block?;
            let length = bytes.len() as u64;
            self.stage_block(container, name, &id, bytes).await.map(|()| bar.inc(length))
        };

        let failure = OnceLock::new();
        let unsent = blocks.take_while(|_| future::ready(failure.get().is_none()));
        let uploads =
            unsent.map(stage).buffer_unordered(CONCURRENT_BLOCKS_MAX).for_each(|staged| {
                if let Err(error) = staged {
                    failure.get_or_init(|| error);
                }
                future::ready(())
            });
        uploads.await;
        failure.into_inner().map_or(Ok(()), Err)
    }

    pub(crate) async fn stage_block(
        &self,
        container: &str,
        name: &str,
        id: &str,
        bytes: Bytes,
    ) -> anyhow::Result<()> {
        let body = spawn_blocking(move || UploadBody::from(bytes)).await?;
        let path = blob_path(container, name);
        let query = [("blockid", id), ("comp", "block")];

        let request = BlobRequest::new(Method::PUT, &path, &query);
        self.send_repeatable(&BlobRequest { body: Some(&body), ..request }).await.map(drop)
    }

    /// Makes a blob of these blocks, and returns its ETag.
    pub async fn commit_blocks(
        &self,
        container: &str,
        name: &str,
        ids: &[String],
        headers: &[(&str, &str)],
    ) -> anyhow::Result<String> {
        let list: String = ids.iter().map(|id| format!("<Latest>{id}</Latest>")).collect();
        let body = UploadBody::from(format!("<BlockList>{list}</BlockList>").into_bytes());
        let path = blob_path(container, name);

        let request = BlobRequest::new(Method::PUT, &path, &[("comp", "blocklist")]);
        let request = BlobRequest { headers, body: Some(&body), ..request };
        self.write_blob(request, self.fetch_etag(&path).await?).await?.etag()
    }
}
