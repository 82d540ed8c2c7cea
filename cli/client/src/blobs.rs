//! Containers and blobs of the account.

mod blocks;
pub(crate) mod files;
mod md5_thread;
mod reader;
mod requests;
mod upload_body;

use self::reader::BlobReader;
use self::requests::{BlobRequest, COPY_SOURCE_HEADER, IF_MATCH_HEADER};
use self::upload_body::UploadBody;
use super::connection::coordinator_failover::ResendPolicy;
use super::{Client, encode_path, error_code, error_status};
use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use indicatif::ProgressBar;
use lote_api::file_storage::storage::INCLUDE_ONLY_INTACT;
use lote_shared::blob_list::{self, BlobDetails, ListingEntry};
use lote_types::model::files::result_stamp::mode_header;
use reqwest::Method;
use std::collections::BTreeMap;
use std::io::Write;

/// A shorter upload is tried at once as a new blob, because asking first would cost more than
/// sending it twice.
const LOOK_UP_FROM_BYTES: u64 = 64 * 1024;
const CONTAINER: (&str, &str) = ("restype", "container");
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

/// A blob as a listing shows it.
#[derive(Debug, Clone, Default)]
pub struct ListedBlob {
    pub length: u64,
    /// `None` if the blob was stored without a checksum.
    pub fingerprint: Option<BlobFingerprint>,
    pub details: BlobDetails,
}

impl ListedBlob {
    fn with_name((entry, details): (ListingEntry, BlobDetails)) -> (String, ListedBlob) {
        let ListingEntry { name, length, md5 } = entry;
        let md5 = STANDARD.decode(md5).ok().and_then(|md5| md5.try_into().ok());
        let fingerprint = md5.map(|md5| BlobFingerprint { length, md5 });
        (name, ListedBlob { length, fingerprint, details })
    }
}

fn without_details(blobs: Vec<(String, ListedBlob)>) -> BlobsByName {
    blobs.into_iter().map(|(name, blob)| (name, (blob.length, blob.fingerprint))).collect()
}

fn blob_path(container: &str, name: &str) -> String {
    format!("/{container}/{}", encode_path(name))
}

impl Client {
    pub async fn create_container(&self, name: &str) -> anyhow::Result<()> {
        self.send_once(Method::PUT, &format!("/{name}"), &[CONTAINER]).await
    }

    /// Creates a container unless it exists.
    pub async fn ensure_container(&self, name: &str) -> anyhow::Result<()> {
        let path = format!("/{name}");
        match self.send_repeatable(&BlobRequest::new(Method::PUT, &path, &[CONTAINER])).await {
            Err(error) if error_status(&error) == Some(409) => Ok(()),
            result => result.map(drop),
        }
    }

    pub async fn delete_blob(&self, container: &str, name: &str) -> anyhow::Result<()> {
        self.send_once(Method::DELETE, &format!("/{container}/{name}"), &[]).await
    }

    /// Deletes a blob if it still has this ETag. Returns whether the blob is gone.
    pub async fn delete_blob_if_unchanged(
        &self,
        container: &str,
        name: &str,
        etag: &str,
    ) -> anyhow::Result<bool> {
        let path = blob_path(container, name);
        let headers = &[(IF_MATCH_HEADER, etag)];
        let request = BlobRequest { headers, ..BlobRequest::new(Method::DELETE, &path, &[]) };
        match self.send_repeatable(&request).await {
            Err(error) if error_status(&error) == Some(404) => Ok(true),
            Err(error) if error_code(&error) == "ConditionNotMet" => Ok(false),
            response => response.map(|_| true),
        }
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
        self.get_blob_range((container, name), offset..u64::MAX, &mut bar.wrap_write(out)).await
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
        let source = blob_path(from.0, from.1);
        let target = blob_path(to.0, to.1);

        let headers: Vec<_> = [(COPY_SOURCE_HEADER, source.as_str())]
            .into_iter()
            .chain(etag.map(|etag| ("x-ms-source-if-match", etag)))
            .collect();
        let request = BlobRequest::new(Method::PUT, &target, &[]);
        self.write_blob(BlobRequest { headers: &headers, ..request }, None).await.map(drop)
    }

    /// The blobs of a container by name, except lost ones.
    pub async fn list_blobs(
        &self,
        container: &str,
    ) -> anyhow::Result<BTreeMap<String, BlobFingerprint>> {
        let query = [CONTAINER, ONLY_INTACT];
        let blobs = self.list_entries(&format!("/{container}"), &query).await?;
        Ok(blobs.into_iter().filter_map(|(name, blob)| Some((name, blob.fingerprint?))).collect())
    }

    /// Lists the blobs with this prefix, with their lengths and any known checksums; `None` if the
    /// container does not exist.
    pub async fn blobs_from(
        &self,
        container: &str,
        prefix: &str,
    ) -> anyhow::Result<Option<BlobsByName>> {
        Ok(self.list_with_prefix(container, prefix, &[]).await?.map(without_details))
    }

    /// Like [`Client::blobs_from`], without the blobs whose content is lost.
    pub async fn intact_blobs_from(
        &self,
        container: &str,
        prefix: &str,
    ) -> anyhow::Result<Option<BlobsByName>> {
        Ok(self.list_with_prefix(container, prefix, &[ONLY_INTACT]).await?.map(without_details))
    }

