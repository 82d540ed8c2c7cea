//! Copies whole blobs, and copies byte ranges into blocks.
//!
//! If the source URL has the request's own host, the source is a blob of this cluster, and the copy
//! shares its content without moving bytes. Any other source is fetched during the request, with
//! the credentials in its URL. So every copy is complete before the response is sent.

use super::blobs::{PUT_MAX, check_target, outcome_version, put_action};
use super::body::{BodyStream, StoredBody};
use super::checksums::{BlobChecksums, ChecksumKinds};
use super::error::{Code, Error};
use super::operation::BlobOperation;
use super::range;
use super::request_context::{BlobCall, BlobRequestHead};
use super::resolve_target::{ResolvedTarget, TargetError};
use super::respond::{self, BlobInfo};
use super::tier_and_tags::{Tags, TierAndTags};
use crate::auth::blob::{self as auth, Level};
use crate::chunks::blob_address::{self, UrlParts};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use futures::TryStreamExt;
use lote_core::state::blobs::{BlobAction, BlobExtra, CompletedCopy, Headers, Metadata};
use lote_shared::chunks::concatenate::{FilePart, compose};
use lote_shared::chunks::fetch::{self as transfer, ChunkFetcher};
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest, read};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The header with the token for a source whose URL has no signature.
const SOURCE_TOKEN_HEADER: &str = "x-ms-copy-source-authorization";
/// The API version sent to the source, which accepts a token only if the request names a version
/// that supports tokens.
const SOURCE_API_VERSION: &str = "2020-10-02";
/// Maximum length of a copy source's URL.
const URL_MAX: usize = 2_048;

/// The copied content, durable on this coordinator and on a second one.
pub struct CopySource {
    pub stored: StoredBody,
    headers: Headers,
    metadata: Metadata,
    tags: Tags,
    /// The number of blocks, if this is an append blob.
    appended: Option<u32>,
}

/// Copy Blob, and Copy Blob From URL.
pub async fn copy(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    // Both operations have separate error codes for conditions on the source and on the target.
    let as_target_error = |error: Error| match error.code {
        Code::ConditionNotMet => Error { code: Code::TargetConditionNotMet, ..error },
        _ => error,
    };

    let condition = call.write_condition()?;
    check_target(call, Some(&condition)).await.map_err(as_target_error)?;
    let request_metadata = call.metadata()?;
    let mut labels = TierAndTags::from_request(call)?;

    let source = load_source(call, None, PUT_MAX).await?;
    if copies_tags(call) {
        labels.tags = source.tags;
    }

    let copied = CompletedCopy {
        id: uuid::Uuid::new_v4().to_string(),
        source: source_url(call)?.split('?').next().unwrap_or_default().to_owned(),
        completed: (call.api.storage.clock)(),
        bytes: source.stored.content.length,
    };
    let mut extras = vec![BlobExtra::Copied(copied.clone())];
    extras.extend(source.appended.map(|blocks| BlobExtra::Append { blocks }));
    let action = BlobAction::PutWith {
        container: call.container.clone(),
        blob: call.blob.clone(),
        condition,
        content: source.stored.content,
        headers: source.headers,
        metadata: labels.join(if request_metadata.is_empty() {
            source.metadata
        } else {
            request_metadata
        }),
        extras,
    };
    let outcome = call.propose(action).await.map_err(as_target_error)?;

    let mut response = respond::changed_response(StatusCode::ACCEPTED, outcome_version(&outcome));
    let headers = response.headers_mut();
    source.stored.checksums.write_headers(headers);
    respond::set_header(headers, "x-ms-copy-id", &copied.id);
    respond::set_header(headers, "x-ms-copy-status", "success");
    Ok(response)
}

