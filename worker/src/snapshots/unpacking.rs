//! Fetches what an unpacked snapshot (a layout) lacks, and unpacks it while it arrives.
//!
//! ```text
//!   fetch the indexes ─► plan: link or extract? ─┬─► fetch the chunks of the extracted files
//!                                                └─► unpack, waiting for each chunk
//! ```

use super::lower_layer::Layout;
use super::{LAYOUTS_FOLDER, SnapshotStore, blocking};
use crate::disk::space;
use crate::transfer::cluster_store::RunningDownload;
use crate::transfer::content_part::ContentPart;
use crate::transfer::{Retries, retrying};
use futures::{StreamExt, TryStreamExt, stream};
use lote_shared::chunks::Manifest;
use std::fs::File;
use std::io;
use std::sync::Arc;

const CONCURRENT_FETCHES_MAX: usize = 8;
/// The maximum number of layouts that are unpacked at once. Each occupies a blocking thread while
/// it waits for its download, which needs such threads too.
pub(super) const CONCURRENT_UNPACKS_MAX: usize = 64;

impl SnapshotStore {
    pub(super) async fn unpack_layout(
        self: &Arc<Self>,
        layout: Layout,
        retries: Retries,
    ) -> io::Result<()> {
        self.verify_family(&layout.key).await?;

        let layouts_dir = self.root.join(LAYOUTS_FOLDER);
        let lock = self.unpack_locks.of(layout.key.clone()).lock_owned().await;
        if layout.touch(&layouts_dir) {
            return Ok(());
        }

        // Without room for a copy in the cache as well, the trees are streamed from a coordinator
        // while they are unpacked.
        let bytes =
            layout.contents.iter().map(|content| content.length).fold(0, u64::saturating_add);
        let uses_cache =
            space::ensure_free(File::open(&layouts_dir)?, bytes.saturating_mul(2)).is_ok();

        let hold = self.store.cache().hold();
        if uses_cache {
            let indexes = layout.indexed_trees().map(|tree| (tree, ContentPart::TreeIndex));
            self.fetch_parts(indexes.collect(), retries).await?;
        }

        let store = self.store.clone();
        let planning = blocking(move || {
            let plan = layout.plan(&layouts_dir, |content| store.remote_reader(content))?;
            let parts = if uses_cache { plan.needed_parts(store.cache()) } else { Vec::new() };
            Ok((plan, parts))
        });
        let (plan, parts) = planning.await?;

        let permit = Arc::clone(&self.unpack_permits).acquire_owned().await;
        let permit = permit.map_err(io::Error::other)?;
        let (download, progress) = RunningDownload::start();
        let fetching = async move {
            self.fetch_parts(parts, retries).await?;
            download.finish();
            io::Result::Ok(())
        };

        // Move the guards into the thread, because the thread keeps running if the attempt is
        // cancelled.
        let store = self.store.clone();
        let unpacking = blocking(move || {
            let _guards = (lock, hold, permit);
            plan.unpack(|content| store.reader_during(content, progress.clone()))
        });
        futures::future::try_join(fetching, unpacking).await.map(drop)
    }

    async fn fetch_parts(
        &self,
        parts: Vec<(Manifest, ContentPart)>,
        retries: Retries,
    ) -> io::Result<()> {
        let fetches = stream::iter(parts).map(|(content, part)| async move {
            retrying(retries, || self.store.fetch_part(content, &part)).await
        });
        fetches
            .buffer_unordered(CONCURRENT_FETCHES_MAX)
            .try_collect()
            .await
            .map_err(io::Error::other)
    }
}
