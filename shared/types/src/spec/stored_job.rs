//! A stored job: its inputs and results are named files in the cluster's storage
//! (`docs/development/decisions/0038-stored-jobs.md`).

use super::folder_snapshot::{ProjectMount, Snapshot};
use super::is_default;
use crate::model::files::result_stamp::Digest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Marks a path as one in the cluster's storage.
pub const STORAGE_PREFIX: &str = "lote:";
/// Separates the folder in which an input is placed from the input's path.
const PLACEMENT_MARK: &str = "=lote:";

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
    /// Whether the job has a task for each subfolder of `each` instead.
    #[serde(skip_serializing_if = "is_default")]
    pub is_each_folder: bool,
    /// Whether `each` is combined with `:::` lists.
    #[serde(skip_serializing_if = "is_default")]
    pub has_parameters: bool,
    /// The other inputs, in the form of [`InputPath`].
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
    /// The values that have results from an earlier submission, but are not in this one. It is
    /// filled only for a job without a recipe.
    #[serde(skip_serializing_if = "is_default")]
    pub dropped: Vec<Digest>,
    /// Whether the submission leaves out unfinished tasks whose inputs still exist. Its success
    /// then says too little to restart the jobs that were skipped.
    #[serde(skip_serializing_if = "is_default")]
    pub is_narrowed: bool,
    /// The folders of `--with`.
    #[serde(skip_serializing_if = "is_default")]
    pub project: Option<Box<Project>>,
    /// The earlier stages whose results the job accepts unchecked, in lower case. This and the
    /// following members exist since version 19.
    #[serde(skip_serializing_if = "is_default")]
    pub as_is: Vec<String>,
    /// Whether the command is a line of shell that runs with `pipefail`. The leader adds that at
    /// each launch, so that no fingerprint covers it.
    #[serde(skip_serializing_if = "is_default")]
    pub has_pipefail: bool,
    /// Whether the leader checks the earlier stages at each launch, because the job was submitted
    /// to wait for whole jobs. The coordinator sets it.
    #[serde(skip_serializing_if = "is_default")]
    pub checks_at_launch: bool,
    /// Set if the job's results are compared by what its tasks read. Neither `digest` nor the
    /// fingerprints then cover the project, the local programs and the inherited variables.
    #[serde(skip_serializing_if = "is_default")]
    pub observation: Option<Observation>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// Covers the project and the programs that the command names. A task that cannot be observed
    /// is compared by this.
    pub sent: Digest,
}

/// The local folders that a stored job's tasks see at their own paths. Nothing is copied back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Project {
    /// It is empty in a dry run and in a recipe.
    pub snapshot: Snapshot,
    pub mount: ProjectMount,
    /// Covers the files. Unlike the ids of the trees, it ignores their times.
    pub digest: Digest,
}

impl StoredJob {
    /// Whether the job has an option that works only with a recipe.
    pub fn needs_recipe(&self) -> bool {
        let is_placed = |input: &String| InputPath::parse(input).is_placed();
        self.is_each_folder
            || self.has_parameters
            || self.is_narrowed
            || self.project.is_some()
            || self.inputs.iter().any(is_placed)
    }

    /// The form in which submissions are compared: a project counts only by its digest, or not at
    /// all if the job is observed, and the rules of a launch do not count.
    #[must_use]
    pub fn without_trees(&self) -> StoredJob {
        let mut job = StoredJob { has_pipefail: false, checks_at_launch: false, ..self.clone() };
        job.observation = job.observation.map(|_| Observation::default());
        if let Some(project) = &mut job.project {
            project.snapshot = Snapshot::default();
            if job.observation.is_some() {
                project.digest = Digest::default();
            }
        }
        job
    }
}

/// An input of a task: `CONTAINER/NAME`, or `FOLDER=lote:CONTAINER/NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InputPath<'a> {
    /// The folder of the task in which the input is placed; empty if none was given.
    pub folder: &'a str,
    pub container: &'a str,
    /// One file, a folder that ends in `/`, or nothing for the whole container.
    pub name: &'a str,
}

impl<'a> InputPath<'a> {
    /// The folder has no `/`, so that no file's name can be mistaken for this form.
    pub fn parse(text: &'a str) -> InputPath<'a> {
        let (start, name) = split_path(text);
        let (folder, container) = start.split_once(PLACEMENT_MARK).unwrap_or(("", start));
        InputPath { folder, container, name }
    }

    /// Whether an `--input` makes its job a stored job.
    pub fn is_stored(typed: &str) -> bool {
        typed.starts_with(STORAGE_PREFIX) || typed.contains(PLACEMENT_MARK)
    }

    /// Whether an `--input` asks for a folder that [`InputPath::parse`] would not recognise.
    pub fn has_invalid_folder(typed: &str) -> bool {
        let Some((folder, _)) = typed.split_once(PLACEMENT_MARK) else { return false };
        !typed.starts_with(STORAGE_PREFIX)
            && (["", ".."].contains(&folder) || folder.contains(['/', '{']))
    }

    /// The `--input` from which this text was made.
    pub fn as_typed(text: &str) -> String {
        let prefix = if InputPath::parse(text).is_placed() { "" } else { STORAGE_PREFIX };
        format!("{prefix}{text}")
    }

    pub fn is_placed(&self) -> bool {
        !self.folder.is_empty()
    }

    /// The path of the file or folder below the task's working directory.
    pub fn destination(&self) -> String {
        let name = self.name.trim_start_matches('/');
        match self.folder {
            "" | "." => name.to_owned(),
            folder => format!("{folder}/{name}"),
        }
    }

    /// The path in the storage, as users type it.
    pub fn source(&self) -> String {
        format!("{STORAGE_PREFIX}{}/{}", self.container, self.name)
    }

    /// All files whose names begin with the input's name.
    pub fn to_folder(self) -> StoredFolder {
        StoredFolder { container: self.container.to_owned(), prefix: self.name.to_owned() }
    }
}

/// Writes the text that [`InputPath::parse`] reads.
impl fmt::Display for InputPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.is_placed() { PLACEMENT_MARK } else { "" };
        write!(f, "{}{mark}{}/{}", self.folder, self.container, self.name)
    }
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

/// Whether the name is valid for a container: 3–63 characters of a–z, 0–9 and single `-`, beginning
/// and ending with a letter or digit. The service's reserved names are valid too.
pub fn is_container_name(name: &str) -> bool {
    if matches!(name, "$root" | "$logs" | "$web") {
        return true;
    }

    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    (3..=63).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.contains("--")
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Whether the name of an input stands for a folder, and not for one file.
pub fn is_folder(name: &str) -> bool {
    name.is_empty() || name.ends_with('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_can_be_placed_in_a_folder() {
        for (text, source, destination) in [
            ("masks=lote:cut/2025/a.png", "lote:cut/2025/a.png", "masks/2025/a.png"),
            ("jan=lote:sales", "lote:sales/", "jan/"),
            (".=lote:reads/b", "lote:reads/b", "b"),
            ("odd/a=lote:b/c", "lote:odd/a=lote:b/c", "a=lote:b/c"),
        ] {
            let input = InputPath::parse(text);
            assert_eq!([input.source(), input.destination()], [source, destination]);
        }

        for typed in ["a/b=lote:c/", "..=lote:c/", "=lote:c/", "{}=lote:c/"] {
            assert!(InputPath::has_invalid_folder(typed), "{typed}");
        }
        assert!(!InputPath::has_invalid_folder("lote:odd/a=lote:b/c"));
    }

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
