//! File, log and login requests that coordinators send to a host about one of its nodes, through a
//! substream of the host's connection.
//!
//! The caller writes one [`NodeFileRequest`] frame; the host answers with one [`NodeFileResponse`]
//! frame, and for a read with the announced number of raw bytes after it. Paths are relative to the
//! node's root, `/`-separated, and are checked again by the host: nothing outside the root is ever
//! opened, links that leave it are not followed.

use super::folder;
use super::logins::LoginChange;
use super::output_archives::StoringProgress;
use crate::content::Manifest;
use crate::model::{AttemptRef, HostKey, LiveUsage, NodeKey, SignalTarget, TaskKey, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFileRequest {
    pub node: NodeKey,
    pub operation: NodeFileOperation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeFileOperation {
    /// Properties of one file or directory.
    Stat {
        path: String,
    },
    /// Reads bytes of one file, at most up to the length that the file had when it was opened.
    Read {
        path: String,
        start: u64,
        end: Option<u64>,
    },
    /// Lists the entries below the directory `path`, sorted by name and starting after `after`.
    /// Names are relative to `path`.
    List {
        path: String,
        prefix: String,
        recursive: bool,
        after: Option<String>,
        max: u32,
    },
    Delete {
        path: String,
        recursive: bool,
    },
    /// Uploads the logs that the node and its tasks wrote between `from` and `until`.
    UploadLogs {
        /// URL of the destination container, including any signature that it needs.
        container: String,
        /// Prefix of the uploaded blobs' names.
        directory: String,
        from: Timestamp,
        until: Timestamp,
    },
    /// Adds, changes or removes a login. Sent only to hosts that have `logins::LOGINS_LABEL`.
    Login(LoginChange),
    /// Measures the current resource use of a task, which consists of these attempts on the node.
    Measure {
        task: TaskKey,
        attempts: Vec<AttemptRef>,
    },
    /// Sends a signal to an attempt, whose task has this directory.
    Signal {
        attempt: AttemptRef,
        directory: String,
        signal: u8,
        to: SignalTarget,
    },
    /// A folder request. It is routed to this host and ignores the node, because the submitting
    /// machine may have no node.
    Folder(HostKey, folder::FolderRequest),
    /// Reads what the node has kept of an attempt, whose task has this directory. The answer is
    /// [`NodeFileResponse::Content`].
    ReadRecord {
        attempt: AttemptRef,
        directory: String,
        record: AttemptRecord,
    },
    /// A query of a caller who could read the job even if it were not shared. Unlike the plain
    /// operation, it also finds the files that equal those of the job's project.
    ForOwner(FileQuery),
    /// Has the node store its tasks' output in the cluster. Repeating a `request` asks for its
    /// progress. With `is_forced`, the node only notes that its removal must not wait for storage
    /// that fails. Since protocol 19.
    StoreOutput {
        request: u64,
        is_forced: bool,
    },
}

/// The operations whose answer depends on who asks; see those of [`NodeFileOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileQuery {
    Stat { path: String },
    Read { path: String, start: u64, end: Option<u64> },
    List { path: String, prefix: String, recursive: bool, after: Option<String>, max: u32 },
}

impl From<FileQuery> for NodeFileOperation {
    fn from(query: FileQuery) -> NodeFileOperation {
        match query {
            FileQuery::Stat { path } => NodeFileOperation::Stat { path },
            FileQuery::Read { path, start, end } => NodeFileOperation::Read { path, start, end },
            FileQuery::List { path, prefix, recursive, after, max } => {
                NodeFileOperation::List { path, prefix, recursive, after, max }
            }
        }
    }
}

/// Something that a node keeps of an attempt, even after the task has started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AttemptRecord {
    /// The end of the attempt's standard output.
    Stdout,
    /// The end of the attempt's standard error.
    Stderr,
    /// A [`UsageSeries`](crate::model::UsageSeries) as JSON.
    Usage,
}

impl AttemptRecord {
    /// The maximum size of a record.
    pub const BYTES_MAX: u64 = 2 << 20;

    /// The log that has this name in a task's directory.
    pub fn from_log_name(name: &str) -> Option<AttemptRecord> {
        let mut logs = [AttemptRecord::Stdout, AttemptRecord::Stderr].into_iter();
        logs.find(|log| log.log_name() == Some(name))
    }

    /// The file name of a log in the task's directory; `None` for the usage.
    pub fn log_name(self) -> Option<&'static str> {
        match self {
            AttemptRecord::Stdout => Some("stdout.txt"),
            AttemptRecord::Stderr => Some("stderr.txt"),
            AttemptRecord::Usage => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeFileResponse {
    Properties(NodeFileProperties),
    /// A file's content: exactly `length` raw bytes follow this frame.
    Content {
        properties: NodeFileProperties,
        start: u64,
        length: u64,
    },
    Entries {
        entries: Vec<NodeFileEntry>,
        more: bool,
    },
    Deleted,
    Error(Error),
    /// The upload of `files` log files has begun.
    Uploading {
        files: u32,
    },
    LoginDone,
    Measured(LiveUsage),
    /// Whether the signal was sent. False if it targeted `srun` steps and no such step is running.
    Signalled(bool),
    Folder(folder::FolderResponse),
    Storing(StoringProgress),
}

/// Why a file operation was refused. Each variant maps to an API error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("no such file")]
    NotFound,
    #[error("no such node on this host")]
    NodeUnavailable,
    #[error("the directory is not empty")]
    NotEmpty,
    #[error("the range starts at or past the end of the file, which has {length} bytes")]
    InvalidRange { length: u64 },
    #[error("the path leads outside the node's root directory")]
    OutsideRoot,
    #[error("the file operation failed: {0}")]
    Io(String),
    #[error("the node already has a user with this name")]
    LoginExists,
    #[error("the node has no user with this name")]
    LoginNotFound,
    /// The request cannot be carried out; the text is a human-readable reason.
    #[error("{0}")]
    Refused(String),
    #[error("the node has removed its copy of the stored file {}", .0.blob)]
    Removed(Box<RemovedFile>),
}

/// A file that a node has removed to make room, because it had the same bytes as a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedFile {
    /// The blob's name, as `container/name`.
    pub blob: String,
    pub content: Manifest,
    pub properties: NodeFileProperties,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFileProperties {
    pub directory: bool,
    pub length: u64,
    pub modified: Timestamp,
    /// Unix mode bits including the file type, e.g. `0o100644`.
    pub mode: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFileEntry {
    /// The entry's path, relative to the listed directory.
    pub name: String,
    pub properties: NodeFileProperties,
}
