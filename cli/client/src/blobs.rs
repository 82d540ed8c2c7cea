//! Containers and blobs of the account.

pub(crate) mod files;
mod md5_thread;
mod upload_body;

use self::upload_body::UploadBody;
use super::api_error::ApiError;
use super::coordinator_failover::ResendPolicy;
use super::{
    BLOB_VERSION, Client, StreamingResponse, check_status, encode_path, error_status, http_date_now,
};
use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::ProgressBar;
use lote_api::storage::INCLUDE_ONLY_INTACT;
use lote_shared::blob_list;
use lote_shared::sign_in::CoordinatorUrls;
use reqwest::Method;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

/// The header that names a copy's source. Callers give a path relative to the account, because the
/// full URL must name the coordinator that gets the request.
const COPY_SOURCE_HEADER: &str = "x-ms-copy-source";

/// Makes a listing omit lost content, so that an upload does not skip it as unchanged.
const ONLY_INTACT: (&str, &str) = ("include", INCLUDE_ONLY_INTACT);

/// The length and any known checksum of each blob, by name.
type BlobsByName = BTreeMap<String, (u64, Option<BlobFingerprint>)>;

/// The properties of a blob that a container listing returns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlobFingerprint {
    pub length: u64,
    pub md5: [u8; 16],
}

impl Client {
    pub async fn create_container(&self, name: &str) -> anyhow::Result<()> {
        self.blob_request(Method::PUT, &format!("/{name}"), &[("restype", "container")], None)
            .await
            .map(drop)
    }

