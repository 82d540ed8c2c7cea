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

mod room;
pub(crate) mod rotation;
mod schedule;

use crate::locked_data_dir::LockedDataDir;
use crate::saved_membership::{self, SavedCoordinator};
use anyhow::{Context, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use lote_client::api_error::UNKNOWN_ROUTE_CODES;
use lote_client::common_options::stdout_is_terminal;
use lote_client::{Client, error_code, is_transient};
use lote_coordinator::hold_after_restore;
use lote_coordinator::replication::recover::{read_snapshot, restore as restore_state};
use lote_core::state::{Cluster, ClusterVersion};
use lote_keeper::remove_tree::remove_tree;
use lote_shared::chunks::file_trailer::{self, Seal};
use lote_shared::chunks::read::{references, references_with_lengths};
use lote_shared::chunks::store::DiskReservation;
use lote_shared::chunks::{self, ChunkId, ChunkStore, Manifest};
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
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// The version of the backup layout that this build writes.
const FORMAT_VERSION: u32 = 1;
const SNAPSHOT_FILE: &str = "state.snapshot";
const CONTENT_DIR: &str = "content";
const INFO_FILE: &str = "backup.json";
/// Marker file in an incomplete backup.
const UNFINISHED_FILE: &str = "unfinished";
/// Small files of the data folder that describe the cluster rather than this machine. Some may be
/// missing.
const CLUSTER_FILES: [&str; 4] =
    ["account.json", "cluster.json", "ca.pem", lote_client::data_dir::JOINABLE_FILE];
/// Size limit for each file in `CLUSTER_FILES`.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of chunks that are fetched concurrently.
const CONCURRENT_FETCHES: usize = 8;
/// How long to retry a chunk that no coordinator sends, because a coordinator may have just died.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two tries to fetch a chunk.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct BackupArguments {
    /// Folder for the backup, which must be new or empty. To resume an interrupted backup, give its
    /// folder
    #[arg(required_unless_present = "forget_schedule")]
    destination: Option<PathBuf>,
    /// Create the backup in a new subfolder of the destination, and keep only this many of the
    /// newest such backups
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
        value_parser = lote_client::data_dir::parser()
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
    print_summary(arguments.output, "backed up", &info)
}

pub fn restore(arguments: RestoreArguments) -> anyhow::Result<ExitCode> {
    let backup = VerifiedBackup::open(&arguments.source)?;
    backup.restore_into(&arguments.data_dir, |_| Ok(()))?;

    let code = print_summary(arguments.output, "restored", &backup.info)?;
    if arguments.output == OutputFormat::Text {
        print_held_jobs(&backup.cluster);
    }
    Ok(code)
}

