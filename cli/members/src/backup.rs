//! `lote backup` and `lote restore`: the state of a cluster and the content of its files as one
//! folder.
//!
//! ```text
//! backup.json      index, state hash, and the hashes of the files below; written last, so that with it all is there
//! state.snapshot   all rows of the state at that index, with a hash at its end
//! account.json     name and key of the account; beside it the cluster's settings and authority, if it has them
//! content/         the chunks that the state refers to, each named by its content
//! ```

pub(crate) mod rotation;

use crate::folder::Folder;
use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use lote_client::refused::NO_ROUTE;
use lote_client::{Client, code_of, is_passing};
use lote_coordinator::replication::recover::{read_snapshot, restore as restore_state};
use lote_coordinator::restored;
use lote_core::state::{Cluster, ClusterVersion};
use lote_keeper::removal::remove_tree;
use lote_shared::chunks::read::references;
use lote_shared::chunks::seal::{self, Seal};
use lote_shared::chunks::{self, ChunkId, ChunkStore, Manifest};
use lote_shared::clock;
use lote_terminal::output::Output;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::num::NonZeroUsize;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The version of the backup layout that this build writes.
const FORMAT: u32 = 1;
const SNAPSHOT: &str = "state.snapshot";
const CONTENT: &str = "content";
const LIST: &str = "backup.json";
/// Marker file in an incomplete backup.
const UNFINISHED: &str = "unfinished";
/// Small files of the data folder that describe the cluster rather than this machine. Some may be
/// missing.
const FILES: [&str; 4] =
    ["account.json", "cluster.json", "ca.pem", lote_client::data_dir::JOINABLE_FILE];
/// Size limit for each file in `FILES`.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of chunks that are fetched concurrently.
const FETCHES: usize = 8;
/// How long to retry a chunk that no coordinator sends, because a coordinator may have just died.
const FETCH_WITHIN: Duration = Duration::from_secs(60);
/// The pause between two tries to fetch a chunk.
const FETCH_AGAIN: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct BackupArguments {
    /// Folder for the backup; must be empty, not exist, or have an interrupted backup, which is
    /// continued
    destination: PathBuf,
    /// Make the backup in a new subfolder of the destination, then delete all but this many of the
    /// backups that were made so
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Data folder of the running cluster
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = lote_client::data_dir::parser())]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Debug, clap::Args)]
pub struct RestoreArguments {
    /// Folder of the backup
    source: PathBuf,
    /// Data folder to make; it must not exist, or be empty.
    #[arg(long)]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Describes the contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct List {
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
    let take_into = |folder: &Path, previous: Option<&Path>| {
        crate::block_on(take(&arguments, folder, previous))?
    };
    let list = match arguments.keep {
        Some(keep) => rotation::add(&arguments.destination, keep, take_into)?,
        None => take_into(&arguments.destination, None)?,
    };
    print(arguments.output, "backed up", &list)
}

pub fn restore(arguments: RestoreArguments) -> anyhow::Result<ExitCode> {
    let (list, cluster) = bring_back(&arguments.source, &arguments.data_dir)?;
    let code = print(arguments.output, "restored", &list)?;
    if arguments.output == Output::Text {
        print_held(&cluster);
    }
    Ok(code)
}

fn print_held(cluster: &Cluster) {
    let mut jobs = cluster.jobs_to_hold_after_restore().peekable();
    if jobs.peek().is_none() {
        return;
    }

    println!(
        "these jobs may have run since the backup, so the cluster holds them and their \
         undelivered results:"
    );
    for job in jobs {
        let owner = cluster.owner(job.key).map(|owner| format!(" of {owner}")).unwrap_or_default();
        println!("  job {} ({}){owner}", job.key, job.id);
    }

    let stays_old = cluster.version_held().is_some() && cluster.version() < ClusterVersion::V12;
    let release = if stays_old { "lote job release JOB" } else { restored::RELEASE };
    println!("cancel those that must not run again, then release the others with `{release}`");
}

fn print(output: Output, done: &str, list: &List) -> anyhow::Result<ExitCode> {
    match output {
        Output::Json => println!("{}", serde_json::to_string_pretty(list)?),
        Output::Text => {
            let index = list.index.map_or("nothing".to_owned(), |index| index.to_string());
            println!("{done} the state as of entry {index} and {} chunks", list.chunks);
            println!("state hash {}", list.state_hash);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates a folder that only its owner can read, because it will hold the account's keys.
fn make_private(folder: &Path) -> anyhow::Result<()> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    made.with_context(|| format!("making {}", folder.display()))
}

/// Creates the backup folder, or reuses that of an interrupted backup, whose chunks are still
/// valid.
fn make_destination(folder: &Path) -> anyhow::Result<()> {
    let unfinished = folder.join(UNFINISHED);
    if !unfinished.exists() || folder.join(LIST).exists() {
        make_private(folder)?;
        let mut entries =
            fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))?;
        ensure!(
            entries.next().is_none(),
            "{} is not empty; choose another destination",
            folder.display()
        );
        return lote_client::private_file::write_private(&unfinished, b"");
    }

    for name in FILES.into_iter().chain([SNAPSHOT]).map(|name| folder.join(name)) {
        if name.exists() {
            fs::remove_file(&name).with_context(|| format!("removing {}", name.display()))?;
        }
    }
    Ok(())
}

