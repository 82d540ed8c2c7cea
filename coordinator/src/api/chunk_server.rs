//! The server side of `/lote/data/1` and `/lote/data/2` (`lote_shared::protocol_io::data`).
//!
//! Each stream is served by one call of [`serve_stream`], which holds at most one chunk in memory.
//! Received chunks wait on disk for the commit; if the stream breaks, garbage collection removes
//! them. Requests are answered in order, so a slow reader slows only itself down.

pub mod access;
mod own_results;
mod results;
mod reusable_stream;
#[cfg(test)]
mod tests;

pub(crate) use reusable_stream::serve_reusable_stream;

use self::access::AuthorizedTarget;
use crate::api::blob::BlobApi;
use crate::api::blob::operation::BlobOperation;
use crate::api::blob::tier_and_tags::{TierAndTags, tags_from_header};
use crate::engine::Engine;
use lote_core::state::blobs::{BlobAction, BlobListEntry, Headers};
use lote_core::state::{CommandOutcome, Precondition, RefusalCode, blobs};
use lote_shared::chunks::fetch::{self, receive_chunk};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::store::{ChunkHold, ChunkWriteGroup};
use lote_shared::chunks::verify_manifest::check;
use lote_shared::chunks::{self, ChunkId, ChunkLayout, ChunkPosition, Manifest};
use lote_shared::network::PeerId;
use lote_shared::protocol_io::data::{
    self, BlobHeaders, DataRequest, DataResponse, Error, HAVE_MAX, LIST_MAX, ResolvedBlob,
};
use lote_types::model::Producer;
use lote_types::model::result_stamp::ResultStamp;
use lote_types::protocol::content_transfer::TAGS_HEADER;
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata};
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// Maximum total length of metadata names and values, as over HTTP.
const METADATA_MAX: usize = 8 * 1024;
/// Maximum length of a header that is stored with a blob, as over HTTP.
const HEADER_MAX: usize = 1024;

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

/// Answers requests until the peer ends the conversation.
pub async fn serve_stream<S>(
    stream: &mut S,
    api: &BlobApi,
    caller: StreamPeer,
) -> Result<(), fetch::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut server = ChunkServer::new(api, caller);
    while let Some(request) = data::receive::<DataRequest>(stream).await? {
        let answer = server.handle_request(stream, request).await?;
        write_answer(stream, &answer).await?;
        stream.flush().await?;
    }
    Ok(())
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
    /// Set while the only chunk in the group is this small file, which is already durable.
    durable_file: Option<Manifest>,
}

/// A response, and the raw bytes that follow it.
type ResponseAndBytes = (DataResponse, Option<Vec<u8>>);

/// Writes an answer without flushing.
async fn write_answer(
    stream: &mut (impl AsyncWrite + Unpin),
    (response, bytes): &ResponseAndBytes,
) -> Result<(), fetch::Error> {
    data::send(stream, response).await?;
    if let Some(bytes) = bytes {
        stream.write_all(bytes).await?;
    }
    Ok(())
}

