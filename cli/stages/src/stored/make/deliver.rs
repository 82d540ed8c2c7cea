//! `--store-in ./out`: makes a local folder follow a stage's results.
//!
//! **Lote replaces or moves only a file that has bytes which it has delivered there, and deletes it
//! only if the cluster holds them too.** The [`DeliveryRecord`] says which bytes those are. It
//! lists a new version before that is renamed into place, and forgets the old one only afterwards,
//! so the next command can complete a delivery that was killed at any moment. A power cut is no
//! different, because each of these steps is synced before the next.

use crate::stored::moves;
use anyhow::{Context, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::file_storage::job_files::{COMMAND_LINE_START, count_files};
use lote_api::stored_jobs::problems::{Problem, ProblemKind};
use lote_api::stored_jobs::pruning::PruneRequest;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{BlobFingerprint, Client, FileTransfers};
use lote_files::checksums::{CONCURRENT_TRANSFERS_MAX, Checksums, progress_bar};
use lote_files::durable;
use lote_files::result_folder::{
    self, DeliveryRecord, PARTIAL_FOLDER, RECORD_FILE, REMOVED_FOLDER, checksum_text,
};
use lote_files::sent_files::keep_attributes;
use lote_files::snapshot::hash_cache::file_stamp;
use lote_shared::clock;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::USUAL_MODE;
use lote_types::parse::shell;
use lote_types::spec::stored_job::StoredFolder;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The files with which Git keeps or ignores a folder that is otherwise empty.
const PLACEHOLDERS: [&str; 2] = [".gitkeep", ".gitignore"];
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most files that one remedy renames.
const RENAMED_FILES_MAX: usize = 20;
/// Downloaded files are synced and renamed in groups, which end at one of these limits. An
/// interrupted delivery downloads its last group again.
const GROUP_FILES_MAX: usize = 4_096;
const GROUP_BYTES_MAX: u64 = 64 << 20;

/// What a folder has under a name.
enum LocalEntry {
    Absent,
    File(BlobFingerprint, Metadata),
    /// A folder or a link, or a file in the place of a parent folder.
    Other,
}

/// A result that the folder lacks.
struct Download<'a> {
    name: &'a str,
    content: BlobFingerprint,
    /// The mode that it had in its task.
    mode: u32,
    /// The delivered file that it replaces.
    replaces: Option<Metadata>,
}

/// The folder of `--store-in`, as it was typed.
#[derive(Debug)]
pub(crate) struct LocalFolder {
    pub path: PathBuf,
    job: String,
}

impl LocalFolder {
    /// Refuses a folder that is not new, empty, or this stage's. Changes nothing.
    pub fn new(path: &str, job: &str) -> anyhow::Result<LocalFolder> {
        let current = std::env::current_dir().context("could not find the current folder")?;
        ensure!(
            !Path::new(path).canonicalize().is_ok_and(|real| current.starts_with(real)),
            "--store-in needs a folder of its own, such as ./{job}"
        );

        let folder = LocalFolder { path: path.into(), job: job.to_owned() };
        folder.read_record()?;
        Ok(folder)
    }

    /// Refuses an input that this stage would replace by its own result.
    pub fn check_inputs(&self, inputs: &BTreeSet<String>) -> anyhow::Result<()> {
        let Ok(real) = self.path.canonicalize() else { return Ok(()) };
        let folders: BTreeSet<&Path> =
            inputs.iter().filter_map(|name| Path::new(name).parent()).collect();

        for folder in folders.into_iter().map(|folder| Path::new(".").join(folder)) {
            ensure!(
                !folder.canonicalize().is_ok_and(|folder| folder.starts_with(&real)),
                "the results in {} would be mixed with the inputs in {}; choose another --store-in",
                self.path.display(),
                folder.display()
            );
        }
        Ok(())
    }

