//! Copies whole blobs, and copies byte ranges into blocks.
//!
//! If the source URL has the request's own host, the source is a blob of this cluster, and the copy
//! shares its content without moving bytes. Any other source is fetched during the request, with
//! the credentials in its URL. So every copy is complete before the response is sent.

use super::blobs::{PUT_MAX, check_target, version_of, whole};
use super::body::{Body, Stored};
use super::call::{Call, Head};
use super::error::{Code, Error};
use super::labels::{Labels, Tags};
use super::named::{Named, Unnamed};
use super::operation::Operation;
use super::range;
use super::respond::{self, BlobFacts};
use super::sums::{SumKinds, Sums};
use crate::auth::blob::{self as auth, Level};
use crate::data::address::{self, Parts};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{AUTHORIZATION, HeaderMap};
use futures::TryStreamExt;
use lote_core::state::blobs::{BlobAction, BlobExtra, Copied, Headers, Metadata};
use lote_shared::chunks::compose::{Part, compose};
use lote_shared::chunks::fetch::{self as transfer, Get};
use lote_shared::chunks::{ChunkId, ChunkStore, Error as ChunkError, Manifest, read};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The header with the token for a source whose URL has no signature.
const SOURCE_TOKEN: &str = "x-ms-copy-source-authorization";
/// The API version sent to the source, which accepts a token only if the request names a version
/// that supports tokens.
const VERSION: &str = "2020-10-02";
/// Maximum length of a copy source's URL.
const URL_MAX: usize = 2_048;

/// The copied content, durable on this coordinator and on a second one.
pub struct Source {
    pub stored: Stored,
    headers: Headers,
    metadata: Metadata,
    tags: Tags,
    /// The number of blocks, if this is an append blob.
    appended: Option<u32>,
}

/// Copy Blob, and Copy Blob From URL.
pub async fn copy(call: &Call<'_>) -> Result<HttpResponse, Error> {
    // Both operations have separate error codes for conditions on the source and on the target.
    let on_target = |error: Error| match error.code {
        Code::ConditionNotMet => Error { code: Code::TargetConditionNotMet, ..error },
        _ => error,
    };

    let condition = call.write_condition()?;
    check_target(call, Some(&condition)).await.map_err(on_target)?;
    let given = call.metadata()?;
    let mut labels = Labels::of(call)?;

    let source = bring(call, None, PUT_MAX).await?;
    if copies_tags(call) {
        labels.tags = source.tags;
    }

    let copied = Copied {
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
        metadata: labels.join(if given.is_empty() { source.metadata } else { given }),
        extras,
    };
    let outcome = call.propose(action).await.map_err(on_target)?;

    let mut response = respond::written(StatusCode::ACCEPTED, version_of(&outcome));
    let headers = response.headers_mut();
    source.stored.sums.write(headers);
    respond::set(headers, "x-ms-copy-id", &copied.id);
    respond::set(headers, "x-ms-copy-status", "success");
    Ok(response)
}

/// Put Blob From URL: creates a block blob without recording its source.
pub async fn put(call: &Call<'_>) -> Result<HttpResponse, Error> {
    let condition = call.write_condition()?;
    let given = call.stored_headers(false)?;
    let metadata = call.stored_metadata()?;
    check_target(call, Some(&condition)).await?;

    let source = bring(call, None, PUT_MAX).await?;
    let keeps = call.header("x-ms-copy-source-blob-properties") != Some("false");
    let of_source = if keeps { source.headers } else { Headers::default() };
    let sums = source.stored.sums;

    let headers = Headers {
        content_type: given.content_type.or(of_source.content_type),
        content_encoding: given.content_encoding.or(of_source.content_encoding),
        content_language: given.content_language.or(of_source.content_language),
        content_disposition: given.content_disposition.or(of_source.content_disposition),
        cache_control: given.cache_control.or(of_source.cache_control),
        content_md5: given.content_md5.or(sums.md5),
    };

    let action = whole(call, condition, source.stored.content, headers, metadata);
    let outcome = call.propose(action).await?;
    let mut response = respond::written(StatusCode::CREATED, version_of(&outcome));
    sums.write(response.headers_mut());
    Ok(response)
}

fn copies_tags(call: &Call<'_>) -> bool {
    call.header("x-ms-copy-source-tag-option")
        .is_some_and(|option| option.eq_ignore_ascii_case("copy"))
}

