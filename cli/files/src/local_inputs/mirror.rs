//! Keeps a job's private container equal to its local inputs. It is no backup: a copy goes when
//! its original does.

use super::listing;
use crate::checksums::{CONCURRENT_TRANSFERS_MAX, Checksums, progress_bar};
use crate::snapshot::hash_cache::{FileStamp, file_stamp};
use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::file_storage::job_files::count_files;
use lote_api::stored_jobs::problems::{Problem, ProblemKind};
use lote_api::stored_jobs::resume::RunReason;
use lote_api::stored_jobs::stage_setup::StageSetup;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{BlobFingerprint, Client, FileTransfers};
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::format;
use lote_types::spec::stored_job::{InputPath, is_folder};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// How a mirror differs from the local inputs.
pub struct MirrorUpdate {
    container: String,
    /// The names of all local inputs.
    pub files: BTreeSet<String>,
    /// The content of each of them, in the same order.
    contents: Vec<BlobFingerprint>,
    /// The inputs that are whole folders.
    pub folders: Vec<String>,
    uploads: BTreeMap<String, Upload>,
    /// The permission bits of the inputs whose copies differ only in those. That is no reason to
    /// run a task again.
    new_modes: BTreeMap<String, u32>,
    /// The copies whose originals are no longer inputs.
    extra: BTreeSet<String>,
}

/// What a mirror holds after an update.
#[derive(Clone)]
pub struct MirrorContents {
    container: String,
    files: BTreeMap<String, BlobFingerprint>,
}

impl MirrorContents {
    /// Notices if another command has changed the mirror. That is possible until a submission has
    /// claimed the stage's name, and the results would then be made from that command's inputs.
    pub async fn find_change(&self, client: &Client, job: &str) -> anyhow::Result<Option<Problem>> {
        let listing = with_retries(|| client.intact_blobs_from(&self.container, "")).await;
        let copies = listing.context("could not list the inputs' copies")?.unwrap_or_default();

        let is_unchanged = |(name, content): (&String, &BlobFingerprint)| {
            copies.get(name).is_some_and(|(_, found)| found.as_ref() == Some(content))
        };
        if copies.len() == self.files.len() && self.files.iter().all(is_unchanged) {
            return Ok(None);
        }

        Ok(Some(Problem {
            kind: ProblemKind::Outdated,
            job: job.to_owned(),
            count: 1,
            example: None,
            message: format!("the copies of the local inputs of job `{job}` changed while it ran"),
            remedy: "if another folder has a stage of this name, rename one of them; then repeat \
                     this command"
                .to_owned(),
        }))
    }
}

struct Upload {
    length: u64,
    mode: u32,
    /// From before the file was compared.
    stamp: FileStamp,
    is_new: bool,
}

impl MirrorUpdate {
    /// `inputs` has those of all tasks, local or not. Changes nothing.
    pub async fn find(
        client: &Client,
        job: &str,
        setup: &StageSetup,
        inputs: &[Vec<String>],
    ) -> anyhow::Result<MirrorUpdate> {
        let container = setup.mirror.clone();
        let named: BTreeSet<&str> =
            inputs.iter().flat_map(|own| names_in(&container, own)).collect();
        let folders = named.iter().filter(|name| is_folder(name)).map(|name| (*name).to_owned());
        let folders = folders.collect();
        let mut files = BTreeSet::new();
        for input in named {
            files.extend(listing::expand(Path::new(""), input)?);
        }

        // A signed-in user may not ask for a reserved container that does not exist yet.
        let (intact, with_lost) = if setup.mirrored_files > 0 {
            let listings = tokio::try_join!(
                with_retries(|| client.intact_blobs_from(&container, "")),
                with_retries(|| client.detailed_blobs_from(&container, "")),
            );
            listings.context("could not list the inputs' copies")?
        } else {
            Default::default()
        };
        let intact = intact.unwrap_or_default();
        let extra = with_lost.keys().filter(|name| !files.contains(*name)).cloned().collect();

        let mut checksums = Checksums::open(job, super::CHECKSUM_KIND)?;
        let mut contents = Vec::new();
        let mut uploads = BTreeMap::new();
        let mut new_modes = BTreeMap::new();
        for name in &files {
            let metadata = read_metadata(name)?;
            let content = checksums.of(Path::new(name), &metadata)?;
            contents.push(content);

            let mode = permission_bits(&metadata);
            let copy = intact.get(name);
            if copy.and_then(|(_, fingerprint)| *fingerprint) != Some(content) {
                let stamp = file_stamp(&metadata);
                uploads.insert(
                    name.clone(),
                    Upload { length: content.length, mode, stamp, is_new: copy.is_none() },
                );
            } else if with_lost.get(name).and_then(|copy| copy.details.mode) != Some(mode) {
                new_modes.insert(name.clone(), mode);
            }
        }
        checksums.save();

        Ok(MirrorUpdate { container, files, contents, folders, uploads, new_modes, extra })
    }

