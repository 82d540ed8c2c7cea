//! [`DownloadSource`] and [`UploadSink`] over HTTP(S): any URL by GET, containers by the Blob REST
//! interface with a SAS.
//!
//! Works for host-style (`https://account.blob…/container?sas`) and path-style
//! (`http://host/account/container?sas`) URLs, since it only appends to the path and the query.
//! Requests carry no credentials other than the URL's.

use super::{
    ContainerListPage, DownloadSource, Error, FileToFetch, ListedBlob, UploadSink, authorities,
};
use crate::disk::space;
use base64::Engine;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use lote_shared::blob_list;
use lote_types::content::Md5Hasher;
use lote_types::model::Producer;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Client, Method, Response, StatusCode, Url, redirect};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncWriteExt, BufWriter};

/// The maximum number of redirects to follow (`files-and-storage.md` §4).
const REDIRECTS_MAX: usize = 5;
/// Blob REST version of our requests.
const API_VERSION: &str = "2021-12-02";
/// The maximum size of one page of a container's listing.
const LIST_LIMIT_BYTES: usize = 32 * 1024 * 1024;
const LIST_PAGE_BLOBS: usize = 5_000;
/// The number of bytes to read from an error response.
const REASON_BYTES: usize = 8 * 1024;
/// The maximum number of blocks in a blob.
const BLOCKS_MAX: u64 = 50_000;
const BUFFER_BYTES: usize = 128 * 1024;
/// The maximum number of concurrent block uploads per file.
const CONCURRENT_BLOCKS_MAX: usize = 3;

/// The headers that describe a blob. Put Block List would take them for those of its own body.
const BLOB_PROPERTY_HEADERS: [&str; 4] =
    ["content-type", "content-encoding", "content-language", "cache-control"];
/// The only header of an upload that its blocks need too.
pub(super) const ENCRYPTION_SCOPE_HEADER: &str = "x-ms-encryption-scope";

/// The characters to percent-encode in a URL path: all but the unreserved characters and `/`.
const PATH_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Limits of time and size; the defaults are for production.
#[derive(Debug, Clone, Copy)]
pub struct HttpLimits {
    pub connect: Duration,
    /// The timeout for a server that sends nothing.
    pub idle: Duration,
    /// Files up to this size are uploaded in one request.
    pub single_bytes: u64,
    pub block_bytes: u64,
}

impl Default for HttpLimits {
    fn default() -> Self {
        HttpLimits {
            connect: Duration::from_secs(15),
            idle: Duration::from_secs(60),
            single_bytes: 16 * 1024 * 1024,
            block_bytes: 8 * 1024 * 1024,
        }
    }
}

/// A shared HTTP client. Cheap to clone.
#[derive(Debug, Clone)]
pub struct HttpStore {
    client: Client,
    limits: HttpLimits,
    /// Counts the bytes of uploads as the connection takes them.
    sent_bytes: Arc<AtomicU64>,
}

