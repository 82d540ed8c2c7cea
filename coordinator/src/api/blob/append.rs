//! Append blobs, which are created empty and grow by appending blocks.
//!
//! A new block is joined to the existing content, like the blocks of a block list. Each coordinator
//! serialises its appends to one blob. If another coordinator appends first, the state machine
//! refuses this append, and the content is composed again.

use super::blobs::{check_target, outcome_version};
use super::body::{BodyStream, StoredBody};
use super::checksums::BlobChecksums;
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::{copy, respond};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use lote_core::state::blobs::{BlobAction, BlobExtra};
use lote_shared::chunks::Manifest;
use lote_shared::chunks::concatenate::{FilePart, compose};

/// Largest block: 100 MiB.
const BLOCK_MAX: u64 = 100 * 1024 * 1024;
const BLOCKS_MAX: u32 = 50_000;
/// Maximum number of tries to append a block; after that, the client has to retry.
const ATTEMPTS_MAX: usize = 5;

pub async fn create(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let headers = call.stored_headers(true)?;
    let metadata = call.stored_metadata()?;
    if !body.read(0).await.is_ok_and(|body| body.is_empty()) {
        let reason = "An append blob must be created empty; append its content afterwards.";
        return Err(Error::new(Code::InvalidHeaderValue).because(reason));
    }

    check_target(call, Some(&condition)).await?;
    let action = BlobAction::PutWith {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition,
        content: Manifest::empty(),
        headers,
        metadata,
        extras: vec![BlobExtra::Append { blocks: 0 }],
    };

    let outcome = call.propose(action).await?;
    Ok(respond::changed_response(StatusCode::CREATED, outcome_version(&outcome)))
}

pub async fn append(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let expected = BlobChecksums::expected_for_body(call)?;
    call.api.storage.backend.linearize().await?;
    find_target(call)?;

    let stored =
        body.store(call, call.content_length(), BLOCK_MAX, expected.kinds_to_compute()).await?;
    expected.check(&stored.checksums)?;
    append_block(call, stored).await
}

pub async fn append_from_url(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    call.api.storage.backend.linearize().await?;
    find_target(call)?;
    let source = copy::load_source(call, call.header("x-ms-source-range"), BLOCK_MAX)
        .await
        .map_err(copy::condition_as_unverified)?;
    append_block(call, source.stored).await
}

/// The current state of the blob to append to.
struct AppendTarget {
    etag: u64,
    content: Manifest,
    blocks: u32,
}

fn find_target(call: &BlobCall) -> Result<AppendTarget, Error> {
    let condition = call.condition()?;
    let result = call.api.storage.backend.read(|blobs| {
        let blob = blobs.blob(call.account.id, &call.container, &call.blob)?;
        let blocks = blob.appended().ok_or(Code::InvalidBlobType)?;
        condition.judge(Some(blob.version)).map_err(|_| Code::ConditionNotMet)?;
        Ok(AppendTarget { etag: blob.version.etag, content: blob.content, blocks })
    });
    result.unwrap_or_else(|| Err(Code::InternalError.into()))
}

/// Adds a block.
async fn append_block(call: &BlobCall<'_>, block: StoredBody) -> Result<HttpResponse, Error> {
    let length = block.content.length;
    if length == 0 {
        return Err(
            Error::new(Code::InvalidHeaderValue).because("A block must have at least one byte.")
        );
    }

    let position = numeric_header(call, "x-ms-blob-condition-appendpos")?;
    let size_max = numeric_header(call, "x-ms-blob-condition-maxsize")?;

    let key = (call.account.id, call.container.clone(), call.blob.clone());
    let _lock = call.api.append_locks.of(key).lock_owned().await;
    for _ in 0..ATTEMPTS_MAX {
        let target = find_target(call)?;
        let offset = target.content.length;
        if position.is_some_and(|position| position != offset) {
            return Err(Code::AppendPositionConditionNotMet.into());
        }
        if size_max.is_some_and(|max| offset.saturating_add(length) > max) {
            return Err(Code::MaxBlobSizeConditionNotMet.into());
        }
        if target.blocks >= BLOCKS_MAX {
            return Err(Code::BlockCountExceedsLimit.into());
        }

        let parts = [target.content, block.content].map(FilePart::whole);
        let content =
            call.api.storage.chunks.run_blocking(move |chunks| compose(chunks, &parts)).await?;

        let action = BlobAction::Append {
            container: call.container.clone(),
            blob: call.blob.clone(),
            condition: call.condition()?,
            base: target.etag,
            content,
        };
        if let Some(outcome) = call.propose_composed(action).await? {
            let mut response =
                respond::changed_response(StatusCode::CREATED, outcome_version(&outcome));
            let headers = response.headers_mut();
            block.checksums.write_headers(headers);
            respond::set_header(headers, "x-ms-blob-append-offset", &offset.to_string());
            let blocks = target.blocks.saturating_add(1);
            respond::set_header(headers, "x-ms-blob-committed-block-count", &blocks.to_string());
            return Ok(response);
        }

        // Another request wrote first, so catch up with the leader to see that write.
        call.api.storage.backend.linearize().await?;
    }

    Err(Error::new(Code::ServerBusy)
        .because("Other requests kept appending to the blob at the same time; try again."))
}

fn numeric_header(call: &BlobCall, name: &str) -> Result<Option<u64>, Error> {
    let Some(value) = call.header(name) else { return Ok(None) };
    value.parse().map(Some).map_err(|_| {
        Error::new(Code::InvalidHeaderValue)
            .because(format!("The header {name} must be a number, not `{value}`."))
    })
}
