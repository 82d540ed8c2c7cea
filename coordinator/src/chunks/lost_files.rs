//! Names the files that lost chunks belong to: in a running cluster, in a backup, and in the folder
//! of a stopped coordinator.

use super::referenced_chunks;
use super::state_backend::Backend;
use lote_api::file_storage::storage::LostFile;
use lote_core::state::Cluster;
use lote_core::state::blobs::{BlobRecord, ManifestCursor, ReferencedContent};
use lote_shared::chunks::{ChunkId, ChunkStore, Error, Manifest, read};
use lote_types::model::AccountId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// The maximum number of files that a running coordinator names.
const NAMED_FILES_MAX: usize = 1_000;

/// Lists the cluster's files of which `store` lacks a chunk. Reads only the chunk lists. Blocks.
pub fn missing_from(store: &ChunkStore, cluster: &Cluster) -> Result<Vec<LostFile>, Error> {
    let mut search = LossSearch::default();
    let (files, _) = cluster.blobs().manifests(&ManifestCursor::default(), usize::MAX);
    for file in files {
        search.examine(store, file, |id| !store.contains(id))?;
    }

    let account_name = |account| cluster.account(account).map(|record| record.name.clone());
    Ok(search.named(account_name).collect())
}

#[derive(Default)]
struct LossSearch {
    /// Whether a chunk list is lost, by account, container and name.
    files: BTreeMap<(AccountId, Arc<str>, Arc<str>), bool>,
    roots: BTreeSet<ChunkId>,
}

impl LossSearch {
    fn examine(
        &mut self,
        store: &ChunkStore,
        file: ReferencedContent,
        is_lost: impl Fn(ChunkId) -> bool,
    ) -> Result<(), Error> {
        let mut lacks_chunk = false;
        let walked = read::references(store, &file.content, &mut |id| lacks_chunk |= is_lost(id));
        let lacks_list = match walked {
            Ok(()) => false,
            Err(error) if error.lacking_chunk().is_some_and(&is_lost) => true,
            Err(Error::BadList { .. }) => true,
            Err(error) => return Err(error),
        };

        if lacks_chunk || lacks_list {
            self.roots.insert(file.content.root);
            *self.files.entry((file.account, file.container, file.blob)).or_default() |= lacks_list;
        }
        Ok(())
    }

    fn named(
        &self,
        account_name: impl Fn(AccountId) -> Option<String>,
    ) -> impl Iterator<Item = LostFile> {
        self.files.iter().map(move |((account, container, name), lacks_list)| LostFile {
            account: account_name(*account).unwrap_or_default(),
            container: container.to_string(),
            name: name.to_string(),
            blocks_collection: *lacks_list,
        })
    }
}

/// What one pass of repair has found on no coordinator.
#[derive(Debug, Default)]
pub(crate) struct LossReport {
    pub chunks: BTreeSet<ChunkId>,
    /// The first of the files that have these chunks.
    pub files: Vec<LostFile>,
    pub file_count: usize,
    /// The roots of all those files.
    roots: BTreeSet<ChunkId>,
}

impl LossReport {
    /// Finds the files of these lost chunks. Blocks.
    pub fn collect(
        backend: &dyn Backend,
        store: &ChunkStore,
        is_stopping: &dyn Fn() -> bool,
        chunks: BTreeSet<ChunkId>,
    ) -> Result<LossReport, referenced_chunks::Error> {
        let mut search = LossSearch::default();
        referenced_chunks::for_each_file(backend, is_stopping, |file| {
            // The pass itself reports a list that cannot be read but may still exist.
            let _ = search.examine(store, file, |id| chunks.contains(&id));
            Ok(())
        })?;

        let named = search.named(|account| backend.account_name(account));
        let files = named.take(NAMED_FILES_MAX).collect();
        Ok(LossReport { chunks, files, file_count: search.files.len(), roots: search.roots })
    }

    pub(crate) fn is_blob_intact(&self, blob: &BlobRecord) -> bool {
        self.is_intact(&blob.content) && blob.blocks.iter().all(|list| self.is_intact(list))
    }

    pub fn is_intact(&self, content: &Manifest) -> bool {
        !self.roots.contains(&content.root)
    }
}

/// This coordinator's latest [`LossReport`].
#[derive(Debug, Default)]
pub(crate) struct KnownLosses {
    report: Mutex<Arc<LossReport>>,
    /// The chunks that only coordinators may have which count as gone. They are not lost, but a
    /// backup no longer waits for them.
    pub long_unreachable: Mutex<BTreeSet<ChunkId>>,
    /// Notified when lost content has been stored again, or a read may have met a new loss.
    pub outdated: Notify,
}

impl KnownLosses {
    pub fn get(&self) -> Arc<LossReport> {
        Arc::clone(&self.report.lock())
    }

    pub fn set(&self, report: LossReport) {
        *self.report.lock() = Arc::new(report);
    }

    /// Whether a chunk that a read could not get is lost. Only a count can tell, so this starts one
    /// if none has found the loss yet.
    pub fn confirm(&self, id: ChunkId) -> bool {
        let is_lost = self.get().chunks.contains(&id);
        if !is_lost {
            self.outdated.notify_one();
        }
        is_lost
    }

    pub fn note_write(&self, contents: &[Manifest]) {
        let report = self.get();
        if !contents.iter().all(|content| report.is_intact(content)) {
            self.outdated.notify_one();
        }
    }
}
