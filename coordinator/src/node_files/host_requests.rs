//! Requests to hosts: for the files of nodes, for logs and for logins. They go through a trait, so
//! that the routes can be tested without a network.

use super::{ArchivedFiles, StoredLog};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use lote_types::model::{AttemptRef, NodeKey, Timestamp};
use lote_types::protocol::files::{AttemptRecord, Error, NodeFileEntry, NodeFileProperties};
use lote_types::protocol::logins::LoginChange;
use std::sync::Arc;

/// An opened file: its properties, and exactly `length` bytes from `start`.
pub struct NodeFileContent {
    pub properties: NodeFileProperties,
    pub start: u64,
    pub length: u64,
    pub bytes: BoxStream<'static, Result<Bytes, std::io::Error>>,
}

impl std::fmt::Debug for NodeFileContent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let NodeFileContent { properties, start, length, .. } = self;
        write!(f, "Content {{ {properties:?}, {length} bytes from {start} }}")
    }
}

/// Reads the files of nodes. Paths are relative to the node's root, `/`-separated, without `..`;
/// the host checks them again. A host that is not connected is [`Error::NodeUnavailable`], within
/// two seconds.
#[async_trait]
pub trait NodeFileAccess: Send + Sync + 'static {
    async fn stat(&self, node: NodeKey, path: &str) -> Result<NodeFileProperties, Error>;

    /// Reads the current bytes `start .. end` of a file. `end` is exclusive and clamped to the
    /// length; `None` reads to the end. Dropping the stream ends the transfer, and a slow reader
    /// applies backpressure to the host.
    async fn read(
        &self,
        node: NodeKey,
        path: &str,
        start: u64,
        end: Option<u64>,
    ) -> Result<NodeFileContent, Error>;

    /// Lists up to `max` entries below a directory, sorted by name, and returns whether more exist.
    /// The names are relative to the directory, start with `prefix` and sort after `after`.
    async fn list(
        &self,
        node: NodeKey,
        listing: NodeFileListRequest,
    ) -> Result<(Vec<NodeFileEntry>, bool), Error>;

    async fn delete(&self, node: NodeKey, path: &str, recursive: bool) -> Result<(), Error>;

    /// The access for a caller who could read a job even if it were not shared, if that differs.
    fn for_owner(&self) -> Option<Arc<dyn NodeFileAccess>> {
        None
    }

    /// What the node has stored in the cluster of the directory of a task's latest attempt.
    async fn archived_files(
        &self,
        _node: NodeKey,
        _attempt: AttemptRef,
    ) -> Result<ArchivedFiles, Error> {
        Err(Error::NodeUnavailable)
    }

    /// Reads the end of a log that a temporary worker has stored in the cluster.
    async fn stored_log(
        &self,
        _attempt: AttemptRef,
        _record: AttemptRecord,
    ) -> Result<StoredLog, Error> {
        Err(Error::NotFound)
    }

    /// Starts uploading the logs of a node and its tasks. Returns the number of log files.
    async fn upload_logs(&self, node: NodeKey, logs: LogUploadRequest) -> Result<u32, Error>;

    /// Changes who may log in to a node.
    async fn login(&self, node: NodeKey, login: LoginChange) -> Result<(), Error>;
}

/// A request to upload logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogUploadRequest {
    /// The container's URL, in the stored form of [`crate::chunks::identity_url`].
    pub container: String,
    pub directory: String,
    pub from: Timestamp,
    pub until: Timestamp,
}

/// A request for a file list, with the fields of
/// [`lote_types::protocol::files::NodeFileOperation::List`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFileListRequest {
    /// Directory, relative to the node's root; empty = the root.
    pub path: String,
    pub prefix: String,
    pub recursive: bool,
    pub after: Option<String>,
    pub max: u32,
}

/// A stub for a coordinator without workers: it treats every host as disconnected.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFiles;

#[async_trait]
impl NodeFileAccess for NoFiles {
    async fn stat(&self, _: NodeKey, _: &str) -> Result<NodeFileProperties, Error> {
        Err(Error::NodeUnavailable)
    }

    async fn read(
        &self,
        _: NodeKey,
        _: &str,
        _: u64,
        _: Option<u64>,
    ) -> Result<NodeFileContent, Error> {
        Err(Error::NodeUnavailable)
    }

    async fn list(
        &self,
        _: NodeKey,
        _: NodeFileListRequest,
    ) -> Result<(Vec<NodeFileEntry>, bool), Error> {
        Err(Error::NodeUnavailable)
    }

    async fn delete(&self, _: NodeKey, _: &str, _: bool) -> Result<(), Error> {
        Err(Error::NodeUnavailable)
    }

    async fn upload_logs(&self, _: NodeKey, _: LogUploadRequest) -> Result<u32, Error> {
        Err(Error::NodeUnavailable)
    }

    async fn login(&self, _: NodeKey, _: LoginChange) -> Result<(), Error> {
        Err(Error::NodeUnavailable)
    }
}
