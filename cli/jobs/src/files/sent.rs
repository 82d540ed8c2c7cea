//! Records where a job's files came from, so that `lote job retry` can send the changed ones, and
//! where its results went.
//!
//! The record stays on this machine. If it were in the job, other users of the account could edit
//! it and make a retry upload any local file.

use crate::files::{Content, Files, SentFile, Summed, sent_in, sum_up};
use anyhow::Context;
use lote_api::retry::NewFiles;
use lote_client::{Client, text};
use lote_shared::clock;
use lote_types::spec::process::{INPUT_FILE as INPUT, SCRIPT_FILE as SCRIPT, SUMS_FILE, TREE_FILE};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shell_words::quote;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Metadata};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Maximum number of recorded jobs.
const JOBS_MAX: usize = 500;
/// Maximum number of recorded files per job.
const FILES_MAX: usize = 10_000;
/// Files above this size are read again only if their length or timestamp shows a change.
const READ_MAX: u64 = 64 * 1024 * 1024;
const NAMED_MAX: usize = 5;

/// The local sources of one job's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The time just before the CLI read the files to send them, in milliseconds since 1970.
    since: u64,
    /// The local paths, keyed by the names that tasks see.
    files: BTreeMap<String, PathBuf>,
}

impl Origin {
    pub fn of(files: &Files) -> Origin {
        let place = |(name, content): (&String, &Content)| {
            let path = match content {
                Content::File(path) => std::path::absolute(path).ok(),
                // The script came from standard input, as in `lote job submit <fit.sh`.
                Content::Text(_) if name == SCRIPT => {
                    fs::read_link("/proc/self/fd/0").ok().filter(|path| path.is_file())
                }
                Content::Text(_) | Content::Sent(..) => None,
            };
            Some((name.clone(), path?))
        };

        Origin { since: clock::wall().0, files: files.by_name.iter().filter_map(place).collect() }
    }

    /// Saves the record for a job whose files are in `container`. A failure only loses the record,
    /// so it is ignored.
    pub fn remember(&self, client: &Client, job: &str, container: &str) {
        if !self.files.is_empty() && self.files.len() <= FILES_MAX {
            let _ = folder().and_then(|folder| write(self, &folder, &name(client, job, container)));
        }
    }

    /// A file's local path and current metadata.
    fn file(&self, name: &str) -> Option<(&Path, Metadata)> {
        let path = self.files.get(name)?;
        let found = fs::metadata(path).ok().filter(Metadata::is_file)?;
        Some((path, found))
    }

    fn is_surely_as_sent(&self, found: &Metadata, sent: &SentFile) -> bool {
        let changed = u64::try_from(found.ctime())
            .unwrap_or(u64::MAX)
            .saturating_add(1)
            .saturating_mul(1_000);
        found.len() == sent.length() && found.len() > READ_MAX && changed <= self.since
    }
}

/// The `--collect` of a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct Collected {
    patterns: Vec<String>,
    into: PathBuf,
}

impl Collected {
    /// Stands for the container in the record's name. No container has such a name.
    const KEY: &str = "--collect";

    /// Records that these files of a job go to the current folder. A failure only loses a hint, so
    /// it is ignored.
    pub fn remember(client: &Client, job: &str, patterns: &[String]) {
        if !patterns.is_empty()
            && let Some(folder) = folder()
            && let Ok(into) = std::env::current_dir()
        {
            write(
                &Collected { patterns: patterns.to_vec(), into },
                &folder,
                &name(client, job, Self::KEY),
            );
        }
    }

    pub fn of(client: &Client, job: &str) -> Option<Collected> {
        read(&folder()?, &name(client, job, Self::KEY))
    }

    /// The command that collects the same files of `job`.
    pub fn command(&self, job: &str) -> String {
        let patterns: Vec<_> = self.patterns.iter().map(|pattern| quote(pattern)).collect();
        format!(
            "lote job collect {job} {} --to {}",
            patterns.join(" "),
            quote(&self.into.to_string_lossy())
        )
    }
}

