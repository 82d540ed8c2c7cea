//! Operations on blobs, except for block list operations.

use super::body::{BodyStream, StoredBody};
use super::checksums::{BlobChecksums, ChecksumKinds};
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::respond::{self, BlobInfo};
use super::structured_body::{self, Encoder};
use super::{BlobApi, BlobTarget, range};
use crate::chunks::blob_address::is_blob_name;
use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use actix_web::http::StatusCode;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use lote_core::state::blobs::{BlobAction, Headers, Metadata};
use lote_core::state::reply::RecordVersion;
use lote_core::state::{CommandOutcome, Precondition, PreconditionFailure, RefusalCode};
use lote_shared::chunks::{self, Manifest, read};
use std::ops::Range;

/// Largest body of Put Blob: 5 000 MiB.
pub const PUT_MAX: u64 = 5_000 * 1024 * 1024;

/// Maximum length of a range for which a client can request a checksum.
const CHECKSUM_RANGE_MAX: u64 = 4 * 1024 * 1024;

/// Refuses a missing container or an unmet condition early, before the body is uploaded. The state
/// machine makes the final check.
pub async fn check_target(
    call: &BlobCall<'_>,
    condition: Option<&Precondition>,
) -> Result<(), Error> {
    call.api.storage.backend.linearize().await?;
    let result = call.api.storage.backend.read(|blobs| {
        blobs.container(call.account.id, &call.container)?;
        let blob = blobs.blob(call.account.id, &call.container, &call.blob).ok();
        // A lease is checked before a condition.
        condition
            .map(|_| call.check_write_lease(blob.and_then(|blob| blob.lease())))
            .transpose()?;
        Ok::<_, Error>(blob.map(|blob| blob.version))
    });
    let version = result.unwrap_or_else(|| Err(Code::InternalError.into()))?;
    condition.map_or(Ok(()), |condition| call.check_write(condition, version))
}

pub async fn put(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let mut headers = call.stored_headers(true)?;
    let metadata = call.stored_metadata()?;

    let mut expected = BlobChecksums::expected_for_body(call)?;
    // The blob's MD5 takes precedence over the transfer's MD5.
    expected.md5 = headers.content_md5.or(expected.md5);
    check_target(call, Some(&condition)).await?;

    let kinds = ChecksumKinds { md5: true, ..expected.kinds_to_compute() };
    let StoredBody { content, checksums } =
        body.store(call, call.content_length(), PUT_MAX, kinds).await?;
    expected.check(&checksums)?;
    headers.content_md5 = checksums.md5;

    let action = put_action(call, condition, content, headers, metadata);
    let outcome = call.propose(action).await?;
    let mut response = respond::changed_response(StatusCode::CREATED, outcome_version(&outcome));
    checksums.write_headers(response.headers_mut());
    Ok(response)
}

/// Writes a whole blob outside a Blob request. The caller must have checked the right to write it.
pub async fn put_file(
    api: &BlobApi,
    target: BlobTarget<'_>,
    body: &mut BodyStream,
    length: Option<u64>,
    content_type: Option<String>,
) -> Result<(), Error> {
    let BlobTarget { account, container, blob: name } = target;
    if !is_blob_name(name) {
        let reason = format!("`{name}` is not a valid blob name.");
        return Err(Error::new(Code::InvalidResourceName).because(reason));
    }

    api.storage.backend.linearize().await?;
    let result = api.storage.backend.read(|blobs| blobs.container(account, container).map(|_| ()));
    result.unwrap_or(Err(RefusalCode::ContainerNotFound))?;

    let kinds = ChecksumKinds { md5: true, ..ChecksumKinds::default() };
    let StoredBody { content, checksums } =
        body.store_for(api, target, length, PUT_MAX, kinds).await?;

    let action = BlobAction::Put {
        container: container.to_owned(),
        blob: name.to_owned(),
        condition: Precondition::default(),
        content,
        headers: Headers { content_type, content_md5: checksums.md5, ..Headers::default() },
        metadata: Metadata::default(),
        composed: None,
    };
    api.storage.propose(account, action, None).await??;
    Ok(())
}

/// Builds the action that writes a whole block blob.
pub fn put_action(
    call: &BlobCall,
    condition: Precondition,
    content: Manifest,
    headers: Headers,
    metadata: Metadata,
) -> BlobAction {
    BlobAction::Put {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition,
        content,
        headers,
        metadata,
        composed: None,
    }
}

