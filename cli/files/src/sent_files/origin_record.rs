//! Records where a job's files came from, so that `lote job retry` can send the changed ones, and
//! where its results went.

use crate::local_inputs::changes::find_changed_input;
use crate::local_records::RecordEntry;
use crate::sent_files::collect::collect_files;
use crate::sent_files::{
    FileSet, FileSource, FingerprintedFiles, SentFile, fingerprint_files, is_private,
    list_sent_files,
};
use anyhow::{Context, anyhow};
use lote_api::job_control::retry::{CopiedFiles, DependentChange, DependentFiles, NewFiles};
use lote_client::{Client, text_encoding};
use lote_shared::clock;
use lote_terminal::note;
use lote_types::model::files::file::PRIVATE_FILES_PREFIX;
use lote_types::spec::process::{INPUT_FILE as INPUT, SCRIPT_FILE as SCRIPT, SUMS_FILE, TREE_FILE};
use serde::{Deserialize, Serialize};
use shell_words::quote;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of recorded files per job.
const FILES_MAX: usize = 10_000;
/// Files above this size are read again only if their length or timestamp shows a change.
const REREAD_BYTES_MAX: u64 = 64 * 1024 * 1024;
const NAMES_SHOWN_MAX: usize = 5;

/// The local sources of one job's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOrigins {
    /// The time just before the CLI read the files to send them, in milliseconds since 1970.
    since: u64,
    /// The local paths, keyed by the names that tasks see.
    files: BTreeMap<String, PathBuf>,
    /// The names of those that other users could read.
    #[serde(default)]
    public_files: BTreeSet<String>,
}

impl FileOrigins {
    pub fn of(files: &FileSet) -> FileOrigins {
        let local_path = |(name, content): (&String, &FileSource)| {
            let path = match content {
                FileSource::File(path) => std::path::absolute(path).ok(),
                // The script came from standard input, as in `lote job submit <fit.sh`.
                FileSource::Text(_) if name == SCRIPT => {
                    fs::read_link("/proc/self/fd/0").ok().filter(|path| path.is_file())
                }
                FileSource::Text(_) | FileSource::Sent(..) => None,
            };
            Some((name.clone(), path?))
        };

        let since = clock::wall().0;
        let files: BTreeMap<_, _> = files.by_name.iter().filter_map(local_path).collect();
        let is_public = |path: &Path| fs::metadata(path).is_ok_and(|file| !is_private(&file));
        let public_files = files.iter().filter(|(_, path)| is_public(path));
        let public_files = public_files.map(|(name, _)| name.clone()).collect();
        FileOrigins { since, files, public_files }
    }

    /// Saves the record for a job whose files are in `container`.
    pub fn remember(&self, client: &Client, job: &str, container: &str) {
        if !self.files.is_empty() && self.files.len() <= FILES_MAX {
            RecordEntry::for_files(client, job, container).save(self);
        }
    }

    /// Where a file comes from that was sent unchanged. A script's line ends may be converted.
    pub fn path_of(&self, name: &str) -> Option<&Path> {
        self.files.get(name).filter(|_| name != SCRIPT).map(PathBuf::as_path)
    }

    /// A file's local path and current metadata.
    fn local_file(&self, name: &str) -> Option<(&Path, Metadata)> {
        let path = self.files.get(name)?;
        let metadata = fs::metadata(path).ok().filter(Metadata::is_file)?;
        Some((path, metadata))
    }

    fn has_become_private(&self, name: &str) -> bool {
        self.public_files.contains(name)
            && self.local_file(name).is_some_and(|(_, metadata)| is_private(&metadata))
    }

    fn is_known_unchanged(&self, metadata: &Metadata, sent: &SentFile) -> bool {
        let changed = u64::try_from(metadata.ctime())
            .unwrap_or(u64::MAX)
            .saturating_add(1)
            .saturating_mul(1_000);
        metadata.len() == sent.length()
            && metadata.len() > REREAD_BYTES_MAX
            && changed <= self.since
    }
}

/// The `--collect` of a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct CollectRecord {
    /// The first run, which alone has the latest results of all tasks.
    job: String,
    patterns: Vec<String>,
    into: PathBuf,
}

impl CollectRecord {
    const KIND: &str = "collect";

    /// Records that these files of a job go to the current folder.
    pub async fn remember(client: &Client, job: &str, patterns: &[String]) {
        if !patterns.is_empty()
            && let Ok(into) = std::env::current_dir()
        {
            let record = CollectRecord { job: job.to_owned(), patterns: patterns.to_vec(), into };
            record.save(client, job).await;
        }
    }

    pub async fn load(client: &Client, run: &str) -> anyhow::Result<Option<CollectRecord>> {
        RecordEntry::for_run(client, run, Self::KIND).await?.load()
    }