pub(crate) fn hash_of(path: &Path) -> anyhow::Result<String> {
    let mut hasher = blake3::Hasher::new();
    let file = fs::File::open(path).with_context(|| format!("reading {}", path.display()))?;
    hasher.update_reader(file).with_context(|| format!("reading {}", path.display()))?;
    Ok(hasher.finalize().to_string())
}

/// Copies a small file, and makes the copy readable only by its owner.
fn copy_file(name: &str, from: &Path, to: &Path) -> anyhow::Result<()> {
    let path = from.join(name);
    let size = fs::metadata(&path).with_context(|| format!("reading {}", path.display()))?.len();
    ensure!(size <= FILE_BYTES_MAX, "{} has {size} bytes; that is none of Lote's", path.display());
    let content = fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
    lote_client::private_file::write_private(&to.join(name), &content)
}

/// Makes a backup in `folder`, which shares its unchanged content with the `previous` backup.
async fn take(
    arguments: &BackupArguments,
    folder: &Path,
    previous: Option<&Path>,
) -> anyhow::Result<List> {
    make_destination(folder)?;
    lote_client::data_dir::keep_out_of_git(folder)?;

    let client = Client::from_env_file(&arguments.data_dir.join("lote.env"))?;
    let snapshot = folder.join(SNAPSHOT);
    client.get_to_file("/lote/backup/snapshot", &snapshot).await.context("fetching the state")?;
    let (index, state_hash, cluster) = read_snapshot(&snapshot)?;

    make_private(&folder.join(CONTENT))?;
    let store = ChunkStore::open(&folder.join(CONTENT))?;
    let mut manifests = Vec::new();
    cluster.blobs().for_each_manifest(|manifest| manifests.push(*manifest));
    let previous = previous.and_then(content_to_share);
    let chunks = fetch_content(&client, &store, previous.as_ref(), &manifests).await?;

    let mut files = BTreeMap::from([(SNAPSHOT.to_owned(), hash_of(&snapshot)?)]);
    for name in FILES.into_iter().filter(|name| arguments.data_dir.join(name).exists()) {
        copy_file(name, &arguments.data_dir, folder)?;
        files.insert(name.to_owned(), hash_of(&folder.join(name))?);
    }

    let list = List {
        format: FORMAT,
        software: lote_types::software::name().to_owned(),
        created: clock::wall().to_string(),
        index,
        state_hash,
        chunks,
        files,
    };
    lote_client::private_file::write_private(
        &folder.join(LIST),
        &serde_json::to_vec_pretty(&list)?,
    )?;

    let unfinished = folder.join(UNFINISHED);
    fs::remove_file(&unfinished).with_context(|| format!("removing {}", unfinished.display()))?;
    record_in_cluster(&client).await;
    Ok(list)
}

/// Tells the cluster that it has a new backup. The backup is good even if the cluster cannot record
/// that.
async fn record_in_cluster(client: &Client) {
    if let Err(error) =
        client.post(lote_api::status::BACKUP_TAKEN_PATH, &serde_json::json!({})).await
        && !NO_ROUTE.contains(&code_of(&error))
    {
        eprintln!("lote: the backup is complete, but `lote status` will not show it: {error:#}");
    }
}

