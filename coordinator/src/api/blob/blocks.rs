//! Staging blocks and committing block lists.
//!
//! This module composes a commit, and the state machine validates it. If a block was staged or the
//! blob was written in between, the commit is refused and composed again
//! (`docs/development/decisions/0003-blob-extents.md`).

use super::blobs::{check_target, outcome_version};
use super::body::{BodyStream, StoredBody};
use super::checksums::{BlobChecksums, ChecksumKinds};
use super::containers::{losses_to_omit, xml_response};
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::xml::{self, BlockSource};
use super::{BlobApi, BlobTarget, copy, respond};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::state::blobs::{BlobAction, BlockListBasis, Headers, Metadata};
use lote_core::state::reply::RecordVersion;
use lote_core::state::{Precondition, RefusalCode};
use lote_shared::chunks::concatenate::{FilePart, compose};
use lote_shared::chunks::{ChunkStore, FileWriter, Manifest, read};
use lote_types::protocol::codec;
use std::collections::BTreeMap;

/// Largest block: 4 000 MiB.
pub const BLOCK_MAX: u64 = 4_000 * 1024 * 1024;
/// Maximum size of a Put Block List body, in bytes.
const LIST_BODY_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a stored list of committed blocks, in bytes.
const STORED_LIST_MAX: u64 = 16 * 1024 * 1024;
/// The encoding version of stored block lists.
const LIST_VERSION: u8 = 1;
/// Block ids have at most 64 bytes before base64.
const ID_MAX: usize = 64;
/// Maximum number of tries to compose a commit; after that, the client has to retry.
const ATTEMPTS_MAX: usize = 5;

/// The id and length of each block, in content order.
type BlockLengths = Vec<(String, u64)>;

pub async fn put(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let id = block_id(call)?;
    let expected = BlobChecksums::expected_for_body(call)?;
    check_target(call, None).await?;

    let stored =
        body.store(call, call.content_length(), BLOCK_MAX, expected.kinds_to_compute()).await?;
    expected.check(&stored.checksums)?;
    stage(call, id, stored).await
}

pub async fn put_from_url(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let id = block_id(call)?;
    check_target(call, None).await?;
    let source = copy::load_source(call, call.header("x-ms-source-range"), BLOCK_MAX).await?;
    stage(call, id, source.stored).await
}

fn block_id(call: &BlobCall) -> Result<String, Error> {
    let id = call.query("blockid").unwrap_or_default();
    if !STANDARD.decode(id).is_ok_and(|bytes| (1..=ID_MAX).contains(&bytes.len())) {
        let reason = "The parameter blockid must be 1 to 64 bytes, encoded in base64.";
        return Err(Error::new(Code::InvalidQueryParameterValue).because(reason));
    }
    Ok(id.to_owned())
}

async fn stage(call: &BlobCall<'_>, id: String, stored: StoredBody) -> Result<HttpResponse, Error> {
    let container = call.container.clone();
    let blob = call.blob.clone();
    call.propose(BlobAction::Stage { container, blob, id, content: stored.content }).await?;

    let mut response = respond::changed_response(StatusCode::CREATED, None);
    stored.checksums.write_headers(response.headers_mut());
    Ok(response)
}

/// The inputs of a commit, read from the state at one moment.
struct CommitSources {
    generation: u64,
    /// Staged blocks that the list names.
    staged: BTreeMap<String, Manifest>,
    committed: Option<CommittedBlob>,
}

/// The blob's currently committed version.
struct CommittedBlob {
    version: RecordVersion,
    content: Manifest,
    /// The file that holds the blob's block list, if the blob was committed from blocks.
    list: Option<Manifest>,
}

pub async fn commit(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let headers = call.stored_headers(false)?;
    let metadata = call.stored_metadata()?;

    let expected = BlobChecksums::expected_for_body(call)?;
    let text = body.read(LIST_BODY_MAX).await?;
    expected.check(&BlobChecksums::compute(&text, expected.kinds_to_compute()))?;
    let block_list = xml::parse_block_list(&text)?;

    check_target(call, Some(&condition)).await?;
    for _ in 0..ATTEMPTS_MAX {
        let target =
            BlobTarget { account: call.account.id, container: &call.container, blob: &call.blob };
        let (content, composed) = compose_current(call.api, target, &block_list).await?;
        let action = BlobAction::Put {
            container: call.container.clone(),
            blob: call.blob.clone(),
            condition: condition.clone(),
            content,
            headers: headers.clone(),
            metadata: metadata.clone(),
            composed: Some(composed),
        };
        if let Some(outcome) = call.propose_composed(action).await? {
            return Ok(respond::changed_response(StatusCode::CREATED, outcome_version(&outcome)));
        }
    }

    Err(blocks_changed_error())
}

