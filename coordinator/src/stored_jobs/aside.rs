//! Reads the results that `lote make` has set aside ([`lote_api::stored_jobs::aside`]). Only its
//! plan and its deletions may look at them. Blocks.
//!
//! A file is named `CONTAINER/RUN/NAME` after its place in the stage, whose seal it keeps.

use super::private_containers::PrivateContainer;
use super::stage::StageReader;
use super::{is_edited, result_file};
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::results::ResultIndex;
use lote_api::stored_jobs::state::StageResults;
use lote_core::state::blobs::BlobRecord;
use lote_types::model::Owner;
use lote_types::model::files::result_stamp::{Digest, StampExtras};
use lote_types::spec::stored_job::StoredFolder;

/// Where one user's stage keeps the results that are set aside.
pub(crate) struct AsideFolder {
    pub folder: StoredFolder,
    job: String,
    /// The folder from which they come.
    pub results: StoredFolder,
}

impl AsideFolder {
    /// Returns `None` for a job that stores no results.
    pub fn of(stage: &StageId, owner: Option<&Owner>) -> Option<AsideFolder> {
        let results = stage.folder.clone()?;
        let folder = StoredFolder {
            container: PrivateContainer::Aside.name(&stage.job, owner),
            prefix: format!("{}/", results.container),
        };
        Some(AsideFolder { folder, job: stage.job.clone(), results })
    }

    pub fn blob_name(&self, run: Digest, name: &str) -> String {
        format!("{}{run}/{name}", self.folder.prefix)
    }

    /// Whether the blob is as the stage's job has stored it under this name.
    pub fn is_own_result(&self, name: &str, blob: &BlobRecord) -> bool {
        name.starts_with(&self.results.prefix)
            && result_file(name, blob).is_some_and(|file| file.stamp.task.job == self.job)
            && !is_edited(name, blob)
    }

    /// The stage's results, under their original names. All other files count as foreign.
    pub fn read(&self, reader: &StageReader<'_>) -> StageResults {
        let mut results = StageResults::default();
        reader.storage.visit_folder(&self.folder, &mut |path, blob| match self
            .original_name(path, blob)
            .and_then(|name| result_file(name, blob))
        {
            Some(file) => results.add(file, StampExtras::find(&blob.metadata), false),
            None => results.foreign_files += 1,
        });
        results
    }

    /// The results that may come back: those after `cutoff`, unless the stage's container has been
    /// deleted since they left it.
    pub fn read_returnable(&self, reader: &StageReader<'_>, cutoff: u64) -> ResultIndex {
        let storage = &reader.storage;
        let mut index = ResultIndex::default();
        let created = storage.engine.read(|cluster| {
            storage.container(cluster, &self.results.container).map(|container| container.created)
        });
        let Some(created) = created else { return index };

        storage.visit_folder(&self.folder, &mut |path, blob| {
            if blob.version.etag > cutoff && blob.version.modified >= created {
                index.extend(
                    self.original_name(path, blob).and_then(|name| result_file(name, blob)),
                );
            }
        });
        reader.mark_lost(&self.folder, &mut index);
        index
    }

    fn original_name<'p>(&self, path: &'p str, blob: &BlobRecord) -> Option<&'p str> {
        let (_, name) = path.strip_prefix(&self.folder.prefix)?.split_once('/')?;
        self.is_own_result(name, blob).then_some(name)
    }
}
