//! Uploads from the browser: one request per file, or per part of a large file.

use super::actions::is_from_here;
use super::{PageRequest, guarded};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_coordinator::auth::rights::Right;
use serde::Deserialize;
use serde_json::json;

/// Maximum number of parts per file, as in Blob Storage.
const PARTS_MAX: u32 = 50_000;

/// Tells which part of a file an upload request carries.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Piece {
    /// An id that all parts of one upload share; empty if the request has the whole file.
    #[serde(default)]
    upload: String,
    /// The number of the part in this request.
    part: Option<u32>,
    /// The total number of parts. The request that completes the upload sends it instead of `part`.
    parts: Option<u32>,
}

impl Piece {
    fn id(&self, part: u32) -> String {
        STANDARD.encode(format!("{:.32}-{part:06}", self.upload))
    }
}

pub async fn take(
    ask: PageRequest,
    path: web::Path<(String, String)>,
    piece: web::Query<Piece>,
    body: web::Payload,
) -> HttpResponse {
    if !ask.visitor.may_act || !is_from_here(&ask.request) {
        return HttpResponse::Forbidden().finish();
    }

    let header = |name| ask.request.headers().get(name).and_then(|value| value.to_str().ok());
    let length = header(header::CONTENT_LENGTH).and_then(|length| length.parse().ok());
    let kind = header(header::CONTENT_TYPE).map(str::to_owned);
    let (container, name) = path.into_inner();
    if !ask.has_container(Right::Change, &container) {
        return HttpResponse::Forbidden().finish();
    }

    let to = (ask.visitor.caller.account, container.as_str(), name.as_str());
    let blobs = &ask.console.blobs;
    let stored = match (piece.part, piece.parts) {
        (Some(part), _) => blobs.put_part(to, piece.id(part), (body, length)).await,
        (None, Some(parts)) => {
            let ids = (0..parts.min(PARTS_MAX)).map(|part| piece.id(part)).collect();
            blobs.commit_parts(to, ids, kind).await
        }
        (None, None) => blobs.put_file(to, (body, length), kind).await,
    };

    match stored {
        Ok(()) => guarded(HttpResponse::Ok()).json(json!({ "said": format!("{name} is stored.") })),
        Err(why) => guarded(HttpResponse::Conflict())
            .json(json!({ "said": format!("{name} was not stored: {why}") })),
    }
}