fn blocks_changed_error() -> Error {
    Error::new(Code::ServerBusy).because(
        "Other requests kept changing the blob's blocks while they were being committed; try \
             again.",
    )
}

/// Stages a block outside a Blob request. The caller must have checked the right to write the blob.
pub async fn put_part(
    api: &BlobApi,
    target: BlobTarget<'_>,
    id: String,
    body: &mut BodyStream,
    length: Option<u64>,
) -> Result<(), Error> {
    let StoredBody { content, .. } =
        body.store_for(api, target, length, BLOCK_MAX, ChecksumKinds::default()).await?;
    let container = target.container.to_owned();
    let blob = target.blob.to_owned();
    api.storage
        .propose(target.account, BlobAction::Stage { container, blob, id, content }, None)
        .await??;
    Ok(())
}

/// Commits the blocks from [`put_part`] as a blob, without checking rights.
pub async fn commit_parts(
    api: &BlobApi,
    target: BlobTarget<'_>,
    ids: Vec<String>,
    content_type: Option<String>,
) -> Result<(), Error> {
    let block_list: Vec<_> = ids.into_iter().map(|id| (BlockSource::Uncommitted, id)).collect();
    api.storage.backend.linearize().await?;

    for _ in 0..ATTEMPTS_MAX {
        let (content, composed) = compose_current(api, target, &block_list).await?;
        let action = BlobAction::Put {
            container: target.container.to_owned(),
            blob: target.blob.to_owned(),
            condition: Precondition::default(),
            content,
            headers: Headers { content_type: content_type.clone(), ..Headers::default() },
            metadata: Metadata::default(),
            composed: Some(composed),
        };
        match api.storage.propose(target.account, action, None).await? {
            Err(refusal) if refusal.code == RefusalCode::Fenced => {}
            reply => return reply.map(drop).map_err(Error::from),
        }
    }

    Err(blocks_changed_error())
}

/// Composes a blob's content from the current versions of these blocks.
async fn compose_current(
    api: &BlobApi,
    target: BlobTarget<'_>,
    block_list: &[(BlockSource, String)],
) -> Result<(Manifest, BlockListBasis), Error> {
    let sources = read_commit_sources(api, target, block_list)?;
    let generation = sources.generation;

    let list = block_list.to_vec();
    let composing =
        api.storage.chunks.run_blocking(move |chunks| Ok(compose_list(chunks, &list, sources)));
    let (content, list, base) = composing.await??;
    Ok((content, BlockListBasis { generation, base, list }))
}

fn read_commit_sources(
    api: &BlobApi,
    BlobTarget { account, container, blob }: BlobTarget<'_>,
    block_list: &[(BlockSource, String)],
) -> Result<CommitSources, Error> {
    let result = api.storage.backend.read(|blobs| {
        let staged_set = blobs.staged(account, container, blob)?;
        let mut staged = BTreeMap::new();
        if let Some(staged_set) = staged_set {
            for (_, id) in block_list {
                if let Some(block) = staged_set.blocks.get(id.as_str()) {
                    staged.insert(id.clone(), block.content);
                }
            }
        }

        let committed = blobs.blob(account, container, blob).ok().map(|blob| CommittedBlob {
            version: blob.version,
            content: blob.content,
            list: blob.blocks.as_deref().copied(),
        });

        Ok(CommitSources {
            generation: staged_set.map_or(0, |staged_set| staged_set.generation),
            staged,
            committed,
        })
    });
    result.unwrap_or_else(|| Err(Code::InternalError.into()))
}

