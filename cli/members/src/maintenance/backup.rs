//! `lote backup` and `lote restore`: the state of a cluster and the content of its files as one
//! folder.
//!
//! ```text
//! backup.json      index, state hash, and the hashes of the files below;
//!                  written last, so that with it all is there
//! state.snapshot   all rows of the state at that index, with a hash at its end
//! account.json     name and key of the account;
//!                  beside it the cluster's settings and authority, if it has them
//! content/         the chunks that the state refers to, each named by its content
//! ```

mod content;
mod room;
pub(crate) mod rotation;
mod schedule;

use crate::embedded::https::AUTHORITY_FILE;
use crate::embedded::locked_data_dir::{LockedDataDir, has_only, remove_if_exists};
use crate::embedded::remembered_options;
use crate::membership::saved_membership;
use crate::membership::saved_membership::SavedCoordinator;
use anyhow::{Context, anyhow, bail, ensure};
use content::{copy_content, fetch_content};
use lote_api::file_storage::storage::LostFile;
use lote_api::routes;
use lote_client::Client;
use lote_client::local_cluster::data_dir::JOINABLE_FILE;
use lote_client::local_cluster::personal_queue;
use lote_coordinator::chunks::{folder_marker, lost_files};
use lote_coordinator::hold_after_restore;
use lote_coordinator::replication::data_dir::recover::{read_snapshot, restore as restore_state};
use lote_core::state::Cluster;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::chunks::{ChunkId, ChunkStore};
use lote_shared::clock;
use lote_terminal::output::OutputFormat;
use lote_terminal::{errln, note, outln};
use lote_types::parse::duration::Seconds;
use room::BackupRoom;
use schedule::Schedule;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::num::NonZeroUsize;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// The format number of a backup that has all stored files.
const COMPLETE_FORMAT: u32 = 1;
/// The format number of a backup that lacks lost files, which earlier releases cannot restore.
const INCOMPLETE_FORMAT: u32 = 2;
const SNAPSHOT_FILE: &str = "state.snapshot";
const CONTENT_DIR: &str = "content";
const INFO_FILE: &str = "backup.json";
/// Marker file in a backup that is being written.
const UNFINISHED_FILE: &str = "unfinished";
/// Small files of the data folder that describe the cluster rather than this machine. Some may be
/// missing.
const CLUSTER_FILES: [&str; 7] = [
    "account.json",
    "cluster.json",
    "ca.pem",
    AUTHORITY_FILE,
    JOINABLE_FILE,
    personal_queue::SETTINGS_FILE,
    remembered_options::OPTIONS_FILE,
];
/// Size limit for each file in `CLUSTER_FILES`.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// How many lost files a message names.
const NAMED_FILES_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub struct BackupArguments {
    /// Folder for the backup, which must be new or empty. To resume an interrupted backup, give its
    /// folder
    #[arg(required_unless_present = "forget_schedule")]
    destination: Option<PathBuf>,
    /// Create the backup in a new subfolder of the destination, and keep only this many of the
    /// newest such backups. Older ones are deleted only when the new one is complete. Unchanged
    /// files are hard links, so damage to one affects all of these backups
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Tell Lote how often your own timer runs this backup, e.g. 1d. `lote status` then warns if a
    /// backup fails, or if none succeeds for two intervals
    #[arg(long, value_name = "DURATION", env = "LOTE_BACKUP_EVERY")]
    every: Option<Seconds>,
    /// Undo --every, so that `lote status` no longer warns about missing backups. No backup is made
    #[arg(long, conflicts_with_all = ["destination", "keep"])]
    forget_schedule: bool,
    /// Data folder of the running cluster
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::local_cluster::data_dir::parser()
    )]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Debug, clap::Args)]