    /// Returns `None` for a folder that is new or empty.
    fn read_record(&self) -> anyhow::Result<Option<DeliveryRecord>> {
        let folder = self.path.display();
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            entries => entries.with_context(|| format!("--store-in {folder}"))?,
        };
        if !result_folder::is_marked(&self.path) {
            for entry in entries {
                let name = entry?.file_name().to_string_lossy().into_owned();
                ensure!(
                    name == PARTIAL_FOLDER || PLACEHOLDERS.contains(&name.as_str()),
                    "{folder} has files that `lote make {}` did not put there, such as `{}`; give \
                     --store-in a new or empty folder",
                    self.job,
                    one_line(&name)
                );
            }
            return Ok(None);
        }

        let record = DeliveryRecord::read(&self.path)
            .map_err(|error| anyhow!("{error:#}; give --store-in a new folder"))?;
        ensure!(
            record.stage == self.job,
            "{folder} has the results of the stage `{}`; give each stage a folder of its own",
            record.stage
        );
        Ok(Some(record))
    }

    /// Waits for other deliveries to this folder, and lists the results. Check that these are
    /// current before you finish the delivery.
    pub(super) async fn begin_delivery<'a>(
        &'a self,
        client: &'a Client,
        results: &'a StoredFolder,
    ) -> anyhow::Result<Delivery<'a>> {
        let context = || format!("could not open {}", self.path.display());
        fs::create_dir_all(&self.path).with_context(context)?;
        let lock = File::open(&self.path).with_context(context)?;
        // Some network file systems cannot lock a folder. Each file is still checked before it is
        // replaced.
        while matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }

        let container = &results.container;
        let listing = with_retries(|| client.detailed_blobs_from(container, "")).await;
        let mut files = BTreeMap::new();
        let mut modes = BTreeMap::new();
        for (name, blob) in listing.context("could not list the results")? {
            let content = match blob.fingerprint {
                Some(content) => content,
                None => client.hash_blob(container, &name).await?,
            };
            modes.extend(blob.details.mode.map(|mode| (name.clone(), mode)));
            files.insert(name, content);
        }

        let modified = UNIX_EPOCH + Duration::from_millis(clock::wall().0);
        Ok(Delivery { folder: self, client, container, files, modes, modified, _lock: lock })
    }

    fn save_record(&self, record: &DeliveryRecord) -> anyhow::Result<()> {
        let path = self.path.join(RECORD_FILE);
        let save = || {
            let draft_path = self.partial_folder()?.join(RECORD_FILE);
            let mut draft = File::create(&draft_path)?;
            draft.write_all(&serde_json::to_vec(record)?)?;
            draft.sync_all()?;
            fs::rename(draft_path, &path)?;
            durable::sync_path(&self.path)
        };
        save().with_context(|| format!("could not write {}", path.display()))
    }

    fn partial_folder(&self) -> io::Result<PathBuf> {
        let folder = self.path.join(PARTIAL_FOLDER);
        fs::create_dir_all(&folder).map(|()| folder)
    }

    /// The name covers the content, so a download resumes only with the start of the same file.
    fn partial_path(&self, download: &Download<'_>) -> PathBuf {
        let key = blake3::hash(&[&download.content.md5[..], download.name.as_bytes()].concat());
        self.path.join(PARTIAL_FOLDER).join(key.to_hex().as_str())
    }

    /// Moves downloaded files into place. Returns the names under which the user has written a file
    /// in the meantime.
    fn place_all<'d>(&self, downloads: &[&Download<'d>]) -> anyhow::Result<Vec<&'d str>> {
        let context = || format!("could not save the results in {}", self.path.display());
        let partials = downloads.iter().map(|download| self.partial_path(download)).collect();
        durable::sync_paths(&self.path, &partials).with_context(context)?;

        let mut occupied = Vec::new();
        for download in downloads {
            let target = self.path.join(download.name);
            let placed = self.place(download, &target);
            if !placed.with_context(|| format!("could not write {}", target.display()))? {
                occupied.push(download.name);
            }
        }
        Ok(occupied)
    }

    /// Returns false if the target has changed since it was inspected.
    fn place(&self, download: &Download<'_>, target: &Path) -> io::Result<bool> {
        fs::create_dir_all(target.parent().unwrap_or(&self.path))?;
        let now = target.symlink_metadata().ok();
        if now.as_ref().map(file_stamp) != download.replaces.as_ref().map(file_stamp) {
            return Ok(false);
        }

        let partial = self.partial_path(download);
        keep_attributes::apply(&File::open(&partial)?, Some(download.mode), now.as_ref())?;
        fs::rename(partial, target)?;
        Ok(true)
    }

    fn inspect(&self, name: &str, checksums: &mut Checksums) -> anyhow::Result<LocalEntry> {
        let path = self.path.join(name);
        Ok(match path.symlink_metadata() {
            Ok(metadata) if metadata.is_file() => {
                LocalEntry::File(checksums.of(&path, &metadata)?, metadata)
            }
            Ok(_) => LocalEntry::Other,
            Err(error) if error.kind() == ErrorKind::NotFound => LocalEntry::Absent,
            Err(error) if error.kind() == ErrorKind::NotADirectory => LocalEntry::Other,
            Err(error) => return Err(error).context(format!("could not read {}", path.display())),
        })
    }

    /// Moves files into a new subfolder of [`REMOVED_FOLDER`], and returns that.
    fn move_to_removed(&self, names: &[&String]) -> io::Result<PathBuf> {
        let parent = self.path.join(REMOVED_FOLDER);
        fs::create_dir_all(&parent)?;
        let mut number = 1;
        while parent.join(number.to_string()).symlink_metadata().is_ok() {
            number += 1;
        }
        let removed = parent.join(number.to_string());
        fs::create_dir(&removed)?;

        for name in names {
            let target = removed.join(result_folder::removed_name(name));
            fs::create_dir_all(target.parent().unwrap_or(&removed))?;
            fs::rename(self.path.join(name), target)?;
        }
        durable::sync_names(&self.path, names.iter().map(|name| name.as_str()))?;
        Ok(removed)
    }

    /// Removes the folders above a former result that have become empty.
    fn remove_empty_folders(&self, name: &str) {
        for (end, _) in name.rmatch_indices('/') {
            // This fails for every folder that is still in use.
            let _ = fs::remove_dir(self.path.join(&name[..end]));
        }
    }
}

