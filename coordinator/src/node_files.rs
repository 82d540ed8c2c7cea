//! Files of nodes over the network: each operation is one substream to the node's host
//! (`lote_types::protocol::files`).
//!
//! Any coordinator can answer. Without a connection to the host, it relays through the leader,
//! which has the host's session ([`serve`]). Bytes are streamed at the pace of the slowest reader,
//! so they never pile up.
//!
//! A request for a disconnected host fails at once: the cluster state records that the host is
//! disconnected, and opening a stream has its own timeout.

mod archived_files;
pub mod host_requests;
mod open_tunnels;
mod stored_log;

pub use archived_files::ArchivedFiles;
pub use open_tunnels::OpenTunnels;
pub use stored_log::StoredLog;

use crate::actors::message_builder::MessageBuilder;
use crate::actors::signed_urls::TaskIdentity;
use crate::auth::{bearer, pool_identity};
use crate::chunks::lost_files::KnownLosses;
use crate::chunks::storage::FileStorage;
use crate::engine::Engine;
use crate::leadership::Leadership;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use host_requests::{LogUploadRequest, NodeFileAccess, NodeFileContent, NodeFileListRequest};
use lote_core::state::HostState;
use lote_shared::chunks::{self, ChunkStore};
use lote_shared::network::{
    IncomingStreams, Network, PeerId, PeerStream, PeerStreamError, Protocol,
};
use lote_types::model::{AttemptRef, HostKey, LiveUsage, NodeKey, TaskKey};
use lote_types::protocol::files::{
    AttemptRecord, Error, FileQuery, NodeFileEntry, NodeFileOperation, NodeFileProperties,
    NodeFileRequest, NodeFileResponse, RemovedFile,
};
use lote_types::protocol::folder;
use lote_types::protocol::logins::LoginChange;
use lote_types::protocol::output_archives::StoringProgress;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, watch};
use tokio_util::io::ReaderStream;

/// Timeout for opening a stream to the leader. Together with [`OPEN_TIMEOUT`], it lets the API
/// report unavailable files within 2 s.
const RELAY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for opening a stream to the host.
pub const OPEN_TIMEOUT: Duration = Duration::from_millis(1_300);
/// How long a coordinator may take to send its request after it opens a stream.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of requests relayed at once. Further requests wait, and then the network refuses
/// them as busy.
const RELAYED_MAX: usize = 64;
/// How long a host may take to answer. The limit allows for a busy disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for copying a task's result to the submitter's folder. The timeout is long because a
/// result may be many gigabytes.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);
const READ_BUFFER: usize = 256 * 1024;

/// A client for the files of every connected host.
#[derive(Debug, Clone)]
pub struct HostFiles {
    engine: Engine,
    network: Network,
    leadership: watch::Receiver<Leadership>,
    builder: MessageBuilder,
    /// Holds the output that nodes have stored, and the files that they have removed.
    pub(crate) chunks: Option<ChunkStore>,
    losses: Arc<KnownLosses>,
    recent_indexes: Arc<archived_files::RecentIndexes>,
    /// See [`NodeFileAccess::for_owner`].
    is_for_owner: bool,
    pub tunnels: Arc<OpenTunnels>,
}

impl HostFiles {
    pub fn new(
        engine: Engine,
        network: Network,
        leadership: watch::Receiver<Leadership>,
        builder: MessageBuilder,
    ) -> HostFiles {
        HostFiles {
            engine,
            network,
            leadership,
            builder,
            chunks: None,
            losses: Arc::default(),
            recent_indexes: Arc::default(),
            is_for_owner: false,
            tunnels: Arc::default(),
        }
    }

    #[must_use]
    pub(crate) fn with_stored_logs(self, storage: &FileStorage) -> HostFiles {
        let losses = Arc::clone(&storage.losses);
        HostFiles { chunks: Some(storage.chunks.clone()), losses, ..self }
    }

