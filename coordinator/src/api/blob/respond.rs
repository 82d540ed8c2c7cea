//! Builds responses: the common headers (`blob-wire.md` §2), blob headers, and errors.

use super::error::Error;
use super::tier_and_tags::TierAndTags;
use super::{lease, xml};
use crate::api::as_sentence;
use crate::auth::blob::query_pairs_literal;
use crate::auth::blob::sas::Overrides;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::state::blobs::leases::StorageLease;
use lote_core::state::blobs::{BlobRecord, CompletedCopy, Metadata};
use lote_core::state::reply::RecordVersion;
use lote_types::model::Timestamp;

pub const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";
pub const DEFAULT_TIER: &str = "Hot";
/// The API version reported to clients that name no version.
const DEFAULT_VERSION: &str = "2021-12-02";

/// The header values that every response carries.
pub struct CommonHeaders {
    request_id: String,
    version: HeaderValue,
    client_request_id: Option<HeaderValue>,
}

impl CommonHeaders {
    pub fn for_request(request: &HttpRequest) -> CommonHeaders {
        let signed_version = || {
            let query = query_pairs_literal(request.query_string());
            let (_, value) = query.into_iter().find(|(name, _)| name == "sv")?;
            HeaderValue::from_str(&value).ok()
        };
        let version = request.headers().get("x-ms-version").cloned().or_else(signed_version);

        CommonHeaders {
            request_id: crate::request_span::request_id(request),
            version: version.unwrap_or(HeaderValue::from_static(DEFAULT_VERSION)),
            client_request_id: request.headers().get("x-ms-client-request-id").cloned(),
        }
    }

    /// Adds the common headers to a response.
    pub fn finish(self, mut response: HttpResponse) -> HttpResponse {
        let headers = response.headers_mut();
        set_header(headers, "x-ms-request-id", &self.request_id);
        headers.insert(HeaderName::from_static("x-ms-version"), self.version);
        if let Some(id) = self.client_request_id {
            headers.insert(HeaderName::from_static("x-ms-client-request-id"), id);
        }
        response
    }

    /// Builds an error response. Omits the body where HTTP forbids it.
    pub fn refuse(self, request: &HttpRequest, error: &Error, now: Timestamp) -> HttpResponse {
        let status = error.status;
        let mut builder = HttpResponse::build(status);
        builder.insert_header(("x-ms-error-code", error.code.name()));
        for (name, value) in &error.headers {
            builder.insert_header((*name, value.as_str()));
        }

        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            // Unauthenticated clients must not keep connections open.
            builder.force_close();
        }

        let omits_body = request.method() == Method::HEAD || status == StatusCode::NOT_MODIFIED;
        let response = if omits_body {
            builder.finish()
        } else {
            let body = error_body(error, &self.request_id, now);
            builder.content_type("application/xml").body(body)
        };
        self.finish(response)
    }
}

/// Builds the XML body of an error response.
pub fn error_body(error: &Error, request_id: &str, now: Timestamp) -> Vec<u8> {
    let mut message = error.code.sentence().to_owned();
    if !error.detail.is_empty() {
        message.push(' ');
        message.push_str(&as_sentence(&error.detail));
    }
    message.push_str(&format!("\nRequestId:{request_id}\nTime:{now}"));
    xml::error(error.code.name(), &message)
}

/// Sets a header, unless the value is not a valid header value.
pub fn set_header(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) =
        (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value))
    {
        headers.insert(name, value);
    }
}

/// Sets `ETag` and `Last-Modified`.
pub fn set_version_headers(headers: &mut HeaderMap, version: RecordVersion) {
    set_header(headers, "etag", &format!("\"{}\"", version.etag_text()));
    set_header(headers, "last-modified", &version.modified.to_http_date());
}

/// Builds the response to a write.
pub fn changed_response(status: StatusCode, version: Option<RecordVersion>) -> HttpResponse {
    let mut response = HttpResponseBuilder::new(status).finish();
    let headers = response.headers_mut();
    set_header(headers, "x-ms-request-server-encrypted", "true");
    if let Some(version) = version {
        set_version_headers(headers, version);
    }
    response
}