impl<'a> ChunkServer<'a> {
    fn new(api: &'a BlobApi, caller: StreamPeer) -> ChunkServer<'a> {
        ChunkServer {
            api,
            caller,
            group: None,
            hold: None,
            is_state_current: false,
            durable_file: None,
        }
    }

    /// Handles one request. Only a `Put` whose bytes cannot be trusted ends the conversation; other
    /// errors get a response.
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
                self.put(id, seal, bytes).await.map(|()| DataResponse::Stored)
            }
            DataRequest::Have { ids } => self.have(ids).await,
            DataRequest::Resolve { url } => self.resolve(&url).await.map(DataResponse::Resolved),
            DataRequest::Read { url, known } => match self.read_file(&url, known).await {
                Ok(answer) => return Ok(answer),
                Err(error) => Err(error),
            },
            DataRequest::List { url, prefix, from, max } => {
                self.list(&url, &prefix, &from, max).await
            }
            DataRequest::Commit { url, manifest, headers, metadata } => {
                self.commit(&url, manifest, headers, metadata, None).await
            }
            DataRequest::Keep => self.keep().await,
            DataRequest::Result { producer, manifest, is_log } => {
                let kind = if is_log { ResultKind::Output } else { ResultKind::default() };
                self.store_result(
                    producer,
                    None,
                    manifest,
                    ResultMetadata { kind, ..ResultMetadata::default() },
                )
                .await
            }
            DataRequest::ResultWithFacts { ticket, manifest, facts } => {
                self.store_result(ticket.producer, Some(&ticket), manifest, facts).await
            }
            DataRequest::ResultAnnounced { ticket, bytes } => {
                self.check_quota(&ticket, bytes).await
            }
            DataRequest::ResultUnsent { ticket, kind, reason } => {
                self.record_unsent(&ticket, kind, &reason).await
            }
            DataRequest::LogEnds { producer, manifest, ends } => {
                self.store_logs(producer, manifest, ends).await
            }
            DataRequest::Output { producer, url, manifest, headers, metadata } => {
                self.commit(&url, manifest, headers, metadata, Some(producer)).await
            }
            DataRequest::HasRoom { url, bytes } => self.has_room(&url, bytes).await,
            DataRequest::IsStored { url, manifest } => self.is_stored(&url, manifest).await,
        };

        Ok((response.unwrap_or_else(DataResponse::Error), None))
    }

    async fn read_chunk(&self, id: ChunkId) -> Result<(Seal, Vec<u8>), Error> {
        let local_only = self.caller.is_coordinator;
        let store = if local_only {
            self.api.storage.chunks.local()
        } else {
            self.api.storage.chunks.clone()
        };

        let read = tokio::task::spawn_blocking(move || store.read(id)).await;
        match read.unwrap_or(Err(chunks::Error::Stopped)) {
            Ok((bytes, seal)) => Ok((seal, bytes)),
            Err(error) => match self.api.storage.outage_reason(&error) {
                Some(reason) if !local_only => Err(Error::Busy(reason)),
                _ => Err(store_error(error)),
            },
        }
    }

    /// Runs a closure on the group of uncommitted chunks, on a blocking thread.
    async fn with_group<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut ChunkWriteGroup) -> Result<T, chunks::Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.durable_file = None;
        self.hold.get_or_insert_with(|| self.api.storage.chunks.hold());
        let mut group =
            self.group.take().unwrap_or_else(|| self.api.storage.chunks.local().group());
        let working = self.api.storage.chunks.run_blocking(move |_| Ok((work(&mut group), group)));
        let (result, group) = working.await.map_err(store_error)?;
        self.group = Some(group);
        result.map_err(store_error)
    }

    /// Stores a verified chunk. If an upload begins with a small file, its commit comes next. Such
    /// a file is synced at once, so that the commit needs no second blocking call.
    async fn put(&mut self, id: ChunkId, seal: Seal, bytes: Vec<u8>) -> Result<(), Error> {
        let file = Manifest { length: bytes.len() as u64, root: id, tree: ChunkLayout::Chunk };
        let is_small_file = seal.position == ChunkPosition::Whole && data::is_small_file(&file);
        let syncs_now = self.hold.is_none() && is_small_file;

        let store = move |group: &mut ChunkWriteGroup| {
            group.add_sealed(id, &seal, &bytes)?;
            if syncs_now { group.commit() } else { Ok(()) }
        };
        self.with_group(store).await?;

        self.durable_file = syncs_now.then_some(file);
        Ok(())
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

    async fn keep(&mut self) -> Result<DataResponse, Error> {
        if !self.caller.is_coordinator {
            return Err(Error::Denied(
                "only coordinators may store file chunks without committing them to a blob".into(),
            ));
        }

        if self.durable_file.take().is_none() {
            self.with_group(ChunkWriteGroup::commit).await?;
        }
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
        let target =
            access::authorize(self.api, url, BlobOperation::GetBlob, self.caller.address).await?;
        self.linearize().await?;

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

    async fn read_file(
        &self,
        url: &str,
        known: Option<ChunkId>,
    ) -> Result<ResponseAndBytes, Error> {
        let blob = self.resolve(url).await?;
        let root = blob.manifest.root;
        if !data::is_small_file(&blob.manifest) || known == Some(root) {
            return Ok((DataResponse::Resolved(blob), None));
        }

        let (_, bytes) = self.read_chunk(root).await?;
        Ok((DataResponse::SmallFile { root, length: bytes.len() as u32 }, Some(bytes)))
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

    /// Makes the manifest's content durable on this coordinator.
    async fn make_durable(&mut self, manifest: Manifest) -> Result<(), Error> {
        if self.durable_file.take() == Some(manifest) {
            return Ok(());
        }

        let store = self.api.storage.chunks.clone();
        // First give this conversation's chunks their final names, then check all chunks of the
        // manifest.
        self.with_group(move |group| {
            group.flush()?;
            check(&store, group, &manifest)?;
            group.commit()
        })
        .await
    }

    async fn commit(
        &mut self,
        url: &str,
        manifest: Manifest,
        headers: BlobHeaders,
        mut metadata: Vec<(String, String)>,
        producer: Option<Producer>,
    ) -> Result<DataResponse, Error> {
        let AuthorizedTarget { account, container, blob, only_if_new } =
            access::authorize(self.api, url, BlobOperation::PutBlob, self.caller.address).await?;
        let headers = validate_headers(headers)?;
        let tags = take_tags(&mut metadata)?;
        check_metadata(&metadata)?;
        self.make_durable(manifest).await?;

        let condition = match ResultStamp::find(&metadata).filter(|_| !only_if_new) {
            Some(stamp) => self.replace_only_own(account, &container, &blob, &stamp).await?,
            None => Precondition {
                if_none_match: only_if_new.then(|| vec!["*".to_owned()]),
                ..Precondition::default()
            },
        };
        let mut metadata = own_results::seal(metadata, &blob, &manifest);
        if let Some(tags) = tags {
            metadata = tags.join(metadata);
        }
        let action = BlobAction::Put {
            container,
            blob,
            condition,
            content: manifest,
            headers,
            metadata,
            composed: None,
        };

        let producer = match (producer, self.caller.peer) {
            (None, _) => None,
            (Some(producer), Some(peer)) => Some((producer, peer.to_string())),
            (Some(_), None) => {
                return Err(Error::Denied("only a worker may upload a task's output".into()));
            }
        };

        let reply = self.api.storage.propose(account, action, producer).await;
        match reply.map_err(|error| Error::Busy(error.to_string()))? {
            Ok(CommandOutcome::Blob(version)) => {
                // From now on, the blob's record protects its chunks.
                self.hold = None;
                Ok(DataResponse::Committed { etag: version.etag_text() })
            }
            Ok(_) => Err(Error::Failed(
                "internal error: saving the blob returned an unexpected result".into(),
            )),
            // The next try sees the blob that has just been written, and decides again.
            Err(refusal) if !only_if_new && own_results::has_lost_race(refusal.code) => {
                Err(Error::Busy("the blob has changed during the upload".into()))
            }
            Err(refusal) if refusal.code == RefusalCode::BlobAlreadyExists => Err(Error::Denied(
                "the blob already exists, and the shared access signature does not allow \
                 overwriting it"
                    .into(),
            )),
            Err(refusal) if refusal.code == RefusalCode::PersonalLimitReached => {
                Err(Error::Denied(refusal.detail))
            }
            Err(refusal) => Err(refusal_error(refusal.code)),
        }
    }
}

fn to_wire_blob(blob: &blobs::BlobRecord) -> ResolvedBlob {
    ResolvedBlob {
        manifest: blob.content,
        etag: blob.version.etag_text(),
        content_md5: blob.headers().content_md5,
    }
}

fn validate_headers(headers: BlobHeaders) -> Result<Headers, Error> {
    let values = [
        &headers.content_type,
        &headers.content_encoding,
        &headers.content_language,
        &headers.content_disposition,
        &headers.cache_control,
    ];
    if values
        .into_iter()
        .flatten()
        .any(|text| text.len() > HEADER_MAX || text.contains(['\r', '\n', '\0']))
    {
        return Err(Error::Invalid(
            "a header of the blob is too long or contains a line break".into(),
        ));
    }

    Ok(Headers {
        content_type: headers.content_type,
        content_encoding: headers.content_encoding,
        content_language: headers.content_language,
        content_disposition: headers.content_disposition,
        cache_control: headers.cache_control,
        content_md5: headers.content_md5,
    })
}

/// Takes the blob's tags out of a commit's metadata.
fn take_tags(metadata: &mut Vec<(String, String)>) -> Result<Option<TierAndTags>, Error> {
    let Some(index) = metadata.iter().position(|(name, _)| name == TAGS_HEADER) else {
        return Ok(None);
    };

    let (_, text) = metadata.remove(index);
    let tags = tags_from_header(&text).map_err(|error| Error::Invalid(error.detail))?;
    Ok(Some(TierAndTags { tags, ..TierAndTags::default() }))
}

fn check_metadata(metadata: &[(String, String)]) -> Result<(), Error> {
    let size: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    let is_name = |name: &str| {
        name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
            && name.bytes().next().is_some_and(|b| !b.is_ascii_digit())
    };
    if size <= METADATA_MAX && metadata.iter().all(|(name, _)| is_name(name)) {
        Ok(())
    } else {
        Err(Error::Invalid("the blob's metadata is too long or contains an invalid name".into()))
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
