//! Uploads from the browser: one request per file, or per part of a large file.

use crate::button_actions::is_same_origin;
use crate::{PageRequest, format, with_security_headers};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use lote_coordinator::api::native::file_storage::applications;
use lote_coordinator::auth::rights::Right;
use serde::Deserialize;
use serde_json::json;

/// Maximum number of parts per file, as in Blob Storage.
const PARTS_MAX: u32 = 50_000;

/// Tells which part of a file an upload request carries.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct UploadQuery {
    /// An id that all parts of one upload share; empty if the request has the whole file.
    #[serde(default)]
    upload: String,
    /// The number of the part in this request.
    part: Option<u32>,
    /// The total number of parts. The request that completes the upload sends it instead of `part`.
    parts: Option<u32>,
}

impl UploadQuery {
    fn part_id(&self, part: u32) -> String {
        STANDARD.encode(format!("{:.32}-{part:06}", self.upload))
    }
}

pub async fn receive(
    request: PageRequest,
    path: web::Path<(String, String)>,
    query: web::Query<UploadQuery>,
    body: web::Payload,
) -> HttpResponse {
    let (container, name) = path.into_inner();
    if !may_upload(&request) || !request.has_container_right(Right::Change, &container) {
        return HttpResponse::Forbidden().finish();
    }
    store(&request, &container, &name, &query, body).await
}

/// Receives the zip of an application's new version. A separate action activates the version.
pub async fn receive_package(
    request: PageRequest,
    path: web::Path<(String, String)>,
    query: web::Query<UploadQuery>,
    mut body: web::Payload,
) -> HttpResponse {
    if !may_upload(&request) {
        return HttpResponse::Forbidden().finish();
    }

    let (id, version) = path.into_inner();
    let caller = &request.visitor.caller;
    match applications::prepare_upload(&request.console.api, caller, &id, &version).await {
        Ok((container, name)) => store(&request, &container, &name, &query, body).await,
        Err(error) => {
            // A browser reads the answer only after it has sent the whole request.
            while let Some(Ok(_)) = body.next().await {}
            with_security_headers(HttpResponse::Conflict())
                .json(json!({ "said": format::error_text(&error) }))
        }
    }
}

fn may_upload(request: &PageRequest) -> bool {
    request.visitor.may_act && is_same_origin(&request.http)
}

async fn store(
    request: &PageRequest,
    container: &str,
    name: &str,
    query: &UploadQuery,
    body: web::Payload,
) -> HttpResponse {
    let header = |name| request.http.headers().get(name).and_then(|value| value.to_str().ok());
    let length = header(header::CONTENT_LENGTH).and_then(|length| length.parse().ok());
    let content_type = header(header::CONTENT_TYPE).map(str::to_owned);

    let destination = (request.visitor.caller.account, container, name);
    let blobs = &request.console.blobs;
    let stored = match (query.part, query.parts) {
        (Some(part), _) => blobs.put_part(destination, query.part_id(part), (body, length)).await,
        (None, Some(parts)) => {
            let ids = (0..parts.min(PARTS_MAX)).map(|part| query.part_id(part)).collect();
            blobs.commit_parts(destination, ids, content_type).await
        }
        (None, None) => blobs.put_file(destination, (body, length), content_type).await,
    };

    match stored {
        Ok(()) => with_security_headers(HttpResponse::Ok())
            .json(json!({ "said": format!("{name} has been uploaded.") })),
        Err(error) => with_security_headers(HttpResponse::Conflict())
            .json(json!({ "said": format!("{name} could not be uploaded: {error}") })),
    }
}
