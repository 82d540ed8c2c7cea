//! The output that a node stores in the cluster before it leaves.
//!
//! The node lists its tasks in an [`OutputQuery`], and a coordinator answers with the output that
//! the cluster lacks. The node uploads that in archives, each for some tasks of one job:
//!
//! ```text
//! files of task 1 │ index of task 1 │ files of task 2 │ index of task 2 │ …
//! ```
//!
//! An index is a list of [`ArchivedFile`]s. The cluster's state records where each index is.

use super::files::{AttemptRecord, NodeFileProperties, RemovedFile};
use crate::model::{Attempt, AttemptRef, NodeKey, TaskKey};
use serde::{Deserialize, Serialize};

/// The maximum number of tasks in one query or archive.
pub const TASKS_MAX: usize = 256;
pub const INDEX_VERSION: u8 = 1;
pub const INDEX_BYTES_MAX: u64 = 256 << 20;
/// The working folder in a task's directory.
pub const WORKING_FOLDER: &str = "wd";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OutputPart {
    /// The logs of all attempts on the node, and their usage over time.
    Logs,
    /// The files of the working folder that match the patterns of `--collect`.
    CollectedFiles,
    /// The whole working folder, for a job with `--keep`.
    AllFiles,
}

/// Asks which output of these tasks the cluster lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputQuery {
    pub node: NodeKey,
    pub tasks: Vec<TaskKey>,
    /// Whether the query is about logs, or else about the files of working folders.
    pub is_about_logs: bool,
    /// Whether the node runs nothing any more, even if the leader has not heard of all ends yet.
    pub is_final: bool,
}

/// Output of one job that the cluster lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingOutput {
    pub part: OutputPart,
    /// The patterns of [`OutputPart::CollectedFiles`].
    pub patterns: Vec<String>,
    pub tasks: Vec<TaskToArchive>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskToArchive {
    /// The task's latest attempt.
    pub attempt: AttemptRef,
    /// The task's directory below the node's root.
    pub directory: String,
    /// Whether that attempt ran on this node. Otherwise the node has only earlier attempts.
    pub is_latest_here: bool,
}

/// The place of a task's index in its archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedTask {
    pub attempt: AttemptRef,
    pub index_start: u64,
    pub index_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedFile {
    pub name: ArchivedName,
    pub properties: NodeFileProperties,
    pub content: ArchivedContent,
    /// Whether the file may equal one of the job's project, which sharing the job does not share.
    pub is_for_owner: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ArchivedName {
    /// A path in the task's directory.
    Path(String),
    Record(Attempt, AttemptRecord),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchivedContent {
    /// The bytes begin at this offset in the archive.
    At(u64),
    /// The node had removed the file, because it was a copy of a stored file.
    Removed(Box<RemovedFile>),
}

/// How far a node has got with storing its output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoringProgress {
    Running,
    Stored,
    /// The text is a reason for the user.
    Failed(String),
}