pub struct RestoreArguments {
    /// Folder of the backup
    source: PathBuf,
    /// Data folder to make; it must not exist, or be empty.
    #[arg(long)]
    data_dir: PathBuf,
    /// Restore everything else if stored files are damaged or missing in the backup
    #[arg(long)]
    allow_lost_files: bool,
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// Describes the contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BackupInfo {
    format: u32,
    software: String,
    created: String,
    /// The index of the last applied log entry.
    index: Option<u64>,
    /// The hash of the cluster state at `index`.
    state_hash: String,
    chunks: u64,
    /// BLAKE3 of each file in hex, by name.
    files: BTreeMap<String, String>,
    /// The stored files of which the backup lacks a chunk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lost_files: Vec<LostFile>,
    /// Whether the cluster has confirmed that those files are lost, and not only unreachable.
    #[serde(skip)]
    is_loss_certain: bool,
}

impl BackupInfo {
    fn is_complete(&self) -> bool {
        self.lost_files.is_empty()
    }

    /// Why the backup counts as failed, although it was made.
    fn failure(&self) -> Option<String> {
        if self.is_complete() {
            return None;
        }

        let files = name_files(&self.lost_files);
        Some(if self.is_loss_certain {
            format!(
                "the backup is incomplete, because the cluster has lost these files: {files}; \
                 upload them again, or delete them"
            )
        } else {
            format!(
                "the backup is incomplete, because these files are unreachable: {files}; start the \
                 coordinators that are down (see `lote storage status`), and make another backup"
            )
        })
    }
}

/// Names the first of these files, and counts the others.
pub(crate) fn name_files(files: &[LostFile]) -> String {
    let mut names: Vec<_> = files.iter().take(NAMED_FILES_MAX).map(ToString::to_string).collect();
    if files.len() > names.len() {
        names.push(format!("and {} more", files.len() - names.len()));
    }
    names.join(", ")
}

pub fn backup(arguments: BackupArguments) -> anyhow::Result<ExitCode> {
    let Some(destination) = &arguments.destination else {
        Schedule::of(&arguments.data_dir)?.forget()?;
        errln!("`lote status` no longer expects backups of this coordinator");
        return Ok(ExitCode::SUCCESS);
    };

    let create_in = |folder: &Path, previous: Option<&Path>| {
        crate::block_on(create_backup(&arguments, folder, previous))?
    };
    let make_backup = || match arguments.keep {
        Some(keep) => rotation::add(destination, keep, create_in),
        None => create_in(destination, None),
    };

    let info = match arguments.every {
        Some(period) => Schedule::of(&arguments.data_dir)?.run(period, make_backup)?,
        None => make_backup()?,
    };
    let code = print_summary(arguments.output, "backed up", &info)?;

    let Some(failure) = info.failure() else { return Ok(code) };
    note!("{failure}");
    Ok(ExitCode::FAILURE)
}

pub fn restore(arguments: RestoreArguments) -> anyhow::Result<ExitCode> {
    let backup = VerifiedBackup::open(&arguments.source)?;
    let lost_files =
        backup.restore_into(&arguments.data_dir, arguments.allow_lost_files, |_| Ok(()))?;
    let info = BackupInfo { lost_files, ..backup.info };

    let code = print_summary(arguments.output, "restored", &info)?;
    if arguments.output == OutputFormat::Text {
        print_follow_up(&backup.cluster);
    }
    Ok(code)
}

/// Prints what the operator has to do after any restore.
pub(crate) fn print_follow_up(cluster: &Cluster) {
    note!(
        "users, keys and machines that you removed after the backup was made are valid again; \
         remove them once more. Access tokens are refused until you run `lote account token enable \
         NAME`; logins and join tokens have ended"
    );
    print_held_jobs(cluster);
}

fn print_held_jobs(cluster: &Cluster) {
    let mut jobs = cluster.jobs_to_hold_after_restore().peekable();
    if jobs.peek().is_none() {
        return;
    }

    outln!(
        "the following jobs may have run since the backup was made, so they are on hold, and their \
         remaining results will not be delivered until you release the jobs:"
    );
    for job in jobs {
        let owner = cluster.owner(job.key).map(|owner| format!(" of {owner}")).unwrap_or_default();
        outln!("  job {} ({}){owner}", job.key, job.id);
    }

    let release = hold_after_restore::RELEASE_COMMAND;
    outln!("cancel those that must not run again, then release the others with `{release}`");
}