impl HttpStore {
    pub fn new(limits: HttpLimits) -> Result<HttpStore, Error> {
        // Fails only if a provider is already installed, which is fine.
        #[expect(deprecated, reason = "see `lote_api::access::credentials::crypto_provider`")]
        let _ = rustls::crypto::ring::default_provider().install_default();

        let redirects = redirect::Policy::custom(|attempt| {
            let is_downgrade = attempt.previous().last().is_some_and(|url| url.scheme() == "https")
                && attempt.url().scheme() != "https";
            if is_downgrade {
                attempt.error("refused to follow a redirect from https to http")
            } else if attempt.previous().len() > REDIRECTS_MAX {
                attempt.error("more than 5 redirects")
            } else {
                attempt.follow()
            }
        });

        let mut builder = Client::builder();
        for authority in authorities::of_machine() {
            builder = builder.add_root_certificate(authority);
        }
        let client = builder
            .redirect(redirects)
            .connect_timeout(limits.connect)
            .read_timeout(limits.idle)
            .user_agent(concat!("lote/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(convert_error)?;
        Ok(HttpStore { client, limits, sent_bytes: Arc::default() })
    }

    pub(super) fn counting_into(&self, sent_bytes: Arc<AtomicU64>) -> HttpStore {
        HttpStore { sent_bytes, ..self.clone() }
    }

    async fn get(&self, url: Url) -> Result<Response, Error> {
        let request = self.client.get(url).header("x-ms-version", API_VERSION);
        check_status(request.send().await.map_err(convert_error)?).await
    }

    async fn fetch_file(&self, url: &str, target: &Path, mode: u32) -> Result<u64, Error> {
        // A plain download must work with any HTTP server, so it uses nothing specific to Blob
        // Storage.
        let mut response =
            check_status(self.client.get(parse_url(url)?).send().await.map_err(convert_error)?)
                .await?;
        let expected_length = response.content_length();
        let expected_md5 = response.headers().get("content-md5").and_then(|value| {
            base64::engine::general_purpose::STANDARD.decode(value.as_bytes()).ok()
        });

        let file = create(target, mode).await?;
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut hash = expected_md5.is_some().then(Md5Hasher::default);
        let mut length = 0_u64;
        space::ensure_free_async(file.get_ref(), expected_length.unwrap_or(0))
            .await
            .map_err(Error::Write)?;

        while let Some(chunk) = response.chunk().await.map_err(convert_error)? {
            if let Some(hash) = &mut hash {
                hash.update(&chunk);
            }
            if length / space::RECHECK_BYTES != (length + chunk.len() as u64) / space::RECHECK_BYTES
            {
                space::ensure_free_async(file.get_ref(), space::RECHECK_BYTES)
                    .await
                    .map_err(Error::Write)?;
            }
            length += chunk.len() as u64;
            file.write_all(&chunk).await.map_err(Error::Write)?;
        }
        file.flush().await.map_err(Error::Write)?;

        if expected_length.is_some_and(|expected_length| expected_length != length) {
            return Err(Error::Broken(format!(
                "received {length} bytes instead of {}",
                expected_length.unwrap_or(0)
            )));
        }
        if let (Some(expected_md5), Some(hash)) = (expected_md5, hash)
            && hash.finish().as_slice() != expected_md5
        {
            return Err(Error::Broken(
                "the content does not match the MD5 checksum that the server announced".into(),
            ));
        }
        Ok(length)
    }

    async fn list_page(
        &self,
        container: &str,
        prefix: &str,
        marker: Option<&str>,
    ) -> Result<ContainerListPage, Error> {
        let mut url = parse_url(container)?;
        {
            let mut query = url.query_pairs_mut();
            query.append_pair("restype", "container").append_pair("comp", "list");
            query.append_pair("maxresults", &LIST_PAGE_BLOBS.to_string());
            if !prefix.is_empty() {
                query.append_pair("prefix", prefix);
            }
            if let Some(marker) = marker {
                query.append_pair("marker", marker);
            }
        }

        let mut response = self.get(url).await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(convert_error)? {
            if body.len() + chunk.len() > LIST_LIMIT_BYTES {
                return Err(Error::Refused(
                    "the storage container's list of blobs is too long".into(),
                ));
            }
            body.extend_from_slice(&chunk);
        }

        parse_list(&body)
    }

    /// Sends one PUT request with a part of a file as its body.
    async fn put(
        &self,
        url: Url,
        file: &Arc<std::fs::File>,
        range: Range<u64>,
        headers: &[(String, String)],
        is_block: bool,
    ) -> Result<(), Error> {
        let length = range.end - range.start;
        let sent_bytes = Arc::clone(&self.sent_bytes);
        let body = read_range(Arc::clone(file), range.start, range.end).inspect_ok(move |bytes| {
            sent_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        });

        let mut request = self
            .client
            .request(Method::PUT, url)
            .header("x-ms-version", API_VERSION)
            .header("content-length", length)
            .body(reqwest::Body::wrap_stream(body));
        if !is_block {
            request = request.header("x-ms-blob-type", "BlockBlob");
        }
        for (name, value) in headers {
            if !is_block || name == ENCRYPTION_SCOPE_HEADER {
                request = request.header(name, value);
            }
        }

        check_status(request.send().await.map_err(convert_error)?).await?;
        Ok(())
    }

    async fn upload_file(
        &self,
        container: &str,
        name: &str,
        file: Arc<std::fs::File>,
        headers: &[(String, String)],
    ) -> Result<u64, Error> {
        let url = parse_url(&self.blob_url(container, name)?)?;
        let headers = &in_blob_form(headers);
        let measured = Arc::clone(&file);
        let metadata = tokio::task::spawn_blocking(move || measured.metadata()).await;
        let length = metadata.map_err(io::Error::from).flatten().map_err(Error::Read)?.len();
        if length <= self.limits.single_bytes {
            self.put(url, &file, 0..length, headers, false).await?;
            return Ok(length);
        }

        let block_bytes = self.limits.block_bytes.max(length.div_ceil(BLOCKS_MAX));
        let ids: Vec<String> = (0..length.div_ceil(block_bytes))
            .map(|n| base64::engine::general_purpose::STANDARD.encode(format!("{n:08}")))
            .collect();
        let blocks: Vec<(Url, Range<u64>)> = (0..)
            .zip(&ids)
            .map(|(n, id): (u64, &String)| {
                let mut url = url.clone();
                url.query_pairs_mut().append_pair("comp", "block").append_pair("blockid", id);
                let start = n * block_bytes;
                (url, start..start + block_bytes.min(length - start))
            })
            .collect();

        let blocks =
            blocks.into_iter().map(|(url, range)| self.put(url, &file, range, headers, true));
        stream::iter(blocks).buffer_unordered(CONCURRENT_BLOCKS_MAX).try_collect::<()>().await?;

        let list: String = ids.iter().map(|id| format!("<Latest>{id}</Latest>")).collect();
        let mut commit = url;
        commit.query_pairs_mut().append_pair("comp", "blocklist");
        let mut request = self.client.put(commit).header("x-ms-version", API_VERSION);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let body =
            format!("<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>{list}</BlockList>");
        let sent = request.header("content-type", "application/xml").body(body).send().await;
        check_status(sent.map_err(convert_error)?).await?;
        Ok(length)
    }
}

impl DownloadSource for HttpStore {
    fn fetch<'a>(
        &'a self,
        file: &'a FileToFetch,
        target: &'a Path,
        mode: u32,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        let url = file.url.as_str();
        Box::pin(self.fetch_file(url, target, mode))
    }

    fn list<'a>(
        &'a self,
        container: &'a str,
        prefix: &'a str,
        marker: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ContainerListPage, Error>> {
        Box::pin(self.list_page(container, prefix, marker))
    }

    fn blob_url(&self, container: &str, name: &str) -> Result<String, Error> {
        parse_url(container)?;

        let bare = container.split('#').next().unwrap_or_default();
        let (address, query) = bare.split_once('?').unwrap_or((bare, ""));
        let mut text = format!(
            "{}/{}",
            address.trim_end_matches('/'),
            utf8_percent_encode(name, PATH_ENCODE_SET)
        );
        if !query.is_empty() {
            text.push('?');
            text.push_str(query);
        }
        Ok(text)
    }
}

impl UploadSink for HttpStore {
    fn upload<'a>(
        &'a self,
        container: &'a str,
        name: &'a str,
        file: Arc<std::fs::File>,
        headers: &'a [(String, String)],
        // Unused, because an HTTP server cannot check which attempt uploads.
        _producer: Option<Producer>,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(self.upload_file(container, name, file, headers))
    }
}

