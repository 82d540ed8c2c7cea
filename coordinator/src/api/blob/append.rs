//! Append blobs, which are created empty and grow by appending blocks.
//!
//! A new block is joined to the existing content, like the blocks of a block list. Each coordinator
//! serialises its appends to one blob. If another coordinator appends first, the state machine
//! refuses this append, and the content is composed again.

use super::blobs::{check_target, version_of};
use super::body::{Body, Stored};
use super::call::Call;
use super::error::{Code, Error};
use super::sums::Sums;
use super::{copy, respond};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use lote_core::state::blobs::{BlobAction, BlobExtra};
use lote_shared::chunks::Manifest;
use lote_shared::chunks::compose::{Part, compose};

/// Largest block: 100 MiB.
const BLOCK_MAX: u64 = 100 * 1024 * 1024;
const BLOCKS_MAX: u32 = 50_000;
/// Maximum number of tries to append a block; after that, the client has to retry.
const ATTEMPTS_MAX: usize = 5;

pub async fn create(call: &Call<'_>, body: &mut Body) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let headers = call.stored_headers(true)?;
    let metadata = call.stored_metadata()?;
    if !body.read(0).await.is_ok_and(|body| body.is_empty()) {
        let why = "An append blob is made without content.";
        return Err(Error::new(Code::InvalidHeaderValue).because(why));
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
    Ok(respond::written(StatusCode::CREATED, version_of(&outcome)))
}

pub async fn append(call: &Call<'_>, body: &mut Body) -> Result<HttpResponse, Error> {
    let expected = Sums::of_body(call)?;
    call.api.storage.backend.linearize().await?;
    look(call)?;

    let stored = body.store(call, call.content_length(), BLOCK_MAX, expected.wanted()).await?;
    expected.check(&stored.sums)?;
    grow(call, stored).await
}

pub async fn append_from_url(call: &Call<'_>) -> Result<HttpResponse, Error> {
    call.api.storage.backend.linearize().await?;
    look(call)?;
    let source = copy::bring(call, call.header("x-ms-source-range"), BLOCK_MAX).await?;
    grow(call, source.stored).await
}

/// The current state of the blob to append to.
struct AppendTarget {
    etag: u64,
    content: Manifest,
    blocks: u32,
}

fn look(call: &Call) -> Result<AppendTarget, Error> {
    let condition = call.condition()?;
    let found = call.api.storage.backend.read(|blobs| {
        let blob = blobs.blob(call.account.id, &call.container, &call.blob)?;
        let blocks = blob.appended().ok_or(Code::InvalidBlobType)?;
        condition.judge(Some(blob.version)).map_err(|_| Code::ConditionNotMet)?;
        Ok(AppendTarget { etag: blob.version.etag, content: blob.content, blocks })
    });
    found.unwrap_or_else(|| Err(Code::InternalError.into()))
}

/// Adds a block.
async fn grow(call: &Call<'_>, block: Stored) -> Result<HttpResponse, Error> {
    let length = block.content.length;
    if length == 0 {
        return Err(Error::new(Code::InvalidHeaderValue).because("A block has at least one byte."));
    }

    let position = number(call, "x-ms-blob-condition-appendpos")?;
    let size_max = number(call, "x-ms-blob-condition-maxsize")?;

    let key = (call.account.id, call.container.clone(), call.blob.clone());
    let _turn = call.api.appending.of(key).lock_owned().await;
    for _ in 0..ATTEMPTS_MAX {
        let known = look(call)?;
        let offset = known.content.length;
        if position.is_some_and(|position| position != offset) {
            return Err(Code::AppendPositionConditionNotMet.into());
        }
        if size_max.is_some_and(|max| offset.saturating_add(length) > max) {
            return Err(Code::MaxBlobSizeConditionNotMet.into());
        }
        if known.blocks >= BLOCKS_MAX {
            return Err(Code::BlockCountExceedsLimit.into());
        }

        let chunks = call.api.storage.chunks.clone();
        let parts = [known.content, block.content].map(Part::whole);
        let composed = tokio::task::spawn_blocking(move || compose(&chunks, &parts)).await;
        let content = composed.map_err(|_| Error::new(Code::InternalError))??;

        let action = BlobAction::Append {
            container: call.container.clone(),
            blob: call.blob.clone(),
            condition: call.condition()?,
            base: known.etag,
            content,
        };
        if let Some(outcome) = call.propose_composed(action).await? {
            let mut response = respond::written(StatusCode::CREATED, version_of(&outcome));
            let headers = response.headers_mut();
            block.sums.write(headers);
            respond::set(headers, "x-ms-blob-append-offset", &offset.to_string());
            let blocks = known.blocks.saturating_add(1);
            respond::set(headers, "x-ms-blob-committed-block-count", &blocks.to_string());
            return Ok(response);
        }

        // Another request wrote first, so catch up with the leader to see that write.
        call.api.storage.backend.linearize().await?;
    }

    Err(Error::new(Code::ServerBusy).because("The blob grew during every attempt to append to it."))
}

fn number(call: &Call, name: &str) -> Result<Option<u64>, Error> {
    let Some(value) = call.header(name) else { return Ok(None) };
    value.parse().map(Some).map_err(|_| {
        Error::new(Code::InvalidHeaderValue)
            .because(format!("{name} must be a number, not `{value}`."))
    })
}
