//! `lote storage cp`: uploads and downloads files and folders. It skips unchanged files and resumes
//! interrupted transfers.

use super::location::{CopyDirection, RemotePath, decide_direction};
use super::names::{self, find_clash, is_folder_marker, local_name};
use super::partial_file::PartialFile;
use crate::piped;
use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use lote_client::common_options::choose_wording;
use lote_client::{BlobFingerprint, Client, FileChanged, FileTransfers, withhold_credentials};
use lote_jobs::sent_files::{fingerprint_file, keep_attributes};
use lote_terminal::note;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use tokio::task::spawn_blocking;
use walkdir::WalkDir;

/// Small files that arrive together share the syncs of the cluster's log. [`FileTransfers`] lets
/// fewer large ones run at once.
const CONCURRENT_TRANSFERS_MAX: usize = 32;
const CONCURRENT_REMOTE_COPIES_MAX: usize = 4;

/// The length and any known checksum of stored files, by relative name.
type RemoteFiles = BTreeMap<String, (u64, Option<BlobFingerprint>)>;

/// The totals of a copy.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct CopyTotals {
    pub files: usize,
    pub bytes: u64,
    /// The number of files that were skipped as unchanged.
    pub unchanged: usize,
}

impl std::fmt::Display for CopyTotals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let noun = choose_wording(if self.files == 1 { "file" } else { "files" }, "file(s)");
        write!(f, "{} {noun} copied, {}", self.files, BinaryBytes(self.bytes))?;

        if self.unchanged > 0 {
            let remark = piped::skipped_as_unchanged();
            write!(f, "; {} {remark}", self.unchanged)
        } else {
            Ok(())
        }
    }
}

pub async fn copy(client: &Client, from: &str, to: &str) -> anyhow::Result<CopyTotals> {
    let exists_remotely =
        |remote: RemotePath| async move { Ok(!list_remote(client, &remote).await?.is_empty()) };
    match decide_direction(from, to, exists_remotely).await? {
        CopyDirection::Upload(from, to) => upload(client, &from, &to).await,
        CopyDirection::Download(from, to) => download(client, &from, &to).await,
        CopyDirection::WithinCluster(from, to) => copy_remote(client, &from, &to).await,
    }
}

/// Lists one stored file, or a folder's files by relative name; empty if the path does not exist.
pub async fn list_remote(client: &Client, location: &RemotePath) -> anyhow::Result<RemoteFiles> {
    let name = location.name.trim_end_matches('/');
    let blobs = client.blobs_from(&location.container, name).await?;
    let Some(blobs) = blobs else { return Ok(BTreeMap::new()) };

    let relative_entry = |(blob, fingerprint): (String, _)| {
        let rest = if name.is_empty() {
            Some(blob.as_str())
        } else {
            blob.strip_prefix(name)?.strip_prefix('/')
        };
        // Leave out the marker of the folder itself.
        Some((rest.filter(|rest| !rest.is_empty())?.to_owned(), fingerprint))
    };

    if let Some(fingerprint) = blobs.get(name).filter(|_| !location.name.ends_with('/')) {
        return Ok([(String::new(), *fingerprint)].into());
    }
    Ok(blobs.into_iter().filter_map(relative_entry).collect())
}

/// Like [`list_remote`], with a warning if a file hides the folder of the same name.
async fn list_remote_sources(client: &Client, from: &RemotePath) -> anyhow::Result<RemoteFiles> {
    let blobs = list_remote(client, from).await?;
    let folder = format!("{}/", from.name);
    if blobs.contains_key("") && client.has_blobs(&from.container, &folder).await? {
        note!(
            "warning: copying only the file `{from}`; write `{from}/` for the folder of that name"
        );
    }
    Ok(blobs)
}

/// The target name of a single file. As with `cp`, a file that is copied into a folder keeps its
/// name.
fn target_name(target: &str, file: &str) -> String {
    match target.strip_suffix('/') {
        Some(folder) => format!("{folder}/{file}"),
        None if target.is_empty() => file.to_owned(),
        None => target.to_owned(),
    }
}

/// What the names of a folder's files begin with.
fn folder_prefix(folder: &str) -> String {
    let folder = folder.trim_end_matches('/');
    if folder.is_empty() { String::new() } else { format!("{folder}/") }
}

