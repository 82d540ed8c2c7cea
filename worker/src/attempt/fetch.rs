//! Downloads resource files into `wd` (`files-and-storage.md` §4, codes §12).
//!
//! Sources are handled in the order of the request. Consecutive single URLs, and the blobs on one
//! page of a container's listing, are fetched concurrently. If two name the same file the later one
//! wins, as it would if they were fetched one by one.

use super::packages::PackageAccess;
use super::{mounts, packages};
use crate::disk::layout::safe_relative_path;
use crate::transfer::{DownloadSource, Error, FileToFetch, Retries, redact_url, retrying};
use futures::{StreamExt, stream};
use lote_types::model::{FailureInfo, ResourceFile, ResourceSource};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// The maximum number of concurrent downloads.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// One file to fetch.
struct PendingFetch {
    file: FileToFetch,
    mode: u32,
}

/// The folders into which a task's files go.
#[derive(Clone, Copy)]
pub(crate) struct FetchFolders<'a> {
    pub working_dir: &'a Path,
    /// Application packages and shares go below this folder.
    pub node_root: &'a Path,
}

/// The blobs to fetch from one container.
struct ContainerFetch<'a> {
    container: &'a str,
    prefix: &'a str,
    /// Relative to the working directory.
    subdirectory: &'a Path,
    mode: u32,
}

/// Fetches all files, or returns the first failure. Files go below `working_dir`, application
/// packages below the node's root. The tasks run as the worker's user.
pub async fn fetch_all(
    source: &dyn DownloadSource,
    files: &[ResourceFile],
    directories: (&Path, &Path),
    retries: Retries,
) -> Result<(), FailureInfo> {
    let (working_dir, node_root) = directories;
    make_directory(working_dir).await?;
    let folders = FetchFolders { working_dir, node_root };
    fetch_all_for(PackageAccess::AsInZip, source, files, folders, retries).await
}

/// Like [`fetch_all`], for any users. The working directory must exist.
pub(crate) async fn fetch_all_for(
    access: PackageAccess,
    source: &dyn DownloadSource,
    files: &[ResourceFile],
    FetchFolders { working_dir, node_root }: FetchFolders<'_>,
    retries: Retries,
) -> Result<(), FailureInfo> {
    let mut pending: BTreeMap<PathBuf, PendingFetch> = BTreeMap::new();
    for file in files {
        let path = safe_relative_path(&file.file_path)
            .ok_or_else(|| outside_path_failure(&file.file_path))?;
        let (container, prefix) = match &file.source {
            ResourceSource::HttpUrl(url) => {
                if path.as_os_str().is_empty() {
                    return Err(outside_path_failure(&file.file_path));
                }
                pending.insert(
                    path,
                    PendingFetch { file: FileToFetch::at(url), mode: file.file_mode },
                );
                continue;
            }
            ResourceSource::ContainerUrl { url, prefix } => (url, prefix),
            ResourceSource::Package { application, version, url } => {
                let folder = node_root.join(&path);
                packages::install_for(access, source, &folder, application, version, url, retries)
                    .await?;
                continue;
            }
            ResourceSource::Mount { share } => {
                if path.as_os_str().is_empty() {
                    return Err(outside_path_failure(&file.file_path));
                }
                mounts::link_share(node_root, share, &path)?;
                continue;
            }
            ResourceSource::NoPackage { reference, why: reason } => {
                return Err(packages::failure(reference, reason));
            }
            ResourceSource::AutoStorage { container, .. } => {
                let message = format!(
                    "the storage container `{container}` does not exist, or the job's owner may \
                     not read it; `lote docs security` has the command that shares a container"
                );
                return Err(FailureInfo::user("ResourceContainerAccessDenied", message));
            }
        };

        fetch_concurrently(source, std::mem::take(&mut pending), working_dir, retries).await?;
        let blobs = ContainerFetch { container, prefix, subdirectory: &path, mode: file.file_mode };
        fetch_container(source, blobs, working_dir, retries).await?;
    }

    fetch_concurrently(source, pending, working_dir, retries).await
}

