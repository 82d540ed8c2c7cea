//! The stored files that an uploaded folder lacks. A copy notes them, and `--delete` deletes them.
//!
//! They are listed before the upload and deleted after it, each only in the listed version. So a
//! file that another client writes in the meantime stays. If any of them needs the user's consent,
//! none is deleted without it, because the user may have named the wrong destination.

mod verdict;

use super::CopyOptions;
use super::files::CONCURRENT_DELETES_MAX;
use super::local_folder::LocalFolder;
use super::location::RemotePath;
use anyhow::{anyhow, ensure};
use futures::{StreamExt, stream};
use lote_api::file_storage::job_files::count_files;
use lote_client::reporting::api_error::format_error;
use lote_client::{BlobFingerprint, Client, ListedBlob, unanswered_kind};
use lote_files::checksums::fingerprint_file;
use lote_terminal::output::one_line;
use lote_terminal::{confirmation, errln, note};
use lote_types::parse::shell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::path::Path;
use verdict::Verdict;

const CONCURRENT_READS_MAX: usize = 8;

/// The content of the source's files, by their relative names.
type SourceContents<'a> = BTreeMap<&'a str, BlobFingerprint>;

pub(super) struct ExtraFiles<'a> {
    client: &'a Client,
    source: &'a LocalFolder,
    /// Its name is empty or ends in a slash.
    destination: &'a RemotePath,
    /// The files by relative name.
    blobs: BTreeMap<String, ListedBlob>,
}

/// The outcome of `--delete`, with `lote:` paths.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    pub deleted: Vec<String>,
    pub unconfirmed: Vec<String>,
    has_failed: bool,
    /// Why the destination differs from the source, apart from the files above.
    mismatch: Option<String>,
}

impl Deletions {
    pub fn check_complete(&self) -> anyhow::Result<()> {
        ensure!(!self.has_failed, "all files were copied, but not all extra files were deleted");
        ensure!(
            self.unconfirmed.is_empty(),
            "kept {} that the source lacks, because at least one may have no other copy; add --yes \
             to delete such files",
            count_files(self.unconfirmed.len() as u64)
        );
        self.mismatch.as_ref().map_or(Ok(()), |mismatch| Err(anyhow!("{mismatch}")))
    }
}

