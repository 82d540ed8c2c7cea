//! The server side of `lote_shared::protocol_io::data`.
//!
//! Each stream is served by one call, which holds at most one chunk or one batch of small files in
//! memory. Received chunks wait on disk for the commit; if the stream breaks, garbage collection
//! removes them. Requests are answered in order, so a slow reader slows only itself down.

pub mod access;
mod blob_commits;
mod commits;
mod own_results;
mod results;
mod small_reads;
mod stream_loop;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use stream_loop::{StreamLimits, serve_stream};

use self::access::AuthorizedTarget;
use crate::api::blob::BlobApi;
use crate::api::blob::operation::BlobOperation;
use crate::engine::Engine;
use lote_core::state::blobs::BlobListEntry;
use lote_core::state::{RefusalCode, blobs};
use lote_shared::chunks::fetch::commit::receive_uploads;
use lote_shared::chunks::fetch::small_file::SmallRead;
use lote_shared::chunks::fetch::{self, receive_chunk};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::store::{ChunkHold, ChunkWriteGroup};
use lote_shared::chunks::{self, ChunkId, Manifest};
use lote_shared::network::PeerId;
use lote_shared::protocol_io::data::{
    DataRequest, DataResponse, Error, HAVE_MAX, LIST_MAX, ResolvedBlob,
};
use std::net::IpAddr;
use tokio::io::AsyncRead;

/// The peer at the other end of the stream.
#[derive(Debug, Clone, Copy, Default)]
pub struct StreamPeer {
    /// The peer's id. Outputs are accepted only from the host that ran the attempt.
    pub peer: Option<PeerId>,
    /// The peer's address, for signatures that are bound to an address.
    pub address: Option<IpAddr>,
    /// Whether the peer is a coordinator. A coordinator may ask this server to keep chunks, and its
    /// requests for missing chunks are not forwarded.
    pub is_coordinator: bool,
}

struct ChunkServer<'a> {
    api: &'a BlobApi,
    caller: StreamPeer,
    /// The chunks received since the last commit.
    group: Option<ChunkWriteGroup>,
    /// Protects chunks from garbage collection, from the first chunk sent or queried until the
    /// upload has succeeded or the conversation ends.
    hold: Option<ChunkHold>,
    /// Whether the local state is known to have every write from before the current request.
    is_state_current: bool,
}

/// A response, and the raw bytes that follow it.
type ResponseAndBytes = (DataResponse, Option<Vec<u8>>);

