//! A stored job: its inputs and results are named files in the cluster's storage
//! (`docs/development/decisions/0038-stored-jobs.md`). Since cluster version 15.

use super::is_default;
use crate::model::result_stamp::Digest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The first version of the hosts' protocol whose workers stamp results.
pub const STORED_JOB_PROTOCOL: u32 = 15;
/// Marks a path as one in the cluster's storage.
pub const STORAGE_PREFIX: &str = "lote:";

/// What one submission of a stored job has asked for. Paths are written `CONTAINER/NAME`, and keep
/// their placeholders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredJob {
    /// The job's id in the stamps of its results, which is that of its first run, in lower case.
    /// The coordinator sets it.
    pub id: String,
    pub command: Vec<String>,
    /// The files for each of which the job has a task.
    #[serde(skip_serializing_if = "is_default")]
    pub each: Option<String>,
    /// The other inputs. Each is one file, a folder that ends in `/`, or a container.
    #[serde(skip_serializing_if = "is_default")]
    pub inputs: Vec<String>,
    /// The patterns of the results.
    #[serde(skip_serializing_if = "is_default")]
    pub patterns: Vec<String>,
    /// `None` if the job has no patterns.
    #[serde(skip_serializing_if = "is_default")]
    pub results: Option<StoredFolder>,
    /// Covers what only the submitter knows to affect the results: variables, sent files and local
    /// programs.
    pub digest: Digest,
    /// The number of tasks, including those that did not have to run.
    pub values: u64,
    /// The values that have results from an earlier submission, but are not in this one.
    #[serde(skip_serializing_if = "is_default")]
    pub dropped: Vec<Digest>,
}

/// A folder in the cluster's storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFolder {
    pub container: String,
    /// Ends in `/`; empty for the whole container.
    pub prefix: String,
}

impl StoredFolder {
    /// Reads `CONTAINER` or `CONTAINER/FOLDER`, and drops empty and `.` parts.
    pub fn parse(path: &str) -> StoredFolder {
        let (container, folder) = split_path(without_prefix(path));
        let parts = folder.split('/').filter(|part| !part.is_empty() && *part != ".");
        let prefix = parts.map(|part| format!("{part}/")).collect();
        StoredFolder { container: container.to_owned(), prefix }
    }

    /// The path of a blob of this folder's container, as users type it.
    pub fn path_of(&self, blob: &str) -> String {
        format!("{STORAGE_PREFIX}{}/{blob}", self.container)
    }
}

impl fmt::Display for StoredFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path_of(&self.prefix))
    }
}

pub fn without_prefix(path: &str) -> &str {
    path.strip_prefix(STORAGE_PREFIX).unwrap_or(path)
}

/// Splits a path into its container and the name in it, which may be empty.
pub fn split_path(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

/// Whether the name of an input stands for a folder, and not for one file.
pub fn is_folder(name: &str) -> bool {
    name.is_empty() || name.ends_with('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_has_one_spelling() {
        for (typed, expected) in [
            ("lote:thumbs", "lote:thumbs/"),
            ("thumbs/.", "lote:thumbs/"),
            ("lote:thumbs/a b//./2025", "lote:thumbs/a b/2025/"),
        ] {
            assert_eq!(StoredFolder::parse(typed).to_string(), expected);
        }
    }
}