    /// Returns the leader, which has the hosts' sessions; `None` if this coordinator leads or knows
    /// no leader.
    fn leader(&self) -> Option<PeerId> {
        let leadership = self.leadership.borrow();
        let leader = leadership.leader.as_ref().filter(|_| !leadership.is_ours)?;
        leader.peer.parse().ok().filter(|peer| *peer != self.network.peer())
    }

    /// Opens a stream to the host, or to the leader as a relay.
    pub async fn open(&self, host: PeerId, protocol: Protocol) -> Result<PeerStream, Error> {
        let is_connected = self.network.connected().contains(&host);
        let (peer, timeout) = match self.leader() {
            Some(leader) if !is_connected => (leader, RELAY_TIMEOUT),
            _ => (host, OPEN_TIMEOUT),
        };
        self.open_to(peer, protocol, timeout).await
    }

    pub(crate) async fn open_to(
        &self,
        peer: PeerId,
        protocol: Protocol,
        timeout: Duration,
    ) -> Result<PeerStream, Error> {
        let open = self.network.open(peer, protocol);
        match tokio::time::timeout(timeout, open).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(_)) | Err(_) => Err(Error::NodeUnavailable),
        }
    }

    /// Relays another coordinator's request to the host, and the answer with its data back. A
    /// request is never relayed to a third coordinator, so it cannot loop.
    async fn relay(&self, mut requester: PeerStream) -> Result<(), PeerStreamError> {
        let request =
            tokio::time::timeout(REQUEST_TIMEOUT, requester.receive::<NodeFileRequest>()).await;
        let Ok(Some(request)) = request.unwrap_or(Ok(None)) else { return Ok(()) };

        let forward = async {
            let host = self.target_peer(&request).ok_or(Error::NodeUnavailable)?;
            let stream = self.open_to(host, Protocol::Files, OPEN_TIMEOUT).await?;
            exchange(stream, &request).await
        };
        let (response, stream) = match forward.await {
            Ok((response, stream)) => (response, Some(stream)),
            Err(error) => (NodeFileResponse::Error(error), None),
        };

        requester.send(&response).await?;
        if let (NodeFileResponse::Content { length, .. }, Some(stream)) = (&response, stream) {
            let mut content = BufReader::with_capacity(READ_BUFFER, stream.take(*length));
            if tokio::io::copy_buf(&mut content, &mut requester).await? < *length {
                // Drop the stream without finishing it, so that the reader notices the missing
                // bytes.
                return Ok(());
            }
            requester.flush().await?;
        }

        requester.close().await;
        Ok(())
    }

    /// Sends one request. Returns the response, and the stream on which its data follows.
    async fn send_request(
        &self,
        node: NodeKey,
        operation: NodeFileOperation,
    ) -> Result<(NodeFileResponse, PeerStream), Error> {
        let request = NodeFileRequest { node, operation };
        let peer = self.target_peer(&request).ok_or(Error::NodeUnavailable)?;
        exchange(self.open(peer, Protocol::Files).await?, &request).await
    }

    async fn send_query(
        &self,
        node: NodeKey,
        query: FileQuery,
    ) -> Result<(NodeFileResponse, PeerStream), Error> {
        let operation =
            if self.is_for_owner { NodeFileOperation::ForOwner(query) } else { query.into() };
        self.send_request(node, operation).await
    }

    /// Reads a file that its node has removed from the file's blob, if that still has the same
    /// content. The caller may read exactly these bytes in the task's directory, so it needs no
    /// right to the blob.
    fn read_removed(
        &self,
        file: Box<RemovedFile>,
        start: u64,
        end: Option<u64>,
    ) -> Result<NodeFileContent, Error> {
        let (container, name) = file.blob.split_once('/').unwrap_or_default();
        let is_stored = self.engine.read(|cluster| {
            cluster.accounts().any(|(account, _)| {
                let blob = cluster.blobs().blob(account, container, name);
                blob.is_ok_and(|blob| blob.content == file.content)
            })
        });
        let Some(store) = self.chunks.clone().filter(|_| is_stored) else {
            return Err(Error::Removed(file));
        };

        let length = file.content.length;
        let end = end.unwrap_or(length).min(length);
        if start >= end {
            return Err(Error::InvalidRange { length });
        }

        let bytes = chunks::read::stream(store, file.content, start..end).map_err(io::Error::other);
        let properties = file.properties;
        Ok(NodeFileContent { properties, start, length: end - start, bytes: bytes.boxed() })
    }

    pub(crate) async fn ask_about_folder(
        &self,
        host: HostKey,
        request: folder::FolderRequest,
    ) -> Result<folder::FolderResponse, Error> {
        match self.send_request(NodeKey(0), NodeFileOperation::Folder(host, request)).await?.0 {
            NodeFileResponse::Folder(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    fn target_peer(&self, request: &NodeFileRequest) -> Option<PeerId> {
        match request.operation {
            // A remote never has the submitter's folder, whatever its worker claims. These requests
            // would also show it the paths and results of other jobs.
            NodeFileOperation::Folder(host, _) if self.is_on_remote(host) => None,
            NodeFileOperation::Folder(host, _) => self.host_peer(host),
            _ => self.peer_of(request.node),
        }
    }

    fn is_on_remote(&self, host: HostKey) -> bool {
        self.engine.read(|cluster| cluster.remote_of_host(host).is_some())
    }

    /// Asks for the resource usage of a running task's `attempts` on a node.
    pub async fn measure(
        &self,
        node: NodeKey,
        task: TaskKey,
        attempts: Vec<AttemptRef>,
    ) -> Result<LiveUsage, Error> {
        match self.send_request(node, NodeFileOperation::Measure { task, attempts }).await?.0 {
            NodeFileResponse::Measured(usage) => Ok(usage),
            _ => Err(unexpected_response()),
        }
    }

    /// Reads what a node has kept of an attempt, whose task has this directory.
    pub async fn read_record(
        &self,
        node: NodeKey,
        attempt: AttemptRef,
        directory: String,
        record: AttemptRecord,
    ) -> Result<Vec<u8>, Error> {
        let operation = NodeFileOperation::ReadRecord { attempt, directory, record };
        let (response, mut stream) = self.send_request(node, operation).await?;
        let NodeFileResponse::Content { length: length @ ..=AttemptRecord::BYTES_MAX, .. } =
            response
        else {
            return Err(unexpected_response());
        };

        let mut content = vec![0; length as usize];
        stream.read_exact(&mut content).await.map_err(|_| Error::NodeUnavailable)?;
        Ok(content)
    }

    /// Runs an [`NodeFileOperation::Signal`], and returns whether the signal was sent.
    pub async fn signal(&self, node: NodeKey, signal: NodeFileOperation) -> Result<bool, Error> {
        match self.send_request(node, signal).await?.0 {
            NodeFileResponse::Signalled(is_sent) => Ok(is_sent),
            _ => Err(unexpected_response()),
        }
    }

    /// Runs a [`NodeFileOperation::StoreOutput`].
    pub async fn store_output(
        &self,
        node: NodeKey,
        request: u64,
        is_forced: bool,
    ) -> Result<StoringProgress, Error> {
        let operation = NodeFileOperation::StoreOutput { request, is_forced };
        match self.send_request(node, operation).await?.0 {
            NodeFileResponse::Storing(progress) => Ok(progress),
            _ => Err(unexpected_response()),
        }
    }

    pub(crate) fn peer_of(&self, node: NodeKey) -> Option<PeerId> {
        self.host_peer(self.engine.read(|cluster| Some(cluster.node(node)?.host))?)
    }

    fn host_peer(&self, host: HostKey) -> Option<PeerId> {
        self.engine.read(|cluster| {
            let host = cluster.host(host)?;
            (host.state == HostState::Joined).then(|| host.peer.parse().ok())?
        })
    }
}

async fn exchange(
    mut stream: PeerStream,
    request: &NodeFileRequest,
) -> Result<(NodeFileResponse, PeerStream), Error> {
    let round_trip = async {
        stream.send(request).await?;
        stream.receive::<NodeFileResponse>().await
    };

    let is_delivery = matches!(
        request.operation,
        NodeFileOperation::Folder(
            _,
            folder::FolderRequest { action: folder::FolderAction::Write(_), .. }
        )
    );

    match tokio::time::timeout(
        if is_delivery { DELIVERY_TIMEOUT } else { RESPONSE_TIMEOUT },
        round_trip,
    )
    .await
    {
        Ok(Ok(Some(NodeFileResponse::Error(error)))) => Err(error),
        Ok(Ok(Some(response))) => Ok((response, stream)),
        Ok(Ok(None)) | Err(_) => Err(Error::NodeUnavailable),
        Ok(Err(error)) => Err(stream_error(&error)),
    }
}

/// Answers other coordinators until the network ends.
pub async fn serve(mut incoming: IncomingStreams, files: Arc<HostFiles>) {
    let permits = Arc::new(Semaphore::new(RELAYED_MAX));
    while let Some((peer, stream)) = incoming.next().await {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let files = Arc::clone(&files);
        tokio::spawn(async move {
            if let Err(error) = files.relay(stream).await {
                tracing::debug!(
                    %peer,
                    %error,
                    "could not relay another coordinator's request for a node's files"
                );
            }
            drop(permit);
        });
    }
}

fn stream_error(error: &PeerStreamError) -> Error {
    tracing::debug!(
        %error,
        "a request for a node's files broke off; reporting the node as unavailable"
    );
    Error::NodeUnavailable
}

/// The error for a response that does not match the request.
fn unexpected_response() -> Error {
    Error::Io("the host sent an unexpected response".to_owned())
}

/// Explains why stored output could not be read. [`Error::Refused`] means that it is lost.
fn explain_failed_read(losses: &KnownLosses, error: &chunks::Error) -> Error {
    if !error.lacking_chunk().is_some_and(|chunk| losses.confirm(chunk)) {
        return Error::Io(error.to_string());
    }

    Error::Refused(
        "The cluster's storage has lost its copy of the task's output (see `lote storage status`)."
            .to_owned(),
    )
}

#[async_trait]
impl NodeFileAccess for HostFiles {
    async fn stat(&self, node: NodeKey, path: &str) -> Result<NodeFileProperties, Error> {
        match self.send_query(node, FileQuery::Stat { path: path.to_owned() }).await?.0 {
            NodeFileResponse::Properties(properties) => Ok(properties),
            _ => Err(unexpected_response()),
        }
    }

    async fn read(
        &self,
        node: NodeKey,
        path: &str,
        start: u64,
        end: Option<u64>,
    ) -> Result<NodeFileContent, Error> {
        let query = FileQuery::Read { path: path.to_owned(), start, end };
        let (response, stream) = match self.send_query(node, query).await {
            Err(Error::Removed(file)) => return self.read_removed(file, start, end),
            answer => answer?,
        };
        let NodeFileResponse::Content { properties, start, length } = response else {
            return Err(unexpected_response());
        };
        // Fail if the stream ends early, so that a broken transfer does not look like a short file.
        let bytes =
            require_length(ReaderStream::with_capacity(stream.take(length), READ_BUFFER), length);
        Ok(NodeFileContent { properties, start, length, bytes: bytes.boxed() })
    }

    async fn list(
        &self,
        node: NodeKey,
        listing: NodeFileListRequest,
    ) -> Result<(Vec<NodeFileEntry>, bool), Error> {
        let NodeFileListRequest { path, prefix, recursive, after, max } = listing;
        let query = FileQuery::List { path, prefix, recursive, after, max };
        match self.send_query(node, query).await?.0 {
            NodeFileResponse::Entries { entries, more } => Ok((entries, more)),
            _ => Err(unexpected_response()),
        }
    }

    async fn delete(&self, node: NodeKey, path: &str, recursive: bool) -> Result<(), Error> {
        match self
            .send_request(node, NodeFileOperation::Delete { path: path.to_owned(), recursive })
            .await?
            .0
        {
            NodeFileResponse::Deleted => Ok(()),
            _ => Err(unexpected_response()),
        }
    }

    fn for_owner(&self) -> Option<Arc<dyn NodeFileAccess>> {
        Some(Arc::new(HostFiles { is_for_owner: true, ..self.clone() }))
    }

    async fn archived_files(
        &self,
        node: NodeKey,
        attempt: AttemptRef,
    ) -> Result<ArchivedFiles, Error> {
        ArchivedFiles::of_directory(self, node, attempt).await
    }

    async fn stored_log(
        &self,
        attempt: AttemptRef,
        record: AttemptRecord,
    ) -> Result<StoredLog, Error> {
        let logs = self.engine.read(|cluster| cluster.stored_logs(attempt));
        let (chunks, logs) = self.chunks.clone().zip(logs).ok_or(Error::NotFound)?;

        let losses = Arc::clone(&self.losses);
        let load = move || StoredLog::load(&chunks, &losses, logs, record);
        let loading = tokio::task::spawn_blocking(load);
        loading.await.map_err(|error| Error::Io(error.to_string()))?
    }

    async fn upload_logs(&self, node: NodeKey, logs: LogUploadRequest) -> Result<u32, Error> {
        let LogUploadRequest { mut container, directory, from, until } = logs;
        let pool_access = self.engine.read(|cluster| {
            let node = cluster.node(node)?;
            let containers = bearer::containers_from_metadata(cluster.pool_metadata(node.pool));
            Some((node.account, containers, pool_identity::applies_to_pool(cluster, node.pool)))
        });
        let (account, containers, has_pool_identity) = pool_access.ok_or(Error::NodeUnavailable)?;

        let identity =
            TaskIdentity { account, person: None, containers: &containers, has_pool_identity };
        identity.sign_url(&self.builder, &self.engine, &mut container, "racwl");
        match self
            .send_request(node, NodeFileOperation::UploadLogs { container, directory, from, until })
            .await?
            .0
        {
            NodeFileResponse::Uploading { files } => Ok(files),
            _ => Err(unexpected_response()),
        }
    }

    async fn login(&self, node: NodeKey, login: LoginChange) -> Result<(), Error> {
        match self.send_request(node, NodeFileOperation::Login(login)).await?.0 {
            NodeFileResponse::LoginDone => Ok(()),
            _ => Err(unexpected_response()),
        }
    }
}

/// Passes a stream through, and appends an error if its total size is not `length`.
fn require_length(
    pieces: impl futures::Stream<Item = io::Result<Bytes>>,
    length: u64,
) -> impl futures::Stream<Item = io::Result<Bytes>> {
    let end = futures::stream::once(async { Ok(Bytes::new()) });
    pieces.chain(end).scan((0_u64, false), move |(received, done), piece| {
        let item = match piece {
            _ if *done => None,
            Ok(piece) if piece.is_empty() => {
                *done = true;
                let is_short = *received < length;
                is_short.then(|| {
                    Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "the host stopped sending before the end of the file",
                    ))
                })
            }
            Ok(piece) => {
                *received += piece.len() as u64;
                Some(Ok(piece))
            }
            Err(error) => {
                *done = true;
                Some(Err(error))
            }
        };
        futures::future::ready(item)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn collect(
        pieces: Vec<io::Result<Bytes>>,
        length: u64,
    ) -> Vec<Result<usize, io::ErrorKind>> {
        let pieces = require_length(futures::stream::iter(pieces), length);
        pieces.map(|piece| piece.map(|p| p.len()).map_err(|e| e.kind())).collect().await
    }

    #[tokio::test]
    async fn a_file_that_ends_early_is_an_error() {
        let piece = |n: usize| Ok(Bytes::from(vec![7; n]));
        assert_eq!(collect(vec![piece(3), piece(4)], 7).await, [Ok(3), Ok(4)]);
        assert_eq!(collect(vec![piece(3)], 7).await, [Ok(3), Err(io::ErrorKind::UnexpectedEof)]);
        assert_eq!(collect(vec![], 0).await, []);
        let broken = || Err(io::Error::from(io::ErrorKind::ConnectionReset));
        assert_eq!(
            collect(vec![piece(1), broken()], 7).await,
            [Ok(1), Err(io::ErrorKind::ConnectionReset)]
        );
    }
}
