//! Operations on blobs, except for block list operations.

use super::body::{Body, Stored};
use super::call::Call;
use super::error::{Code, Error};
use super::respond::{self, BlobFacts};
use super::structured::{self, Encoder};
use super::sums::{SumKinds, Sums};
use super::{BlobApi, range};
use crate::data::address::is_blob_name;
use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use actix_web::http::StatusCode;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use lote_core::state::blobs::{BlobAction, Headers, Metadata};
use lote_core::state::reply::Version;
use lote_core::state::{Condition, Outcome, RefusalCode, Unmet};
use lote_shared::chunks::{Manifest, read};
use lote_types::model::AccountId;
use std::ops::Range;

/// Largest body of Put Blob: 5 000 MiB.
pub const PUT_MAX: u64 = 5_000 * 1024 * 1024;

/// Maximum length of a range for which a client can request a checksum.
const SUMMED_MAX: u64 = 4 * 1024 * 1024;

/// Refuses a missing container or an unmet condition early, before the body is uploaded. The state
/// machine makes the final check.
pub async fn check_target(call: &Call<'_>, condition: Option<&Condition>) -> Result<(), Error> {
    call.api.storage.backend.linearize().await?;
    let found = call.api.storage.backend.read(|blobs| {
        blobs.container(call.account.id, &call.container)?;
        let blob = blobs.blob(call.account.id, &call.container, &call.blob).ok();
        // A lease is checked before a condition.
        condition
            .map(|_| call.check_lease_of_write(blob.and_then(|blob| blob.lease())))
            .transpose()?;
        Ok::<_, Error>(blob.map(|blob| blob.version))
    });
    let version = found.unwrap_or_else(|| Err(Code::InternalError.into()))?;
    condition.map_or(Ok(()), |condition| call.check_write(condition, version))
}

pub async fn put(call: &Call<'_>, body: &mut Body) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let mut headers = call.stored_headers(true)?;
    let metadata = call.stored_metadata()?;

    let mut expected = Sums::of_body(call)?;
    // The blob's MD5 takes precedence over the transfer's MD5.
    expected.md5 = headers.content_md5.or(expected.md5);
    check_target(call, Some(&condition)).await?;

    let wanted = SumKinds { md5: true, ..expected.wanted() };
    let Stored { content, sums } = body.store(call, call.content_length(), PUT_MAX, wanted).await?;
    expected.check(&sums)?;
    headers.content_md5 = sums.md5;

    let action = whole(call, condition, content, headers, metadata);
    let outcome = call.propose(action).await?;
    let mut response = respond::written(StatusCode::CREATED, version_of(&outcome));
    sums.write(response.headers_mut());
    Ok(response)
}

/// Writes a whole blob outside a Blob request. The caller must have checked the right to write it.
pub async fn put_file(
    api: &BlobApi,
    (account, container, name): (AccountId, &str, &str),
    (body, length): (&mut Body, Option<u64>),
    content_type: Option<String>,
) -> Result<(), Error> {
    if !is_blob_name(name) {
        return Err(Error::new(Code::InvalidResourceName).because(name));
    }

    api.storage.backend.linearize().await?;
    let found = api.storage.backend.read(|blobs| blobs.container(account, container).map(|_| ()));
    found.unwrap_or(Err(RefusalCode::ContainerNotFound))?;

    let wanted = SumKinds { md5: true, ..SumKinds::default() };
    let Stored { content, sums } =
        body.store_for(api, (account, container, name), length, PUT_MAX, wanted).await?;

    let action = BlobAction::Put {
        container: container.to_owned(),
        blob: name.to_owned(),
        condition: Condition::default(),
        content,
        headers: Headers { content_type, content_md5: sums.md5, ..Headers::default() },
        metadata: Metadata::default(),
        composed: None,
    };
    api.storage.propose(account, action, None).await??;
    Ok(())
}