/// Fetches every chunk that the manifests need, chunk lists first. Returns the number of chunks.
async fn fetch_content(
    client: &Client,
    store: &ChunkStore,
    previous: Option<&ChunkStore>,
    manifests: &[Manifest],
) -> anyhow::Result<u64> {
    let mut needed = BTreeSet::new();
    for manifest in manifests {
        loop {
            match references(store, manifest, &mut |id| {
                needed.insert(id);
            }) {
                Ok(()) => break,
                // A chunk list is missing; its children are known only after it is fetched.
                Err(chunks::Error::Missing(id)) => fetch(client, store, id).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    if let Some(previous) = previous {
        needed.iter().try_for_each(|id| link_chunk(previous, store, *id))?;
    }

    let missing = needed.iter().copied().filter(|id| !store.contains(*id));
    futures::stream::iter(missing)
        .map(|id| fetch(client, store, id))
        .buffer_unordered(FETCHES)
        .try_collect::<()>()
        .await?;
    Ok(needed.len() as u64)
}

fn content_to_share(backup: &Path) -> Option<ChunkStore> {
    let opened = ChunkStore::open(&backup.join(CONTENT));
    opened
        .inspect_err(|error| eprintln!("lote: warning: cannot reuse {}: {error}", backup.display()))
        .ok()
}

/// Hard-links an intact chunk. A chunk that cannot be linked stays missing, and is fetched.
fn link_chunk(from: &ChunkStore, to: &ChunkStore, id: ChunkId) -> anyhow::Result<()> {
    if fs::hard_link(from.path(id), to.path(id)).is_ok() && to.read(id).is_err() {
        crate::folder::remove(&to.path(id))?;
    }
    Ok(())
}

async fn fetch(client: &Client, store: &ChunkStore, id: ChunkId) -> anyhow::Result<()> {
    let deadline = clock::monotonic() + FETCH_WITHIN;
    let bytes = loop {
        match client.get_bytes(&format!("/lote/backup/chunks/{id}")).await {
            Err(error) if is_passing(&error) && clock::monotonic() < deadline => {
                tokio::time::sleep(FETCH_AGAIN).await;
            }
            answer => {
                break answer.context(
                    "the backup is not finished; run the same command again to continue it",
                )?;
            }
        }
    };

    let tail = &bytes[bytes.len().saturating_sub(seal::MAX)..];
    let damaged = |why: &str| anyhow::anyhow!("chunk {id} arrived damaged: {why}");
    let seal = Seal::decode(id, tail, bytes.len() as u64).map_err(damaged)?;
    let is_true = |index: usize| {
        bytes.get(seal.unit_range(index)).is_some_and(|unit| seal.check_unit(index, unit))
    };
    ensure!((0..seal.units.len()).all(is_true), damaged("a part of it does not have its hash"));

    let data = bytes.get(..seal.length).ok_or_else(|| damaged("it is too short"))?;
    let mut group = store.group();
    group.add_sealed(id, &seal, data)?;
    Ok(group.commit()?)
}

fn bring_back(source: &Path, data_dir: &Path) -> anyhow::Result<(List, Cluster)> {
    let path = source.join(LIST);
    let text = fs::read(&path).with_context(|| {
        format!(
            "{} cannot be read: this is no backup, or one that was not finished",
            path.display()
        )
    })?;
    let list: List =
        serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))?;

    if list.format > FORMAT {
        bail!(
            "{} was made by a newer lote (format {}); use that version",
            source.display(),
            list.format
        );
    }

    ensure!(list.files.contains_key(SNAPSHOT), "{} names no state; it is damaged", path.display());
    let names = FILES.into_iter().chain([SNAPSHOT]);
    for (name, expected) in names.filter_map(|name| Some((name, list.files.get(name)?))) {
        let found = hash_of(&source.join(name))?;
        ensure!(
            found == *expected,
            "{name} in the backup is damaged: its hash is {found}, not {expected}"
        );
    }

    let (_, _, cluster) = read_snapshot(&source.join(SNAPSHOT))?;
    let folder = Folder::open_to_fill(data_dir)?;
    let filled = fill(&folder, source, &list, &cluster).and_then(|()| folder.set_filled());
    filled.with_context(|| {
        format!("{} cannot be started until it is restored in full", data_dir.display())
    })?;
    Ok((list, cluster))
}

fn fill(folder: &Folder, source: &Path, list: &List, cluster: &Cluster) -> anyhow::Result<()> {
    let home = folder.path().join("coordinator");
    // Delete files that an earlier attempt may have restored from another backup.
    for old in FILES.into_iter().map(|name| folder.path().join(name)).chain([home.clone()]) {
        remove_tree(&old).with_context(|| format!("removing {}", old.display()))?;
    }

    for name in FILES.into_iter().filter(|name| list.files.contains_key(*name)) {
        copy_file(name, source, folder.path())?;
    }

    make_private(&home)?;
    let mut manifests = Vec::new();
    cluster.blobs().for_each_manifest(|manifest| manifests.push(*manifest));
    copy_content(&source.join(CONTENT), &home.join("chunks"), &manifests)?;

    let restored = restore_state(&source.join(SNAPSHOT), &home)?;
    ensure!(
        restored.state_hash == list.state_hash && restored.index == list.index,
        "the restored state has hash {} at {:?}, the backup {} at {:?}",
        restored.state_hash,
        restored.index,
        list.state_hash,
        list.index
    );

    restored::mark(&home).with_context(|| format!("marking {} as restored", home.display()))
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
        .context("the backup's content")?;
    }

    let mut group = to.group();
    for id in needed {
        let (bytes, seal) = from.read(id).context("the backup's content")?;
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
        make_destination(&folder).unwrap();
        fs::write(folder.join(SNAPSHOT), "half").unwrap();
        make_private(&folder.join(CONTENT)).unwrap();
        make_destination(&folder).unwrap();
        assert!(folder.join(CONTENT).exists() && !folder.join(SNAPSHOT).exists());
        fs::write(folder.join(LIST), "{}").unwrap();
        assert!(make_destination(&folder).unwrap_err().to_string().contains("is not empty"));
        let other = home.path().join("other");
        make_private(&other).unwrap();
        fs::write(other.join("mine"), "").unwrap();
        assert!(make_destination(&other).unwrap_err().to_string().contains("is not empty"));
    }
}
