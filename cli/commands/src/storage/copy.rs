//! `lote storage cp`: uploads and downloads files and folders. It skips unchanged files and resumes
//! interrupted transfers.

use super::place::{Copy, Remote, decide};
use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use lote_client::{Client, Listed, secrets};
use lote_jobs::files::{replacing, sum};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use walkdir::WalkDir;

const AT_ONCE: usize = 4;
/// Larger files are uploaded in blocks, so that an interrupted upload can resume.
const WHOLE_MAX: u64 = 64 * 1024 * 1024;
/// The name of an incomplete download has this suffix.
const PART: &str = ".lote-part";

/// The totals of a copy.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Done {
    pub files: usize,
    pub bytes: u64,
    /// The number of files that were skipped as unchanged.
    pub same: usize,
}

impl std::fmt::Display for Done {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} file(s) copied, {}", self.files, BinaryBytes(self.bytes))?;
        if self.same > 0 { write!(f, "; {} were the same already", self.same) } else { Ok(()) }
    }
}

pub async fn copy(client: &Client, from: &str, to: &str) -> anyhow::Result<Done> {
    let is_there = |remote: Remote| async move { Ok(!below(client, &remote).await?.is_empty()) };
    match decide(from, to, is_there).await? {
        Copy::Up(from, to) => up(client, &from, &to).await,
        Copy::Down(from, to) => down(client, &from, &to).await,
        Copy::Across(from, to) => across(client, &from, &to).await,
    }
}

/// Lists one stored file, or a folder's files by relative name; empty if the path does not exist.
pub async fn below(
    client: &Client,
    place: &Remote,
) -> anyhow::Result<BTreeMap<String, (u64, Option<Listed>)>> {
    let name = place.name.trim_end_matches('/');
    let blobs = client.blobs_from(&place.container, name).await?;
    let Some(blobs) = blobs else { return Ok(BTreeMap::new()) };

    let of_folder = |(blob, facts): (String, _)| {
        let rest = if name.is_empty() {
            Some(blob.as_str())
        } else {
            blob.strip_prefix(name)?.strip_prefix('/')
        };
        // Blob names that end in a slash stand for empty folders.
        Some((rest.filter(|rest| !rest.is_empty())?.to_owned(), facts))
    };

    if let Some(facts) = blobs.get(name).filter(|_| !place.name.ends_with('/')) {
        return Ok([(String::new(), *facts)].into());
    }
    Ok(blobs.into_iter().filter_map(of_folder).collect())
}

/// The target name of a single file. As with `cp`, a file that is copied into a folder keeps its
/// name.
fn joined(target: &str, file: &str) -> String {
    match target.strip_suffix('/') {
        Some(folder) => format!("{folder}/{file}"),
        None if target.is_empty() => file.to_owned(),
        None => target.to_owned(),
    }
}

fn bar(bytes: u64) -> anyhow::Result<ProgressBar> {
    let bar = ProgressBar::new(bytes);
    bar.set_style(ProgressStyle::with_template(
        "{bar:40} {binary_bytes} of {binary_total_bytes}, {eta} left",
    )?);
    Ok(bar)
}

/// Lists a local folder's files by relative name, except cluster keys.
fn local(folder: &Path) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    secrets::check_folder(folder, "copy the files that are needed one by one")?;

    let mut files = BTreeMap::new();
    let entries = WalkDir::new(folder).follow_links(true).min_depth(1).into_iter();
    for entry in entries.filter_entry(|entry| !secrets::keeps_back(entry)) {
        let entry = entry.with_context(|| format!("reading {}", folder.display()))?;
        if entry.file_type().is_file() {
            let name = entry.path().strip_prefix(folder)?.to_str();
            let name = name
                .with_context(|| format!("the name of {} is not UTF-8", entry.path().display()))?;
            files.insert(name.to_owned(), entry.path().to_owned());
        }
    }
    Ok(files)
}

async fn up(client: &Client, from: &Path, to: &Remote) -> anyhow::Result<Done> {
    let found = fs::metadata(from).with_context(|| format!("reading {}", from.display()))?;
    let files: Vec<(String, PathBuf)> = if found.is_dir() {
        let prefix = to.name.trim_end_matches('/');
        let slash = if prefix.is_empty() { "" } else { "/" };
        local(from)?
            .into_iter()
            .map(|(name, path)| (format!("{prefix}{slash}{name}"), path))
            .collect()
    } else {
        let own = from
            .file_name()
            .and_then(|name| name.to_str())
            .context("the file has no name in UTF-8")?;
        vec![(joined(&to.name, own), from.to_owned())]
    };

    client.ensure_container(&to.container).await?;
    let there = client.blobs_from(&to.container, "").await?.unwrap_or_default();
    let summed = tokio::task::spawn_blocking(move || {
        let sum = |(name, path): (String, PathBuf)| Ok((sum(&path)?, name, path));
        files.into_iter().map(sum).collect::<anyhow::Result<Vec<(Listed, String, PathBuf)>>>()
    })
    .await??;

    let all = summed.len();
    let is_same = |facts: &Listed, name: &str| {
        there.get(name).is_some_and(|(_, known)| *known == Some(*facts))
    };
    let missing: Vec<_> =
        summed.into_iter().filter(|(facts, name, _)| !is_same(facts, name)).collect();
    let bytes = missing.iter().map(|(facts, ..)| facts.length).sum();
    let done = Done { files: missing.len(), bytes, same: all - missing.len() };

    let bar = bar(bytes)?;
    let container = &to.container;
    let bar_ = &bar;
    let sent = stream::iter(missing).map(|(facts, name, path)| async move {
        if facts.length > WHOLE_MAX {
            client.send_blocks(container, &name, &path, &facts, bar_).await
        } else {
            client.send_file(container, &name, &path, facts.length, bar_).await
        }
        .with_context(|| format!("copying {}", path.display()))
    });

    sent.buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    bar.finish_and_clear();
    Ok(done)
}