/// Returns the headers in lower case, and with the `x-ms-blob-` names that mean the same for small
/// and large files. If a header is given in both forms, that form wins, as in Put Blob.
fn in_blob_form(headers: &[(String, String)]) -> Vec<(String, String)> {
    let is_given = |name: &str| headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name));

    let mut converted = Vec::new();
    for (name, value) in headers {
        let name = name.to_ascii_lowercase();
        let blob_name = format!("x-ms-blob-{name}");
        if !BLOB_PROPERTY_HEADERS.contains(&name.as_str()) {
            converted.push((name, value.clone()));
        } else if !is_given(&blob_name) {
            converted.push((blob_name, value.clone()));
        }
    }
    converted
}

/// Streams a part of a file without using the descriptor's offset, which concurrent blocks share.
fn read_range(
    file: Arc<std::fs::File>,
    start: u64,
    end: u64,
) -> impl Stream<Item = io::Result<Vec<u8>>> {
    stream::iter((start..end).step_by(BUFFER_BYTES)).then(move |offset| {
        let file = Arc::clone(&file);
        let read = move || {
            let mut buffer = vec![0; (end - offset).min(BUFFER_BYTES as u64) as usize];
            file.read_exact_at(&mut buffer, offset).map(|()| buffer)
        };
        async move { tokio::task::spawn_blocking(read).await? }
    })
}

/// Replaces `target` with a new file, because an earlier try may have left a read-only file.
pub(super) async fn create(target: &Path, mode: u32) -> Result<File, Error> {
    match tokio::fs::remove_file(target).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::Create(error)),
        _ => {}
    }

    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode & 0o777);
    let file = options.open(target).await.map_err(Error::Create)?;

    // Set the mode again, because the umask may have cleared some bits.
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(mode & 0o777);
    file.set_permissions(permissions).await.map_err(Error::Create)?;
    Ok(file)
}

