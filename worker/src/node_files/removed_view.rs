//! Keeps the files that a node has removed ([`super::reclaim`]) in its listings. Reading one fails
//! with the name of its blob, from which the coordinator then serves it.

use super::cluster_files::{RemovalLine, RemovedFiles, TaskRecords};
use super::{NodeFileView, TASK_DEPTH};
use crate::disk::layout::safe_relative_path;
use lote_types::protocol::files::{Error, RemovedFile};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A path inside a task's directory.
struct PathInTask {
    records: TaskRecords,
    below_task: String,
}

impl NodeFileView<'_> {
    pub(super) fn removed_file(&self, path: &str) -> Result<RemovedFile, Error> {
        let place = self.path_in_task(path).ok_or(Error::NotFound)?;
        let removed = self.removed_files(&place.records)?;
        let file = removed.get(&place.below_task).ok_or(Error::NotFound)?;

        // If its folder has been deleted, the file is gone too.
        let (folder, _) = path.rsplit_once('/').ok_or(Error::NotFound)?;
        self.present_properties(folder)?;
        Ok(file.clone())
    }

    /// The names of the removed files that were directly in this directory.
    pub(super) fn removed_children(&self, directory: &str) -> Result<Vec<String>, Error> {
        let Some(place) = self.path_in_task(directory) else { return Ok(Vec::new()) };
        let removed = self.removed_files(&place.records)?;

        let prefix = format!("{}/", place.below_task);
        let below =
            removed.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
        let names = below.filter(|name| !name.contains('/'));
        Ok(names.map(str::to_owned).collect())
    }

    /// Takes a removed file out of the listings.
    pub(super) fn delete_removed(&self, path: &str) -> Result<(), Error> {
        self.removed_file(path)?;

        let PathInTask { records, below_task } = self.path_in_task(path).ok_or(Error::NotFound)?;
        let line = RemovalLine { path: below_task, file: None };
        records.append_removals(&[line]).map(drop).map_err(|error| Error::Io(error.to_string()))
    }

    fn path_in_task(&self, path: &str) -> Option<PathInTask> {
        let path = safe_relative_path(path).filter(|path| path.starts_with("workitems"))?;
        let task_path: PathBuf = path.iter().take(TASK_DEPTH).collect();
        let below_task = path.strip_prefix(&task_path).ok().and_then(Path::to_str)?.to_owned();

        let records = TaskRecords { node_root: self.packs.root.clone(), task_path };
        (!below_task.is_empty()).then_some(PathInTask { records, below_task })
    }

    /// A listing asks for the same task many times in a row.
    fn removed_files(&self, records: &TaskRecords) -> Result<Arc<RemovedFiles>, Error> {
        let mut last_read = self.last_removals.lock();
        if let Some((_, removed)) = last_read.as_ref().filter(|(task, _)| task == records) {
            return Ok(Arc::clone(removed));
        }

        let removed = records.read_removals().map_err(|error| Error::Io(error.to_string()))?;
        let removed = Arc::new(removed);
        *last_read = Some((records.clone(), Arc::clone(&removed)));
        Ok(removed)
    }
}
