//! Fetches a hinted file into the cache, without a task's folder to write it to.

use super::ClusterStore;
use crate::transfer::task_downloads::TaskDownloads;
use crate::transfer::{Error, cache};
use lote_shared::chunks::Manifest;
use lote_types::protocol::input_hints::HintedFile;

impl ClusterStore {
    pub(crate) fn task_downloads(&self) -> &TaskDownloads {
        &self.task_downloads
    }

    /// Marks the content's chunks as recently used, and returns whether the cache has all of them.
    pub(super) async fn touch_cached(&self, content: Manifest) -> bool {
        let cache = self.cache.clone();
        tokio::task::spawn_blocking(move || cache::touch(&cache, &content)).await.unwrap_or(false)
    }

    /// Takes the same sources as a task's download, but tries no other way if they fail.
    pub(crate) async fn fetch_hinted(&self, file: &HintedFile) -> Result<(), Error> {
        if self.touch_cached(file.content).await {
            return Ok(());
        }

        let peers = self.endpoints.peers();
        let permit = self.swarm.acquire_permit(file.content.root).await?;
        if self.pull_blob(permit, &peers, &file.blob, &file.content, None).await? {
            return Ok(());
        }
        Err(Error::Away("no coordinator has named any sources for a file".to_owned()))
    }
}