    /// Gives the record to a `retry` of its run, which may be retried in turn.
    pub async fn pass_on(&mut self, client: &Client, retry: &str, is_separate_job: bool) {
        if is_separate_job {
            retry.clone_into(&mut self.job);
        }
        self.save(client, retry).await;
    }

    async fn save(&self, client: &Client, run: &str) {
        if let Ok(entry) = RecordEntry::for_run(client, run, Self::KIND).await {
            entry.save(self);
        }
    }

    /// Collects the files again, after the job has ended.
    pub async fn collect(&self, client: &Client) -> anyhow::Result<()> {
        collect_files(client, &self.job, &self.patterns, &self.into, None).await
    }

    /// The command that collects the same files.
    pub fn command(&self) -> String {
        let patterns: Vec<_> = self.patterns.iter().map(|pattern| quote(pattern)).collect();
        format!(
            "lote job collect {} {} --to {}",
            self.job,
            patterns.join(" "),
            quote(&self.into.to_string_lossy())
        )
    }
}

/// The local changes to a job's files since they were sent.
#[derive(Debug)]
pub struct FileChanges {
    container: String,
    /// The files in the job's container.
    uploaded: BTreeMap<String, SentFile>,
    origin: Option<FileOrigins>,
    changed: FingerprintedFiles,
    /// Files that no longer exist locally; the retry uses their uploaded copies.
    missing: Vec<String>,
}

impl FileChanges {
    pub async fn find(client: &Client, job: &str, container: &str) -> anyhow::Result<FileChanges> {
        let uploaded = list_sent_files(client, container)
            .await
            .context("could not list the files of the job")?;
        let origin = RecordEntry::for_files(client, job, container).load()?;
        let container = container.to_owned();
        tokio::task::spawn_blocking(move || FileChanges::compare(container, uploaded, origin))
            .await?
    }

    /// Compares the sent files with the local ones. Blocking.
    fn compare(
        container: String,
        uploaded: BTreeMap<String, SentFile>,
        origin: Option<FileOrigins>,
    ) -> anyhow::Result<FileChanges> {
        let mut candidates = BTreeMap::new();
        let mut missing = Vec::new();

        // Names that end in a slash are empty folders.
        let files = uploaded.iter().filter(|(name, _)| !name.ends_with('/') && *name != SUMS_FILE);
        for (name, sent) in files.filter(|_| origin.is_some()) {
            let Some((path, metadata)) = origin.as_ref().and_then(|origin| origin.local_file(name))
            else {
                missing.push(name.clone());
                continue;
            };
            if origin.as_ref().is_some_and(|origin| origin.is_known_unchanged(&metadata, sent))
                || sent.is_same(path)?
            {
                continue;
            }

            let content = if name == SCRIPT {
                FileSource::Text(text_encoding::normalize_script(fs::read(path)?))
            } else {
                FileSource::File(path.to_owned())
            };
            candidates.insert(name.clone(), content);
        }

        let mut changed = fingerprint_files(candidates)?;
        changed.retain(|name, (_, sent)| uploaded.get(name) != Some(&SentFile::Blob(*sent)));
        Ok(FileChanges { container, uploaded, origin, changed, missing })
    }