pub(crate) fn print_held_jobs(cluster: &Cluster) {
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

    let stays_old = cluster.version_held().is_some() && cluster.version() < ClusterVersion::V12;
    let release =
        if stays_old { "lote job release JOB" } else { hold_after_restore::RELEASE_COMMAND };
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
            if stdout_is_terminal() {
                outln!(
                    "{action} the cluster's state (last log entry: {index}) and its stored files \
                     (data chunks: {})",
                    info.chunks
                );
            } else {
                outln!("{action} the state as of entry {index} and {} chunks", info.chunks);
            }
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
        let mut entries =
            fs::read_dir(folder).with_context(|| format!("could not read {}", folder.display()))?;
        ensure!(
            entries.next().is_none(),
            "{} is not empty; choose another destination",
            folder.display()
        );
        return lote_client::private_file::write_private(&unfinished, b"");
    }

    for path in CLUSTER_FILES.into_iter().chain([SNAPSHOT_FILE]).map(|path| folder.join(path)) {
        if path.exists() {
            fs::remove_file(&path)
                .with_context(|| format!("could not remove {}", path.display()))?;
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
    let size =
        fs::metadata(&path).with_context(|| format!("could not read {}", path.display()))?.len();
    ensure!(
        size <= FILE_BYTES_MAX,
        "{} has {size} bytes, which is too large for one of Lote's files",
        path.display()
    );
    let content = fs::read(&path).with_context(|| format!("could not read {}", path.display()))?;
    lote_client::private_file::write_private(&to.join(name), &content)
}

/// Makes a backup in `folder`, which shares its unchanged content with the `previous` backup.
async fn create_backup(
    arguments: &BackupArguments,
    folder: &Path,
    previous: Option<&Path>,
) -> anyhow::Result<BackupInfo> {
    prepare_destination(folder)?;
    lote_client::data_dir::write_gitignore(folder)?;

    let client = Client::from_env_file(&arguments.data_dir.join("lote.env"))?;
    let snapshot = folder.join(SNAPSHOT_FILE);
    client
        .get_to_file("/lote/backup/snapshot", &snapshot)
        .await
        .context("could not download the cluster's state")?;
    let (index, state_hash, cluster) = read_snapshot(&snapshot)?;

    create_private_dir(&folder.join(CONTENT_DIR))?;
    let mut store = ChunkStore::open(&folder.join(CONTENT_DIR))?;
    let room = BackupRoom::of(folder, &arguments.data_dir)?;
    if let Some(room) = &room {
        // Uploads and tasks may take the room while the backup runs, so each chunk asks again.
        store = store.with_disk_reservation(Arc::new(room.clone()));
    }

    let mut manifests = Vec::new();
    cluster.blobs().for_each_manifest(|manifest| manifests.push(*manifest));
    let previous = previous.and_then(open_previous_content);
    let chunks = fetch_content(&client, &store, previous.as_ref(), room, &manifests).await?;

    let mut files = BTreeMap::from([(SNAPSHOT_FILE.to_owned(), hash_file(&snapshot)?)]);
    for name in CLUSTER_FILES.into_iter().filter(|name| arguments.data_dir.join(name).exists()) {
        copy_file(name, &arguments.data_dir, folder)?;
        files.insert(name.to_owned(), hash_file(&folder.join(name))?);
    }

    let info = BackupInfo {
        format: FORMAT_VERSION,
        software: lote_types::build_name::name().to_owned(),
        created: clock::wall().to_string(),
        index,
        state_hash,
        chunks,
        files,
    };
    lote_client::private_file::write_private(
        &folder.join(INFO_FILE),
        &serde_json::to_vec_pretty(&info)?,
    )?;

    let unfinished = folder.join(UNFINISHED_FILE);
    fs::remove_file(&unfinished)
        .with_context(|| format!("could not remove {}", unfinished.display()))?;
    record_in_cluster(&client).await;
    Ok(info)
}

/// Tells the cluster that it has a new backup. The backup is good even if the cluster cannot record
/// that.
async fn record_in_cluster(client: &Client) {
    if let Err(error) =
        client.post(lote_api::status::BACKUP_TAKEN_PATH, &serde_json::json!({})).await
        && !UNKNOWN_ROUTE_CODES.contains(&error_code(&error))
    {
        note!(
            "the backup is complete, but `lote status` will not show it, because it could not be \
             recorded in the cluster: {error:#}"
        );
    }
}

/// Fetches every chunk that the manifests need, chunk lists first. Returns the number of chunks.
async fn fetch_content(
    client: &Client,
    store: &ChunkStore,
    previous: Option<&ChunkStore>,
    room: Option<BackupRoom>,
    manifests: &[Manifest],
) -> anyhow::Result<u64> {
    let mut needed = BTreeMap::new();
    for manifest in manifests {
        loop {
            match references_with_lengths(store, manifest, &mut |id, length| {
                needed.insert(id, length);
            }) {
                Ok(()) => break,
                // A chunk list is missing; its children are known only after it is fetched.
                Err(chunks::Error::Missing(id)) => fetch_chunk(client, store, id).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    if let Some(previous) = previous {
        needed.keys().try_for_each(|id| link_chunk(previous, store, *id))?;
    }

    let missing: Vec<_> = needed.iter().filter(|(id, _)| !store.contains(**id)).collect();
    if let Some(room) = room {
        room.ask(missing.iter().map(|(_, length)| **length).sum())?;
    }

    futures::stream::iter(missing)
        .map(|(id, _)| fetch_chunk(client, store, *id))
        .buffer_unordered(CONCURRENT_FETCHES)
        .try_collect::<()>()
        .await?;
    Ok(needed.len() as u64)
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

/// Hard-links an intact chunk. A chunk that cannot be linked stays missing, and is fetched.
fn link_chunk(from: &ChunkStore, to: &ChunkStore, id: ChunkId) -> anyhow::Result<()> {
    if fs::hard_link(from.path(id), to.path(id)).is_ok() && to.read(id).is_err() {
        crate::locked_data_dir::remove_if_exists(&to.path(id))?;
    }
    Ok(())
}

async fn fetch_chunk(client: &Client, store: &ChunkStore, id: ChunkId) -> anyhow::Result<()> {
    let deadline = clock::monotonic() + FETCH_TIMEOUT;
    let bytes = loop {
        match client.get_bytes(&format!("/lote/backup/chunks/{id}")).await {
            Err(error) if is_transient(&error) && clock::monotonic() < deadline => {
                tokio::time::sleep(FETCH_RETRY_DELAY).await;
            }
            response => {
                break response.map_err(|error| {
                    anyhow!(
                        "the backup is not finished: {error:#}; run the same command again to \
                         continue the backup"
                    )
                })?;
            }
        }
    };

    let tail = &bytes[bytes.len().saturating_sub(file_trailer::MAX)..];
    let damaged =
        |reason: &str| anyhow::anyhow!("the downloaded data chunk {id} is corrupt: {reason}");
    let seal = Seal::decode(id, tail, bytes.len() as u64).map_err(damaged)?;
    let is_intact = |index: usize| {
        bytes.get(seal.unit_range(index)).is_some_and(|unit| seal.check_unit(index, unit))
    };
    ensure!((0..seal.units.len()).all(is_intact), damaged("checksum mismatch"));

    let data = bytes.get(..seal.length).ok_or_else(|| damaged("the data is truncated"))?;
    let mut group = store.group();
    group.add_sealed(id, &seal, data)?;
    Ok(group.commit()?)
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
        let (_, _, cluster) = read_snapshot(&folder.join(SNAPSHOT_FILE))?;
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

    /// Fills a data folder. `adjust` may change it before a cluster can start on it.
    pub fn restore_into(
        &self,
        data_dir: &Path,
        adjust: impl FnOnce(&LockedDataDir) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let destination = LockedDataDir::open_to_fill(data_dir)?;
        let filled = fill_data_dir(&destination, &self.folder, &self.info, &self.cluster)
            .and_then(|()| adjust(&destination))
            .and_then(|()| destination.set_filled());
        filled.with_context(|| {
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

    if info.format > FORMAT_VERSION {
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
    let names = CLUSTER_FILES.into_iter().chain([SNAPSHOT_FILE]);
    for (name, expected) in names.filter_map(|name| Some((name, info.files.get(name)?))) {
        let actual = hash_file(&source.join(name))?;
        ensure!(
            actual == *expected,
            "{name} in the backup is damaged: its hash is {actual}, not {expected}"
        );
    }
    Ok(info)
}

fn fill_data_dir(
    data_dir: &LockedDataDir,
    source: &Path,
    info: &BackupInfo,
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let coordinator_dir = data_dir.path().join("coordinator");
    // Delete files that an earlier attempt may have restored from another backup.
    for old in CLUSTER_FILES
        .into_iter()
        .map(|name| data_dir.path().join(name))
        .chain([coordinator_dir.clone()])
    {
        remove_tree(&old).with_context(|| format!("could not remove {}", old.display()))?;
    }

    for name in CLUSTER_FILES.into_iter().filter(|name| info.files.contains_key(*name)) {
        copy_file(name, source, data_dir.path())?;
    }

    create_private_dir(&coordinator_dir)?;
    let mut manifests = Vec::new();
    cluster.blobs().for_each_manifest(|manifest| manifests.push(*manifest));
    copy_content(&source.join(CONTENT_DIR), &coordinator_dir.join("chunks"), &manifests)?;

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
        .with_context(|| format!("could not mark {} as restored", coordinator_dir.display()))
}

/// Copies and verifies the chunks that the manifests refer to.
fn copy_content(from: &Path, to: &Path, manifests: &[Manifest]) -> anyhow::Result<()> {
    let from = ChunkStore::open(from)?;
    let to = ChunkStore::open(to)?;

    let mut needed = BTreeSet::new();
    for manifest in manifests {
        references(&from, manifest, &mut |id| {
            needed.insert(id);
        })
        .context("could not read the stored files in the backup")?;
    }

    let mut group = to.group();
    for id in needed {
        let (bytes, seal) =
            from.read(id).context("could not read the stored files in the backup")?;
        group.add_sealed(id, &seal, &bytes)?;
    }
    Ok(group.commit()?)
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
}
