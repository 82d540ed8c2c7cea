//! Repeats a stage's local `--each` or `--each-folder`, to find out whether it has new inputs.

use lote_files::local_inputs::listing::list_candidates_in;
use lote_jobs::submit::LocalJob;
use lote_shared::file_selection::FileSelection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// It is a part of stored records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalSelection {
    pattern: String,
    selects_folders: bool,
}

impl LocalSelection {
    /// Returns `None` unless the job selects local files or folders.
    pub fn of_job(job: &LocalJob) -> Option<LocalSelection> {
        let pattern = job.inputs.local_pattern()?.to_owned();
        Some(LocalSelection { pattern, selects_folders: job.tasks.lists.each_folder.is_some() })
    }

    /// The text with which all selected paths begin.
    pub fn prefix(&self) -> &str {
        self.selection().prefix()
    }

    /// The paths below `folder` that would get a task today. A folder that is gone has none, but
    /// one that cannot be read is an error, because it may have new ones. Blocks.
    pub fn select_in(&self, folder: &Path) -> anyhow::Result<BTreeSet<String>> {
        let candidates = list_candidates_in(folder, self.selection(), &self.pattern)?;
        Ok(self.select_among(candidates.into_iter().flatten()))
    }

    /// The paths that would get a task if there were only these files.
    pub fn select_among(&self, files: impl Iterator<Item = String>) -> BTreeSet<String> {
        // A length only tells an empty file from the marker of a stored folder.
        let lengths = files.map(|name| (name, 1)).collect();
        match self.selection().rows(lengths) {
            Ok(rows) => rows.into_iter().flatten().collect(),
            Err(_nothing_matches) => BTreeSet::new(),
        }
    }

    fn selection(&self) -> FileSelection<'_> {
        FileSelection::local(&self.pattern, self.selects_folders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_selection_that_is_certainly_empty_has_no_paths() {
        let folder = tempfile::tempdir().unwrap();
        let select = |pattern: &str, selects_folders| {
            let selection = LocalSelection { pattern: pattern.to_owned(), selects_folders };
            selection.select_in(folder.path()).map(Vec::from_iter)
        };
        fs::create_dir_all(folder.path().join("in/a")).unwrap();
        fs::write(folder.path().join("in/a/1.txt"), "").unwrap();

        assert_eq!(select("in/", false).unwrap(), ["in/a/1.txt"]);
        assert_eq!(select("in/", true).unwrap(), ["in/a"]);
        assert!(select("in/*.csv", false).unwrap().is_empty());
        assert!(select("gone/", false).unwrap().is_empty());

        std::os::unix::fs::symlink("unmounted", folder.path().join("in/b")).unwrap();
        assert!(select("in/", false).is_err());
    }
}