pub fn outcome_version(outcome: &CommandOutcome) -> Option<RecordVersion> {
    match outcome {
        CommandOutcome::Blob(version) | CommandOutcome::Record(version) => Some(*version),
        _ => None,
    }
}

/// Looks up the blob and checks the read's conditions.
pub async fn find(call: &BlobCall<'_>) -> Result<(BlobInfo, Manifest), Error> {
    let condition = call.condition()?;
    call.api.storage.backend.linearize().await?;
    let result = call.api.storage.backend.read(|blobs| {
        let blob = blobs.blob(call.account.id, &call.container, &call.blob)?;
        match condition.judge(Some(blob.version)) {
            Ok(()) => Ok((BlobInfo::from_blob(blob), blob.content)),
            Err(PreconditionFailure::Changed) => Err(Error::new(Code::ConditionNotMet)),
            Err(PreconditionFailure::NotChanged) => Err(Error::new(Code::ConditionNotMet)
                .with_status(StatusCode::NOT_MODIFIED)
                .with_header("etag", format!("\"{}\"", blob.version.etag_text()))
                .with_header("last-modified", blob.version.modified.to_http_date())),
        }
    });
    result.unwrap_or_else(|| Err(Code::InternalError.into()))
}

pub async fn get(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let (info, content) = find(call).await?;

    let requested = call.header("x-ms-range").or_else(|| call.header("range"));
    let size = info.length;
    let range = range::resolve(requested, size).map_err(|_| {
        Error::new(Code::InvalidRange).with_header("content-range", format!("bytes */{size}"))
    })?;
    let is_partial = range.is_some();
    let bytes = range.unwrap_or(0..size);

    let is_structured = call.header(structured_body::HEADER).is_some();
    if let Some(requested) = requested_range_checksums(call) {
        if is_structured {
            let reason = "A structured body already contains checksums, so no other checksum can \
                be requested.";
            return Err(Error::new(Code::InvalidHeaderValue).because(reason));
        }
        return range_with_checksums(call, &info, content, is_partial.then_some(bytes), requested)
            .await;
    }

    let status = if is_partial { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let length = bytes.end - bytes.start;
    let stream = read::stream(call.api.storage.chunks.clone(), content, bytes.clone());
    let mut stream = Box::pin(stream.peekable());
    if let Some(Err(error)) = stream.as_mut().peek().await
        && let Some(refusal) = explain_failed_read(call, error)
    {
        return Err(refusal);
    }

    // A later chunk that is damaged or missing aborts the connection, because the content length
    // has already been sent. A client that resumes at that chunk gets the reason.
    let stream = stream.inspect_err(
        |error| tracing::error!(%error, "could not read a blob, so its download was aborted"),
    );
    let stream = stream.map_err(std::io::Error::other);

    let mut builder = HttpResponse::build(status);
    let mut response = if is_structured {
        let mut encoder = Encoder::new(length);
        let encoded_length = encoder.encoded_length();
        let prefix = encoder.begin();
        let pieces = |pieces: Vec<Bytes>| {
            futures::stream::iter(pieces.into_iter().map(Ok::<_, std::io::Error>))
        };
        let rest = stream.map_ok(move |bytes| pieces(encoder.push(bytes))).try_flatten();
        builder.body(SizedStream::new(encoded_length, pieces(prefix).chain(rest)))
    } else {
        builder.body(SizedStream::new(length, stream))
    };

    let headers = response.headers_mut();
    if is_structured {
        respond::set_header(headers, structured_body::LENGTH_HEADER, &length.to_string());
    }
    info.write_headers(headers, call.overrides(), is_partial);
    if is_partial {
        respond::set_header(headers, "content-range", &content_range(&bytes, size));
    }
    Ok(response)
}

fn explain_failed_read(call: &BlobCall<'_>, error: &chunks::Error) -> Option<Error> {
    let storage = &call.api.storage;
    if let Some(reason) = storage.outage_reason(error) {
        return Some(Error::new(Code::ServerBusy).because(reason));
    }

    let chunk = error.lacking_chunk()?;
    tracing::error!(%error, "could not read a blob, so its download was refused");
    if storage.losses.confirm(chunk) {
        return Some(Error::new(Code::BlobLost).because("Upload it again, or delete it."));
    }

    let reason = "A part of this file is damaged or missing, and no coordinator has supplied a \
        copy. `lote storage verify` finds out whether the file is lost.";
    Some(Error::new(Code::InternalError).because(reason))
}

fn content_range(bytes: &Range<u64>, size: u64) -> String {
    format!("bytes {}-{}/{size}", bytes.start, bytes.end - 1)
}

/// The checksums that the `x-ms-range-get-content-…` headers request.
fn requested_range_checksums(call: &BlobCall) -> Option<ChecksumKinds> {
    let is_requested =
        |name: &str| call.header(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let kinds = ChecksumKinds {
        md5: is_requested("x-ms-range-get-content-md5"),
        crc64: is_requested("x-ms-range-get-content-crc64"),
    };
    (kinds != ChecksumKinds::default()).then_some(kinds)
}

/// Serves a short range with its checksums, which go into the headers and so must be computed
/// first.
async fn range_with_checksums(
    call: &BlobCall<'_>,
    info: &BlobInfo,
    content: Manifest,
    range: Option<Range<u64>>,
    kinds: ChecksumKinds,
) -> Result<HttpResponse, Error> {
    let Some(bytes) = range.filter(|range| range.end - range.start <= CHECKSUM_RANGE_MAX) else {
        let reason = "A checksum can be requested only for a range of at most 4 MiB.";
        return Err(Error::new(Code::OutOfRangeInput).because(reason));
    };

    let stream = read::stream(call.api.storage.chunks.clone(), content, bytes.clone());
    let body = stream.try_fold(Vec::new(), |mut buffer, piece| async move {
        buffer.extend_from_slice(&piece);
        Ok(buffer)
    });
    let body = body.await?;

    let checksums = BlobChecksums::compute(&body, kinds);
    let mut response = HttpResponse::PartialContent().body(body);
    let headers = response.headers_mut();
    info.write_headers(headers, call.overrides(), true);
    respond::set_header(headers, "content-range", &content_range(&bytes, info.length));
    checksums.write_headers(headers);
    Ok(response)
}

pub async fn properties(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let (info, _) = find(call).await?;

    // Report the blob's length without sending a body.
    let empty_body = futures::stream::empty::<Result<Bytes, std::io::Error>>();
    let is_head = call.head.method == "HEAD";
    let length = if is_head { info.length } else { 0 };
    let mut response = HttpResponse::Ok().body(SizedStream::new(length, empty_body));
    let headers = response.headers_mut();
    info.write_headers(headers, call.overrides(), false);

    let tier = info.labels.tier.as_deref();
    respond::set_header(headers, "x-ms-access-tier", tier.unwrap_or(respond::DEFAULT_TIER));
    if tier.is_none() {
        respond::set_header(headers, "x-ms-access-tier-inferred", "true");
    }
    if let Some(changed) = info.labels.tier_changed {
        respond::set_header(headers, "x-ms-access-tier-change-time", &changed.to_http_date());
    }

    Ok(response)
}

pub async fn delete(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    match call.header("x-ms-delete-snapshots") {
        None | Some("include") => {}
        // There is nothing to delete, because Lote has no blob snapshots. Only check that the blob
        // exists.
        Some("only") => {
            find(call).await?;
            return Ok(respond::changed_response(StatusCode::ACCEPTED, None));
        }
        Some(_) => {
            let reason = "The header x-ms-delete-snapshots must be `include` or `only`.";
            return Err(Error::new(Code::InvalidHeaderValue).because(reason));
        }
    }

    if call.query("deletetype").is_some() {
        return Err(Error::not_implemented("permanently deleting a soft-deleted blob"));
    }

    let action = BlobAction::Delete {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition: call.condition()?,
    };
    call.propose(action).await?;

    let mut response = respond::changed_response(StatusCode::ACCEPTED, None);
    respond::set_header(response.headers_mut(), "x-ms-delete-type-permanent", "true");
    Ok(response)
}

pub async fn set_properties(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let action = BlobAction::SetHeaders {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition: call.condition()?,
        headers: call.stored_headers(false)?,
    };
    let outcome = call.propose(action).await?;
    Ok(respond::changed_response(StatusCode::OK, outcome_version(&outcome)))
}