fn progress_bar(bytes: u64) -> anyhow::Result<ProgressBar> {
    let bar = ProgressBar::new(bytes);
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {binary_bytes} of {binary_total_bytes}, {eta} left",
    )?);
    Ok(bar)
}

/// Lists a local folder's files by relative name, except cluster keys.
pub(crate) fn list_local(folder: &Path) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    withhold_credentials::refuse_key_folder(folder, "copy the files that you need one by one")?;

    let mut files = BTreeMap::new();
    let entries = WalkDir::new(folder).follow_links(true).min_depth(1).into_iter();
    for entry in entries.filter_entry(|entry| !withhold_credentials::should_withhold(entry)) {
        let entry = entry.with_context(|| format!("could not read {}", folder.display()))?;
        if entry.file_type().is_file() {
            let name = entry.path().strip_prefix(folder)?.to_str();
            let name = name
                .with_context(|| format!("the name of {} is not UTF-8", entry.path().display()))?;
            files.insert(name.to_owned(), entry.path().to_owned());
        }
    }
    Ok(files)
}

/// Lists the files to upload by the names of their blobs, and returns the prefix of these names.
fn list_sources(from: &Path, to: &RemotePath) -> anyhow::Result<(String, Vec<(String, PathBuf)>)> {
    if read_metadata(from)?.is_dir() {
        let prefix = folder_prefix(&to.name);
        let files = list_local(from)?.into_iter();
        let files = files.map(|(name, path)| (format!("{prefix}{name}"), path)).collect();
        return Ok((prefix, files));
    }

    let file_name = from
        .file_name()
        .and_then(|name| name.to_str())
        .context("the file's name is missing or is not valid UTF-8")?;
    let name = target_name(&to.name, file_name);
    Ok((name.clone(), vec![(name, from.to_owned())]))
}

fn read_metadata(path: &Path) -> anyhow::Result<fs::Metadata> {
    fs::metadata(path).with_context(|| format!("could not read {}", path.display()))
}

/// Saves what a pipe or a device delivers in a file without a name, since an upload reads it twice.
fn spool(source: &Path) -> anyhow::Result<Option<File>> {
    let metadata = read_metadata(source)?;
    if metadata.is_file() || metadata.is_dir() {
        return Ok(None);
    }

    let context = || format!("could not save {} in a temporary file", source.display());
    let mut copy = tempfile::tempfile().with_context(context)?;
    io::copy(&mut File::open(source).with_context(context)?, &mut copy).with_context(context)?;
    Ok(Some(copy))
}

/// Whether a local file equals a blob. The file is read only if their lengths agree.
fn is_unchanged(path: &Path, stored: Option<BlobFingerprint>) -> anyhow::Result<bool> {
    let Some(stored) = stored else { return Ok(false) };
    let has_length = fs::metadata(path).is_ok_and(|local| local.len() == stored.length);
    Ok(has_length && fingerprint_file(path)? == stored)
}

/// A local file that the cluster lacks.
struct PendingUpload {
    /// The name of its blob.
    name: String,
    path: PathBuf,
    length: u64,
}

async fn upload(client: &Client, from: &Path, to: &RemotePath) -> anyhow::Result<CopyTotals> {
    let (prefix, mut files) = list_sources(from, to)?;
    let spooled = spool(from)?;
    if let (Some(copy), [(_, path)]) = (&spooled, &mut files[..]) {
        *path = format!("/proc/self/fd/{}", copy.as_raw_fd()).into();
    }

    client.ensure_container(&to.container).await?;
    let existing = client.intact_blobs_from(&to.container, &prefix).await?.unwrap_or_default();
    let new = files.iter().map(|(name, _)| name);
    names::warn_about_new(client, (&to.container, &prefix), new, existing.keys()).await?;

    let total = files.len();
    let missing = spawn_blocking(move || {
        let mut missing = Vec::new();
        for (name, path) in files {
            let stored = existing.get(&name).and_then(|(_, fingerprint)| *fingerprint);
            if !is_unchanged(&path, stored)? {
                missing.push(PendingUpload { length: read_metadata(&path)?.len(), name, path });
            }
        }
        anyhow::Ok(missing)
    })
    .await??;

    let mut totals =
        CopyTotals { files: missing.len(), bytes: 0, unchanged: total - missing.len() };
    let bar = progress_bar(missing.iter().map(|file| file.length).sum())?;
    let transfers = &FileTransfers::new(client, &to.container, &bar);
    let mut uploads = stream::iter(missing)
        .map(|PendingUpload { name, path, length }| async move {
            (transfers.upload(&name, &path, length).await, path)
        })
        .buffer_unordered(CONCURRENT_TRANSFERS_MAX);

    let mut changed = Vec::new();
    while let Some((uploaded, path)) = uploads.next().await {
        match uploaded {
            Ok(length) => totals.bytes += length,
            Err(error) if error.is::<FileChanged>() => changed.push(path.display().to_string()),
            Err(error) => {
                let source = if spooled.is_some() { from } else { &path };
                return Err(error.context(format!("could not copy {}", source.display())));
            }
        }
    }

    bar.finish_and_clear();
    ensure!(
        changed.is_empty(),
        "{} changed during the upload, and could not be stored; all other files were copied, so \
         run the command again once the writing has finished",
        changed.join(", ")
    );
    Ok(totals)
}