/// Put Blob From URL: creates a block blob without recording its source.
pub async fn put(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let request_headers = call.stored_headers(false)?;
    let metadata = call.stored_metadata()?;
    check_target(call, Some(&condition)).await?;

    let source = load_source(call, None, PUT_MAX).await.map_err(condition_as_unverified)?;
    let copies_properties = call.header("x-ms-copy-source-blob-properties") != Some("false");
    let source_headers = if copies_properties { source.headers } else { Headers::default() };
    let checksums = source.stored.checksums;

    let headers = Headers {
        content_type: request_headers.content_type.or(source_headers.content_type),
        content_encoding: request_headers.content_encoding.or(source_headers.content_encoding),
        content_language: request_headers.content_language.or(source_headers.content_language),
        content_disposition: request_headers
            .content_disposition
            .or(source_headers.content_disposition),
        cache_control: request_headers.cache_control.or(source_headers.cache_control),
        content_md5: request_headers.content_md5.or(checksums.md5),
    };

    let action = put_action(call, condition, source.stored.content, headers, metadata);
    let outcome = call.propose(action).await?;
    let mut response = respond::changed_response(StatusCode::CREATED, outcome_version(&outcome));
    checksums.write_headers(response.headers_mut());
    Ok(response)
}

fn copies_tags(call: &BlobCall<'_>) -> bool {
    call.header("x-ms-copy-source-tag-option")
        .is_some_and(|option| option.eq_ignore_ascii_case("copy"))
}

fn source_url<'a>(call: &'a BlobCall<'_>) -> Result<&'a str, Error> {
    let missing = || {
        Error::new(Code::MissingRequiredHeader).because("The header x-ms-copy-source is missing.")
    };
    let url = call.header("x-ms-copy-source").ok_or_else(missing)?;
    if url.len() > URL_MAX {
        Err(Error::new(Code::InvalidHeaderValue)
            .because(format!("The header x-ms-copy-source is longer than {URL_MAX} bytes.")))
    } else {
        Ok(url)
    }
}

/// Gets the request's source, or a range of it, into this coordinator's store.
pub async fn load_source(
    call: &BlobCall<'_>,
    range: Option<&str>,
    length_max: u64,
) -> Result<CopySource, Error> {
    let url = source_url(call)?;
    let parts = blob_address::split(url).filter(|parts| matches!(parts.scheme, "http" | "https"));
    let parts = parts.ok_or_else(|| {
        Error::new(Code::InvalidHeaderValue)
            .because("The header x-ms-copy-source must be an http or https URL.")
    })?;

    let expected = BlobChecksums::expected_for_source(call)?;
    let source = if is_in_cluster(call, parts) {
        load_from_cluster(call, parts, range, length_max, expected.kinds_to_compute()).await?
    } else {
        fetch_external(call, url, range, length_max, expected.kinds_to_compute()).await?
    };
    expected.check(&source.stored.checksums)?;
    Ok(source)
}

/// Whether the source is a blob of this cluster. Its URL must either have the request's host, or be
/// an unsigned Azure URL of the caller's own account, as `az storage blob copy start` sends it.
fn is_in_cluster(call: &BlobCall, parts: UrlParts) -> bool {
    let endpoint = |host| blob_address::normalise_endpoint(&format!("{}://{host}", parts.scheme));
    let own_endpoint = call.head.host.and_then(endpoint);
    let same_host = own_endpoint.is_some() && own_endpoint == endpoint(parts.host);

    let after_account = parts.host.strip_prefix(call.account.name.as_str());
    same_host
        || (parts.query.is_empty() && after_account.is_some_and(|rest| rest.starts_with(".blob.")))
}

/// Reports a failed condition on the source as Azure does for Put Blob From URL and Append Block
/// From URL.
pub(super) fn condition_as_unverified(error: Error) -> Error {
    if error.code != Code::SourceConditionNotMet {
        return error;
    }
    source_denied(error.status, Some(Code::ConditionNotMet.name()), error.code.sentence())
}

fn unverified_source(reason: impl Into<String>) -> Error {
    Error::new(Code::CannotVerifyCopySource).because(reason)
}

/// The error for a source that the caller may not read. It quotes the source server's response,
/// which the caller cannot see.
fn source_denied(status: StatusCode, code: Option<&str>, reason: impl Into<String>) -> Error {
    let error = unverified_source(reason)
        .with_status(status)
        .with_header("x-ms-copy-source-status-code", status.as_str());
    match code {
        Some(code) => error.with_header("x-ms-copy-source-error-code", code),
        None => error,
    }
}