async fn fetch_container(
    source: &dyn DownloadSource,
    ContainerFetch { container, prefix, subdirectory, mode }: ContainerFetch<'_>,
    working_dir: &Path,
    retries: Retries,
) -> Result<(), FailureInfo> {
    let mut marker: Option<String> = None;
    let mut placeholders = DirectoryPlaceholders::default();
    loop {
        let page = retrying(retries, || source.list(container, prefix, marker.as_deref()))
            .await
            .map_err(|error| list_failure(&error, container))?;

        let mut pending = BTreeMap::new();
        for blob in page.blobs.into_iter().filter(|blob| blob.name.starts_with(prefix)) {
            let path = safe_relative_path(blob.name.trim_start_matches('/'))
                .ok_or_else(|| outside_path_failure(&blob.name))?;
            // An empty blob whose name ends in `/` represents a directory.
            if blob.name.ends_with('/') && blob.length == 0 {
                make_directory(&working_dir.join(subdirectory).join(path)).await?;
                continue;
            }

            placeholders.add(&path, blob.length);
            let url = source
                .blob_url(container, &blob.name)
                .map_err(|error| list_failure(&error, container))?;
            pending.insert(
                subdirectory.join(path),
                PendingFetch { file: FileToFetch { url, content: blob.content }, mode },
            );
        }

        for directory in placeholders.take_directories() {
            let directory = subdirectory.join(directory);
            if pending.remove(&directory).is_none() {
                // An earlier page of the listing may have created this directory's placeholder blob
                // as a file; remove it.
                let _ = tokio::fs::remove_file(working_dir.join(&directory)).await;
            }
            make_directory(&working_dir.join(directory)).await?;
        }

        fetch_concurrently(source, pending, working_dir, retries).await?;
        match page.next {
            // Stop if the server repeats the marker, or this loop would never end.
            Some(next) if marker.as_ref() != Some(&next) => marker = Some(next),
            _ => return Ok(()),
        }
    }
}

/// Detects directory placeholders in a blob listing: many tools create an empty blob with the name
/// of each directory.
#[derive(Debug, Default)]
struct DirectoryPlaceholders {
    empty: BTreeSet<PathBuf>,
    directories: BTreeSet<PathBuf>,
}

impl DirectoryPlaceholders {
    fn add(&mut self, path: &Path, length: u64) {
        let ancestor = path.ancestors().skip(1).filter_map(|ancestor| self.empty.take(ancestor));
        self.directories.extend(ancestor);
        if length == 0 {
            self.empty.insert(path.to_owned());
        }
    }

    /// Returns the directories found since the last call.
    fn take_directories(&mut self) -> BTreeSet<PathBuf> {
        std::mem::take(&mut self.directories)
    }
}

async fn fetch_concurrently(
    source: &dyn DownloadSource,
    pending: BTreeMap<PathBuf, PendingFetch>,
    working_dir: &Path,
    retries: Retries,
) -> Result<(), FailureInfo> {
    let (targets, files): (Vec<_>, Vec<_>) =
        pending.into_iter().map(|(path, item)| ((path, item.mode), item.file)).unzip();
    let files = source.gather(files).await;

    let parents: BTreeSet<&Path> = targets.iter().filter_map(|(path, _)| path.parent()).collect();
    for parent in parents.into_iter().filter(|parent| !parent.as_os_str().is_empty()) {
        make_directory(&working_dir.join(parent)).await?;
    }

    let fetches = targets.into_iter().zip(files).map(|((path, mode), file)| async move {
        let target = working_dir.join(&path);
        let fetched = retrying(retries, || source.fetch(&file, &target, mode)).await;
        if fetched.is_err() {
            // Delete the partial file: it is useless, and may have filled the disk.
            let _ = tokio::fs::remove_file(&target).await;
        }
        fetched.map(drop).map_err(|error| fetch_failure(&error, &file.url, &path))
    });

    let mut fetches = stream::iter(fetches).buffer_unordered(CONCURRENT_FETCHES_MAX);
    while let Some(result) = fetches.next().await {
        result?;
    }
    Ok(())
}