fn write(record: &impl Serialize, folder: &Path, name: &str) -> Option<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).ok()?;
    let entries = fs::read_dir(folder).ok()?.flatten();
    let mut known: Vec<_> = entries
        .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
        .collect();
    known.sort();

    for (_, oldest) in known.iter().take((known.len() + 1).saturating_sub(JOBS_MAX)) {
        let _ = fs::remove_file(oldest);
    }

    fs::write(folder.join(name), serde_json::to_vec(record).ok()?).ok()
}

fn read<T: DeserializeOwned>(folder: &Path, name: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(folder.join(name)).ok()?).ok()
}

fn folder() -> Option<PathBuf> {
    Some(lote_client::data_dir::state_home()?.join("lote/sent"))
}

fn name(client: &Client, job: &str, container: &str) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in [&client.identity()[..], job.as_bytes(), container.as_bytes()] {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    hasher.finalize().to_hex().to_string()
}

/// The local changes to a job's files since they were sent.
#[derive(Debug)]
pub struct Changes {
    container: String,
    /// The files in the job's container.
    there: BTreeMap<String, SentFile>,
    origin: Option<Origin>,
    changed: Summed,
    /// Files that no longer exist locally; the retry uses their uploaded copies.
    gone: Vec<String>,
}

impl Changes {
    pub async fn find(client: &Client, job: &str, container: &str) -> anyhow::Result<Changes> {
        let there = sent_in(client, container).await.context("listing the files of the job")?;
        let origin = folder().and_then(|folder| read(&folder, &name(client, job, container)));
        let container = container.to_owned();
        tokio::task::spawn_blocking(move || Changes::among(container, there, origin)).await?
    }

    /// Compares the sent files with the local ones. Blocking.
    fn among(
        container: String,
        there: BTreeMap<String, SentFile>,
        origin: Option<Origin>,
    ) -> anyhow::Result<Changes> {
        let mut here = BTreeMap::new();
        let mut gone = Vec::new();

        // Names that end in a slash are empty folders.
        let files = there.iter().filter(|(name, _)| !name.ends_with('/') && *name != SUMS_FILE);
        for (name, facts) in files.filter(|_| origin.is_some()) {
            let Some((path, found)) = origin.as_ref().and_then(|origin| origin.file(name)) else {
                gone.push(name.clone());
                continue;
            };
            if origin.as_ref().is_some_and(|origin| origin.is_surely_as_sent(&found, facts))
                || facts.is_same(path)?
            {
                continue;
            }

            let content = if name == SCRIPT {
                Content::Text(text::of_script(fs::read(path)?))
            } else {
                Content::File(path.to_owned())
            };
            here.insert(name.clone(), content);
        }

        let mut changed = sum_up(here)?;
        changed.retain(|name, (_, facts)| there.get(name) != Some(&SentFile::Blob(*facts)));
        Ok(Changes { container, there, origin, changed, gone })
    }

    /// The container that currently holds the job's files.
    pub fn container(&self) -> &str {
        &self.container
    }

    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// Notes for the user about which versions of the files the retry uses.
    pub fn told(&self) -> Vec<String> {
        let mut told = Vec::new();
        if !self.changed.is_empty() {
            told.push(format!(
                "sends again what has changed since the first run: {}",
                some(self.changed.keys())
            ));
        }
        if self.origin.is_none() {
            let why = "this machine does not know where the files of the job came from, so their \
                       first copies run; submit the job again to run changed ones";
            told.push(why.to_owned());
        } else if !self.gone.is_empty() {
            told.push(format!(
                "not here any more, so the first copies run: {}",
                some(self.gone.iter())
            ));
        }
        told
    }