/// Refuses files that cannot all be written into one local folder.
fn check_local_names(blobs: &RemoteFiles, from: &RemotePath) -> anyhow::Result<()> {
    let local_names: Vec<String> = blobs.keys().map(|name| local_name(name)).collect();
    let mut distinct = BTreeSet::new();
    let mut repeated = None;
    for name in &local_names {
        ensure!(
            Path::new(name).components().all(|part| matches!(part, Component::Normal(_))),
            "cannot download `{name}`, because it would be written outside the destination"
        );
        if !distinct.insert(name.as_str()) {
            repeated = Some(name.as_str());
        }
    }

    if let Some(name) = repeated.or_else(|| find_clash(&distinct)) {
        bail!(
            "cannot download `{from}`, because the file `{name}` in it has the same path as a \
             folder or another file; download them separately, or delete one with `lote storage rm`"
        );
    }
    Ok(())
}

async fn download(client: &Client, from: &RemotePath, to: &Path) -> anyhow::Result<CopyTotals> {
    let mut blobs = list_remote_sources(client, from).await?;
    ensure!(!blobs.is_empty(), "there is no `{from}` on the cluster");
    blobs.retain(|name, (length, _)| !is_folder_marker(name, *length));
    check_local_names(&blobs, from)?;
    if to.as_os_str() == "-" {
        note!("warning: `-` is not standard output here; the copy is saved as ./-");
    }

    let file_name = from.name.rsplit('/').next().unwrap_or_default().to_owned();
    let is_file = blobs.contains_key("");
    let is_into_folder = to.is_dir() || to.as_os_str().as_encoded_bytes().ends_with(b"/");

    let mut files = Vec::new();
    for (name, (length, fingerprint)) in blobs {
        let target = if !is_file {
            to.join(local_name(&name))
        } else if is_into_folder {
            to.join(&file_name)
        } else {
            to.to_owned()
        };

        // Write through a link, as `cp` does. Not when copying a folder, where two links could lead
        // to the same file.
        let target = if is_file { fs::canonicalize(&target).unwrap_or(target) } else { target };
        let slash =
            if is_file || from.name.is_empty() || from.name.ends_with('/') { "" } else { "/" };
        files.push((format!("{}{slash}{name}", from.name), target, length, fingerprint));
    }

    let total = files.len();
    let missing = spawn_blocking(move || {
        let mut missing = Vec::new();
        for (name, target, length, fingerprint) in files {
            if !is_unchanged(&target, fingerprint)? {
                missing.push((name, target, length, fingerprint));
            }
        }
        anyhow::Ok(missing)
    })
    .await??;

    let bytes = missing.iter().map(|(_, _, length, _)| length).sum();
    let totals = CopyTotals { files: missing.len(), bytes, unchanged: total - missing.len() };

    let bar = progress_bar(bytes)?;
    let container = &from.container;
    let transfers = &FileTransfers::new(client, container, &bar);
    let downloads = stream::iter(missing).map(|(name, target, length, fingerprint)| async move {
        download_file(transfers, &name, &target, length, fingerprint)
            .await
            .with_context(|| format!("could not copy {container}/{name} to {}", target.display()))
    });

    downloads.buffer_unordered(CONCURRENT_TRANSFERS_MAX).try_collect::<Vec<()>>().await?;
    bar.finish_and_clear();
    Ok(totals)
}

