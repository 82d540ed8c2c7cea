//! Reads the cluster's storage for stored jobs: the fingerprints of tasks, the stamps of their
//! results, and their recipes (`docs/development/decisions/0038-stored-jobs.md`). The rules are in
//! [`lote_api::stored_jobs`].
//!
//! A folder may hold millions of files, so it is read in batches, between which the state can
//! change. All functions that read a folder block.

pub(crate) mod aside;
pub(crate) mod collisions;
pub(crate) mod division;
pub(crate) mod earlier_stages;
pub(crate) mod fingerprint;
pub(crate) mod former_tasks;
pub(crate) mod health;
pub mod pipeline;
pub(crate) mod private_containers;
pub(crate) mod problem;
pub(crate) mod read_lists;
pub(crate) mod recipes;
pub(crate) mod report;
pub(crate) mod secret;
pub(crate) mod stage;
pub(crate) mod start_check;

use crate::auth::rights::Right;
use crate::chunks::blob_address::is_container_name;
use crate::chunks::container_rights;
use crate::engine::Engine;
use lote_api::stored_jobs::results::ResultFile;
use lote_api::stored_jobs::state::StageResults;
use lote_core::state::Cluster;
use lote_core::state::blobs::{BlobContainer, BlobRecord};
use lote_types::model::files::result_stamp::{ResultStamp, StampExtras};
use lote_types::model::{AccountId, Owner};
use lote_types::spec::stored_job::{StoredFolder, StoredJob, is_folder};

/// Number of blobs that are read while the state is locked.
const BATCH_BLOBS: usize = 1_000;

/// Reads the storage with the rights of a user, or of the account.
#[derive(Clone)]
pub(crate) struct StorageReader<'a> {
    pub engine: &'a Engine,
    pub account: AccountId,
    pub person: Option<Owner>,
}

impl StorageReader<'_> {
    /// Returns `None` both for a missing container and for a forbidden one.
    pub fn container<'c>(&self, cluster: &'c Cluster, name: &str) -> Option<&'c BlobContainer> {
        let container = cluster.blobs().container(self.account, name).ok()?;
        let is_allowed = |person| container_rights::allows(container, Right::Read, person);
        (is_container_name(name) && self.person.as_ref().is_none_or(is_allowed))
            .then_some(container)
    }

    pub(crate) fn can_read(&self, container: &str) -> bool {
        self.engine.read(|cluster| self.container(cluster, container).is_some())
    }

    /// Whether a task would find this file or folder.
    pub fn has_input(&self, container: &str, name: &str) -> bool {
        if !is_folder(name) {
            return self.blob(container, name, |_| ()).is_some();
        }

        self.engine.read(|cluster| {
            let container = self.container(cluster, container);
            container.is_some_and(|found| found.blobs_from(name.to_owned(), "").next().is_some())
        })
    }

    /// Reads the folder of a job's results.
    pub fn results(&self, job: &StoredJob) -> StageResults {
        let mut results = StageResults::default();
        let Some(folder) = &job.results else { return results };

        self.visit_folder(folder, &mut |name, blob| match result_file(name, blob) {
            Some(file) if file.stamp.task.job == job.id => {
                let extras = StampExtras::find(&blob.metadata);
                results.add(file, extras, extras.has_broken_seal(name, &blob.content));
            }
            _ => results.foreign_files += 1,
        });
        results
    }

    /// Calls `read` with a blob, if it exists and may be read.
    pub fn blob<T>(
        &self,
        container: &str,
        name: &str,
        read: impl FnOnce(&BlobRecord) -> T,
    ) -> Option<T> {
        self.engine.read(|cluster| {
            self.container(cluster, container)?;
            cluster.blobs().blob(self.account, container, name).ok().map(read)
        })
    }

    /// Visits one batch of a folder's blobs, starting at the name `from`. Returns the name at which
    /// the next batch starts.
    pub(crate) fn visit_batch(
        &self,
        folder: &StoredFolder,
        from: &str,
        visit: &mut dyn FnMut(&str, &BlobRecord),
    ) -> Option<String> {
        self.engine.read(|cluster| {
            let container = self.container(cluster, &folder.container)?;
            let mut blobs = container.blobs_from(folder.prefix.clone(), from);
            for (name, blob) in blobs.by_ref().take(BATCH_BLOBS) {
                visit(name, blob);
            }
            blobs.next().map(|(name, _)| name.to_owned())
        })
    }

    /// Visits all blobs of a folder, in the order of their names.
    pub(crate) fn visit_folder(
        &self,
        folder: &StoredFolder,
        visit: &mut dyn FnMut(&str, &BlobRecord),
    ) {
        let mut from = String::new();
        while let Some(next) = self.visit_batch(folder, &from, visit) {
            from = next;
        }
    }
}

/// A blob's stamp. A copy has the metadata of its source, but belongs to the user who copied it.
pub(crate) fn stamp_of(blob: &BlobRecord) -> Option<ResultStamp> {
    ResultStamp::find(&blob.metadata).filter(|_| blob.copied().is_none())
}

/// Whether a user has changed or renamed a result, and has kept its stamp.
pub(crate) fn is_edited(name: &str, blob: &BlobRecord) -> bool {
    StampExtras::find(&blob.metadata).has_broken_seal(name, &blob.content)
}

/// Describes a blob that is the result of a stored job.
pub(crate) fn result_file(name: &str, blob: &BlobRecord) -> Option<ResultFile> {
    let stamp = stamp_of(blob)?;
    let bytes = blob.content.length;
    let reads = StampExtras::find(&blob.metadata).reads;
    Some(ResultFile { name: name.to_owned(), bytes, serial: blob.version.etag, stamp, reads })
}