fn parse_url(url: &str) -> Result<Url, Error> {
    let url = Url::parse(url)
        .map_err(|error| Error::Refused(format!("the URL is malformed: {error}")))?;
    match url.scheme() {
        "http" | "https" => Ok(url),
        other => Err(Error::Refused(format!("`{other}` URLs are not supported"))),
    }
}

async fn check_status(response: Response) -> Result<Response, Error> {
    let status = response.status();
    match status {
        _ if status.is_success() => Ok(response),
        StatusCode::NOT_FOUND => Err(Error::NotFound),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            Err(Error::Denied(status.as_u16(), read_error_reason(response).await))
        }
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => {
            Err(Error::Conflict(status.as_u16()))
        }
        _ => Err(Error::Status(status.as_u16())),
    }
}

/// Reads the reason from an error response, most often an expired signature.
async fn read_error_reason(mut response: Response) -> String {
    let mut text = Vec::new();
    while let Ok(Some(part)) = response.chunk().await
        && text.len() < REASON_BYTES
    {
        text.extend_from_slice(&part);
    }
    text.truncate(REASON_BYTES);

    let text = String::from_utf8_lossy(&text);
    let element_text = |element: &str| {
        let (_, rest) = text.split_once(&format!("<{element}>"))?;
        rest.split(['<', '\n']).next().map(str::trim).filter(|reason| !reason.is_empty())
    };
    let reason = element_text("AuthenticationErrorDetail")
        .or_else(|| element_text("Message"))
        .unwrap_or_default();
    reason.chars().take(200).collect()
}

/// Converts a client error and strips its URL, which may contain a signature.
fn convert_error(error: reqwest::Error) -> Error {
    let error = error.without_url();
    if error.is_timeout() {
        return Error::TimedOut;
    }

    let mut text = error.to_string();
    let mut cause: Option<&dyn std::error::Error> = std::error::Error::source(&error);
    while let Some(inner) = cause {
        text = format!("{text}: {inner}");
        cause = inner.source();
    }

    if error.is_redirect() || error.is_builder() {
        Error::Refused(text)
    } else {
        Error::Broken(text)
    }
}

/// Parses a List Blobs response.
fn parse_list(xml: &[u8]) -> Result<ContainerListPage, Error> {
    let broken = |reason: String| {
        Error::Broken(format!("the storage container's list of blobs cannot be read: {reason}"))
    };
    let text = std::str::from_utf8(xml).map_err(|error| broken(error.to_string()))?;
    let page = blob_list::read(text).map_err(|error| broken(error.to_string()))?;
    let to_listed_blob = |blob: blob_list::ListingEntry| ListedBlob {
        name: blob.name,
        length: blob.length,
        content: None,
    };
    Ok(ContainerListPage {
        blobs: page.entries.into_iter().map(to_listed_blob).collect(),
        next: page.next,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blobs_properties_get_the_names_that_large_uploads_need() {
        for (given, expected) in [
            (
                "Content-Type:a Cache-Control:b",
                "x-ms-blob-content-type:a x-ms-blob-cache-control:b",
            ),
            ("content-encoding:a X-MS-Blob-Content-Encoding:b", "x-ms-blob-content-encoding:b"),
            ("X-MS-Tags:A x-ms-meta-Run:B", "x-ms-tags:A x-ms-meta-run:B"),
        ] {
            let parse = |text: &str| -> Vec<(String, String)> {
                let pairs = text.split(' ').filter_map(|header| header.split_once(':'));
                pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
            };
            assert_eq!(in_blob_form(&parse(given)), parse(expected), "{given}");
        }
    }

    #[test]
    fn blob_urls_are_made_in_both_styles() {
        let store = HttpStore::new(HttpLimits::default()).unwrap();
        for (container, name, expected) in [
            (
                "https://acc.blob.x/c?sv=1&sig=a%2Bb",
                "d/e f.txt",
                "https://acc.blob.x/c/d/e%20f.txt?sv=1&sig=a%2Bb",
            ),
            (
                "http://127.0.0.1:11001/acc/c/?sig=x",
                "ü#?",
                "http://127.0.0.1:11001/acc/c/%C3%BC%23%3F?sig=x",
            ),
            ("http://h/c", "../x", "http://h/c/../x"),
        ] {
            assert_eq!(store.blob_url(container, name).unwrap(), expected);
        }
        assert!(store.blob_url("ftp://h/c", "x").is_err());
        assert!(store.blob_url("no url", "x").is_err());
    }
}