/// Returns the blob's new content, the file with its block list, and the ETag on which the commit
/// depends.
fn compose_list(
    chunks: &ChunkStore,
    block_list: &[(BlockSource, String)],
    sources: CommitSources,
) -> Result<(Manifest, Manifest, Option<u64>), Error> {
    let mut base = None;
    let mut ranges = None;
    let mut parts = Vec::with_capacity(block_list.len());
    let mut lengths = BlockLengths::with_capacity(block_list.len());

    for (source, id) in block_list {
        let staged = sources.staged.get(id).filter(|_| *source != BlockSource::Committed);
        let part = match (staged, &sources.committed) {
            (Some(content), _) => FilePart::whole(*content),
            (None, Some(committed)) if *source != BlockSource::Uncommitted => {
                base = Some(committed.version.etag);
                let ranges = match &ranges {
                    Some(ranges) => ranges,
                    None => ranges.insert(committed_ranges(chunks, committed)?),
                };
                let range = ranges.get(id).cloned().ok_or_else(|| unknown_block(id))?;
                FilePart { manifest: committed.content, range }
            }
            _ => return Err(unknown_block(id)),
        };
        lengths.push((id.clone(), part.range.end - part.range.start));
        parts.push(part);
    }

    let content = compose(chunks, &parts)?;
    let bytes =
        codec::encode(LIST_VERSION, &lengths).map_err(|_| Error::new(Code::BlockListTooLong))?;
    let (list, ()) = FileWriter::new(chunks, ()).copy_from(bytes.as_slice())?;
    Ok((content, list, base))
}

fn unknown_block(id: &str) -> Error {
    Error::new(Code::InvalidBlockList).because(format!("There is no block `{id}`."))
}

/// The byte range of each committed block. A repeated id maps to its last range.
fn committed_ranges(
    chunks: &ChunkStore,
    committed: &CommittedBlob,
) -> Result<BTreeMap<String, std::ops::Range<u64>>, Error> {
    let mut start = 0;
    let lengths = committed_lengths(chunks, committed.list.as_ref())?;
    Ok(lengths
        .into_iter()
        .map(|(id, length)| {
            let range = start..start + length;
            start = range.end;
            (id, range)
        })
        .collect())
}

fn committed_lengths(chunks: &ChunkStore, list: Option<&Manifest>) -> Result<BlockLengths, Error> {
    let Some(list) = list else { return Ok(BlockLengths::new()) };
    let bytes = read::read_all(chunks, list, STORED_LIST_MAX)?;
    codec::decode(LIST_VERSION, &bytes, STORED_LIST_MAX).map_err(|error| {
        tracing::error!(%error, "a request failed, because a blob's list of committed blocks could \
                                 not be read");
        Code::InternalError.into()
    })
}

pub async fn list(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let kind = call.query("blocklisttype").unwrap_or("committed").to_ascii_lowercase();
    let (want_committed, want_staged) = match kind.as_str() {
        "committed" => (true, false),
        "uncommitted" => (false, true),
        "all" => (true, true),
        _ => {
            return Err(Error::new(Code::InvalidQueryParameterValue)
                .because("The parameter blocklisttype must be committed, uncommitted or all."));
        }
    };
    let omitted = losses_to_omit(call);

    call.api.storage.backend.linearize().await?;
    let result = call.api.storage.backend.read(|blobs| {
        let account = call.account.id;
        let container = &call.container;
        let blob = &call.blob;
        let staged_set = blobs.staged(account, container, blob)?;
        let blob = match blobs.blob(account, container, blob) {
            Err(missing) if staged_set.is_none() => return Err(Error::from(missing)),
            other => other.ok().filter(|blob| omitted.is_blob_intact(blob)),
        };

        let staged: BlockLengths = staged_set
            .filter(|_| want_staged)
            .map(|staged_set| {
                staged_set
                    .blocks
                    .iter()
                    .filter(|(_, block)| omitted.is_intact(&block.content))
                    .map(|(id, block)| (id.to_string(), block.content.length))
                    .collect()
            })
            .unwrap_or_default();
        Ok((
            blob.map(|blob| (blob.version, blob.content.length, blob.blocks.as_deref().copied())),
            staged,
        ))
    });
    let (blob, staged) = result.unwrap_or_else(|| Err(Code::InternalError.into()))?;

    let list = blob.and_then(|(_, _, list)| list).filter(|_| want_committed);
    let chunks = call.api.storage.chunks.clone();
    let reading = tokio::task::spawn_blocking(move || committed_lengths(&chunks, list.as_ref()));
    let committed = reading.await.map_err(|_| Error::new(Code::InternalError))??;

    let mut response = xml_response(xml::block_list(
        want_committed.then_some(committed.as_slice()),
        want_staged.then_some(staged.as_slice()),
    ));
    let headers = response.headers_mut();
    if let Some((version, _, _)) = blob {
        respond::set_version_headers(headers, version);
    }
    let length = blob.map_or(0, |(_, length, _)| length);
    respond::set_header(headers, "x-ms-blob-content-length", &length.to_string());
    Ok(response)
}