fn source_url<'a>(call: &'a Call<'_>) -> Result<&'a str, Error> {
    let missing =
        || Error::new(Code::MissingRequiredHeader).because("x-ms-copy-source is missing.");
    let url = call.header("x-ms-copy-source").ok_or_else(missing)?;
    if url.len() > URL_MAX {
        Err(Error::new(Code::InvalidHeaderValue)
            .because(format!("x-ms-copy-source has more than {URL_MAX} bytes.")))
    } else {
        Ok(url)
    }
}

/// Gets the request's source, or a range of it, into this coordinator's store.
pub async fn bring(call: &Call<'_>, range: Option<&str>, length_max: u64) -> Result<Source, Error> {
    let url = source_url(call)?;
    let parts = address::split(url).filter(|parts| matches!(parts.scheme, "http" | "https"));
    let parts = parts.ok_or_else(|| {
        Error::new(Code::InvalidHeaderValue)
            .because("x-ms-copy-source must be a URL of http or https.")
    })?;

    let expected = Sums::of_source(call)?;
    let source = if is_here(call, parts) {
        bring_own(call, parts, range, length_max, expected.wanted()).await?
    } else {
        fetch(call, url, range, length_max, expected.wanted()).await?
    };
    expected.check(&source.stored.sums)?;
    Ok(source)
}

/// Whether the source is a blob of this cluster. Its URL must either have the request's host, or be
/// an unsigned Azure URL of the caller's own account, as `az storage blob copy start` sends it.
fn is_here(call: &Call, parts: Parts) -> bool {
    let same_host = call.head.host.is_some_and(|host| host.eq_ignore_ascii_case(parts.host));
    let own = parts.host.strip_prefix(call.account.name.as_str());
    same_host || (parts.query.is_empty() && own.is_some_and(|rest| rest.starts_with(".blob.")))
}

fn unverified(why: impl Into<String>) -> Error {
    Error::new(Code::CannotVerifyCopySource).because(why)
}

/// The error for a source that the caller may not read. It quotes the source server's response,
/// which the caller cannot see.
fn denied(status: StatusCode, code: Option<&str>, why: impl Into<String>) -> Error {
    let error = unverified(why)
        .with_status(status)
        .with_header("x-ms-copy-source-status-code", status.as_str());
    match code {
        Some(code) => error.with_header("x-ms-copy-source-error-code", code),
        None => error,
    }
}

async fn bring_own(
    call: &Call<'_>,
    parts: Parts<'_>,
    range: Option<&str>,
    length_max: u64,
    wanted: SumKinds,
) -> Result<Source, Error> {
    let (facts, content) = find(call, parts).await?;
    let size = content.length;
    let part = range::resolve(range, size).map_err(|_| {
        Error::new(Code::InvalidRange).because(format!("The source has {size} bytes."))
    })?;

    let is_whole = part.is_none();
    let part = Part { manifest: content, range: part.unwrap_or(0..size) };
    // Limit the size of ranges only: a whole blob shares the source's chunks, but a range may have
    // to be rewritten.
    if !is_whole && part.range.end - part.range.start > length_max {
        return Err(Code::RequestBodyTooLarge.into());
    }

    let chunks = call.api.storage.chunks.clone();
    let composed = tokio::task::spawn_blocking(move || compose(&chunks, &[part])).await;
    let content = composed.map_err(|_| Error::new(Code::InternalError))??;

    let kept =
        transfer::bring(&call.api.storage.chunks, &content, &mut Keeping(&call.api.storage.chunks))
            .await;
    kept.map_err(|error| match error {
        transfer::Error::Store(error) => Error::from(error),
        error => {
            tracing::error!(%error, "could not keep the source of a copy; the copy fails");
            Error::from(Code::InternalError)
        }
    })?;

    let sums = if wanted == SumKinds::default() {
        Sums { md5: facts.headers.content_md5.filter(|_| is_whole), crc64: None }
    } else {
        sum(&call.api.storage.chunks, content, wanted).await?
    };

    Ok(Source {
        stored: Stored { content, sums },
        headers: facts.headers,
        metadata: facts.metadata,
        tags: facts.labels.tags,
        appended: facts.appended,
    })
}