impl<'a> ExtraFiles<'a> {
    pub async fn list(
        client: &'a Client,
        source: &'a LocalFolder,
        destination: &'a RemotePath,
    ) -> anyhow::Result<ExtraFiles<'a>> {
        let listed = client.detailed_blobs_from(&destination.container, &destination.name).await?;
        let if_extra = |(name, blob): (String, ListedBlob)| {
            let name = name.strip_prefix(&destination.name)?;
            let verdict = verdict::decide(name, &blob, source, &BTreeSet::new());
            (verdict != Verdict::Keep).then(|| (name.to_owned(), blob))
        };
        let blobs = listed.into_iter().filter_map(if_extra).collect();
        Ok(ExtraFiles { client, source, destination, blobs })
    }

    /// Notes or deletes the files. The whole source must have been copied, except in a dry run.
    pub async fn settle(&self, options: CopyOptions) -> anyhow::Result<Deletions> {
        let contents = if !options.delete || self.blobs.is_empty() {
            SourceContents::new()
        } else if options.dry_run {
            self.hash_source()?
        } else {
            let copies = self.fetch_copies().await?.into_iter();
            copies.filter_map(|(name, content)| Some((name, content?))).collect()
        };
        let copied: BTreeSet<BlobFingerprint> = contents.values().copied().collect();
        let select = |wanted: &[Verdict]| {
            let is_wanted = |name: &&str| {
                wanted.contains(&verdict::decide(name, &self.blobs[*name], self.source, &copied))
            };
            Vec::from_iter(self.blobs.keys().map(String::as_str).filter(is_wanted))
        };

        let level = if options.delete { "warning: " } else { "" };
        for (verdict, place) in [
            (Verdict::Skipped, "at a local path that was not copied"),
            (Verdict::BelowEmptyFolder, "below an empty local folder, which may be a mount point"),
        ] {
            if let Some(files) = self.describe(&select(&[verdict])) {
                note!("{level}kept {files} {place}; only `lote storage rm` deletes such files");
            }
        }

        let mut deletions = Deletions::default();
        let extra = select(&[Verdict::Duplicate, Verdict::NeedsConsent]);
        if !options.delete {
            if let Some(files) = self.describe(&extra) {
                note!(
                    "the destination has {files} that the source lacks; --delete removes such files"
                );
            }
            return Ok(deletions);
        }

        let needs_consent = !options.yes
            && (!select(&[Verdict::NeedsConsent]).is_empty() || !self.are_proven(&extra).await);
        if !needs_consent || (!options.dry_run && self.confirm(&extra)?) {
            self.delete(&extra, options, &mut deletions).await;
        } else {
            deletions.unconfirmed = extra.iter().map(|name| self.path(name)).collect();
        }

        if !options.dry_run && !deletions.has_failed {
            deletions.mismatch = self.describe_missing().await?;
            if let Some(text) = self.describe_moved(&contents) {
                note!("warning: {text}");
            }
        }
        Ok(deletions)
    }

    /// Checks that the destination still has the source's files. Two mirrors at once take each
    /// other's copies for renamed files.
    async fn describe_missing(&self) -> anyhow::Result<Option<String>> {
        let copies = self.fetch_copies().await?;
        let names = self.source.files.keys().map(String::as_str);
        let missing: Vec<&str> = names.filter(|name| !copies.contains_key(name)).collect();

        Ok(self.describe(&missing).map(|files| {
            format!(
                "the destination lacks {files} of the source, which another command may have \
                 deleted in the meantime; run this command again"
            )
        }))
    }

    fn describe_moved(&self, contents: &SourceContents<'_>) -> Option<String> {
        let folders = verdict::find_vacated(&self.blobs, self.source, contents);
        let to_word = |folder: &&Path| self.source.root.join(folder).display().to_string();
        let words: Vec<String> = folders.iter().map(to_word).collect();

        (!words.is_empty()).then(|| {
            format!(
                "a local folder is empty, and its stored files are also stored under another path, \
                 so later stages would count them twice; remove the folder with `rmdir -p \
                 --ignore-fail-on-non-empty {}`, and run this command again",
                shell::quote_on_one_line(&words)
            )
        })
    }

    /// Whether the bytes of all these files have their listed checksums.
    async fn are_proven<'n>(&self, names: &[&'n str]) -> bool {
        let check = |name: &'n str| async move {
            let file = self.destination.join(name);
            let actual = self.client.hash_blob(&file.container, &file.name).await;
            if let Err(error) = &actual {
                let path = one_line(&self.path(name));
                note!("warning: could not compare `{path}` with its copy: {}", format_error(error));
            }
            actual.ok() == self.blobs[name].fingerprint
        };
        let checks = stream::iter(names.iter().copied()).map(check);
        checks.buffer_unordered(CONCURRENT_READS_MAX).all(std::future::ready).await
    }

    /// The source's files that the cluster now has, with their checksums if it knows them.
    async fn fetch_copies(&self) -> anyhow::Result<BTreeMap<&'a str, Option<BlobFingerprint>>> {
        let RemotePath { container, name: prefix } = self.destination;
        // Lost content has just been uploaded again, but counts as lost until the next repair.
        let stored = self.client.blobs_from(container, prefix).await?.unwrap_or_default();

        let with_checksum = |name: &'a String| {
            let (_, checksum) = stored.get(&format!("{prefix}{name}"))?;
            Some((name.as_str(), *checksum))
        };
        Ok(self.source.files.keys().filter_map(with_checksum).collect())
    }

    /// The content of those local files that are as long as an extra file.
    fn hash_source(&self) -> anyhow::Result<SourceContents<'a>> {
        let lengths: BTreeSet<u64> = self.blobs.values().map(|blob| blob.length).collect();
        let files = self.source.files.iter();
        files
            .filter(|(_, path)| path.metadata().is_ok_and(|file| lengths.contains(&file.len())))
            .map(|(name, path)| Ok((name.as_str(), fingerprint_file(path)?)))
            .collect()
    }

    /// Lists the files and asks. Without a terminal, the answer is no.
    fn confirm(&self, names: &[&str]) -> anyhow::Result<bool> {
        note!("the source lacks these files, and at least one may have no other copy:");
        names.iter().for_each(|name| errln!("  {}", one_line(&self.path(name))));

        let question = format!("lote: delete {}?", count_files(names.len() as u64));
        Ok(std::io::stdin().is_terminal() && confirmation::ask(&question)?)
    }

    async fn delete(&self, names: &[&str], options: CopyOptions, deletions: &mut Deletions) {
        if options.dry_run {
            deletions.deleted.extend(names.iter().map(|name| self.path(name)));
            return;
        }

        let mut outcomes = stream::iter(names)
            .map(|name| async move { (self.path(name), self.delete_file(name).await) })
            .buffered(CONCURRENT_DELETES_MAX);
        while let Some((path, outcome)) = outcomes.next().await {
            let Err(error) = outcome else {
                deletions.deleted.push(path);
                continue;
            };

            note!("could not delete `{path}`: {}", format_error(&error));
            deletions.has_failed = true;
            if unanswered_kind(&error).is_some() {
                return;
            }
        }
    }

    async fn delete_file(&self, name: &str) -> anyhow::Result<()> {
        let file = self.destination.join(name);
        let etag = &self.blobs[name].details.etag;
        let is_gone =
            self.client.delete_blob_if_unchanged(&file.container, &file.name, etag).await?;
        ensure!(is_gone, "it has changed since the copy began");
        Ok(())
    }

    fn path(&self, name: &str) -> String {
        self.destination.join(name).with_prefix()
    }

    /// Counts the files and names the first; `None` if there are none.
    fn describe(&self, names: &[&str]) -> Option<String> {
        let first = one_line(&self.path(names.first()?));
        let more = if names.len() > 1 { ", …" } else { "" };
        Some(format!("{} (`{first}`{more})", count_files(names.len() as u64)))
    }
}