async fn make_directory(path: &Path) -> Result<(), FailureInfo> {
    tokio::fs::create_dir_all(path).await.map_err(|error| {
        let message = format!("the directory of a resource file cannot be created: {error}");
        local_failure(&error, "ResourceDirectoryCreateFailed", message)
            .with("FilePath", path.to_string_lossy())
    })
}

/// Turns a local I/O error into a failure. A full disk is always `DiskFull`, whatever was being
/// written.
pub(crate) fn local_failure(error: &io::Error, code: &str, message: String) -> FailureInfo {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            FailureInfo::server("DiskFull", message)
        }
        io::ErrorKind::NotADirectory
        | io::ErrorKind::IsADirectory
        | io::ErrorKind::AlreadyExists => FailureInfo::user(
            code,
            format!("{message}; the same name is used for both a file and a directory"),
        ),
        _ => FailureInfo::server(code, message),
    }
}

fn outside_path_failure(path: &str) -> FailureInfo {
    let message = format!("`{path}` is not a path inside the task's working directory");
    FailureInfo::server("ResourceFileCreateFailed", message).with("FilePath", path)
}

fn with_status(failure: FailureInfo, error: &Error) -> FailureInfo {
    match error.http_status() {
        Some(status) => failure.with("HttpStatus", status.to_string()),
        None => failure,
    }
}

fn fetch_failure(error: &Error, url: &str, path: &Path) -> FailureInfo {
    let message = format!("a resource file could not be downloaded: {error}");
    let failure = match error {
        Error::NotFound => FailureInfo::user("BlobNotFound", message),
        Error::Denied(..) => FailureInfo::user("BlobAccessDenied", message),
        Error::TimedOut => FailureInfo::server("BlobDownloadTimedOut", message),
        Error::Create(inner) => local_failure(inner, "ResourceFileCreateFailed", message),
        Error::Write(inner) | Error::Read(inner) => {
            local_failure(inner, "ResourceFileWriteFailed", message)
        }
        Error::Conflict(_)
        | Error::Status(_)
        | Error::Away(_)
        | Error::Broken(_)
        | Error::Refused(_) => FailureInfo::server("BlobDownloadMiscError", message),
    };
    with_status(failure, error)
        .with("FilePath", path.to_string_lossy())
        .with("Url", redact_url(url))
}

fn list_failure(error: &Error, container: &str) -> FailureInfo {
    let message = format!("could not list the resource files in a storage container: {error}");
    let failure = match error {
        Error::NotFound => {
            let url = redact_url(container);
            let name = url.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
            let message = format!("the storage container `{name}` does not exist");
            FailureInfo::user("ResourceContainerNotFound", message)
        }
        Error::Denied(..) => FailureInfo::user("ResourceContainerAccessDenied", message),
        Error::TimedOut => FailureInfo::server("ResourceContainerListTimedOut", message),
        _ => FailureInfo::server("ResourceContainerListMiscError", message),
    };
    with_status(failure, error).with("Url", redact_url(container))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_that_stand_for_directories_are_known_by_what_is_below_them() {
        let mut names = DirectoryPlaceholders::default();
        let mut add = |path: &str, length| {
            names.add(Path::new(path), length);
            names.take_directories()
        };
        assert_eq!(add("run", 0), BTreeSet::new());
        assert_eq!(add("run-1", 0), BTreeSet::new());
        assert_eq!(add("run/frames", 0), ["run".into()].into());
        assert_eq!(add("run/frames/0001.exr", 9), ["run/frames".into()].into());
        assert_eq!(add("run/frames/0001.exr/x", 1), BTreeSet::new());
    }
}