/// Looks up a source blob in this cluster, and checks that the caller may read it.
async fn find(call: &Call<'_>, parts: Parts<'_>) -> Result<(BlobFacts, Manifest), Error> {
    let api = call.api;
    let mut headers = HeaderMap::new();
    if let Some(token) = call.head.headers.get(SOURCE_TOKEN) {
        headers.insert(AUTHORIZATION, token.clone());
    }
    let Parts { host, path, query, .. } = parts;
    let head =
        Head { method: "GET", path, query, headers: &headers, host: Some(host), ..call.head };

    let named = Named::of(head, api).await.map_err(|unnamed| match unnamed {
        Unnamed::Unavailable(unavailable) => unavailable.into(),
        other => unverified(other.to_string()),
    })?;
    let Named { account, container: Some(container), blob: Some(blob), access, .. } = named else {
        return Err(unverified("The source is no blob."));
    };

    let needs = Operation::GetBlob.needs(Level::Blob);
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
        Err(why) => {
            let text = why.to_string();
            let answer = Error::from(why);
            return Err(denied(answer.status, Some(answer.code.name()), text));
        }
    };

    if copies_tags(call) && !sees_tags {
        let answer = Error::from(auth::Denied::Permission);
        let why = "To copy the tags, the signature of the source needs the permission `t`.";
        return Err(denied(answer.status, Some(answer.code.name()), why));
    }

    if auth::query_pairs_literal(parts.query)
        .iter()
        .any(|(name, _)| name == "snapshot" || name == "versionid")
    {
        return Err(Error::not_implemented("a snapshot or version of a blob"));
    }

    let condition = call.source_condition()?;
    api.storage.backend.linearize().await?;
    let found = api.storage.backend.read(|blobs| {
        let blob = blobs.blob(account.id, &container, &blob);
        let blob = blob.map_err(|_| unverified("The source does not exist."))?;
        condition.judge(Some(blob.version)).map_err(|_| Code::SourceConditionNotMet)?;
        Ok((BlobFacts::of(blob), blob.content))
    });
    found.unwrap_or_else(|| Err(Code::InternalError.into()))
}

/// Computes the checksums of stored content.
async fn sum(chunks: &ChunkStore, content: Manifest, wanted: SumKinds) -> Result<Sums, Error> {
    let running = wanted.begin();
    let stream = read::stream(chunks.clone(), content, 0..content.length);
    let running = stream.try_fold(running, |mut running, piece| async move {
        lote_shared::chunks::Tap::data(&mut running, &piece);
        Ok(running)
    });
    Ok(running.await?.end())
}

/// Adopts chunks as if they had just been written, so that garbage collection keeps them for the
/// new blob. Fetches the chunks that this coordinator lacks.
struct Keeping<'a>(&'a ChunkStore);

impl Get for Keeping<'_> {
    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), transfer::Error> {
        let store = self.0.clone();
        let ids = ids.to_vec();
        let keep = move || {
            let mut group = store.local().group();
            for id in ids {
                match group.adopt(id) {
                    Ok(_) => {}
                    Err(ChunkError::Missing(_) | ChunkError::Damaged { .. }) => {
                        store.bring(id)?;
                        group.adopt(id)?;
                    }
                    Err(error) => return Err(error),
                }
            }
            group.commit()
        };
        Ok(tokio::task::spawn_blocking(keep).await.map_err(|_| ChunkError::Stopped)??)
    }
}

type Client = LazyLock<Result<reqwest::Client, reqwest::Error>>;

/// The HTTP client for callers with the account's key.
static OF_OWNERS: Client = LazyLock::new(|| client().build());
/// The HTTP client for callers with only a signature. It uses no proxy, which would resolve names
/// itself and might run on this host.
static OF_GUESTS: Client =
    LazyLock::new(|| client().no_proxy().dns_resolver(Arc::new(Outside)).build());

/// Builds a client that reuses no connections and follows no redirects, so that the source is
/// exactly the given URL.
fn client() -> reqwest::ClientBuilder {
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_WITHIN)
        .pool_max_idle_per_host(0)
        .user_agent(concat!("lote/", env!("CARGO_PKG_VERSION")))
}

/// A DNS resolver that drops the addresses that [`is_outside`] rejects.
struct Outside;

impl Resolve for Outside {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let outside: Vec<SocketAddr> =
                found.filter(|address| is_outside(address.ip())).collect();
            if outside.is_empty() {
                Err("it is the coordinator itself".into())
            } else {
                Ok(Box::new(outside.into_iter()) as Addrs)
            }
        })
    }
}