async fn load_from_cluster(
    call: &BlobCall<'_>,
    parts: UrlParts<'_>,
    range: Option<&str>,
    length_max: u64,
    kinds: ChecksumKinds,
) -> Result<CopySource, Error> {
    let (info, content) = find_source(call, parts).await?;
    let size = content.length;
    let part = range::resolve(range, size).map_err(|_| {
        Error::new(Code::InvalidRange).because(format!("The source is only {size} bytes long."))
    })?;

    let is_whole = part.is_none();
    let part = FilePart { manifest: content, range: part.unwrap_or(0..size) };
    // Limit the size of ranges only: a whole blob shares the source's chunks, but a range may have
    // to be rewritten.
    if !is_whole && part.range.end - part.range.start > length_max {
        return Err(Code::RequestBodyTooLarge.into());
    }

    let content =
        call.api.storage.chunks.run_blocking(move |chunks| compose(chunks, &[part])).await?;

    let adopted = transfer::fetch_file(
        &call.api.storage.chunks,
        &content,
        &mut ChunkAdopter(&call.api.storage.chunks),
    )
    .await;
    adopted.map_err(|error| match error {
        transfer::Error::Store(error) => Error::from(error),
        error => {
            tracing::error!(%error, "a blob copy failed, because the content of the source could \
                                     not be stored");
            Error::from(Code::InternalError)
        }
    })?;

    let checksums = if kinds == ChecksumKinds::default() {
        BlobChecksums { md5: info.headers.content_md5.filter(|_| is_whole), crc64: None }
    } else {
        compute_checksums(&call.api.storage.chunks, content, kinds).await?
    };

    Ok(CopySource {
        stored: StoredBody { content, checksums },
        headers: info.headers,
        metadata: info.metadata,
        tags: info.labels.tags,
        appended: info.appended,
    })
}

/// The token for a source in this cluster. A task's own token also serves for an unsigned source;
/// [`BlobCall::may_read`] covers key holders and persons.
fn source_token<'a>(call: &BlobCall<'a>, source_query: &str) -> Option<&'a HeaderValue> {
    let headers = call.head.headers;
    if let Some(token) = headers.get(SOURCE_TOKEN_HEADER) {
        return Some(token);
    }

    let is_signed = auth::query_pairs_literal(source_query).iter().any(|(name, _)| name == "sig");
    if is_signed || call.is_owner() || call.person().is_some() {
        return None;
    }
    auth::bearer_token(headers).and(headers.get(AUTHORIZATION))
}

/// Looks up a source blob in this cluster, and checks that the caller may read it.
async fn find_source(
    call: &BlobCall<'_>,
    parts: UrlParts<'_>,
) -> Result<(BlobInfo, Manifest), Error> {
    let api = call.api;
    let mut headers = HeaderMap::new();
    if let Some(token) = source_token(call, parts.query) {
        headers.insert(AUTHORIZATION, token.clone());
    }
    let UrlParts { host, path, query, .. } = parts;
    let head = BlobRequestHead {
        method: "GET",
        path,
        query,
        headers: &headers,
        host: Some(host),
        ..call.head
    };

    let target = ResolvedTarget::resolve(head, api).await.map_err(|error| match error {
        TargetError::Unavailable(unavailable) => unavailable.into(),
        other => unverified_source(other.to_string()),
    })?;
    let ResolvedTarget { account, container: Some(container), blob: Some(blob), access, .. } =
        target
    else {
        return Err(unverified_source("The source is not a blob."));
    };

    let needs = BlobOperation::GetBlob.required_permissions(Level::Blob);
    let sees_tags = match access.and_then(|access| access.check(needs).map(|_| access.sees_tags()))
    {
        Ok(sees_tags) => sees_tags,
        // A key holder needs no signature for the account's blobs, nor does a person for containers
        // that they may read.
        Err(auth::Denied::Missing)
            if account.id == call.account.id && call.may_read(&container) =>
        {
            true
        }
        Err(denial) => {
            let text = denial.to_string();
            let api_error = Error::from(denial);
            return Err(source_denied(api_error.status, Some(api_error.code.name()), text));
        }
    };

    if copies_tags(call) && !sees_tags {
        let api_error = Error::from(auth::Denied::Permission);
        let denial = "To copy the tags, the source's shared access signature must include the \
                      permission `t` (tags).";
        return Err(source_denied(api_error.status, Some(api_error.code.name()), denial));
    }

    if auth::query_pairs_literal(parts.query)
        .iter()
        .any(|(name, _)| name == "snapshot" || name == "versionid")
    {
        return Err(Error::not_implemented("copying from a snapshot or version of a blob"));
    }

    let condition = call.source_condition()?;
    api.storage.backend.linearize().await?;
    let result = api.storage.backend.read(|blobs| {
        let blob = blobs.blob(account.id, &container, &blob);
        let blob = blob.map_err(|_| unverified_source("The source does not exist."))?;
        condition.judge(Some(blob.version)).map_err(|_| Code::SourceConditionNotMet)?;
        Ok((BlobInfo::from_blob(blob), blob.content))
    });
    result.unwrap_or_else(|| Err(Code::InternalError.into()))
}

