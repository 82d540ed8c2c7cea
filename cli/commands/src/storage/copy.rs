//! `lote storage cp`: uploads and downloads files and folders. It skips unchanged files and resumes
//! interrupted transfers.

use super::CopyOptions;
use super::copy_report::CopyReport;
use super::left_behind;
use super::local_folder::LocalFolder;
use super::location::{CopyDirection, RemotePath, check_mirror, decide_direction, wildcard_hint};
use super::mirror::ExtraFiles;
use super::names::{self, find_clash, is_folder_marker, local_name};
use super::partial_file::PartialFile;
use anyhow::{Context, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use lote_client::{BlobFingerprint, Client, FileChanged, FileTransfers, ListedBlob, error_status};
use lote_files::checksums::fingerprint_file;
use lote_files::sent_files::keep_attributes;
use lote_shared::disk_monitor::MeasuredSpace;
use lote_terminal::note;
use lote_types::format;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};
use tokio::task::spawn_blocking;

/// Small files that arrive together share the syncs of the cluster's log. [`FileTransfers`] lets
/// fewer large ones run at once.
const CONCURRENT_TRANSFERS_MAX: usize = 32;
const CONCURRENT_REMOTE_COPIES_MAX: usize = 4;
/// The temporary copy of a pipe leaves this part of the free space to other programs.
const SPOOL_RESERVE_DIVISOR: u64 = 10;

/// The length and any known checksum of stored files, by relative name.
type RemoteFiles = BTreeMap<String, (u64, Option<BlobFingerprint>)>;
type RemoteSources = BTreeMap<String, ListedBlob>;

pub(super) async fn copy(
    client: &Client,
    from: &str,
    to: &str,
    options: CopyOptions,
) -> anyhow::Result<CopyReport> {
    if options.delete {
        check_mirror(from, to)?;
    }

    let exists_remotely =
        |remote: RemotePath| async move { Ok(!list_remote(client, &remote).await?.is_empty()) };
    match decide_direction(from, to, exists_remotely).await? {
        CopyDirection::Upload(from, to) => upload(client, &from, &to, options).await,
        CopyDirection::Download(from, to) => download(client, &from, &to, options).await,
        CopyDirection::WithinCluster(from, to) => copy_remote(client, &from, &to, options).await,
    }
}

/// Lists one stored file, or a folder's files by relative name; empty if the path does not exist.
async fn list_remote(client: &Client, location: &RemotePath) -> anyhow::Result<RemoteFiles> {
    let name = location.name.trim_end_matches('/');
    let blobs = client.blobs_from(&location.container, name).await?;
    Ok(select_at(location, blobs.unwrap_or_default()))
}

/// Takes from a listing the file at `location`, under the empty name, or else the folder's files.
pub fn select_at<T>(location: &RemotePath, mut blobs: BTreeMap<String, T>) -> BTreeMap<String, T> {
    let name = location.name.trim_end_matches('/');
    let relative_entry = |(blob, properties): (String, _)| {
        let rest = if name.is_empty() {
            Some(blob.as_str())
        } else {
            blob.strip_prefix(name)?.strip_prefix('/')
        };
        // Leave out the marker of the folder itself.
        Some((rest.filter(|rest| !rest.is_empty())?.to_owned(), properties))
    };

    if !location.name.ends_with('/')
        && let Some(file) = blobs.remove(name)
    {
        return [(String::new(), file)].into();
    }
    blobs.into_iter().filter_map(relative_entry).collect()
}

/// Like [`list_remote`], with details, and a warning if a file hides a folder of its name.
async fn list_remote_sources(client: &Client, from: &RemotePath) -> anyhow::Result<RemoteSources> {
    let name = from.name.trim_end_matches('/');
    let blobs = select_at(from, client.detailed_blobs_from(&from.container, name).await?);
    let folder = format!("{}/", from.name);
    if blobs.contains_key("") && client.has_blobs(&from.container, &folder).await? {
        note!(
            "warning: copying only the file `{from}`; write `{from}/` for the folder of that name"
        );
    }
    Ok(blobs)
}

/// The error for a source without files. Only a container can exist and be empty.
async fn explain_missing_source(client: &Client, from: &RemotePath) -> anyhow::Error {
    if from.name.is_empty() && client.has_blobs(&from.container, "").await.is_ok() {
        return anyhow!("there is nothing to copy, because the container `{from}` has no files");
    }
    anyhow!("there is no `{from}` on the cluster{}", wildcard_hint(&from.name))
}