/// Downloads a file and moves it into place when complete. Resumes a partial download if the
/// cluster knows the file's checksum.
async fn download_file(
    transfers: &FileTransfers<'_>,
    name: &str,
    target: &Path,
    length: u64,
    fingerprint: Option<BlobFingerprint>,
) -> anyhow::Result<()> {
    let existing = fs::metadata(target).ok();
    ensure!(
        existing.as_ref().is_none_or(fs::Metadata::is_file),
        "{} already exists and is not a regular file; choose another destination",
        target.display()
    );

    fs::create_dir_all(target.parent().context("the destination is not a file path")?)?;
    let partial = PartialFile::claim(target).await?;
    if partial.has_waited {
        let target = target.to_owned();
        if spawn_blocking(move || is_unchanged(&target, fingerprint)).await?? {
            return Ok(partial.discard()?);
        }
    }

    let file = &partial.file;
    if let Some(existing) = &existing {
        // Copy the old file's mode, so that a private file stays private. Keep it writable, so that
        // the download can resume.
        file.set_permissions(fs::Permissions::from_mode(existing.mode() & 0o777 | 0o600))?;
    }
    if fingerprint.is_none() || file.metadata()?.len() > length {
        file.set_len(0)?;
    }

    let actual = transfers.download(name, file.try_clone()?, length).await?;
    if fingerprint.is_some_and(|expected| expected != actual) {
        partial.discard()?;
        bail!("the file changed on the cluster, or was damaged on its way; copy it again");
    }

    if let Some(existing) = existing {
        keep_attributes::inherit(file, &existing)?;
    }
    Ok(partial.replace(target)?)
}

/// Copies within the cluster, without transferring the content.
async fn copy_remote(
    client: &Client,
    from: &RemotePath,
    to: &RemotePath,
) -> anyhow::Result<CopyTotals> {
    let blobs = list_remote_sources(client, from).await?;
    // An empty container exists, but an empty folder does not.
    let exists = !blobs.is_empty()
        || (from.name.is_empty() && client.blobs_from(&from.container, "").await?.is_some());
    ensure!(exists, "there is no `{from}` on the cluster");

    client.ensure_container(&to.container).await?;
    let totals = CopyTotals {
        files: blobs.len(),
        bytes: blobs.values().map(|(length, _)| length).sum(),
        unchanged: 0,
    };

    let (source_prefix, prefix) = if blobs.contains_key("") {
        (from.name.clone(), target_name(&to.name, from.name.rsplit('/').next().unwrap_or_default()))
    } else {
        (folder_prefix(&from.name), folder_prefix(&to.name))
    };
    let targets: Vec<String> = blobs.keys().map(|name| format!("{prefix}{name}")).collect();
    let existing = client.blobs_from(&to.container, &prefix).await?.unwrap_or_default();
    names::warn_about_new(client, (&to.container, &prefix), targets.iter(), existing.keys())
        .await?;

    let sources = blobs.keys().map(|name| format!("{source_prefix}{name}"));
    let copies = stream::iter(sources.zip(&targets)).map(|(source, target)| async move {
        client.copy_blob((&from.container, &source), (&to.container, target)).await
    });
    copies.buffer_unordered(CONCURRENT_REMOTE_COPIES_MAX).try_collect::<Vec<()>>().await?;
    Ok(totals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_name_in_a_folder() {
        assert_eq!(target_name("", "a.txt"), "a.txt");
        assert_eq!(target_name("in/", "a.txt"), "in/a.txt");
        assert_eq!(target_name("in", "a.txt"), "in");
    }

    #[test]
    fn keys_of_clusters_stay_here() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join(".lote")).unwrap();
        fs::write(folder.path().join(".lote/account.json"), r#"{"name": "lote", "key": "a2V5"}"#)
            .unwrap();
        fs::create_dir(folder.path().join("team1")).unwrap();
        for name in ["a", "lote.env", "team1/lote.env"] {
            fs::write(folder.path().join(name), "a").unwrap();
        }
        assert_eq!(list_local(folder.path()).unwrap().into_keys().collect::<Vec<_>>(), ["a"]);
        assert!(list_local(&folder.path().join(".lote")).is_err());
    }
}
