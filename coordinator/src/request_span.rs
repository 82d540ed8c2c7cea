//! Gives each HTTP request one id, which its response and all its log lines carry.

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::middleware::Next;
use actix_web::{HttpMessage, HttpRequest};
use tracing::Instrument;
use uuid::Uuid;

/// Anybody can send a long path, so the log has only its start.
const PATH_CHARS_MAX: usize = 200;

struct RequestId(Uuid);

pub fn request_id(request: &HttpRequest) -> String {
    request.extensions().get::<RequestId>().map_or_else(Uuid::new_v4, |id| id.0).to_string()
}

/// The middleware. It leaves out the query string, which may hold a signature.
pub async fn trace<B: MessageBody>(
    request: ServiceRequest,
    next: Next<B>,
) -> actix_web::Result<ServiceResponse<B>> {
    let id = Uuid::new_v4();
    request.extensions_mut().insert(RequestId(id));
    let method = request.method();
    let path = request.path().get(..PATH_CHARS_MAX).unwrap_or(request.path());
    let span = tracing::error_span!(target: "lote_span", "request", request = %id, %method, path);

    let mut response = next.call(request).instrument(span.clone()).await?;
    if response.status() == StatusCode::INTERNAL_SERVER_ERROR {
        span.in_scope(|| tracing::error!("a request failed with an internal error"));
        let id = HeaderValue::try_from(id.to_string())?;
        response.headers_mut().insert(HeaderName::from_static("request-id"), id);
    }
    Ok(response)
}
