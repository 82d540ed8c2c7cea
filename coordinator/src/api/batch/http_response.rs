//! Turns the results of handlers into HTTP responses: common headers, bodies of every kind, and
//! errors (`batch-wire.md` §5, §6, §11).

use super::errors::Error;
use super::json_writer::Select;
use crate::request_span::request_id;
use actix_web::body::SizedStream;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder};
use bytes::Bytes;
use futures::stream::BoxStream;
use lote_core::state::reply::RecordVersion;
use lote_types::model::Timestamp;

const JSON_CONTENT_TYPE: &str = "application/json; odata=minimalmetadata";

/// A handler's result.
#[derive(Debug)]
pub struct BatchResponse {
    pub status: u16,
    pub headers: Vec<(&'static str, String)>,
    pub body: BatchResponseBody,
}

/// The body of a response.
pub enum BatchResponseBody {
    Empty,
    Json(Vec<u8>),
    /// File content of an exact length. A HEAD response has only the length.
    File {
        length: u64,
        bytes: BoxStream<'static, Result<Bytes, std::io::Error>>,
    },
}

impl std::fmt::Debug for BatchResponseBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BatchResponseBody::Empty => f.write_str("Empty"),
            BatchResponseBody::Json(bytes) => write!(f, "Json({})", String::from_utf8_lossy(bytes)),
            BatchResponseBody::File { length, .. } => write!(f, "File({length})"),
        }
    }
}

impl BatchResponse {
    pub fn empty(status: u16) -> BatchResponse {
        BatchResponse { status, headers: Vec::new(), body: BatchResponseBody::Empty }
    }

    pub fn json(status: u16, body: Vec<u8>) -> BatchResponse {
        BatchResponse { status, headers: Vec::new(), body: BatchResponseBody::Json(body) }
    }

    #[must_use]
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> BatchResponse {
        self.headers.push((name, value.into()));
        self
    }

    /// Adds the `ETag` and `Last-Modified` headers.
    #[must_use]
    pub fn version(self, version: RecordVersion) -> BatchResponse {
        self.header("etag", version.etag_text())
            .header("last-modified", version.modified.to_http_date())
    }
}

/// Serialises one list item with only the selected properties.
pub fn row(
    select: Option<&Select>,
    fill: impl FnOnce(&mut super::json_writer::ObjectWriter),
) -> Vec<u8> {
    super::json_writer::object(select, fill)
}

/// The per-request data that every response carries.
#[derive(Debug)]
pub struct BatchResponder<'a> {
    pub base: &'a str,
    pub request: &'a HttpRequest,
    pub now: Timestamp,
}

impl BatchResponder<'_> {
    pub fn answer(&self, response: BatchResponse) -> HttpResponse {
        let mut builder = self.response_builder(response.status, &request_id(self.request));
        for (name, value) in response.headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                builder.insert_header((HeaderName::from_static(name), value));
            }
        }

        match response.body {
            BatchResponseBody::Empty => builder.finish(),
            BatchResponseBody::Json(bytes) => builder.content_type(JSON_CONTENT_TYPE).body(bytes),
            BatchResponseBody::File { length, bytes } => {
                builder.body(SizedStream::new(length, bytes))
            }
        }
    }

    /// Builds an error response. HEAD and 304 responses have no body.
    pub fn refuse(&self, error: &Error) -> HttpResponse {
        let id = request_id(self.request);
        let mut builder = self.response_builder(error.status, &id);

        if matches!(error.status, 401 | 403) {
            // Unauthenticated clients must not keep connections open.
            builder.force_close();
        }
        if let Some(seconds) = error.retry_after_s() {
            builder.insert_header(("retry-after", seconds.to_string()));
        }

        if self.request.method() == Method::HEAD || error.status == 304 {
            return builder.finish();
        }
        builder.content_type(JSON_CONTENT_TYPE).body(error.body(self.base, &id, self.now))
    }

    fn response_builder(&self, status: u16, request_id: &str) -> HttpResponseBuilder {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut builder = HttpResponse::build(status);
        builder
            .insert_header(("request-id", request_id))
            .insert_header(("dataserviceversion", "3.0"));

        let headers = self.request.headers();
        let wants_id = headers.get("return-client-request-id").is_some_and(|value| {
            value.to_str().is_ok_and(|text| text.trim().eq_ignore_ascii_case("true"))
        });
        if let Some(id) = headers.get("client-request-id").filter(|_| wants_id) {
            builder.insert_header(("client-request-id", id.clone()));
        }

        builder
    }
}
