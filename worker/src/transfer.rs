//! The traits for downloads and uploads: [`DownloadSource`] and [`UploadSink`].
//!
//! `http` implements both for any URL. `cluster_store` wraps `http`: it recognises the cluster's
//! own storage and hands everything else on. Content is streamed between network and disk; only
//! a small file is ever held whole.

mod authorities;
pub mod cache;
pub mod chunk_folder;
pub(crate) mod cluster_copy;
pub mod cluster_store;
pub(crate) mod content_part;
pub(crate) mod hint_fetcher;
pub mod hint_queue;
pub mod http;
pub mod progress;
pub mod swarm;
mod task_downloads;
pub(crate) mod write_from_cache;

use self::progress::Fault;
use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use futures::future::BoxFuture;
use lote_shared::chunks::Manifest;
use lote_types::model::Producer;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinError;

/// Why a transfer failed. The variants determine the task's failure code.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the server returned HTTP status 404")]
    NotFound,
    /// The HTTP status, and the server's explanation, if any.
    #[error(
        "the server returned HTTP status {0}{separator}{1}",
        separator = if .1.is_empty() { "" } else { ": " }
    )]
    Denied(u16, String),
    #[error("the server returned HTTP status {0}")]
    Conflict(u16),
    #[error("the server did not respond in time")]
    TimedOut,
    #[error("the server returned HTTP status {0}")]
    Status(u16),
    /// The cluster's own storage is unavailable: no coordinator can be reached, or it is busy.
    #[error("{0}")]
    Away(String),
    /// The connection or the content was broken; trying again may help.
    #[error("{0}")]
    Broken(String),
    /// Trying again cannot help: a bad URL, a refused redirect.
    #[error("{0}")]
    Refused(String),
    #[error("the local file cannot be created: {0}")]
    Create(io::Error),
    #[error("the local file cannot be written: {0}")]
    Write(io::Error),
    #[error("the local file cannot be read: {0}")]
    Read(io::Error),
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Error {
        Error::Broken(error.to_string())
    }
}

impl Error {
    /// Whether the same request may well succeed a little later.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::TimedOut | Error::Away(_) | Error::Broken(_) => true,
            Error::Status(status) => matches!(status, 408 | 429 | 500..=599),
            _ => false,
        }
    }

    /// Whose fault this error of the cluster's own storage is.
    pub(crate) fn fault(&self) -> Fault {
        match self {
            Error::Away(_) => Fault::Refused,
            Error::TimedOut | Error::Broken(_) | Error::Status(500..=599) => Fault::Lote,
            Error::NotFound
            | Error::Denied(..)
            | Error::Conflict(_)
            | Error::Status(_)
            | Error::Refused(_) => Fault::User,
            // The attempt then examines the disk, and runs again if that is to blame.
            Error::Create(_) | Error::Write(_) | Error::Read(_) => Fault::User,
        }
    }

    pub(crate) fn http_status(&self) -> Option<u16> {
        match self {
            Error::NotFound => Some(404),
            Error::Denied(status, _) | Error::Conflict(status) | Error::Status(status) => {
                Some(*status)
            }
            _ => None,
        }
    }
}

/// A blob of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedBlob {
    pub name: String,
    pub length: u64,
    /// The blob's manifest, if the store lists it.
    pub content: Option<Manifest>,
}

/// A file to fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileToFetch {
    pub url: String,
    /// The file's manifest, if already known.
    pub content: Option<Manifest>,
}

impl FileToFetch {
    /// A file whose manifest is not known yet.
    pub fn at(url: impl Into<String>) -> FileToFetch {
        FileToFetch { url: url.into(), content: None }
    }
}

/// One page of a container's listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerListPage {
    pub blobs: Vec<ListedBlob>,
    /// The marker of the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A store from which files are downloaded.
pub trait DownloadSource: Send + Sync {
    /// Prefetches the files if one batch is cheaper than separate fetches, and returns the files
    /// with any manifests found. Errors are left for [`DownloadSource::fetch`] to report.
    fn gather(&self, files: Vec<FileToFetch>) -> BoxFuture<'_, Vec<FileToFetch>> {
        Box::pin(async { files })
    }

    /// The manifest of a file, if it is in the cluster's own storage.
    fn find_manifest<'a>(
        &'a self,
        _url: &'a str,
    ) -> BoxFuture<'a, Result<Option<Manifest>, Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Streams `file` into the new or emptied file `target` with permission bits `mode`. On success
    /// the length and any MD5 have been verified; after an error the content of `target` is
    /// undefined.
    fn fetch<'a>(
        &'a self,
        file: &'a FileToFetch,
        target: &'a Path,
        mode: u32,
    ) -> BoxFuture<'a, Result<u64, Error>>;

    /// Lists one page of the blobs of a container whose names start with `prefix`, in the server's
    /// order.
    fn list<'a>(
        &'a self,
        container: &'a str,
        prefix: &'a str,
        marker: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ContainerListPage, Error>>;

    /// Removes all that the host can spare, after a write has found the disk full. Returns whether
    /// that was anything.
    fn free_disk(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// The URL of one blob of a container.
    fn blob_url(&self, container: &str, name: &str) -> Result<String, Error>;
}