fn print_summary(
    output: OutputFormat,
    action: &str,
    info: &BackupInfo,
) -> anyhow::Result<ExitCode> {
    match output {
        OutputFormat::Json => outln!("{}", serde_json::to_string_pretty(info)?),
        OutputFormat::Text => {
            let index = info.index.map_or("nothing".to_owned(), |index| index.to_string());
            outln!(
                "{action} the cluster's state (last log entry: {index}) and its stored files (data \
                 chunks: {})",
                info.chunks
            );
            outln!("state hash {}", info.state_hash);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates a folder that only its owner can read, because it will hold the account's keys.
fn create_private_dir(folder: &Path) -> anyhow::Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.with_context(|| format!("could not create {}", folder.display()))
}

/// Creates the backup folder, or reuses that of an interrupted backup, whose chunks are still
/// valid.
fn prepare_destination(folder: &Path) -> anyhow::Result<()> {
    let unfinished = folder.join(UNFINISHED_FILE);
    if !unfinished.exists() || folder.join(INFO_FILE).exists() {
        create_private_dir(folder)?;
        let mut entries = fs_err::read_dir(folder)?;
        ensure!(
            entries.next().is_none(),
            "{} is not empty; choose another destination",
            folder.display()
        );
        return lote_client::identity::private_file::write_private(&unfinished, b"");
    }

    for path in CLUSTER_FILES.into_iter().chain([SNAPSHOT_FILE]).map(|path| folder.join(path)) {
        if path.exists() {
            fs_err::remove_file(&path)?;
        }
    }
    Ok(())
}

pub(crate) fn hash_file(path: &Path) -> anyhow::Result<String> {
    let mut hasher = blake3::Hasher::new();
    let file =
        fs::File::open(path).with_context(|| format!("could not read {}", path.display()))?;
    hasher.update_reader(file).with_context(|| format!("could not read {}", path.display()))?;
    Ok(hasher.finalize().to_string())
}

/// Copies a small file, and makes the copy readable only by its owner.
fn copy_file(name: &str, from: &Path, to: &Path) -> anyhow::Result<()> {
    let path = from.join(name);
    let size = fs_err::metadata(&path)?.len();
    ensure!(
        size <= FILE_BYTES_MAX,
        "{} has {size} bytes, which is too large for one of Lote's files",
        path.display()
    );
    let content = fs_err::read(&path)?;
    lote_client::identity::private_file::write_private(&to.join(name), &content)
}

/// Makes a backup in `folder`, which shares its unchanged content with the `previous` backup.
async fn create_backup(
    arguments: &BackupArguments,
    folder: &Path,
    previous: Option<&Path>,
) -> anyhow::Result<BackupInfo> {
    prepare_destination(folder)?;
    lote_client::local_cluster::data_dir::write_gitignore(folder)?;
    let client = Client::from_env_file(&arguments.data_dir.join("lote.env"))?;

    create_private_dir(&folder.join(CONTENT_DIR))?;
    let store = ChunkStore::open(&folder.join(CONTENT_DIR))?;
    let Some(room) = BackupRoom::of(folder, &arguments.data_dir)? else {
        return fill_backup(arguments, &client, folder, previous, &store, None).await;
    };

    // Uploads and tasks may take the room while the backup runs, so each chunk asks again.
    let store = store.with_disk_reservation(Arc::new(room.clone()));
    let earlier_chunks = list_chunks(&store)?;
    let result = fill_backup(arguments, &client, folder, previous, &store, Some(&room)).await;

    if result.as_ref().is_err_and(room::is_refusal)
        && let Err(error) = remove_new_files(folder, &store, &earlier_chunks)
    {
        note!("warning: the unfinished backup still takes up space: {error:#}");
    }
    result
}

fn list_chunks(store: &ChunkStore) -> anyhow::Result<BTreeSet<ChunkId>> {
    let mut ids = BTreeSet::new();
    store.for_each(|id, _| _ = ids.insert(id))?;
    Ok(ids)
}

/// Gives back the space that this run has taken. The chunks of an earlier, interrupted run stay, so
/// that the backup can still resume.
fn remove_new_files(
    folder: &Path,
    store: &ChunkStore,
    earlier_chunks: &BTreeSet<ChunkId>,
) -> anyhow::Result<()> {
    remove_if_exists(&folder.join(SNAPSHOT_FILE))?;
    for id in list_chunks(store)?.difference(earlier_chunks) {
        remove_if_exists(&store.path(*id))?;
    }
    Ok(())
}

/// Writes a backup's files into the prepared `folder`, and its chunks into `store`.
async fn fill_backup(
    arguments: &BackupArguments,
    client: &Client,
    folder: &Path,
    previous: Option<&Path>,
    store: &ChunkStore,
    room: Option<&BackupRoom>,
) -> anyhow::Result<BackupInfo> {
    let snapshot = folder.join(SNAPSHOT_FILE);
    let download = async {
        let downloaded = client.get_to_file(&routes::BACKUP_SNAPSHOT.request(), &snapshot).await;
        downloaded.context("could not download the cluster's state")
    };
    match room {
        Some(room) => room.guard(download).await?,
        None => download.await?,
    }
    let (index, state_hash, cluster) = read_snapshot(&snapshot)?;

    let mut manifests = Vec::new();
    cluster.blobs().for_each_manifest(|manifest| manifests.push(*manifest));
    let previous = previous.and_then(open_previous_content);
    let chunks = fetch_content(client, store, previous.as_ref(), room, &manifests).await?;
    let lost_files = lost_files::missing_from(store, &cluster)?;
    let is_loss_certain = !lost_files.is_empty() && has_only_lost_chunks(client).await;

    let mut files = BTreeMap::from([(SNAPSHOT_FILE.to_owned(), hash_file(&snapshot)?)]);
    for name in CLUSTER_FILES.into_iter().filter(|name| arguments.data_dir.join(name).exists()) {
        copy_file(name, &arguments.data_dir, folder)?;
        files.insert(name.to_owned(), hash_file(&folder.join(name))?);
    }

    if !arguments.data_dir.join("coordinator").exists() {
        note!(
            "warning: {} is not a coordinator's data folder, so `lote coordinator` cannot start \
             from this backup; make the backup on a coordinator, with its --data-dir",
            arguments.data_dir.display()
        );
    }

    let info = BackupInfo {
        format: if lost_files.is_empty() { COMPLETE_FORMAT } else { INCOMPLETE_FORMAT },
        software: lote_types::build_name::name().to_owned(),
        created: clock::wall().to_string(),
        index,
        state_hash,
        chunks,
        files,
        lost_files,
        is_loss_certain,
    };
    lote_client::identity::private_file::write_private(
        &folder.join(INFO_FILE),
        &serde_json::to_vec_pretty(&info)?,
    )?;

    let unfinished = folder.join(UNFINISHED_FILE);
    fs_err::remove_file(&unfinished)?;
    if info.is_complete() {
        record_in_cluster(client).await;
    }
    Ok(info)
}

/// Whether the cluster has lost chunks, and none that may return with a coordinator. Without an
/// answer, no file may be called lost.
async fn has_only_lost_chunks(client: &Client) -> bool {
    let status = client.ask(routes::STORAGE_STATUS).await;
    status.is_ok_and(|status| status.lost > 0 && status.unreachable == 0)
}

/// Tells the cluster that it has a new backup. The backup is good even if the cluster cannot record
/// that.
async fn record_in_cluster(client: &Client) {
    if let Err(error) = client.call(routes::RECORD_BACKUP).await {
        note!(
            "the backup is complete, but `lote status` will not show it, because it could not be \
             recorded in the cluster: {error:#}"
        );
    }
}

fn open_previous_content(backup: &Path) -> Option<ChunkStore> {
    let opened = ChunkStore::open(&backup.join(CONTENT_DIR));
    opened
        .inspect_err(|error| {
            note!(
                "warning: cannot reuse the earlier backup {}: {error}; all files will be \
                 downloaded again",
                backup.display()
            )
        })
        .ok()
}

/// A backup whose state and settings match their hashes. Its content is checked as it is copied.
pub(crate) struct VerifiedBackup {
    folder: PathBuf,
    info: BackupInfo,
    cluster: Cluster,
}

impl VerifiedBackup {
    pub fn open(folder: &Path) -> anyhow::Result<VerifiedBackup> {
        let info = read_verified_info(folder)?;
        let (index, state_hash, cluster) = read_snapshot(&folder.join(SNAPSHOT_FILE))?;
        ensure!(
            index == info.index && state_hash == info.state_hash,
            "{INFO_FILE} in the backup is damaged: it does not describe {SNAPSHOT_FILE}"
        );
        Ok(VerifiedBackup { folder: folder.to_owned(), info, cluster })
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn created(&self) -> &str {
        &self.info.created
    }

    pub fn state_hash(&self) -> &str {
        &self.info.state_hash
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The settings of the coordinator that made the backup; `None` for `lote up`.
    pub fn membership(&self) -> anyhow::Result<Option<SavedCoordinator>> {
        saved_membership::read_membership(&self.folder)
    }

    /// Fills a data folder. `adjust` may change it before a cluster can start on it. Returns the
    /// stored files that could not be restored.
    pub(crate) fn restore_into(
        &self,
        data_dir: &Path,
        allow_lost_files: bool,
        adjust: impl FnOnce(&LockedDataDir) -> anyhow::Result<()>,
    ) -> anyhow::Result<Vec<LostFile>> {
        let destination = LockedDataDir::open_to_fill(data_dir)?;
        let fill = || {
            let lost = fill_data_dir(&destination, &self.folder, &self.info, &self.cluster)?;
            if !lost.is_empty() {
                let names = name_files(&lost);
                ensure!(
                    allow_lost_files,
                    "these stored files are damaged or missing in the backup: {names}; to restore \
                     everything else, add --allow-lost-files"
                );
                note!("warning: these stored files could not be restored: {names}");
            }

            adjust(&destination)?;
            destination.set_filled()?;
            // This comes last, because a repeated restore refuses a marked folder.
            folder_marker::write(&data_dir.join("coordinator/chunks"));
            anyhow::Ok(lost)
        };

        fill().with_context(|| {
            format!(
                "the restore into {} is incomplete, so Lote cannot start from that folder yet",
                data_dir.display()
            )
        })
    }
}

/// Reads a backup's description, and compares the files that it names with their hashes.
fn read_verified_info(source: &Path) -> anyhow::Result<BackupInfo> {
    let path = source.join(INFO_FILE);
    let text = fs::read(&path).map_err(|error| {
        anyhow!(
            "cannot read {}: {error}; the folder is not a backup, or the backup was not finished",
            path.display()
        )
    })?;
    let info: BackupInfo =
        serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))?;

    if info.format > INCOMPLETE_FORMAT {
        bail!(
            "{} was made by a newer lote (backup format {}); use that version of Lote to restore \
             it",
            source.display(),
            info.format
        );
    }

    ensure!(
        info.files.contains_key(SNAPSHOT_FILE),
        "{} is damaged: it does not list the backup's state file",
        path.display()
    );
    for (name, expected) in &info.files {
        ensure!(
            name == SNAPSHOT_FILE || CLUSTER_FILES.contains(&name.as_str()),
            "{} is damaged: it lists the unknown file {name:?}",
            path.display()
        );
        let actual = hash_file(&source.join(name))?;
        ensure!(
            actual == *expected,
            "{name} in the backup is damaged: its hash is {actual}, not {expected}"
        );
    }
    Ok(info)
}

/// Returns the stored files that are damaged or missing in the backup.
fn fill_data_dir(
    data_dir: &LockedDataDir,
    source: &Path,
    info: &BackupInfo,
    cluster: &Cluster,
) -> anyhow::Result<Vec<LostFile>> {
    let coordinator_dir = data_dir.path().join("coordinator");
    // Delete files that an earlier attempt may have restored from another backup.
    for old in CLUSTER_FILES.map(|name| data_dir.path().join(name)) {
        remove_tree(&old).with_context(|| format!("could not remove {}", old.display()))?;
    }

    for name in CLUSTER_FILES.into_iter().filter(|name| info.files.contains_key(*name)) {
        copy_file(name, source, data_dir.path())?;
    }

    prepare_coordinator_dir(&coordinator_dir)
        .with_context(|| format!("could not prepare {}", coordinator_dir.display()))?;
    let mut manifests = Vec::new();
    cluster.blobs().for_each_manifest(|manifest| manifests.push(*manifest));
    let store = ChunkStore::open(&coordinator_dir.join("chunks"))?;
    copy_content(&ChunkStore::for_reading(&source.join(CONTENT_DIR)), &store, &manifests)?;

    let restored = restore_state(&source.join(SNAPSHOT_FILE), &coordinator_dir)?;
    ensure!(
        restored.state_hash == info.state_hash && restored.index == info.index,
        "the restored state does not match the backup: it has the hash {} at log entry {}, but the \
         hash {} at log entry {} was expected",
        restored.state_hash,
        restored.index.unwrap_or(0),
        info.state_hash,
        info.index.unwrap_or(0)
    );

    hold_after_restore::mark(&coordinator_dir)
        .with_context(|| format!("could not mark {} as restored", coordinator_dir.display()))?;
    Ok(lost_files::missing_from(&store, cluster)?)
}

/// Removes what an earlier attempt has restored, except for `chunks`, which may be another disk.
fn prepare_coordinator_dir(folder: &Path) -> anyhow::Result<()> {
    ensure!(!folder.is_symlink(), "it is a link; link only the folder `chunks` inside it");
    create_private_dir(folder)?;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700))?;

    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.ends_with("chunks") {
            // Garbage collection would delete the files of a coordinator that has used this disk.
            ensure!(
                has_only(&path, &["chunks", "damaged", "tmp", "lost+found"]),
                "its folder `chunks` cannot be read, or has files that are not from a restore; \
                 mount or link an empty folder there"
            );
        } else {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backup_that_was_interrupted_goes_on() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("monday");
        prepare_destination(&folder).unwrap();
        fs::write(folder.join(SNAPSHOT_FILE), "half").unwrap();
        create_private_dir(&folder.join(CONTENT_DIR)).unwrap();
        prepare_destination(&folder).unwrap();
        assert!(folder.join(CONTENT_DIR).exists() && !folder.join(SNAPSHOT_FILE).exists());
        fs::write(folder.join(INFO_FILE), "{}").unwrap();
        assert!(prepare_destination(&folder).unwrap_err().to_string().contains("is not empty"));
        let other = home.path().join("other");
        create_private_dir(&other).unwrap();
        fs::write(other.join("mine"), "").unwrap();
        assert!(prepare_destination(&other).unwrap_err().to_string().contains("is not empty"));
    }

    #[test]
    fn a_restore_keeps_a_linked_disk_and_refuses_one_that_is_in_use() {
        let [data_dir, disk] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let has_data = || crate::embedded::locked_data_dir::has_data(data_dir.path()).unwrap();
        let folder = data_dir.path().join("coordinator");
        fs::create_dir(&folder).unwrap();
        fs::create_dir(disk.path().join("lost+found")).unwrap();
        std::os::unix::fs::symlink(disk.path(), folder.join("chunks")).unwrap();
        for probed in [data_dir.path(), &folder, disk.path()] {
            fs::write(probed.join(".disk-probe"), "").unwrap();
        }
        assert!(!has_data());

        fs::write(disk.path().join(".mine"), "").unwrap();
        assert!(has_data() && prepare_coordinator_dir(&folder).is_err());
        fs::remove_file(disk.path().join(".mine")).unwrap();

        ChunkStore::open(disk.path()).unwrap();
        assert!(has_data());
        fs::create_dir(folder.join("raft")).unwrap();
        prepare_coordinator_dir(&folder).unwrap();
        assert!(ChunkStore::is_at(&folder.join("chunks")) && !folder.join("raft").exists());

        fs::write(disk.path().join("marker"), "").unwrap();
        assert!(prepare_coordinator_dir(&folder).is_err());
    }
}