/// Computes the checksums of stored content.
async fn compute_checksums(
    chunks: &ChunkStore,
    content: Manifest,
    kinds: ChecksumKinds,
) -> Result<BlobChecksums, Error> {
    let running = kinds.begin();
    let stream = read::stream(chunks.clone(), content, 0..content.length);
    let running = stream.try_fold(running, |mut running, piece| async move {
        lote_shared::chunks::ByteObserver::data(&mut running, &piece);
        Ok(running)
    });
    Ok(running.await?.finish())
}

/// Adopts chunks as if they had just been written, so that garbage collection keeps them for the
/// new blob. Fetches the chunks that this coordinator lacks.
struct ChunkAdopter<'a>(&'a ChunkStore);

impl ChunkFetcher for ChunkAdopter<'_> {
    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), transfer::Error> {
        let ids = ids.to_vec();
        let adopt_all = move |store: &ChunkStore| {
            let mut group = store.local().group();
            for id in ids {
                match group.adopt(id) {
                    Ok(_) => {}
                    Err(error) if error.lacking_chunk().is_some() => {
                        store.fetch_missing(id)?;
                        group.adopt(id)?;
                    }
                    Err(error) => return Err(error),
                }
            }
            group.commit()
        };
        Ok(self.0.run_blocking(adopt_all).await?)
    }
}

type LazyClient = LazyLock<Result<reqwest::Client, reqwest::Error>>;

/// The HTTP client for callers with the account's key.
static KEY_HOLDER_CLIENT: LazyClient = LazyLock::new(|| client_builder().build());
/// The HTTP client for callers with only a signature. It uses no proxy, which would resolve names
/// itself and might run on this host.
static RESTRICTED_CLIENT: LazyClient =
    LazyLock::new(|| client_builder().no_proxy().dns_resolver(Arc::new(ExternalResolver)).build());

/// Builds a client that reuses no connections and follows no redirects, so that the source is
/// exactly the given URL.
fn client_builder() -> reqwest::ClientBuilder {
    let _ = lote_api::access::credentials::crypto_provider().install_default();
    reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_max_idle_per_host(0)
        .user_agent(concat!("lote/", env!("CARGO_PKG_VERSION")))
}

/// A DNS resolver that drops the addresses that [`is_external`] rejects.
struct ExternalResolver;

impl Resolve for ExternalResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let external: Vec<SocketAddr> =
                addresses.filter(|address| is_external(address.ip())).collect();
            if external.is_empty() {
                Err("its host name resolves to a loopback or link-local address, and copying from \
                     such an address requires full access to the account"
                    .into())
            } else {
                Ok(Box::new(external.into_iter()) as Addrs)
            }
        })
    }
}

/// The IPv6 address of AWS's metadata service: the only metadata address that is not link-local.
const AWS_METADATA_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// Whether an address is external. Excludes loopback, whose services trust every client, and
/// link-local addresses, where clouds serve a machine's secrets.
fn is_external(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => !(ip.is_loopback() || ip.is_link_local() || ip.is_unspecified()),
        IpAddr::V6(ip) => {
            let is_local = ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified();
            !is_local && ip != AWS_METADATA_IPV6
        }
    }
}