pub fn set_metadata_headers(headers: &mut HeaderMap, metadata: &[(String, String)]) {
    for (name, value) in metadata {
        let name = HeaderName::from_bytes(format!("x-ms-meta-{name}").as_bytes());
        // Use `from_bytes`, because a value may contain any bytes except control characters.
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            headers.insert(name, value);
        }
    }
}

/// Formats the progress of a completed copy: copied bytes out of total bytes.
pub fn copy_progress(copied: &CompletedCopy) -> String {
    format!("{0}/{0}", copied.bytes)
}

/// The blob data for responses: a copy of the blob's record without its name.
#[derive(Debug, Clone)]
pub struct BlobInfo {
    pub created: Timestamp,
    pub version: RecordVersion,
    pub length: u64,
    pub headers: lote_core::state::blobs::Headers,
    pub metadata: Metadata,
    pub labels: TierAndTags,
    /// The number of blocks, if this is an append blob.
    pub appended: Option<u32>,
    pub copied: Option<CompletedCopy>,
    pub lease: Option<StorageLease>,
}

impl BlobInfo {
    pub fn from_blob(blob: &BlobRecord) -> BlobInfo {
        let (metadata, labels) = TierAndTags::split(&blob.metadata);
        BlobInfo {
            created: blob.created,
            version: blob.version,
            length: blob.content.length,
            headers: blob.headers(),
            metadata,
            labels,
            appended: blob.appended(),
            copied: blob.copied().cloned(),
            lease: blob.lease().copied(),
        }
    }

    /// `BlockBlob` or `AppendBlob`.
    pub fn blob_type(&self) -> &'static str {
        match self.appended {
            Some(_) => "AppendBlob",
            None => "BlockBlob",
        }
    }

    /// Writes the headers of GET and HEAD. With `is_partial`, only a range is sent, so the whole
    /// blob's MD5 goes into a different header.
    pub fn write_headers(
        &self,
        headers: &mut HeaderMap,
        overrides: Option<&Overrides>,
        is_partial: bool,
    ) {
        set_version_headers(headers, self.version);
        set_header(headers, "accept-ranges", "bytes");
        set_header(headers, "x-ms-blob-type", self.blob_type());
        if let Some(blocks) = self.appended {
            set_header(headers, "x-ms-blob-committed-block-count", &blocks.to_string());
        }

        if let Some(copied) = &self.copied {
            set_header(headers, "x-ms-copy-id", &copied.id);
            set_header(headers, "x-ms-copy-source", &copied.source);
            set_header(headers, "x-ms-copy-status", "success");
            set_header(headers, "x-ms-copy-progress", &copy_progress(copied));
            set_header(headers, "x-ms-copy-completion-time", &copied.completed.to_http_date());
        }

        set_header(headers, "x-ms-creation-time", &self.created.to_http_date());
        lease::headers(headers, self.lease.as_ref());
        set_header(headers, "x-ms-server-encrypted", "true");
        set_metadata_headers(headers, &self.metadata);
        if !self.labels.tags.is_empty() {
            set_header(headers, "x-ms-tag-count", &self.labels.tags.len().to_string());
        }

        let no_overrides = Overrides::default();
        let overridden = overrides.unwrap_or(&no_overrides);
        let stored = &self.headers;
        let content_type = overridden.content_type.as_deref().or(stored.content_type.as_deref());
        set_header(headers, "content-type", content_type.unwrap_or(DEFAULT_CONTENT_TYPE));

        let content_headers = [
            ("content-encoding", &overridden.content_encoding, &stored.content_encoding),
            ("content-language", &overridden.content_language, &stored.content_language),
            ("content-disposition", &overridden.content_disposition, &stored.content_disposition),
            ("cache-control", &overridden.cache_control, &stored.cache_control),
        ];
        for (name, overridden, stored) in content_headers {
            if let Some(value) = overridden.as_deref().or(stored.as_deref()) {
                set_header(headers, name, value);
            }
        }

        if let Some(md5) = stored.content_md5 {
            set_header(
                headers,
                if is_partial { "x-ms-blob-content-md5" } else { "content-md5" },
                &STANDARD.encode(md5),
            );
        }
    }
}