pub(super) struct Delivery<'a> {
    folder: &'a LocalFolder,
    client: &'a Client,
    container: &'a str,
    /// The results.
    files: BTreeMap<String, BlobFingerprint>,
    /// The unusual modes that they had in their tasks.
    modes: BTreeMap<String, u32>,
    /// The time that all downloaded files get, so that an index is not older than its data.
    modified: SystemTime,
    _lock: File,
}

impl Delivery<'_> {
    /// Updates the folder, but leaves the names of `stale` results as they are. Returns a problem
    /// if the user's own files have the names of results.
    pub async fn finish(
        mut self,
        stage: &PruneRequest,
        stale: &BTreeSet<String>,
    ) -> anyhow::Result<Option<Problem>> {
        let folder = self.folder;
        let saved = folder.read_record()?;
        let mut record = saved.clone().unwrap_or_else(|| DeliveryRecord {
            stage: folder.job.clone(),
            ..DeliveryRecord::default()
        });
        self.files.keys().chain(record.files.keys()).try_for_each(|name| check_name(name))?;

        let mut checksums = Checksums::open(&folder.job, "results")?;
        self.remove_former_results(stage, stale, &mut record, &mut checksums).await?;
        self.files.retain(|name, _| !stale.contains(name));

        let mut downloads = Vec::new();
        let mut occupied = BTreeSet::new();
        for (name, &content) in &self.files {
            let mode = self.modes.get(name).copied().unwrap_or(USUAL_MODE);
            match folder.inspect(name, &mut checksums)? {
                LocalEntry::File(local, metadata) if local == content => {
                    if record.modes.get(name) != self.modes.get(name) {
                        let file = File::open(folder.path.join(name))?;
                        keep_attributes::apply(&file, Some(mode), Some(&metadata))?;
                    }
                }
                LocalEntry::File(local, metadata) if record.has(name, local) => {
                    downloads.push(Download { name, content, mode, replaces: Some(metadata) });
                }
                LocalEntry::Absent => {
                    downloads.push(Download { name, content, mode, replaces: None })
                }
                LocalEntry::File(..) | LocalEntry::Other => _ = occupied.insert(name.as_str()),
            }
        }
        checksums.save();

        if !downloads.is_empty() {
            for Download { name, content, .. } in &downloads {
                record.files.entry((*name).to_owned()).or_default().insert(checksum_text(*content));
            }
            folder.save_record(&record)?;
            occupied.extend(self.download_all(&downloads).await?);
        }

        for (name, content) in
            self.files.iter().filter(|(name, _)| !occupied.contains(name.as_str()))
        {
            record.files.insert(name.clone(), [checksum_text(*content)].into());
            record.modes.remove(name);
            record.modes.extend(self.modes.get(name).map(|mode| (name.clone(), *mode)));
        }
        if !downloads.is_empty() || saved.as_ref() != Some(&record) {
            // A delivery that was killed may have renamed files without syncing their folders.
            durable::sync_names(&folder.path, self.files.keys().map(String::as_str))
                .with_context(|| format!("could not sync {}", folder.path.display()))?;
            folder.save_record(&record)?;
        }

        match fs::remove_dir_all(folder.path.join(PARTIAL_FOLDER)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(self.describe_occupied(&occupied)),
        }
    }

    /// A former result that the user has edited stays, as a file of the user's.
    async fn remove_former_results(
        &self,
        stage: &PruneRequest,
        stale: &BTreeSet<String>,
        record: &mut DeliveryRecord,
        checksums: &mut Checksums,
    ) -> anyhow::Result<()> {
        let folder = self.folder;
        let former =
            Vec::from_iter(record.files.keys().filter(|name| !self.files.contains_key(*name)));
        if former.is_empty() && !record.has_results_aside {
            return Ok(());
        }

        let mut stored = moves::list_aside(self.client, stage).await?;
        record.has_results_aside = !stored.is_empty();
        // A result whose content is lost is listed too, but is stale.
        let current = self.files.iter().filter(|(name, _)| !stale.contains(*name));
        stored.extend(current.map(|(_, content)| content));

        let mut only_copies = Vec::new();
        for name in &former {
            let LocalEntry::File(local, _) = folder.inspect(name, checksums)? else { continue };
            if record.has(name, local) && stored.contains(&local) {
                let path = folder.path.join(name);
                fs::remove_file(&path)
                    .with_context(|| format!("could not remove {}", path.display()))?;
            } else if record.has(name, local) {
                only_copies.push(*name);
            }
        }

        if !only_copies.is_empty() {
            let removed = folder.move_to_removed(&only_copies).with_context(|| {
                format!("could not move the former results in {}", folder.path.display())
            })?;
            let files = count_files(only_copies.len() as u64);
            note!("moved {files} that the stage no longer makes to {}/", removed.display());
        }

        for name in &former {
            folder.remove_empty_folders(name);
        }
        // A file that a power cut brings back would count as the user's once the record lacks it.
        durable::sync_names(&folder.path, former.iter().map(|name| name.as_str()))
            .with_context(|| format!("could not sync {}", folder.path.display()))?;
        record.files.retain(|name, _| self.files.contains_key(name));
        record.modes.retain(|name, _| self.files.contains_key(name));
        Ok(())
    }

    /// Returns the names under which the user has written a file in the meantime.
    async fn download_all<'d>(&self, downloads: &[Download<'d>]) -> anyhow::Result<Vec<&'d str>> {
        let bytes = downloads.iter().map(|download| download.content.length).sum();
        let bar = progress_bar(bytes, "downloaded")?;
        let transfers = &FileTransfers::new(self.client, self.container, &bar);

        let transfers = stream::iter(downloads).map(|download| async move {
            self.download(transfers, download).await.with_context(|| {
                format!("could not download {}", self.folder.path.join(download.name).display())
            })?;
            anyhow::Ok(download)
        });
        let mut finished = transfers.buffer_unordered(CONCURRENT_TRANSFERS_MAX);

        let mut occupied = Vec::new();
        let mut group = Vec::new();
        let mut group_bytes = 0;
        while let Some(download) = finished.try_next().await? {
            group.push(download);
            group_bytes += download.content.length;
            if group.len() >= GROUP_FILES_MAX || group_bytes >= GROUP_BYTES_MAX {
                occupied.extend(self.folder.place_all(&std::mem::take(&mut group))?);
                group_bytes = 0;
            }
        }
        occupied.extend(self.folder.place_all(&group)?);
        bar.finish_and_clear();

        let files = count_files((downloads.len() - occupied.len()) as u64);
        note!("downloaded {files} into {}", self.folder.path.display());
        Ok(occupied)
    }

    /// Fills the partial file, in the folder that saving the record has created.
    async fn download(
        &self,
        transfers: &FileTransfers<'_>,
        download: &Download<'_>,
    ) -> anyhow::Result<()> {
        let Download { name, content, mode, replaces } = download;
        let partial = self.folder.partial_path(download);
        let file =
            File::options().create(true).read(true).write(true).truncate(false).open(&partial)?;
        if file.metadata()?.len() >= content.length {
            file.set_len(0)?;
        }
        keep_attributes::protect_partial(&file, Some(*mode), replaces.as_ref())?;

        if transfers.download(name, file.try_clone()?, content.length).await? != *content {
            fs::remove_file(&partial)?;
            bail!("the result has changed, or was damaged on its way; repeat this command");
        }
        Ok(file.set_modified(self.modified)?)
    }

    fn describe_occupied(&self, occupied: &BTreeSet<&str>) -> Option<Problem> {
        let obstacle = |name: &&str| {
            let path = self.folder.path.join(name);
            let existing = path.ancestors().find(|path| path.symlink_metadata().is_ok());
            existing
                .filter(|found| *found == path || !found.is_dir())
                .unwrap_or(&path)
                .to_string_lossy()
                .into_owned()
        };
        let paths: BTreeSet<String> =
            occupied.iter().take(RENAMED_FILES_MAX).map(obstacle).collect();
        let first = paths.first()?;

        let rename = |path: &String| {
            let mut new_names = (1..).map(|number| format!("{path}.edited-{number}"));
            let free = new_names.find(|name| Path::new(name).symlink_metadata().is_err());
            format!("mv {}", shell::quote_on_one_line(&[path.clone(), free.unwrap_or_default()]))
        };
        Some(Problem {
            kind: ProblemKind::Edited,
            job: self.folder.job.clone(),
            count: occupied.len() as u64,
            example: Some(first.clone()),
            message: format!(
                "Lote does not replace what you have written or edited, and so has not delivered \
                 {}, such as `{first}`",
                count_files(occupied.len() as u64)
            ),
            remedy: format!(
                "run this, which keeps your version under another name, and repeat your command:\
                 {COMMAND_LINE_START}{}",
                Vec::from_iter(paths.iter().map(rename)).join(" && ")
            ),
        })
    }
}

fn check_name(name: &str) -> anyhow::Result<()> {
    let is_usable =
        |part: &str| !["", ".", ".."].contains(&part) && !result_folder::is_reserved(part);
    ensure!(
        name.split('/').all(is_usable),
        "a local folder of results cannot have a file named `{}`; leave it out of --store",
        one_line(name)
    );
    Ok(())
}