/// Fetches a source from outside the cluster.
async fn fetch_external(
    call: &BlobCall<'_>,
    url: &str,
    range: Option<&str>,
    length_max: u64,
    kinds: ChecksumKinds,
) -> Result<CopySource, Error> {
    let is_owner = call.is_owner();
    let literal_ip = reqwest::Url::parse(url).ok();
    let literal_ip = literal_ip
        .as_ref()
        .and_then(|url| url.host_str()?.trim_matches(['[', ']']).parse::<IpAddr>().ok());
    if !is_owner && literal_ip.is_some_and(|address| !is_external(address)) {
        return Err(unverified_source(
            "The source has a loopback or link-local address, and copying from such an address \
             requires full access to the account.",
        ));
    }

    let client = if is_owner { &KEY_HOLDER_CLIENT } else { &RESTRICTED_CLIENT };
    let client = client.as_ref().map_err(|error| {
        tracing::error!(%error, "could not create the HTTP client, so blobs cannot be copied from \
                                 other servers");
        Error::from(Code::InternalError)
    })?;

    let mut request = client.get(url);
    if let Some(range) = range {
        request = request.header("range", range);
    }
    if let Some(token) = call.header(SOURCE_TOKEN_HEADER) {
        // Never send a token over plain HTTP.
        if !url.starts_with("https://") {
            return Err(unverified_source("A source that needs a token must have an https URL."));
        }
        request = request.header("authorization", token).header("x-ms-version", SOURCE_API_VERSION);
    }
    for name in ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"] {
        if let Some(value) = call.header(&format!("x-ms-source-{name}")) {
            request = request.header(name, value);
        }
    }

    // Keep the URL out of the error, because the URL may contain a signature.
    let response = request
        .send()
        .await
        .map_err(|error| unverified_source(root_cause(&error.without_url())))?;
    match response.status().as_u16() {
        200 if range.is_none() => {}
        206 if range.is_some() => {}
        200 => {
            return Err(unverified_source("The source's server does not support range requests."));
        }
        304 | 412 => return Err(Code::SourceConditionNotMet.into()),
        416 => return Err(Code::InvalidRange.into()),
        other => {
            let reason = format!("The source's server responded with the status {other}.");
            let code =
                response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
            return Err(match other {
                401 => source_denied(StatusCode::UNAUTHORIZED, code, reason),
                403 => source_denied(StatusCode::FORBIDDEN, code, reason),
                _ => unverified_source(reason),
            });
        }
    }

    let (headers, metadata) = headers_and_metadata(&response);
    let length = response.content_length();
    let kinds = ChecksumKinds { md5: true, ..kinds };
    let mut body = BodyStream::from_stream(response.bytes_stream());
    let stored =
        body.store(call, length, length_max, kinds).await.map_err(|error| match error.code {
            Code::IncompleteBody => unverified_source(error.detail),
            _ => error,
        })?;

    let headers = Headers { content_md5: headers.content_md5.or(stored.checksums.md5), ..headers };
    Ok(CopySource { stored, headers, metadata, tags: Tags::new(), appended: None })
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    format!("The source cannot be reached: {cause}.")
}

/// Extracts a blob's headers and metadata from the source's response. Leaves out what Lote would
/// refuse in an upload, because the caller cannot change what another server sends.
fn headers_and_metadata(response: &reqwest::Response) -> (Headers, Metadata) {
    let value = |name: &str| {
        let value = response.headers().get(name)?.to_str().ok()?;
        (!value.is_empty() && value.len() <= super::request_context::HEADER_MAX)
            .then(|| value.to_owned())
    };

    let headers = Headers {
        content_type: value("content-type").filter(|kind| kind != respond::DEFAULT_CONTENT_TYPE),
        content_encoding: value("content-encoding"),
        content_language: value("content-language"),
        content_disposition: value("content-disposition"),
        cache_control: value("cache-control"),
        content_md5: None,
    };

    let entries = response.headers().iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix("x-ms-meta-")?;
        Some((name.to_owned(), value.to_str().ok()?.to_owned()))
    });
    let mut metadata: Metadata =
        entries.filter(|(name, _)| super::request_context::is_metadata_name(name)).collect();
    metadata.sort();
    let size: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    if size > super::request_context::METADATA_MAX {
        metadata.clear();
    }

    (headers, metadata)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_itself_is_not_outside() {
        for inside in [
            "127.0.0.1",
            "127.9.9.9",
            "0.0.0.0",
            "169.254.169.254",
            "::1",
            "::ffff:127.0.0.1",
            "fe80::1",
        ] {
            assert!(!is_external(inside.parse().unwrap()), "{inside}");
        }
        for outside in ["10.0.0.1", "192.168.1.1", "93.184.215.14", "2001:db8::1"] {
            assert!(is_external(outside.parse().unwrap()), "{outside}");
        }
    }
}