/// The target name of a single file. As with `cp`, a file that is copied into a folder keeps its
/// name.
async fn target_name(client: &Client, to: &RemotePath, file: &str) -> anyhow::Result<String> {
    if to.name.is_empty() || to.name.ends_with('/') {
        return Ok(format!("{}{file}", to.name));
    }

    let folder = format!("{}/", to.name);
    match client.has_blobs(&to.container, &folder).await {
        Ok(true) => Ok(format!("{folder}{file}")),
        Err(error) if error_status(&error) != Some(404) => Err(error),
        _ => Ok(to.name.clone()),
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

/// Lists the files to upload by the names of their blobs, and returns the prefix of these names.
async fn list_sources(
    client: &Client,
    from: &Path,
    folder: Option<&LocalFolder>,
    to: &RemotePath,
) -> anyhow::Result<(String, Vec<(String, PathBuf)>)> {
    if let Some(folder) = folder {
        let prefix = folder_prefix(&to.name);
        let files = folder.files.iter();
        let files = files.map(|(name, path)| (format!("{prefix}{name}"), path.clone())).collect();
        return Ok((prefix, files));
    }

    let file_name = from
        .file_name()
        .and_then(|name| name.to_str())
        .context("the file's name is missing or is not valid UTF-8")?;
    let name = target_name(client, to, file_name).await?;
    Ok((name.clone(), vec![(name, from.to_owned())]))
}

fn read_metadata(path: &Path) -> anyhow::Result<fs::Metadata> {
    Ok(fs_err::metadata(path)?)
}

/// Saves what a pipe or a device delivers in a file without a name, since an upload reads it twice.
fn spool(source: &Path) -> anyhow::Result<Option<File>> {
    let metadata = read_metadata(source)?;
    if metadata.is_file() || metadata.is_dir() {
        return Ok(None);
    }

    let context = || format!("could not save {} in a temporary file", source.display());
    let mut copy = tempfile::tempfile().with_context(context)?;
    let folder = std::env::temp_dir();
    let free_bytes = MeasuredSpace::measure_blocking(&folder).with_context(context)?.free_bytes;
    let bytes_max = free_bytes - free_bytes / SPOOL_RESERVE_DIVISOR;

    let mut input = File::open(source).with_context(context)?.take(bytes_max + 1);
    let copied_bytes = io::copy(&mut input, &mut copy).with_context(context)?;
    ensure!(
        copied_bytes <= bytes_max,
        "{} delivers more than {}, which is all that may be saved in {} before the upload; if it \
         has an end, set TMPDIR to a folder on a larger disk",
        source.display(),
        format::size(bytes_max),
        folder.display()
    );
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

async fn upload(
    client: &Client,
    from: &Path,
    to: &RemotePath,
    options: CopyOptions,
) -> anyhow::Result<CopyReport> {
    let folder = read_metadata(from)?.is_dir().then(|| LocalFolder::read(from)).transpose()?;
    let (prefix, mut files) = list_sources(client, from, folder.as_ref(), to).await?;
    if let Some(text) = folder.as_ref().and_then(left_behind::empty_folders) {
        note!("{text}");
    }
    let spooled = spool(from)?;
    if let (Some(copy), [(_, path)]) = (&spooled, &mut files[..]) {
        *path = format!("/proc/self/fd/{}", copy.as_raw_fd()).into();
    }

    let destination = RemotePath { container: to.container.clone(), name: prefix };
    let targets: BTreeSet<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let existing = prepare_destination(client, &destination, &targets, options).await?;
    let has_other_files = existing.keys().any(|name| !targets.contains(name.as_str()));
    let extra_files = match &folder {
        // Most copies have no extra files, and need no second listing.
        Some(folder) if options.delete || has_other_files => {
            Some(ExtraFiles::list(client, folder, &destination).await?)
        }
        _ => None,
    };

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

    let container = RemotePath { container: to.container.clone(), name: String::new() };
    let copies = missing.iter().map(|file| (container.join(&file.name).with_prefix(), file.length));
    let mut report = CopyReport::new(total, copies);
    if !options.dry_run {
        let pipe = spooled.is_some().then_some(from);
        report.bytes = upload_files(client, &to.container, missing, pipe).await?;
    }
    if let Some(extra_files) = extra_files {
        report.deletions = extra_files.settle(options).await?;
    }
    Ok(report)
}

/// Creates the container, warns about the names of the `targets`, and lists the intact files whose
/// names begin with that of `destination`.
async fn prepare_destination(
    client: &Client,
    destination: &RemotePath,
    targets: &BTreeSet<&str>,
    options: CopyOptions,
) -> anyhow::Result<RemoteFiles> {
    let RemotePath { container, name: prefix } = destination;
    if !options.dry_run {
        client.ensure_container(container).await?;
    }

    let existing = client.intact_blobs_from(container, prefix).await?.unwrap_or_default();
    let mut names = targets.clone();
    if !options.delete {
        names.extend(existing.keys().map(String::as_str));
    }
    if !options.dry_run {
        names::warn_about_new(client, container, prefix, names).await?;
    }
    Ok(existing)
}

/// Returns the number of bytes. `pipe` is the source's path if its content was spooled.
async fn upload_files(
    client: &Client,
    container: &str,
    missing: Vec<PendingUpload>,
    pipe: Option<&Path>,
) -> anyhow::Result<u64> {
    let bar = progress_bar(missing.iter().map(|file| file.length).sum())?;
    let transfers = &FileTransfers::new(client, container, &bar);
    let mut uploads = stream::iter(missing)
        .map(|PendingUpload { name, path, length }| async move {
            (transfers.upload(&name, &path, length).await, path)
        })
        .buffer_unordered(CONCURRENT_TRANSFERS_MAX);

    let mut bytes = 0;
    let mut changed = Vec::new();
    while let Some((uploaded, path)) = uploads.next().await {
        match uploaded {
            Ok(length) => bytes += length,
            Err(error) if error.is::<FileChanged>() => changed.push(path.display().to_string()),
            Err(error) => {
                let source = pipe.unwrap_or(&path);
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
    Ok(bytes)
}

/// Refuses files that cannot all be written into one local folder.
fn check_local_names(blobs: &RemoteSources, from: &RemotePath) -> anyhow::Result<()> {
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

async fn download(
    client: &Client,
    from: &RemotePath,
    to: &Path,
    options: CopyOptions,
) -> anyhow::Result<CopyReport> {
    let mut blobs = list_remote_sources(client, from).await?;
    if blobs.is_empty() {
        return Err(explain_missing_source(client, from).await);
    }
    blobs.retain(|name, blob| !is_folder_marker(name, blob.length));
    check_local_names(&blobs, from)?;
    if to.as_os_str() == "-" {
        note!("warning: `-` is not standard output here; the copy is saved as ./-");
    }

    let file_name = from.name.rsplit('/').next().unwrap_or_default().to_owned();
    let is_file = blobs.contains_key("");
    let is_into_folder = to.is_dir() || to.as_os_str().as_encoded_bytes().ends_with(b"/");

    let mut files = Vec::new();
    for (name, blob) in blobs {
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
        files.push((format!("{}{slash}{name}", from.name), target, blob));
    }

    if !is_file {
        let targets = files.iter().map(|(_, target, ..)| target.as_path()).collect();
        if let Some(text) = left_behind::local_files(to, &targets) {
            note!("{text}");
        }
    }

    let total = files.len();
    let missing = spawn_blocking(move || {
        let mut missing = Vec::new();
        for (name, target, blob) in files {
            if !is_unchanged(&target, blob.fingerprint)? {
                missing.push((name, target, blob));
            }
        }
        anyhow::Ok(missing)
    })
    .await??;

    let copies = missing.iter().map(|(_, path, blob)| (path.display().to_string(), blob.length));
    let report = CopyReport::new(total, copies);
    if options.dry_run {
        return Ok(report);
    }

    let bar = progress_bar(report.bytes)?;
    let container = &from.container;
    let transfers = &FileTransfers::new(client, container, &bar);
    let downloads = stream::iter(missing).map(|(name, target, blob)| async move {
        download_file(transfers, &name, &target, blob)
            .await
            .with_context(|| format!("could not copy {container}/{name} to {}", target.display()))
    });

    downloads.buffer_unordered(CONCURRENT_TRANSFERS_MAX).try_collect::<Vec<()>>().await?;
    bar.finish_and_clear();
    Ok(report)
}

/// Downloads a file and moves it into place when complete. Resumes a partial download if the
/// cluster knows the file's checksum.
async fn download_file(
    transfers: &FileTransfers<'_>,
    name: &str,
    target: &Path,
    ListedBlob { length, fingerprint, details }: ListedBlob,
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
    keep_attributes::protect_partial(file, details.mode, existing.as_ref())?;
    if fingerprint.is_none() || file.metadata()?.len() > length {
        file.set_len(0)?;
    }

    let actual = transfers.download(name, file.try_clone()?, length).await?;
    if fingerprint.is_some_and(|expected| expected != actual) {
        partial.discard()?;
        bail!("the file changed on the cluster, or was damaged on its way; copy it again");
    }

    keep_attributes::apply(file, details.mode, existing.as_ref())?;
    Ok(partial.replace(target)?)
}

/// Copies within the cluster, without transferring the content.
async fn copy_remote(
    client: &Client,
    from: &RemotePath,
    to: &RemotePath,
    options: CopyOptions,
) -> anyhow::Result<CopyReport> {
    let blobs = list_remote_sources(client, from).await?;
    // An empty container exists, but an empty folder does not.
    let exists = !blobs.is_empty()
        || (from.name.is_empty() && client.blobs_from(&from.container, "").await?.is_some());
    if !exists {
        return Err(explain_missing_source(client, from).await);
    }

    let (source_prefix, prefix) = if blobs.contains_key("") {
        let file_name = from.name.rsplit('/').next().unwrap_or_default();
        (from.name.clone(), target_name(client, to, file_name).await?)
    } else {
        (folder_prefix(&from.name), folder_prefix(&to.name))
    };
    let targets: Vec<String> = blobs.keys().map(|name| format!("{prefix}{name}")).collect();
    let source = &RemotePath { container: from.container.clone(), name: source_prefix };
    let destination = &RemotePath { container: to.container.clone(), name: prefix };
    let names = targets.iter().map(String::as_str).collect();
    let existing = prepare_destination(client, destination, &names, options).await?;
    let unchanged = unchanged_results(client, source, &blobs, destination, &existing).await?;

    let mut missing = Vec::new();
    let mut copies = Vec::new();
    for (name, blob) in &blobs {
        if !unchanged.contains(name) && source != destination {
            missing.push(name.as_str());
            copies.push((destination.join(name).with_prefix(), blob.length));
        }
    }
    let report = CopyReport::new(blobs.len(), copies.into_iter());
    if options.dry_run {
        return Ok(report);
    }

    for round in copy_rounds(source, destination, missing) {
        let copies = stream::iter(round).map(|name| async move {
            let [from, to] = [source, destination].map(|folder| folder.join(name));
            client.copy_blob((&from.container, &from.name), (&to.container, &to.name)).await
        });
        copies.buffer_unordered(CONCURRENT_REMOTE_COPIES_MAX).try_collect::<Vec<()>>().await?;
    }
    Ok(report)
}

/// The sources whose targets are results of stored jobs with the same bytes. A copy would take such
/// a file from its job. Other targets are always replaced, so that they get the source's properties.
async fn unchanged_results(
    client: &Client,
    source: &RemotePath,
    sources: &RemoteSources,
    destination: &RemotePath,
    intact_targets: &RemoteFiles,
) -> anyhow::Result<BTreeSet<String>> {
    if intact_targets.is_empty() || source == destination {
        return Ok(BTreeSet::new());
    }

    let targets = client.detailed_blobs_from(&destination.container, &destination.name).await?;
    let candidates = sources.keys().filter(|name| {
        let source = &sources[*name];
        let target = destination.join(name).name;
        targets.get(&target).is_some_and(|blob| blob.details.is_result)
            && intact_targets.get(&target) == Some(&(source.length, source.fingerprint))
    });

    let comparisons = stream::iter(candidates).map(|name| async move {
        let [from, to] = [source, destination].map(|folder| folder.join(name));
        let is_equal = client.hash_blob(&from.container, &from.name).await?
            == client.hash_blob(&to.container, &to.name).await?;
        anyhow::Ok(is_equal.then(|| name.clone()))
    });
    let names: Vec<_> =
        comparisons.buffer_unordered(CONCURRENT_REMOTE_COPIES_MAX).try_collect().await?;
    Ok(names.into_iter().flatten().collect())
}

/// Divides the names into rounds, so that each file is copied before it is overwritten.
///
/// A copy into a subfolder of its source overwrites only sources with longer names, and a copy into
/// a parent folder only those with shorter names.
fn copy_rounds<'a>(
    from: &RemotePath,
    to: &RemotePath,
    mut names: Vec<&'a str>,
) -> Vec<Vec<&'a str>> {
    let is_into_subfolder = to.name.starts_with(&from.name);
    if from.container != to.container || !(is_into_subfolder || from.name.starts_with(&to.name)) {
        return vec![names];
    }

    names.sort_by_key(|name| name.len());
    if is_into_subfolder {
        names.reverse();
    }
    names.chunk_by(|one, next| one.len() == next.len()).map(<[_]>::to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_copied_before_it_is_overwritten() {
        let path = |name: &str| RemotePath { container: "box".to_owned(), name: name.to_owned() };
        let rounds = |from, to| copy_rounds(&path(from), &path(to), vec!["v/a", "v/v/a", "a"]);
        assert_eq!(rounds("v/", "v/v/"), [["v/v/a"], ["v/a"], ["a"]]);
        assert_eq!(rounds("v/", ""), [["a"], ["v/a"], ["v/v/a"]]);
        assert_eq!(rounds("v/", "w/").len(), 1);
    }
}