    pub fn contents(&self) -> MirrorContents {
        let files = self.files.iter().cloned().zip(self.contents.iter().copied()).collect();
        MirrorContents { container: self.container.clone(), files }
    }

    /// Whether the copies have the right names and contents, whatever their modes.
    pub fn is_empty(&self) -> bool {
        self.uploads.is_empty() && self.extra.is_empty()
    }

    /// Why a task with these inputs has to run after the update, if that is the cause.
    pub fn reason_for(&self, inputs: &[String]) -> Option<RunReason> {
        names_in(&self.container, inputs).find_map(|name| {
            if !is_folder(name) {
                let is_new = self.uploads.get(name)?.is_new;
                return Some(if is_new { RunReason::New } else { RunReason::InputChanged });
            }

            let next_upload = self.uploads.range(name.to_owned()..).next().map(|(path, _)| path);
            let next_extra = self.extra.range(name.to_owned()..).next();
            let mut nearest = next_upload.into_iter().chain(next_extra);
            nearest.any(|path| path.starts_with(name)).then_some(RunReason::InputChanged)
        })
    }

    pub fn removes_files(&self) -> bool {
        !self.extra.is_empty()
    }

    /// Says what a dry run's plan lacks, because the cluster has not seen this update.
    pub fn print_preview(&self, prunes: bool) {
        if !self.uploads.is_empty() {
            note!("would upload {}; some checks have to wait for that", self.describe_uploads());
        }
        if let Some(first) = self.extra.first().filter(|_| prunes) {
            note!(
                "would delete the results of the local inputs that are left out: {}, such as `{}`",
                count_files(self.extra.len() as u64),
                one_line(first)
            );
        }
    }

    fn describe_uploads(&self) -> String {
        let files = count_files(self.uploads.len() as u64);
        format!("{files} ({}) of the local inputs", format::size(self.bytes()))
    }

    fn bytes(&self) -> u64 {
        self.uploads.values().map(|upload| upload.length).sum()
    }

    pub async fn correct_modes(&self, client: &Client) -> anyhow::Result<()> {
        let changes = stream::iter(&self.new_modes).map(|(name, mode)| async move {
            let changed = client.set_blob_mode(&self.container, name, *mode).await;
            changed.with_context(|| format!("could not set the mode of the copy of ./{name}"))
        });
        changes.buffer_unordered(CONCURRENT_TRANSFERS_MAX).try_collect().await
    }

    /// Uploads and deletes copies. The container has to exist.
    pub async fn apply(&self, client: &Client) -> anyhow::Result<()> {
        let bar = progress_bar(self.bytes(), "uploaded")?;
        let transfers = &FileTransfers::new(client, &self.container, &bar);
        let uploads = stream::iter(&self.uploads).map(|(name, upload)| async move {
            let uploaded = transfers
                .upload_with_mode(name, Path::new(name), upload.length, Some(upload.mode))
                .await;
            uploaded.with_context(|| format!("could not upload ./{name}"))?;
            ensure!(
                file_stamp(&read_metadata(name)?) == upload.stamp,
                "./{name} changed during its upload; repeat this command once the writing has \
                 finished"
            );
            Ok(())
        });
        uploads.buffer_unordered(CONCURRENT_TRANSFERS_MAX).try_collect::<()>().await?;
        bar.finish_and_clear();

        let deletions = stream::iter(&self.extra).map(|name| async move {
            let deleted = client.delete_blob_if_unchanged(&self.container, name, "*").await;
            deleted.map(drop).with_context(|| format!("could not delete the copy of ./{name}"))
        });
        deletions.buffer_unordered(CONCURRENT_TRANSFERS_MAX).try_collect::<()>().await?;

        if !self.uploads.is_empty() {
            note!("uploaded {}", self.describe_uploads());
        }
        Ok(())
    }
}

pub(super) fn permission_bits(metadata: &fs::Metadata) -> u32 {
    metadata.mode() & 0o777
}

fn names_in<'i>(container: &str, inputs: &'i [String]) -> impl Iterator<Item = &'i str> {
    let paths = inputs.iter().map(|input| InputPath::parse(input));
    paths.filter(move |path| path.container == container).map(|path| path.name)
}

fn read_metadata(name: &str) -> anyhow::Result<fs::Metadata> {
    let metadata = fs::metadata(name).with_context(|| {
        let hint = if name.contains('*') { ", and --input takes no wildcards" } else { "" };
        format!("could not read the input ./{name}{hint}")
    })?;
    ensure!(!metadata.is_dir(), "the input ./{name} is a folder; end its path in --input with `/`");
    ensure!(metadata.is_file(), "the input ./{name} is not a regular file; copy it into one");
    Ok(metadata)
}