/// Builds the action that writes a whole block blob.
pub fn whole(
    call: &Call,
    condition: Condition,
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

pub fn version_of(outcome: &Outcome) -> Option<Version> {
    match outcome {
        Outcome::Blob(version) | Outcome::Record(version) => Some(*version),
        _ => None,
    }
}

/// Looks up the blob and checks the read's conditions.
pub async fn find(call: &Call<'_>) -> Result<(BlobFacts, Manifest), Error> {
    let condition = call.condition()?;
    call.api.storage.backend.linearize().await?;
    let found = call.api.storage.backend.read(|blobs| {
        let blob = blobs.blob(call.account.id, &call.container, &call.blob)?;
        match condition.judge(Some(blob.version)) {
            Ok(()) => Ok((BlobFacts::of(blob), blob.content)),
            Err(Unmet::Changed) => Err(Error::new(Code::ConditionNotMet)),
            Err(Unmet::NotChanged) => Err(Error::new(Code::ConditionNotMet)
                .with_status(StatusCode::NOT_MODIFIED)
                .with_header("etag", format!("\"{}\"", blob.version.etag_text()))
                .with_header("last-modified", blob.version.modified.to_http_date())),
        }
    });
    found.unwrap_or_else(|| Err(Code::InternalError.into()))
}

pub async fn get(call: &Call<'_>) -> Result<HttpResponse, Error> {
    let (facts, content) = find(call).await?;

    let wanted = call.header("x-ms-range").or_else(|| call.header("range"));
    let size = facts.length;
    let range = range::resolve(wanted, size).map_err(|_| {
        Error::new(Code::InvalidRange).with_header("content-range", format!("bytes */{size}"))
    })?;
    let part = range.is_some();
    let bytes = range.unwrap_or(0..size);

    let is_structured = call.header(structured::HEADER).is_some();
    if let Some(wanted) = sums_of_range(call) {
        if is_structured {
            let why = "A structured body has its checksums; ask for no other.";
            return Err(Error::new(Code::InvalidHeaderValue).because(why));
        }
        return summed_range(call, &facts, content, part.then_some(bytes), wanted).await;
    }

    let status = if part { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let length = bytes.end - bytes.start;
    let stream = read::stream(call.api.storage.chunks.clone(), content, bytes.clone());
    // A damaged or missing chunk aborts the connection, because the content length has already been
    // sent.
    let stream = stream.inspect_err(
        |error| tracing::error!(%error, "could not read a blob; the download breaks off"),
    );
    let stream = stream.map_err(std::io::Error::other);

    let mut builder = HttpResponse::build(status);
    let mut response = if is_structured {
        let mut encoder = Encoder::new(length);
        let encoded_length = encoder.encoded_length();
        let begin = encoder.begin();
        let pieces = |pieces: Vec<Bytes>| {
            futures::stream::iter(pieces.into_iter().map(Ok::<_, std::io::Error>))
        };
        let rest = stream.map_ok(move |bytes| pieces(encoder.push(bytes))).try_flatten();
        builder.body(SizedStream::new(encoded_length, pieces(begin).chain(rest)))
    } else {
        builder.body(SizedStream::new(length, stream))
    };

    let headers = response.headers_mut();
    if is_structured {
        respond::set(headers, structured::LENGTH_HEADER, &length.to_string());
    }
    facts.write(headers, call.overrides(), part);
    if part {
        respond::set(headers, "content-range", &content_range(&bytes, size));
    }
    Ok(response)
}

fn content_range(bytes: &Range<u64>, size: u64) -> String {
    format!("bytes {}-{}/{size}", bytes.start, bytes.end - 1)
}

/// The checksums that the `x-ms-range-get-content-…` headers request.
fn sums_of_range(call: &Call) -> Option<SumKinds> {
    let asks =
        |name: &str| call.header(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let wanted = SumKinds {
        md5: asks("x-ms-range-get-content-md5"),
        crc64: asks("x-ms-range-get-content-crc64"),
    };
    (wanted != SumKinds::default()).then_some(wanted)
}

/// Serves a short range with its checksums, which go into the headers and so must be computed
/// first.
async fn summed_range(
    call: &Call<'_>,
    facts: &BlobFacts,
    content: Manifest,
    range: Option<Range<u64>>,
    wanted: SumKinds,
) -> Result<HttpResponse, Error> {
    let Some(bytes) = range.filter(|range| range.end - range.start <= SUMMED_MAX) else {
        let why = "Checksums of a range need a range of at most 4 MiB.";
        return Err(Error::new(Code::OutOfRangeInput).because(why));
    };

    let stream = read::stream(call.api.storage.chunks.clone(), content, bytes.clone());
    let body = stream.try_fold(Vec::new(), |mut all, piece| async move {
        all.extend_from_slice(&piece);
        Ok(all)
    });
    let body = body.await?;

    let sums = Sums::of(&body, wanted);
    let mut response = HttpResponse::PartialContent().body(body);
    let headers = response.headers_mut();
    facts.write(headers, call.overrides(), true);
    respond::set(headers, "content-range", &content_range(&bytes, facts.length));
    sums.write(headers);
    Ok(response)
}

pub async fn properties(call: &Call<'_>) -> Result<HttpResponse, Error> {
    let (facts, _) = find(call).await?;

    // Report the blob's length without sending a body.
    let nothing = futures::stream::empty::<Result<Bytes, std::io::Error>>();
    let is_head = call.head.method == "HEAD";
    let length = if is_head { facts.length } else { 0 };
    let mut response = HttpResponse::Ok().body(SizedStream::new(length, nothing));
    let headers = response.headers_mut();
    facts.write(headers, call.overrides(), false);

    let tier = facts.labels.tier.as_deref();
    respond::set(headers, "x-ms-access-tier", tier.unwrap_or(respond::DEFAULT_TIER));
    if tier.is_none() {
        respond::set(headers, "x-ms-access-tier-inferred", "true");
    }
    if let Some(changed) = facts.labels.tier_changed {
        respond::set(headers, "x-ms-access-tier-change-time", &changed.to_http_date());
    }

    Ok(response)
}

pub async fn delete(call: &Call<'_>) -> Result<HttpResponse, Error> {
    match call.header("x-ms-delete-snapshots") {
        None | Some("include") => {}
        // There is nothing to delete, because Lote has no blob snapshots. Only check that the blob
        // exists.
        Some("only") => {
            find(call).await?;
            return Ok(respond::written(StatusCode::ACCEPTED, None));
        }
        Some(_) => {
            let why = "x-ms-delete-snapshots must be `include` or `only`.";
            return Err(Error::new(Code::InvalidHeaderValue).because(why));
        }
    }

    if call.query("deletetype").is_some() {
        return Err(Error::not_implemented("deleting for good what was deleted"));
    }

    let action = BlobAction::Delete {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition: call.condition()?,
    };
    call.propose(action).await?;

    let mut response = respond::written(StatusCode::ACCEPTED, None);
    respond::set(response.headers_mut(), "x-ms-delete-type-permanent", "true");
    Ok(response)
}

pub async fn set_properties(call: &Call<'_>) -> Result<HttpResponse, Error> {
    let action = BlobAction::SetHeaders {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition: call.condition()?,
        headers: call.stored_headers(false)?,
    };
    let outcome = call.propose(action).await?;
    Ok(respond::written(StatusCode::OK, version_of(&outcome)))
}