    /// Creates a container unless it exists.
    pub async fn ensure_container(&self, name: &str) -> anyhow::Result<()> {
        match self.create_container(name).await {
            Err(error)
                if error
                    .downcast_ref::<ApiError>()
                    .is_some_and(|refused| refused.status == 409) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    pub async fn delete_blob(&self, container: &str, name: &str) -> anyhow::Result<()> {
        self.blob_request(Method::DELETE, &format!("/{container}/{name}"), &[], None)
            .await
            .map(drop)
    }

    /// Lists the ids of a blob's committed and staged blocks, except lost ones. The blob need not
    /// exist.
    pub async fn block_ids(&self, container: &str, name: &str) -> anyhow::Result<BTreeSet<String>> {
        let query = [("blocklisttype", "all"), ("comp", "blocklist"), ONLY_INTACT];
        let list = match self
            .blob_request(Method::GET, &format!("/{container}/{}", encode_path(name)), &query, None)
            .await
        {
            Err(error) if error_status(&error) == Some(404) => String::new(),
            response => String::from_utf8(self.read_body(response?).await?)?,
        };

        Ok(list
            .split("<Name>")
            .filter_map(|rest| Some(rest.split_once("</Name>")?.0.to_owned()))
            .collect())
    }

    pub async fn put_block(
        &self,
        container: &str,
        name: &str,
        id: &str,
        block: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.stage_block(container, name, id, block.into()).await
    }

    async fn stage_block(
        &self,
        container: &str,
        name: &str,
        id: &str,
        block: UploadBody,
    ) -> anyhow::Result<()> {
        let target = format!("/{container}/{}", encode_path(name));
        let query = [("blockid", id), ("comp", "block")];
        self.blob_request_with_headers(Method::PUT, &target, &query, Some(block), &[])
            .await
            .map(drop)
    }

    /// Makes a blob of these blocks, and returns its ETag.
    pub async fn commit_blocks(
        &self,
        container: &str,
        name: &str,
        ids: &[String],
        headers: &[(&str, &str)],
    ) -> anyhow::Result<String> {
        let list: String = ids.iter().map(|id| format!("<Latest>{id}</Latest>")).collect();
        let target = format!("/{container}/{}", encode_path(name));
        let list = format!("<BlockList>{list}</BlockList>").into_bytes();

        let response = self
            .blob_request_with_headers(
                Method::PUT,
                &target,
                &[("comp", "blocklist")],
                Some(list.into()),
                headers,
            )
            .await?;

        Ok(response
            .response
            .headers()
            .get("etag")
            .context("the cluster's response has no ETag header")?
            .to_str()?
            .to_owned())
    }

    /// Downloads a blob, starting at the offset `offset`.
    pub async fn get_blob_after(
        &self,
        container: &str,
        name: &str,
        offset: u64,
        out: &mut impl Write,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let Some(mut response) = self.open_blob_after(container, name, offset).await? else {
            return Ok(());
        };

        while let Some(chunk) = self.next_chunk(&mut response, ResendPolicy::Never).await? {
            out.write_all(&chunk)?;
            bar.inc(chunk.len() as u64);
        }
        Ok(())
    }

    /// Requests the rest of a blob; `None` if the blob ends at `offset` or before.
    async fn open_blob_after(
        &self,
        container: &str,
        name: &str,
        offset: u64,
    ) -> anyhow::Result<Option<StreamingResponse>> {
        let range = format!("bytes={offset}-");
        let headers: &[_] = if offset > 0 { &[("x-ms-range", range.as_str())] } else { &[] };
        let target = format!("/{container}/{}", encode_path(name));

        match self.blob_request_with_headers(Method::GET, &target, &[], None, headers).await {
            Err(error) if offset > 0 && error_status(&error) == Some(416) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Copies a blob on the server, into any container of the account.
    pub async fn copy_blob(&self, from: (&str, &str), to: (&str, &str)) -> anyhow::Result<()> {
        self.copy_version(from, to, None).await
    }

    /// Copies a blob on the server if the source still has this ETag.
    pub async fn copy_version(
        &self,
        from: (&str, &str),
        to: (&str, &str),
        etag: Option<&str>,
    ) -> anyhow::Result<()> {
        let source = format!("/{}/{}", from.0, encode_path(from.1));
        let target = format!("/{}/{}", to.0, encode_path(to.1));

        let headers: Vec<_> = [(COPY_SOURCE_HEADER, source.as_str())]
            .into_iter()
            .chain(etag.map(|etag| ("x-ms-source-if-match", etag)))
            .collect();
        self.blob_request_with_headers(Method::PUT, &target, &[], None, &headers).await.map(drop)
    }

    /// The blobs of a container by name, except lost ones.
    pub async fn list_blobs(
        &self,
        container: &str,
    ) -> anyhow::Result<BTreeMap<String, BlobFingerprint>> {
        let query = [("restype", "container"), ONLY_INTACT];
        let blobs = self.list_entries(&format!("/{container}"), &query).await?;
        let to_entry = |blob: blob_list::ListingEntry| {
            let md5 = STANDARD.decode(blob.md5).ok()?.try_into().ok()?;
            Some((blob.name, BlobFingerprint { length: blob.length, md5 }))
        };
        Ok(blobs.into_iter().filter_map(to_entry).collect())
    }

    /// Lists the blobs with this prefix, with their lengths and any known checksums; `None` if the
    /// container does not exist.
    pub async fn blobs_from(
        &self,
        container: &str,
        prefix: &str,
    ) -> anyhow::Result<Option<BlobsByName>> {
        self.list_with_prefix(container, prefix, &[]).await
    }

    /// Like [`Client::blobs_from`], without the blobs whose content is lost.
    pub async fn intact_blobs_from(
        &self,
        container: &str,
        prefix: &str,
    ) -> anyhow::Result<Option<BlobsByName>> {
        self.list_with_prefix(container, prefix, &[ONLY_INTACT]).await
    }

    async fn list_with_prefix(
        &self,
        container: &str,
        prefix: &str,
        options: &[(&str, &str)],
    ) -> anyhow::Result<Option<BlobsByName>> {
        let query: &[_] = if prefix.is_empty() { &[] } else { &[("prefix", prefix)] };
        let query = [query, options, &[("restype", "container")]].concat();
        let blobs = match self.list_entries(&format!("/{container}"), &query).await {
            Ok(blobs) => blobs,
            Err(error) if error_status(&error) == Some(404) => return Ok(None),
            Err(error) => return Err(error),
        };

        let to_entry = |blob: blob_list::ListingEntry| {
            let md5 = STANDARD.decode(&blob.md5).ok().and_then(|md5| md5.try_into().ok());
            (blob.name, (blob.length, md5.map(|md5| BlobFingerprint { length: blob.length, md5 })))
        };
        Ok(Some(blobs.into_iter().map(to_entry).collect()))
    }

    /// Whether the name of any blob starts with this prefix.
    pub async fn has_blobs(&self, container: &str, prefix: &str) -> anyhow::Result<bool> {
        let query =
            [("comp", "list"), ("maxresults", "1"), ("prefix", prefix), ("restype", "container")];
        let response =
            self.blob_request(Method::GET, &format!("/{container}"), &query, None).await?;

        let response = String::from_utf8(self.read_body(response).await?)?;
        let page =
            blob_list::read(&response).context("could not parse the list of stored files")?;
        Ok(!page.entries.is_empty())
    }

    /// Lists the names of the containers with this prefix.
    pub async fn list_containers(&self, prefix: &str) -> anyhow::Result<Vec<String>> {
        let containers = self.list_entries("/", &[("prefix", prefix)]).await?;
        Ok(containers.into_iter().map(|container| container.name).collect())
    }

    /// All entries of a list, page by page.
    async fn list_entries(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<Vec<blob_list::ListingEntry>> {
        let mut entries = Vec::new();
        let mut marker = String::new();
        loop {
            let mut query: BTreeMap<&str, &str> =
                query.iter().copied().chain([("comp", "list")]).collect();
            if !marker.is_empty() {
                query.insert("marker", &marker);
            }
            let query: Vec<_> = query.into_iter().collect();

            let response = self.blob_request(Method::GET, path, &query, None).await?;
            let response = String::from_utf8(self.read_body(response).await?)?;
            let page =
                blob_list::read(&response).context("could not parse the list of stored files")?;
            entries.extend(page.entries);

            match page.next {
                Some(next) => marker = next,
                None => return Ok(entries),
            }
        }
    }

    pub async fn put_blob(
        &self,
        container: &str,
        name: &str,
        content: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.blob_request(Method::PUT, &format!("/{container}/{name}"), &[], Some(content.into()))
            .await
            .map(drop)
    }

    pub async fn get_blob_range(
        &self,
        (container, name): (&str, &str),
        range: std::ops::Range<u64>,
        out: &mut impl Write,
    ) -> anyhow::Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let target = format!("/{container}/{}", encode_path(name));

        let mut response = self
            .blob_request_with_headers(Method::GET, &target, &[], None, &[("x-ms-range", &range)])
            .await?;
        while let Some(chunk) = self.next_chunk(&mut response, ResendPolicy::Never).await? {
            out.write_all(&chunk)?;
        }
        Ok(())
    }

    pub async fn get_blob(&self, container: &str, name: &str) -> anyhow::Result<Vec<u8>> {
        self.read_body(
            self.blob_request(Method::GET, &format!("/{container}/{name}"), &[], None).await?,
        )
        .await
    }

    async fn read_body(&self, mut response: StreamingResponse) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut response, ResendPolicy::Never).await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    pub async fn delete_container(&self, name: &str) -> anyhow::Result<()> {
        self.blob_request(Method::DELETE, &format!("/{name}"), &[("restype", "container")], None)
            .await
            .map(drop)
    }

    /// Makes one signed Blob call. `path` is relative to the account and needs no encoding. A
    /// request body is uploaded as a whole blob.
    async fn blob_request(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<UploadBody>,
    ) -> anyhow::Result<StreamingResponse> {
        let headers: &[_] = if body.is_some() { &[("x-ms-blob-type", "BlockBlob")] } else { &[] };
        self.blob_request_with_headers(method, path, query, body, headers).await
    }

    /// A signed Blob call with extra `x-ms-` headers. The query must be sorted by name.
    async fn blob_request_with_headers(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<UploadBody>,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<StreamingResponse> {
        let repeat = if method == Method::GET { ResendPolicy::Safe } else { ResendPolicy::Never };
        let call = |endpoints| {
            self.send_blob_request(endpoints, (&method, path, query), body.as_ref(), headers)
        };
        self.coordinators.call(repeat, call).await
    }

    async fn send_blob_request(
        &self,
        endpoints: CoordinatorUrls,
        (method, path, query): (&Method, &str, &[(&str, &str)]),
        body: Option<&UploadBody>,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<StreamingResponse> {
        let url = format!("{}{path}", endpoints.blob);
        let raw_path = reqwest::Url::parse(&url)?.path().to_owned();
        let date = http_date_now();
        let checksum = body.map(UploadBody::checksum_header);
        let (body, length) = match body {
            Some(content) => (content.open().await?, content.length),
            None => (reqwest::Body::default(), 0),
        };

        let length_line = if length == 0 { String::new() } else { length.to_string() };
        let standard_headers = [("x-ms-date", date.as_str()), ("x-ms-version", BLOB_VERSION)];
        let mut headers: BTreeMap<&str, &str> =
            headers.iter().copied().chain(standard_headers).chain(checksum).collect();
        let source =
            headers.get(COPY_SOURCE_HEADER).map(|source| format!("{}{source}", endpoints.blob));
        headers.extend(source.as_deref().map(|source| (COPY_SOURCE_HEADER, source)));

        let mut string_to_sign = format!("{method}\n\n\n{length_line}\n\n\n\n\n\n\n\n\n");
        for (name, value) in &headers {
            string_to_sign.push_str(&format!("{name}:{value}\n"));
        }
        string_to_sign.push_str(&format!("/{}{raw_path}", self.account));
        for (name, value) in query {
            string_to_sign.push_str(&format!("\n{name}:{value}"));
        }

        let request = self.http.request(method.clone(), url).query(query);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.header("authorization", self.authorization(&string_to_sign));
        let response = request.header("content-length", length).body(body).send().await;
        let response = response.with_context(|| format!("{} does not answer", endpoints.blob))?;
        Ok(StreamingResponse {
            response: check_status(method.clone(), path, response).await?,
            coordinator: endpoints,
        })
    }
}