    /// Like [`Client::blobs_from`], with all details. A container that does not exist has no blobs.
    pub async fn detailed_blobs_from(
        &self,
        container: &str,
        prefix: &str,
    ) -> anyhow::Result<BTreeMap<String, ListedBlob>> {
        let blobs =
            self.list_with_prefix(container, prefix, &[("include", "metadata,copy")]).await?;
        Ok(blobs.into_iter().flatten().collect())
    }

    async fn list_with_prefix(
        &self,
        container: &str,
        prefix: &str,
        options: &[(&str, &str)],
    ) -> anyhow::Result<Option<Vec<(String, ListedBlob)>>> {
        let query: &[_] = if prefix.is_empty() { &[] } else { &[("prefix", prefix)] };
        let query = [query, options, &[CONTAINER]].concat();
        match self.list_entries(&format!("/{container}"), &query).await {
            Err(error) if error_status(&error) == Some(404) => Ok(None),
            blobs => blobs.map(Some),
        }
    }

    pub async fn blob_exists(&self, container: &str, name: &str) -> anyhow::Result<bool> {
        Ok(self.fetch_etag(&blob_path(container, name)).await?.is_some())
    }

    /// Whether the name of any blob starts with this prefix.
    pub async fn has_blobs(&self, container: &str, prefix: &str) -> anyhow::Result<bool> {
        let query = [("comp", "list"), ("maxresults", "1"), ("prefix", prefix), CONTAINER];
        Ok(!self.fetch_listing(&format!("/{container}"), &query).await?.entries.is_empty())
    }

    async fn fetch_listing(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<blob_list::DetailedPage> {
        let response = String::from_utf8(self.read_whole(path, query).await?)?;
        blob_list::read_with_details(&response).context("could not parse the list of stored files")
    }

    /// Lists the names of the containers with this prefix.
    pub async fn list_containers(&self, prefix: &str) -> anyhow::Result<Vec<String>> {
        let containers = self.list_entries("/", &[("prefix", prefix)]).await?;
        Ok(containers.into_iter().map(|(name, _)| name).collect())
    }

    /// All entries of a list, page by page.
    fn list_entries<'a>(
        &'a self,
        path: &'a str,
        query: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, anyhow::Result<Vec<(String, ListedBlob)>>> {
        Box::pin(async move {
            let mut entries = Vec::new();
            let mut marker = String::new();
            loop {
                let mut query: BTreeMap<&str, &str> =
                    query.iter().copied().chain([("comp", "list")]).collect();
                if !marker.is_empty() {
                    query.insert("marker", &marker);
                }
                let query: Vec<_> = query.into_iter().collect();

                let page = self.fetch_listing(path, &query).await?;
                entries.extend(page.entries.into_iter().map(ListedBlob::with_name));

                match page.next {
                    Some(next) => marker = next,
                    None => return Ok(entries),
                }
            }
        })
    }

    pub async fn put_blob(
        &self,
        container: &str,
        name: &str,
        content: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.put_whole(&format!("/{container}/{name}"), &content.into(), None).await
    }

    /// Records the permission bits of a blob's file, in place of the blob's other metadata.
    pub async fn set_blob_mode(
        &self,
        container: &str,
        name: &str,
        mode: u32,
    ) -> anyhow::Result<()> {
        let path = blob_path(container, name);
        let (header, value) = mode_header(mode);
        let headers = &[(header.as_str(), value.as_str())];

        let request = BlobRequest::new(Method::PUT, &path, &[("comp", "metadata")]);
        self.send_repeatable(&BlobRequest { headers, ..request }).await.map(drop)
    }

    fn put_whole<'a>(
        &'a self,
        path: &'a str,
        body: &'a UploadBody,
        mode: Option<u32>,
    ) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let etag =
                if body.length < LOOK_UP_FROM_BYTES { None } else { self.fetch_etag(path).await? };
            let mode = mode.map(mode_header);
            let headers = &mut vec![("x-ms-blob-type", "BlockBlob")];
            headers.extend(mode.iter().map(|(header, value)| (header.as_str(), value.as_str())));

            let request = BlobRequest::new(Method::PUT, path, &[]);
            self.write_blob(BlobRequest { headers, body: Some(body), ..request }, etag)
                .await
                .map(drop)
        })
    }

    pub async fn get_blob_range(
        &self,
        (container, name): (&str, &str),
        range: std::ops::Range<u64>,
        out: &mut impl Write,
    ) -> anyhow::Result<()> {
        let mut reader = BlobReader::new(self, container, name, range);
        while let Some(piece) = reader.next_piece().await? {
            out.write_all(&piece)?;
        }
        Ok(())
    }

    pub async fn get_blob(&self, container: &str, name: &str) -> anyhow::Result<Vec<u8>> {
        self.read_whole(&format!("/{container}/{name}"), &[]).await
    }

    pub async fn delete_container(&self, name: &str) -> anyhow::Result<()> {
        self.send_once(Method::DELETE, &format!("/{name}"), &[CONTAINER]).await
    }

    /// Sends a request whose late duplicate could undo a later change.
    async fn send_once(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        self.send_blob(&BlobRequest::new(method, path, query), ResendPolicy::Never).await.map(drop)
    }
}