    /// Creates a new container with the changed and the unchanged files.
    pub async fn send(&mut self, client: &Client) -> anyhow::Result<NewFiles> {
        let is_checked = self.there.contains_key(SUMS_FILE);
        let content = |(name, facts): (&String, &SentFile)| {
            // Hash the local files, because other users of the account can change the copies in the
            // container.
            let here = self
                .origin
                .as_ref()
                .and_then(|origin| origin.file(name))
                .filter(|_| is_checked && name != SCRIPT);
            // A file in the tree (packed folder) is only hashed, so default blob properties are
            // enough.
            let facts = if let SentFile::Blob(facts) = facts { *facts } else { Default::default() };
            let sent = Content::Sent(self.container.clone(), facts);
            (name.clone(), here.map_or(sent, |(path, _)| Content::File(path.to_owned())))
        };

        let mut all: BTreeMap<String, Content> =
            self.there.iter().filter(|(name, _)| *name != SUMS_FILE).map(content).collect();
        let is_in_tree = |(name, sent): &(&String, &SentFile)| {
            matches!(sent, SentFile::InTree(_)) && !self.changed.contains_key(*name)
        };
        let in_tree: Vec<&String> =
            self.there.iter().filter(is_in_tree).map(|(name, _)| name).collect();
        all.extend(
            std::mem::take(&mut self.changed)
                .into_iter()
                .map(|(name, (content, _))| (name, content)),
        );

        let mut all = Files::from(all);
        let sums = is_checked.then(|| all.add_sums()).transpose();
        let sums = sums.context(
            "the tasks check their files, so all of them must be here; submit the job again",
        )?;

        in_tree.iter().for_each(|name| _ = all.by_name.remove(*name));
        let tree = (!in_tree.is_empty()).then(|| (self.container.clone(), TREE_FILE.to_owned()));
        Ok(NewFiles {
            container: all.send(client, tree).await.context("sending what has changed")?,
            sums,
        })
    }

    /// Saves the origin for the retry too, so that it can be retried in turn.
    pub fn remember(&self, client: &Client, job: &str, container: &str) {
        if let Some(origin) = &self.origin {
            origin.remember(client, job, container);
        }
    }
}

fn some<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let shown = names.take(NAMED_MAX).map(|name| match name.as_str() {
        SCRIPT => "the script".to_owned(),
        INPUT => "the standard input".to_owned(),
        name => format!("`{name}`"),
    });
    let shown = shown.collect::<Vec<_>>().join(", ");
    if more > 0 { format!("{shown} and {more} more") } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_changed_and_what_is_gone_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for name in ["same", "mended", "gone"] {
            fs::write(at(name), name).unwrap();
        }
        let files: BTreeMap<String, Content> = ["same", "mended", "gone"]
            .map(|name| (name.to_owned(), Content::File(at(name))))
            .into_iter()
            .chain([
                ("lote-stdin".to_owned(), Content::Text(b"1".to_vec())),
                ("out/".to_owned(), Content::Text(vec![])),
            ])
            .collect();
        let files = Files::from(files);
        let origin = Origin::of(&files);
        let there: BTreeMap<String, SentFile> = sum_up(files.by_name)
            .unwrap()
            .into_iter()
            .map(|(name, (_, facts))| (name, SentFile::Blob(facts)))
            .collect();
        let state = at("state");
        write(&origin, &state, "job").unwrap();
        assert_eq!(read(&state, "job"), Some(origin.clone()));
        assert_eq!(read::<Origin>(&state, "other"), None);
        let found = |origin| Changes::among("c".to_owned(), there.clone(), origin).unwrap();
        assert!(found(Some(origin.clone())).is_empty());
        fs::write(at("mended"), "Mended").unwrap();
        fs::remove_file(at("gone")).unwrap();
        let changes = found(Some(origin));
        assert_eq!(changes.changed.keys().collect::<Vec<_>>(), ["mended"]);
        assert_eq!(changes.gone, ["gone", "lote-stdin"]);
        let unknown = found(None);
        assert!(unknown.is_empty() && unknown.told().len() == 1);
    }
}