async fn down(client: &Client, from: &Remote, to: &Path) -> anyhow::Result<Done> {
    let found = below(client, from).await?;
    ensure!(!found.is_empty(), "there is no `{from}` on the cluster");

    let own = from.name.rsplit('/').next().unwrap_or_default().to_owned();
    let is_file = found.contains_key("");
    let is_into = to.is_dir() || to.as_os_str().as_encoded_bytes().ends_with(b"/");

    let mut files = Vec::new();
    for (name, (length, facts)) in found {
        let is_inside =
            Path::new(&name).components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside, "`{name}` would not be below {}", to.display());
        let target = match is_file {
            true if is_into => to.join(&own),
            true => to.to_owned(),
            false => to.join(&name),
        };

        // Write through a link, as `cp` does. Not when copying a folder, where two links could lead
        // to the same file.
        let target = if is_file { fs::canonicalize(&target).unwrap_or(target) } else { target };
        let slash =
            if is_file || from.name.is_empty() || from.name.ends_with('/') { "" } else { "/" };
        files.push((format!("{}{slash}{name}", from.name), target, length, facts));
    }

    let all = files.len();
    let same = |path: &Path, facts: Option<Listed>| {
        let has_length = fs::metadata(path)
            .is_ok_and(|found| Some(found.len()) == facts.map(|facts| facts.length));
        Ok::<_, anyhow::Error>(has_length && Some(sum(path)?) == facts)
    };
    let missing = tokio::task::spawn_blocking(move || {
        let wanted = files.into_iter().map(|file| Ok((same(&file.1, file.3)?, file)));
        let wanted = wanted.filter_map(|found: anyhow::Result<_>| {
            found.map(|(same, file)| (!same).then_some(file)).transpose()
        });
        wanted.collect::<anyhow::Result<Vec<_>>>()
    })
    .await??;

    let bytes = missing.iter().map(|(_, _, length, _)| length).sum();
    let done = Done { files: missing.len(), bytes, same: all - missing.len() };

    let bar = bar(bytes)?;
    let container = &from.container;
    let bar_ = &bar;
    let brought = stream::iter(missing).map(|(name, target, _, facts)| async move {
        bring(client, (container, &name), &target, facts, bar_)
            .await
            .with_context(|| format!("copying {container}/{name} to {}", target.display()))
    });

    brought.buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    bar.finish_and_clear();
    Ok(done)
}

/// Downloads a file and moves it into place when complete. Resumes a partial download if the
/// cluster knows the file's checksum.
async fn bring(
    client: &Client,
    (container, name): (&str, &str),
    target: &Path,
    facts: Option<Listed>,
    bar: &ProgressBar,
) -> anyhow::Result<()> {
    let here = fs::metadata(target).ok();
    ensure!(
        here.as_ref().is_none_or(fs::Metadata::is_file),
        "{} is there and is no file",
        target.display()
    );

    let mut part = target.as_os_str().to_owned();
    part.push(PART);
    let part = PathBuf::from(part);
    fs::create_dir_all(target.parent().context("it is no file")?)?;
    let mut have = fs::metadata(&part).map_or(0, |found| found.len());
    if facts.is_none_or(|facts| have > facts.length) {
        have = 0;
    }

    let file = fs::OpenOptions::new().create(true).write(true).truncate(false).open(&part)?;
    if let Some(here) = &here {
        // Copy the old file's mode, so that a private file stays private. Keep it writable, so that
        // the download can resume.
        file.set_permissions(fs::Permissions::from_mode(here.mode() & 0o777 | 0o600))?;
    }

    file.set_len(have)?;
    let mut file = std::io::BufWriter::new(file);
    std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(have))?;
    bar.inc(have);
    client.get_blob_after(container, name, have, &mut file, bar).await?;
    std::io::Write::flush(&mut file)?;
    drop(file);

    let whole = facts;
    let part_ = part.clone();
    let sum = tokio::task::spawn_blocking(move || sum(&part_)).await??;
    if whole.is_some_and(|whole| whole != sum) {
        fs::remove_file(&part)?;
        anyhow::bail!("it has changed on the cluster while it was copied; copy it again");
    }

    if let Some(here) = here {
        replacing::inherit(&fs::File::open(&part)?, &here)?;
    }
    fs::rename(&part, target)?;
    Ok(())
}

/// Copies within the cluster, without transferring the content.
async fn across(client: &Client, from: &Remote, to: &Remote) -> anyhow::Result<Done> {
    let found = below(client, from).await?;
    client.ensure_container(&to.container).await?;
    let done =
        Done { files: found.len(), bytes: found.values().map(|(length, _)| length).sum(), same: 0 };

    let copied = stream::iter(found.into_keys()).map(|name| async move {
        let own = from.name.trim_end_matches('/');
        let (source, target) = if name.is_empty() {
            (own.to_owned(), joined(&to.name, own.rsplit('/').next().unwrap_or_default()))
        } else {
            let under = |folder: &str| {
                if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") }
            };
            (under(own), under(to.name.trim_end_matches('/')))
        };
        client.copy_blob((&from.container, &source), (&to.container, &target)).await
    });

    copied.buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_name_in_a_folder() {
        assert_eq!(joined("", "a.txt"), "a.txt");
        assert_eq!(joined("in/", "a.txt"), "in/a.txt");
        assert_eq!(joined("in", "a.txt"), "in");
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
        assert_eq!(local(folder.path()).unwrap().into_keys().collect::<Vec<_>>(), ["a"]);
        assert!(local(&folder.path().join(".lote")).is_err());
    }
}