/// A store to which files are uploaded.
pub trait UploadSink: Send + Sync {
    /// Uploads `file` as blob `name` of the container, replacing any existing blob. Returns the
    /// number of bytes once the store confirms that they are durable. The cluster's own storage
    /// accepts the upload only while `producer` is the task's latest attempt.
    ///
    /// The whole file is sent, whatever its offset. It was opened with the rights of the task's
    /// user, so a sink must not open it again: an NFS server with `root_squash` would refuse that.
    fn upload<'a>(
        &'a self,
        container: &'a str,
        name: &'a str,
        file: Arc<File>,
        headers: &'a [(String, String)],
        producer: Option<Producer>,
    ) -> BoxFuture<'a, Result<u64, Error>>;
}

/// The retry count and back-off for transient faults. The count does not limit an attempt's inputs
/// and outputs in the cluster's own storage.
#[derive(Debug, Clone, Copy)]
pub struct Retries {
    pub count: u32,
    /// The delay before the first retry. It doubles each time, and jitter may double it again.
    pub first_delay: Duration,
    /// How long the cluster's own storage may be unavailable, and an attempt's transfers may make
    /// no progress. A coordinator's restart, election or full disk should not fail a task.
    pub patience: Duration,
}

/// The maximum delay between retries, before its jitter.
const DELAY_MAX: Duration = Duration::from_millis(7_500);

impl Default for Retries {
    fn default() -> Self {
        Retries {
            count: 3,
            first_delay: Duration::from_millis(500),
            patience: Duration::from_secs(15 * 60),
        }
    }
}

/// Runs `operation`, and retries it after transient faults.
pub async fn retrying<T, F>(retries: Retries, mut operation: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut retries_left = retries.count;
    let mut backoff = Backoff::new(retries.first_delay);
    loop {
        let error = match operation().await {
            Err(error) if error.is_transient() => error,
            other => return other,
        };

        let is_outage = matches!(error, Error::Away(_)) && backoff.waited < retries.patience;
        if !is_outage {
            retries_left = match retries_left.checked_sub(1) {
                Some(retries_left) => retries_left,
                None => return Err(error),
            };
        }
        backoff.pause(&error).await;
    }
}

/// The growing pauses between the tries of one transfer.
struct Backoff {
    pauses: ExponentialBackoff,
    waited: Duration,
}

impl Backoff {
    fn new(first_delay: Duration) -> Backoff {
        let pauses =
            ExponentialBuilder::new().with_min_delay(first_delay).with_max_delay(DELAY_MAX);
        Backoff { pauses: pauses.with_jitter().without_max_times().build(), waited: Duration::ZERO }
    }

    async fn pause(&mut self, error: &Error) {
        tracing::debug!(%error, "a file transfer failed; trying again after a pause");
        let pause = self.pauses.next().unwrap_or(DELAY_MAX);
        tokio::time::sleep(pause).await;
        self.waited += pause;
    }
}

/// Makes a URL safe to display by removing its query (signatures) and user information.
pub(crate) fn redact_url(url: &str) -> String {
    let bare = url.split(['?', '#']).next().unwrap_or_default();
    match bare.split_once("://") {
        Some((scheme, rest)) => {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let host = authority.rsplit('@').next().unwrap_or_default();
            format!("{scheme}://{host}{path}")
        }
        None => bare.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown() {
        for (url, expected) in [
            ("https://a.blob/c/b?sig=s3cret#x", "https://a.blob/c/b"),
            ("http://user:pw@h:80/p", "http://h:80/p"),
            ("http://h", "http://h"),
            ("nonsense?sig=1", "nonsense"),
        ] {
            assert_eq!(redact_url(url), expected);
        }
    }

    #[tokio::test]
    async fn only_transient_faults_are_tried_again() {
        let patience = Duration::from_millis(100);
        let retries = Retries { count: 3, first_delay: Duration::from_millis(1), patience };
        for (error, tries) in [
            ((|| Error::Status(503)) as fn() -> Error, 4),
            (|| Error::TimedOut, 4),
            (|| Error::Broken("x".into()), 4),
            (|| Error::NotFound, 1),
            (|| Error::Denied(403, String::new()), 1),
            (|| Error::Status(400), 1),
            (|| Error::Write(io::ErrorKind::StorageFull.into()), 1),
        ] {
            let mut count = 0;
            let result: Result<(), Error> = retrying(retries, || {
                count += 1;
                async { Err(error()) }
            })
            .await;
            assert!(result.is_err());
            assert_eq!(count, tries, "{}", error());
        }
        // The delays are 1, 2, 4 … ms plus jitter, until they total 100 ms; three ordinary retries
        // follow.
        let mut count = 0;
        let away = retrying::<(), _>(retries, || {
            count += 1;
            async { Err(Error::Away("gone".into())) }
        });
        assert!(away.await.is_err());
        assert!((9..=12).contains(&count), "{count}");
    }
}
