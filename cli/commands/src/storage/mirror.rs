//! The stored files that an uploaded folder lacks. A copy notes them, and `--delete` deletes them.
//!
//! They are listed before the upload and deleted after it, each only in the listed version. So a
//! file that another client writes in the meantime stays.

mod verdict;

use super::arguments::CopyOptions;
use super::files::CONCURRENT_DELETES_MAX;
use super::local_folder::LocalFolder;
use super::location::RemotePath;
use anyhow::ensure;
use futures::{StreamExt, stream};
use lote_api::job_files::count_files;
use lote_client::api_error::format_error;
use lote_client::{BlobFingerprint, Client, ListedBlob, unanswered_kind};
use lote_jobs::sent_files::fingerprint_file;
use lote_terminal::output::one_line;
use lote_terminal::{confirmation, errln, note};
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use verdict::Verdict;

const CONCURRENT_READS_MAX: usize = 8;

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
}

impl Deletions {
    pub fn check_complete(&self) -> anyhow::Result<()> {
        ensure!(!self.has_failed, "all files were copied, but not all extra files were deleted");
        ensure!(
            self.unconfirmed.is_empty(),
            "kept {} that may have no other copy; add --yes to delete such files",
            count_files(self.unconfirmed.len() as u64)
        );
        Ok(())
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
        let copied = if !options.delete || self.blobs.is_empty() {
            BTreeSet::new()
        } else if options.dry_run {
            self.hash_source()?
        } else {
            self.fetch_copied().await?
        };
        let select = |wanted: Verdict| {
            let is_wanted = |name: &&str| {
                verdict::decide(name, &self.blobs[*name], self.source, &copied) == wanted
            };
            Vec::from_iter(self.blobs.keys().map(String::as_str).filter(is_wanted))
        };

        let level = if options.delete { "warning: " } else { "" };
        for (verdict, place) in [
            (Verdict::Skipped, "at a local path that was not copied"),
            (Verdict::BelowEmptyFolder, "below an empty local folder, which may be a mount point"),
        ] {
            if let Some(files) = self.describe(&select(verdict)) {
                note!("{level}kept {files} {place}; only `lote storage rm` deletes such files");
            }
        }

        let mut deletions = Deletions::default();
        let mut unique = select(Verdict::NeedsConsent);
        if !options.delete {
            if let Some(files) = self.describe(&unique) {
                note!(
                    "the destination has {files} that the source lacks; --delete removes such files"
                );
            }
            return Ok(deletions);
        }

        let mut duplicates = select(Verdict::Duplicate);
        if !options.yes {
            let unproven = self.find_unproven(&duplicates).await;
            unique.extend(duplicates.extract_if(.., |name| unproven.contains(name)));
        }

        self.delete(&duplicates, options, &mut deletions).await;
        if unique.is_empty() || options.yes || (!options.dry_run && self.confirm(&unique)?) {
            self.delete(&unique, options, &mut deletions).await;
        } else {
            deletions.unconfirmed = unique.iter().map(|name| self.path(name)).collect();
        }
        Ok(deletions)
    }

    /// The files whose bytes do not have the listed checksum, or cannot be read.
    async fn find_unproven<'n>(&self, names: &[&'n str]) -> BTreeSet<&'n str> {
        let check = |name: &'n str| async move {
            let file = self.destination.join(name);
            let actual = self.client.hash_blob(&file.container, &file.name).await;
            if let Err(error) = &actual {
                let path = one_line(&self.path(name));
                note!("warning: could not compare `{path}` with its copy: {}", format_error(error));
            }
            (actual.ok() != self.blobs[name].fingerprint).then_some(name)
        };
        let checks = stream::iter(names.iter().copied()).map(check);
        checks.buffer_unordered(CONCURRENT_READS_MAX).filter_map(std::future::ready).collect().await
    }

    /// The content that the cluster now has under the source's names.
    async fn fetch_copied(&self) -> anyhow::Result<BTreeSet<BlobFingerprint>> {
        let RemotePath { container, name: prefix } = self.destination;
        let stored = self.client.intact_blobs_from(container, prefix).await?.unwrap_or_default();
        let copies =
            self.source.files.keys().filter_map(|name| stored.get(&format!("{prefix}{name}")));
        Ok(copies.filter_map(|(_, fingerprint)| *fingerprint).collect())
    }

    /// The content of those local files that are as long as an extra file.
    fn hash_source(&self) -> anyhow::Result<BTreeSet<BlobFingerprint>> {
        let lengths: BTreeSet<u64> = self.blobs.values().map(|blob| blob.length).collect();
        let paths = self.source.files.values();
        paths
            .filter(|path| path.metadata().is_ok_and(|file| lengths.contains(&file.len())))
            .map(|path| fingerprint_file(path))
            .collect()
    }

    /// Lists the files and asks. Without a terminal, the answer is no.
    fn confirm(&self, names: &[&str]) -> anyhow::Result<bool> {
        note!("the source lacks these files, and may not have their content under other names:");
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
