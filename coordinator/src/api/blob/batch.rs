//! Blob Batch: several deletions or tier changes in one request (`blob-wire.md` §9). Each part is a
//! subrequest with its own credentials and its own response.

use super::body::Body;
use super::call::{Call, Head};
use super::error::{Code, Error};
use super::multipart::{Part, boundary, parse};
use super::operation::Operation;
use super::{blobs, labels, respond};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use futures::StreamExt;
use std::fmt::Write as _;

const BODY_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of parts that run concurrently.
const TOGETHER: usize = 32;

pub async fn run(call: &Call<'_>, body: &mut Body) -> Result<HttpResponse, Error> {
    let boundary = call.header("content-type").and_then(boundary).ok_or_else(|| {
        Error::new(Code::InvalidHeaderValue)
            .because("Content-Type must be multipart/mixed with a boundary.")
    })?;
    let parts = parse(&boundary, &body.read(BODY_MAX).await?)?;

    let answers = futures::stream::iter(&parts).map(|part| async move {
        let mut answer = String::new();
        match perform(call, part).await {
            Ok(response) => {
                let status = response.status();
                let reason = status.canonical_reason().unwrap_or_default();
                line(&mut answer, &format!("HTTP/1.1 {} {reason}", status.as_u16()));
                for (name, value) in response.headers() {
                    header(&mut answer, name.as_str(), value.to_str().unwrap_or_default());
                }
                line(&mut answer, "");
            }
            Err(error) => {
                let status = error.status;
                let reason = status.canonical_reason().unwrap_or_default();
                line(&mut answer, &format!("HTTP/1.1 {} {reason}", status.as_u16()));
                header(&mut answer, "x-ms-error-code", error.code.name());
                for (name, value) in &error.headers {
                    header(&mut answer, name, value);
                }

                let request_id = uuid::Uuid::new_v4().to_string();
                header(&mut answer, "x-ms-request-id", &request_id);
                let text = respond::error_body(&error, &request_id, (call.api.storage.clock)());
                header(&mut answer, "Content-Type", "application/xml");
                header(&mut answer, "Content-Length", &text.len().to_string());
                line(&mut answer, "");
                line(&mut answer, &String::from_utf8_lossy(&text));
            }
        }

        (part.content_id.as_deref(), answer)
    });

    let mut answers = answers.buffered(TOGETHER);
    let mut all = String::new();
    while let Some((content_id, answer)) = answers.next().await {
        line(&mut all, &format!("--{boundary}"));
        header(&mut all, "Content-Type", "application/http");
        if let Some(id) = content_id {
            header(&mut all, "Content-ID", id);
        }
        line(&mut all, "");
        all.push_str(&answer);
    }
    line(&mut all, &format!("--{boundary}--"));

    let content_type = format!("multipart/mixed; boundary={boundary}");
    Ok(HttpResponse::build(StatusCode::ACCEPTED).content_type(content_type).body(all))
}

async fn perform(batch: &Call<'_>, part: &Part) -> Result<HttpResponse, Error> {
    let head = Head {
        method: &part.method,
        path: &part.path,
        query: &part.query,
        headers: &part.headers,
        ..batch.head
    };
    let (operation, call) = Call::open(head, batch.api).await?;

    let invalid = |why: &str| Err(Error::new(Code::InvalidInput).because(why));
    let elsewhere = !batch.container.is_empty() && call.container != batch.container;
    if call.account.id != batch.account.id || elsewhere {
        return invalid("This blob does not belong to what the batch is for.");
    }

    match operation {
        Operation::DeleteBlob => blobs::delete(&call).await,
        Operation::SetBlobTier => labels::set_tier(&call).await,
        _ => invalid("A batch can delete blobs and set their tiers, and nothing else."),
    }
}

fn line(text: &mut String, line: &str) {
    text.push_str(line);
    text.push_str("\r\n");
}

fn header(text: &mut String, name: &str, value: &str) {
    // Writing to a string cannot fail.
    let _ = write!(text, "{name}: {value}\r\n");
}
