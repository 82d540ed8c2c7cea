//! Blob Batch: several deletions or tier changes in one request (`blob-wire.md` §9). Each part is a
//! subrequest with its own credentials and its own response.

use super::body::BodyStream;
use super::error::{Code, Error};
use super::multipart::{Subrequest, parse, parse_boundary};
use super::operation::BlobOperation;
use super::request_context::{BlobCall, BlobRequestHead};
use super::{blobs, respond, tier_and_tags};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use futures::StreamExt;
use std::fmt::Write as _;

const BODY_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of parts that run concurrently.
const CONCURRENT_PARTS_MAX: usize = 32;

pub async fn run(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let boundary = call.header("content-type").and_then(parse_boundary).ok_or_else(|| {
        Error::new(Code::InvalidHeaderValue)
            .because("Content-Type must be multipart/mixed with a boundary.")
    })?;
    let parts = parse(&boundary, &body.read(BODY_MAX).await?)?;

    let responses = futures::stream::iter(&parts).map(|part| async move {
        let mut part_text = String::new();
        match run_subrequest(call, part).await {
            Ok(response) => {
                let status = response.status();
                let reason = status.canonical_reason().unwrap_or_default();
                line(&mut part_text, &format!("HTTP/1.1 {} {reason}", status.as_u16()));
                for (name, value) in response.headers() {
                    push_header(&mut part_text, name.as_str(), value.to_str().unwrap_or_default());
                }
                line(&mut part_text, "");
            }
            Err(error) => {
                let status = error.status;
                let reason = status.canonical_reason().unwrap_or_default();
                line(&mut part_text, &format!("HTTP/1.1 {} {reason}", status.as_u16()));
                push_header(&mut part_text, "x-ms-error-code", error.code.name());
                for (name, value) in &error.headers {
                    push_header(&mut part_text, name, value);
                }

                let request_id = uuid::Uuid::new_v4().to_string();
                push_header(&mut part_text, "x-ms-request-id", &request_id);
                let error_body =
                    respond::error_body(&error, &request_id, (call.api.storage.clock)());
                push_header(&mut part_text, "Content-Type", "application/xml");
                push_header(&mut part_text, "Content-Length", &error_body.len().to_string());
                line(&mut part_text, "");
                line(&mut part_text, &String::from_utf8_lossy(&error_body));
            }
        }

        (part.content_id.as_deref(), part_text)
    });

    let mut responses = responses.buffered(CONCURRENT_PARTS_MAX);
    let mut multipart_body = String::new();
    while let Some((content_id, part_text)) = responses.next().await {
        line(&mut multipart_body, &format!("--{boundary}"));
        push_header(&mut multipart_body, "Content-Type", "application/http");
        if let Some(id) = content_id {
            push_header(&mut multipart_body, "Content-ID", id);
        }
        line(&mut multipart_body, "");
        multipart_body.push_str(&part_text);
    }
    line(&mut multipart_body, &format!("--{boundary}--"));

    let content_type = format!("multipart/mixed; boundary={boundary}");
    Ok(HttpResponse::build(StatusCode::ACCEPTED).content_type(content_type).body(multipart_body))
}

async fn run_subrequest(batch: &BlobCall<'_>, part: &Subrequest) -> Result<HttpResponse, Error> {
    let head = BlobRequestHead {
        method: &part.method,
        path: &part.path,
        query: &part.query,
        headers: &part.headers,
        ..batch.head
    };
    let (operation, call) = BlobCall::open(head, batch.api).await?;

    let invalid = |reason: &str| Err(Error::new(Code::InvalidInput).because(reason));
    let is_other_container = !batch.container.is_empty() && call.container != batch.container;
    if call.account.id != batch.account.id || is_other_container {
        return invalid(
            "The blob is not in the account or container to which the batch request was sent.",
        );
    }

    match operation {
        BlobOperation::DeleteBlob => blobs::delete(&call).await,
        BlobOperation::SetBlobTier => tier_and_tags::set_tier(&call).await,
        _ => invalid("A batch request can only delete blobs and set their access tiers."),
    }
}

fn line(text: &mut String, push_line: &str) {
    text.push_str(push_line);
    text.push_str("\r\n");
}

fn push_header(text: &mut String, name: &str, value: &str) {
    // Writing to a string cannot fail.
    let _ = write!(text, "{name}: {value}\r\n");
}