/// The IPv6 address of AWS's metadata service: the only metadata address that is not link-local.
const SECRETS_OF_AWS: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// Whether an address is external. Excludes loopback, whose services trust every client, and
/// link-local addresses, where clouds serve a machine's secrets.
fn is_outside(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => !(ip.is_loopback() || ip.is_link_local() || ip.is_unspecified()),
        IpAddr::V6(ip) => {
            let is_own = ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified();
            !is_own && ip != SECRETS_OF_AWS
        }
    }
}

/// Fetches a source from outside the cluster.
async fn fetch(
    call: &Call<'_>,
    url: &str,
    range: Option<&str>,
    length_max: u64,
    wanted: SumKinds,
) -> Result<Source, Error> {
    let is_owner = call.is_owner();
    let named = reqwest::Url::parse(url).ok();
    let named = named
        .as_ref()
        .and_then(|url| url.host_str()?.trim_matches(['[', ']']).parse::<IpAddr>().ok());
    if !is_owner && named.is_some_and(|address| !is_outside(address)) {
        return Err(unverified("The source is the coordinator itself."));
    }

    let client = if is_owner { &OF_OWNERS } else { &OF_GUESTS };
    let client = client.as_ref().map_err(|error| {
        tracing::error!(%error, "could not create the HTTP client; copies from other servers fail");
        Error::from(Code::InternalError)
    })?;

    let mut request = client.get(url);
    if let Some(range) = range {
        request = request.header("range", range);
    }
    if let Some(token) = call.header(SOURCE_TOKEN) {
        // Never send a token over plain HTTP.
        if !url.starts_with("https://") {
            return Err(unverified("A token is sent only to a source of https."));
        }
        request = request.header("authorization", token).header("x-ms-version", VERSION);
    }
    for name in ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"] {
        if let Some(value) = call.header(&format!("x-ms-source-{name}")) {
            request = request.header(name, value);
        }
    }

    // Keep the URL out of the error, because the URL may contain a signature.
    let response =
        request.send().await.map_err(|error| unverified(root_cause(&error.without_url())))?;
    match response.status().as_u16() {
        200 if range.is_none() => {}
        206 if range.is_some() => {}
        200 => return Err(unverified("The source's server does not serve ranges.")),
        304 | 412 => return Err(Code::SourceConditionNotMet.into()),
        416 => return Err(Code::InvalidRange.into()),
        other => {
            let why = format!("The source's server answered {other}.");
            let code =
                response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
            return Err(match other {
                401 => denied(StatusCode::UNAUTHORIZED, code, why),
                403 => denied(StatusCode::FORBIDDEN, code, why),
                _ => unverified(why),
            });
        }
    }

    let (headers, metadata) = described(&response);
    let length = response.content_length();
    let wanted = SumKinds { md5: true, ..wanted };
    let mut body = Body::of(response.bytes_stream());
    let stored =
        body.store(call, length, length_max, wanted).await.map_err(|error| match error.code {
            Code::IncompleteBody => unverified(error.detail),
            _ => error,
        })?;

    let headers = Headers { content_md5: headers.content_md5.or(stored.sums.md5), ..headers };
    Ok(Source { stored, headers, metadata, tags: Tags::new(), appended: None })
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    format!("The source cannot be reached: {cause}.")
}

/// Extracts a blob's headers and metadata from the source's response.
fn described(response: &reqwest::Response) -> (Headers, Metadata) {
    let value = |name: &str| {
        let value = response.headers().get(name)?.to_str().ok()?;
        (!value.is_empty() && value.len() <= super::call::HEADER_MAX).then(|| value.to_owned())
    };

    let headers = Headers {
        content_type: value("content-type").filter(|kind| kind != respond::DEFAULT_TYPE),
        content_encoding: value("content-encoding"),
        content_language: value("content-language"),
        content_disposition: value("content-disposition"),
        cache_control: value("cache-control"),
        content_md5: None,
    };

    let named = response.headers().iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix("x-ms-meta-")?;
        Some((name.to_owned(), value.to_str().ok()?.to_owned()))
    });
    let mut metadata: Metadata = named.collect();
    metadata.sort();
    let size: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    if size > super::call::METADATA_MAX {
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
            assert!(!is_outside(inside.parse().unwrap()), "{inside}");
        }
        for outside in ["10.0.0.1", "192.168.1.1", "93.184.215.14", "2001:db8::1"] {
            assert!(is_outside(outside.parse().unwrap()), "{outside}");
        }
    }
}