    /// The container that currently holds the job's files.
    pub fn container(&self) -> &str {
        &self.container
    }

    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// Notes for the user about which versions of the files the retry uses.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if !self.changed.is_empty() {
            notes.push(format!(
                "these are the files that the retry sends again, because they have changed since \
                 the first run: {}",
                format_names(self.changed.keys())
            ));
        }
        notes.extend(self.note_on_old_copies());
        notes
    }

    fn note_on_old_copies(&self) -> Option<String> {
        if self.origin.is_none() {
            let note = "this machine does not know where the files of the job came from, so the \
                        retry uses the copies that were originally sent; submit the job again to \
                        use changed files";
            return Some(note.to_owned());
        }

        (!self.missing.is_empty()).then(|| {
            format!(
                "these files no longer exist on this machine, so the retry uses the copies that \
                 were originally sent: {}",
                format_names(self.missing.iter())
            )
        })
    }

    /// Whether the files have a private one that the user has not chosen to send.
    fn has_private_file(&self) -> bool {
        let has_become_private = |name: &String| {
            self.origin.as_ref().is_some_and(|origin| origin.has_become_private(name))
        };
        self.container.starts_with(PRIVATE_FILES_PREFIX)
            || self.changed.keys().any(has_become_private)
    }

    /// Creates a new container with the changed and the unchanged files.
    pub async fn send(&mut self, client: &Client) -> anyhow::Result<NewFiles> {
        let replaces_private_files = self.has_private_file();
        let is_checked = self.uploaded.contains_key(SUMS_FILE);
        let content = |(name, blob): (&String, &SentFile)| {
            // Hash the local files, because other users of the account can change the copies in the
            // container.
            let local = self
                .origin
                .as_ref()
                .and_then(|origin| origin.local_file(name))
                .filter(|_| is_checked && name != SCRIPT);
            // A file in the tree (packed folder) is only hashed, so default blob properties are
            // enough.
            let blob = if let SentFile::Blob(blob) = blob { *blob } else { Default::default() };
            let sent = FileSource::Sent(self.container.clone(), blob);
            (name.clone(), local.map_or(sent, |(path, _)| FileSource::File(path.to_owned())))
        };

        let mut files: BTreeMap<String, FileSource> =
            self.uploaded.iter().filter(|(name, _)| *name != SUMS_FILE).map(content).collect();
        let is_in_tree = |(name, sent): &(&String, &SentFile)| {
            matches!(sent, SentFile::InTree(_)) && !self.changed.contains_key(*name)
        };
        let in_tree: Vec<&String> =
            self.uploaded.iter().filter(is_in_tree).map(|(name, _)| name).collect();
        files.extend(
            std::mem::take(&mut self.changed)
                .into_iter()
                .map(|(name, (content, _))| (name, content)),
        );

        let mut files = FileSet { replaces_private_files, ..FileSet::from(files) };
        let sums = is_checked.then(|| files.add_sums()).transpose();
        let sums = sums.map_err(|error| {
            anyhow!(
                "cannot send the changed files, because the checksums of the job's other files \
                 could not be computed on this machine: {error:#}; submit the job again"
            )
        })?;

        in_tree.iter().for_each(|name| _ = files.by_name.remove(*name));
        // Even a tree whose files have all changed tells the worker which of them to keep private.
        let has_tree = self.uploaded.values().any(|sent| matches!(sent, SentFile::InTree(_)));
        let tree = has_tree.then(|| (self.container.clone(), TREE_FILE.to_owned()));
        Ok(NewFiles {
            container: files
                .send(client, tree)
                .await
                .context("could not send the changed files")?,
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

/// Sends the changed files of the skipped jobs that a retry or resume is about to requeue, so that
/// they do not process its results with the code from before the repair.
pub async fn renew_dependent_files(
    client: &Client,
    containers: &DependentFiles<CopiedFiles>,
) -> anyhow::Result<DependentFiles<DependentChange>> {
    let mut renewed = DependentFiles::new();
    for (run, CopiedFiles { sent, inputs }) in containers {
        let context = || format!("could not update the files of the skipped job `{run}`");
        if let Some(mirror) = inputs
            && let Some(input) = find_changed_input(client, mirror).await.with_context(context)?
        {
            note!("the input {} of the skipped job `{run}` has changed", input.path);
            renewed.insert(run.clone(), DependentChange::Inputs);
            continue;
        }

        let Some(container) = sent else { continue };
        let mut changes = FileChanges::find(client, run, container).await.with_context(context)?;
        if let Some(message) = changes.note_on_old_copies() {
            note!("for the skipped job `{run}`, {message}");
        }
        if !changes.is_empty() {
            let names = format_names(changes.changed.keys());
            note!("these files of the skipped job `{run}` have changed: {names}");
            let files = changes.send(client).await.with_context(context)?;
            renewed.insert(run.clone(), DependentChange::Sent(files));
        }
    }
    Ok(renewed)
}

fn format_names<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMES_SHOWN_MAX);
    let shown = names.take(NAMES_SHOWN_MAX).map(|name| match name.as_str() {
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
        for name in ["same", "fixed", "gone"] {
            fs::write(at(name), name).unwrap();
        }
        let files: BTreeMap<String, FileSource> = ["same", "fixed", "gone"]
            .map(|name| (name.to_owned(), FileSource::File(at(name))))
            .into_iter()
            .chain([
                ("lote-stdin".to_owned(), FileSource::Text(b"1".to_vec())),
                ("out/".to_owned(), FileSource::Text(vec![])),
            ])
            .collect();
        let files = FileSet::from(files);
        let origin = FileOrigins::of(&files);
        let uploaded: BTreeMap<String, SentFile> = fingerprint_files(files.by_name)
            .unwrap()
            .into_iter()
            .map(|(name, (_, facts))| (name, SentFile::Blob(facts)))
            .collect();
        let metadata =
            |origin| FileChanges::compare("c".to_owned(), uploaded.clone(), origin).unwrap();
        assert!(metadata(Some(origin.clone())).is_empty());
        fs::write(at("fixed"), "Fixed").unwrap();
        fs::remove_file(at("gone")).unwrap();
        let changes = metadata(Some(origin));
        assert_eq!(changes.changed.keys().collect::<Vec<_>>(), ["fixed"]);
        assert_eq!(changes.missing, ["gone", "lote-stdin"]);
        let unknown = metadata(None);
        assert!(unknown.is_empty() && unknown.notes().len() == 1);
    }
}