impl<'a> ChunkServer<'a> {
    fn new(api: &'a BlobApi, caller: StreamPeer) -> ChunkServer<'a> {
        ChunkServer { api, caller, group: None, hold: None, is_state_current: false }
    }

    /// Handles one request. Only bytes that cannot be trusted end the conversation; other errors
    /// get a response.
    async fn handle_request<S>(
        &mut self,
        stream: &mut S,
        request: DataRequest,
    ) -> Result<ResponseAndBytes, fetch::Error>
    where
        S: AsyncRead + Unpin,
    {
        let response = match request {
            DataRequest::Chunk { id } => match self.read_chunk(id).await {
                Ok((seal, bytes)) => {
                    let length = bytes.len() as u32;
                    let trailer = seal.encode();
                    return Ok((DataResponse::Chunk { length, trailer }, Some(bytes)));
                }
                Err(error) => Err(error),
            },
            DataRequest::Put { id, length, trailer } => {
                let (bytes, seal) = receive_chunk(stream, id, length, &trailer).await?;
                let add = move |group: &mut ChunkWriteGroup| group.add_sealed(id, &seal, &bytes);
                self.with_group(add).await.map(|()| DataResponse::Stored)
            }
            DataRequest::Have { ids } => self.have(ids).await,
            DataRequest::Resolve { url } => self.resolve(&url).await.map(DataResponse::Resolved),
            DataRequest::Read { url, known } => {
                let mut answers = self.read_files(vec![SmallRead { url, known }]).await;
                return Ok(answers.remove(0));
            }
            DataRequest::List { url, prefix, from, max } => {
                self.list(&url, &prefix, &from, max).await
            }
            DataRequest::Commit(commits) => {
                let uploads = receive_uploads(stream, commits).await?;
                Ok(DataResponse::Committed(self.commit(uploads).await))
            }
            DataRequest::Keep => self.keep().await,
            DataRequest::ResultAnnounced { ticket, bytes } => {
                self.check_quota(&ticket, bytes).await
            }
            DataRequest::ResultUnsent { ticket, kind, reason } => {
                self.record_unsent(&ticket, kind, &reason).await
            }
            DataRequest::HasRoom { url, bytes } => self.has_room(&url, bytes).await,
            DataRequest::IsStored { url, manifest } => self.is_stored(&url, manifest).await,
            DataRequest::MissingOutput(query) => self.missing_output(query).await,
            DataRequest::Retired1
            | DataRequest::Retired2
            | DataRequest::Retired3
            | DataRequest::Retired4
            | DataRequest::Retired5 => return Err(fetch::Error::Protocol),
        };

        Ok((response.unwrap_or_else(DataResponse::Error), None))
    }

    async fn read_chunk(&self, id: ChunkId) -> Result<(Seal, Vec<u8>), Error> {
        self.read_chunks(vec![id]).await.remove(0)
    }

    /// Reads the chunks in one blocking call.
    async fn read_chunks(&self, ids: Vec<ChunkId>) -> Vec<Result<(Seal, Vec<u8>), Error>> {
        if ids.is_empty() {
            return Vec::new();
        }

        let local_only = self.caller.is_coordinator;
        let store = if local_only {
            self.api.storage.chunks.local()
        } else {
            self.api.storage.chunks.clone()
        };

        let count = ids.len();
        let read_all = move || Vec::from_iter(ids.into_iter().map(|id| store.read(id)));
        let reads = tokio::task::spawn_blocking(read_all).await;
        let reads =
            reads.unwrap_or_else(|_| (0..count).map(|_| Err(chunks::Error::Stopped)).collect());

        let explain = |error| match self.api.storage.outage_reason(&error) {
            Some(reason) if !local_only => Error::Busy(reason),
            _ => store_error(error),
        };
        let to_answer = |(bytes, seal)| (seal, bytes);
        reads.into_iter().map(|read| read.map(to_answer).map_err(explain)).collect()
    }

    /// Runs a closure on the group of uncommitted chunks, on a blocking thread.
    async fn with_group<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut ChunkWriteGroup) -> Result<T, chunks::Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.hold.get_or_insert_with(|| self.api.storage.chunks.hold());
        let mut group =
            self.group.take().unwrap_or_else(|| self.api.storage.chunks.local().group());
        let working = self.api.storage.chunks.run_blocking(move |_| Ok((work(&mut group), group)));
        let (result, group) = working.await.map_err(store_error)?;
        self.group = Some(group);
        result.map_err(store_error)
    }

    async fn have(&mut self, ids: Vec<ChunkId>) -> Result<DataResponse, Error> {
        if ids.len() > HAVE_MAX {
            return Err(Error::Invalid(format!(
                "a request can list at most {HAVE_MAX} file chunks"
            )));
        }

        // Adopt the existing chunks into the group, so that they are not collected before the
        // commit.
        let adopt = move |group: &mut ChunkWriteGroup| {
            Ok(ids.into_iter().map(|id| group.adopt(id).is_ok()).collect())
        };
        self.with_group(adopt).await.map(DataResponse::Have)
    }

    fn check_may_copy(&self) -> Result<(), Error> {
        if self.caller.is_coordinator {
            return Ok(());
        }
        let reason = "only coordinators may store file chunks without committing them to a blob";
        Err(Error::Denied(reason.into()))
    }

    async fn keep(&mut self) -> Result<DataResponse, Error> {
        self.check_may_copy()?;
        self.with_group(ChunkWriteGroup::commit).await?;
        self.hold = None;
        Ok(DataResponse::Kept)
    }

    async fn linearize(&self) -> Result<(), Error> {
        let backend = &self.api.storage.backend;
        if self.is_state_current || backend.engine().is_some_and(Engine::is_sole_leader) {
            return Ok(());
        }
        backend.linearize().await.map_err(|error| Error::Busy(error.to_string()))
    }

    async fn resolve(&self, url: &str) -> Result<ResolvedBlob, Error> {
        let target = self.authorize_read(url).await?;
        self.linearize().await?;
        self.look_up(&target)
    }

    async fn authorize_read(&self, url: &str) -> Result<AuthorizedTarget, Error> {
        access::authorize(self.api, url, BlobOperation::GetBlob, self.caller.address).await
    }

    fn look_up(&self, target: &AuthorizedTarget) -> Result<ResolvedBlob, Error> {
        let result = self.api.storage.backend.read(|blobs| {
            blobs
                .blob(target.account, &target.container, &target.blob)
                .map(to_wire_blob)
                .map_err(refusal_error)
        });
        result.unwrap_or_else(|| Err(Error::Failed("the cluster's state could not be read".into())))
    }

    async fn has_room(&self, url: &str, bytes: u64) -> Result<DataResponse, Error> {
        let target =
            access::authorize(self.api, url, BlobOperation::PutBlob, self.caller.address).await?;
        // A coordinator that reaches no majority could not commit the upload.
        self.linearize().await?;

        self.api.storage.ask_for_room(target.account, bytes).await.map_err(store_error)?;
        Ok(DataResponse::Kept)
    }

    /// After `Kept`, a worker deletes its own copy of the content.
    async fn is_stored(&self, url: &str, content: Manifest) -> Result<DataResponse, Error> {
        let (account, container, blob) = access::locate_blob(self.api, url).await?;
        self.linearize().await?;

        let storage = &self.api.storage;
        let stored = storage
            .backend
            .read(|blobs| blobs.blob(account, &container, &blob).ok().map(|blob| blob.content))
            .ok_or_else(|| Error::Failed("the cluster's state could not be read".into()))?;
        if stored != Some(content) {
            return Err(Error::BlobNotFound);
        }

        if !storage.has_all_copies(account, content).await {
            return Err(Error::Busy("the blob does not have all its copies".into()));
        }
        Ok(DataResponse::Kept)
    }

    async fn list(
        &self,
        url: &str,
        prefix: &str,
        from: &str,
        max: u32,
    ) -> Result<DataResponse, Error> {
        let target =
            access::authorize(self.api, url, BlobOperation::ListBlobs, self.caller.address).await?;
        self.linearize().await?;

        let max = max.clamp(1, LIST_MAX) as usize;
        let result = self.api.storage.backend.read(|blobs| {
            let page = blobs.list_blobs(target.account, &target.container, prefix, None, from, max);
            let page = page.map_err(refusal_error)?;
            let entry = |item: &BlobListEntry| match item {
                BlobListEntry::Blob(name, blob) => Some(((*name).to_owned(), to_wire_blob(blob))),
                BlobListEntry::Prefix(_) => None,
            };
            let blobs = page.items.iter().filter_map(entry).collect();
            Ok(DataResponse::Entries { blobs, next: page.next })
        });
        result.unwrap_or_else(|| Err(Error::Failed("the cluster's state could not be read".into())))
    }
}

fn to_wire_blob(blob: &blobs::BlobRecord) -> ResolvedBlob {
    ResolvedBlob {
        manifest: blob.content,
        etag: blob.version.etag_text(),
        content_md5: blob.headers().content_md5,
    }
}

fn refusal_error(code: RefusalCode) -> Error {
    match code {
        RefusalCode::ContainerNotFound => Error::ContainerNotFound,
        RefusalCode::BlobNotFound => Error::BlobNotFound,
        RefusalCode::Fenced => Error::Fenced,
        other => Error::Failed(format!("{other:?}")),
    }
}

fn store_error(error: chunks::Error) -> Error {
    match error {
        chunks::Error::Missing(id) => Error::Missing(id),
        chunks::Error::BadList { .. } => Error::Invalid(error.to_string()),
        chunks::Error::Full(_) | chunks::Error::Io { .. } => Error::Busy(error.to_string()),
        other => Error::Failed(other.to_string()),
    }
}
