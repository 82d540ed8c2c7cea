//! `lote recover --force-single`: turns the newest readable state in a folder into a single-member
//! cluster, under a new member number.
//!
//! The candidates are each valid snapshot, the stored state if it is valid, and the empty state.
//! Recovery picks the candidate that reaches the highest index when the readable log entries after
//! it are replayed, up to the first gap. Entries that reached no quorum are applied too, since no
//! client has learnt that they failed.

use super::bootstrap::{self, create_cluster};
use super::log::salvage::{SalvagedLog, salvage};
use super::log::{self, EntryId, FolderDisk, RaftLog};
use super::{CoordinatorDataDir, io_error};
use crate::engine::Engine;
use crate::membership::replaced_coordinators;
use crate::replication::apply::applied_position::Applied;
use crate::replication::apply::applier::{self, Applier, MemoryStoreFactory};
use crate::replication::apply::command_machine::{CommandMachine, EngineMachine, load_cluster};
use crate::replication::apply::snapshot::{self, SnapshotFile, Snapshots};
use crate::replication::openraft_types::{self, MemberId, TypeConfig};
use crate::replication::{Error, load_error};
use crate::sled_store::{self, MemoryStore, RowStore, SledStore, SwitchStore};
use lote_core::state::Cluster;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SCRATCH_DIR: &str = "recovering.scratch";
const CACHE_BYTES: u64 = 64 * 1024 * 1024;

/// The result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The number of the cluster's only member.
    pub member: MemberId,
    /// The index of the last entry applied to the recovered state; `None` if the state is empty.
    pub index: Option<u64>,
    /// Running hash of the state as of `index`, in hex.
    pub state_hash: String,
    /// Describes the source of the recovered state.
    pub source: String,
    /// The last entry that the folder knows of, if recovery did not reach it. The entries in
    /// between are lost.
    pub known_until: Option<u64>,
    /// A message for each damaged or missing part.
    pub flaws: Vec<String>,
    /// Whether the folder was already an intact single-member cluster, and so was left unchanged.
    pub unchanged: bool,
}

/// A state from which recovery could start, and its source.
struct RecoveryCandidate {
    source: String,
    rows: RowSource,
    applied: Applied,
    /// The index that this state reaches when the log is replayed.
    reachable_index: Option<u64>,
}

enum RowSource {
    None,
    Snapshot(SnapshotFile),
    Store(Arc<dyn RowStore>),
}

/// Recovers the folder of a coordinator that is not running.
pub fn force_single(root: &Path) -> Result<Recovery, Error> {
    prepare(root)?.commit()
}

/// A recovered state that has not replaced the folder's state yet. The folder stays locked.
pub struct PreparedRecovery {
    pub recovery: Recovery,
    pub cluster: Cluster,
    root: PathBuf,
    term: u64,
    applied: Applied,
    // The store is closed before its folder is removed, and the lock is released last.
    store: Arc<dyn RowStore>,
    _scratch: RecoveryScratchDir,
    _data_dir: CoordinatorDataDir,
}

impl PreparedRecovery {
    /// Makes the folder a cluster of its own, with the recovered state.
    pub fn commit(self) -> Result<Recovery, Error> {
        if !self.recovery.unchanged {
            let root = &self.root;
            // Mark first: a repeated recovery finds a complete one unchanged.
            replaced_coordinators::mark(root).map_err(io_error(root))?;
            create_cluster(root, self.recovery.member, self.term, &self.applied, &*self.store)?;
        }
        Ok(self.recovery)
    }
}

/// Finds the newest readable state in the folder of a coordinator that is not running.
pub fn prepare(root: &Path) -> Result<PreparedRecovery, Error> {
    if !root.is_dir() {
        let source = std::io::Error::from(std::io::ErrorKind::NotFound);
        return Err(Error::Io { path: root.to_owned(), source });
    }
    let has_data = root.join("raft").exists() || root.join("state").exists();
    if !has_data && !bootstrap::is_unfinished(root) {
        return Err(Error::NoCoordinator { path: root.to_owned() });
    }

    let (data_dir, mut flaws) = CoordinatorDataDir::open_damaged(root)?;
    if bootstrap::is_unfinished(root) {
        bootstrap::finish(root)?;
    }

    let scratch = RecoveryScratchDir::new(root)?;
    let stored_member = data_dir.member();
    if let Err(error) = &stored_member {
        flaws.push(error.to_string());
    }

    let log_folder = root.join("raft/log");
    let salvaged = if log_folder.is_dir() {
        salvage(&FolderDisk::open(&log_folder).map_err(io_error(&log_folder))?)
            .map_err(io_error(&log_folder))?
    } else {
        SalvagedLog::default()
    };
    if !salvaged.found {
        flaws.push("the log is missing".to_owned());
    }
    flaws.extend(salvaged.flaws.iter().cloned());

    // Open the log as a start would, because only that detects parts that are missing entirely.
    if salvaged.found && salvaged.flaws.is_empty() {
        let disk = FolderDisk::open(&log_folder).map_err(io_error(&log_folder))?;
        let options =
            log::LogOptions { inline: true, may_create: false, ..log::LogOptions::default() };
        if let Err(error) = RaftLog::open(Arc::new(disk), &options) {
            flaws.push(error.to_string());
        }
    }

    let candidates = find_candidates(root, &salvaged, &mut flaws);
    let best = candidates
        .into_iter()
        .max_by_key(|candidate| (candidate.reachable_index, candidate.applied.index()));
    let Some(best) = best else {
        return Err(Error::Raft("there is nothing to recover".to_owned()));
    };

    let source = best.source.clone();
    let (applied, store) = replay_log(best, &salvaged, &scratch.path, &mut flaws)?;

    if applied.id.is_none()
        && (salvaged.greatest.is_some() || stored_member.as_ref().ok() != Some(&None))
    {
        return Err(Error::NothingLeft { path: root.to_owned() });
    }

    let greatest_index = salvaged.greatest.map(|id| id.index);
    let members = bootstrap::members(&applied);
    let stored_member = stored_member.ok().flatten();
    let is_intact = flaws.is_empty() && greatest_index <= applied.index();
    let is_alone = stored_member.is_some_and(|stored_member| members.iter().eq([&stored_member]));
    let state_hash = hex::encode(applied.hash);

    let mut recovery = Recovery {
        member: stored_member.unwrap_or_default(),
        index: applied.index(),
        state_hash,
        source,
        known_until: greatest_index.filter(|_| greatest_index > applied.index()),
        flaws,
        unchanged: is_intact && is_alone,
    };

    let cluster = load_cluster(&*store).map_err(load_error(root))?;
    if !recovery.unchanged {
        let voted_for = salvaged.vote.map(|vote| vote.node);
        // Include the last member number recorded in the cluster state, which Raft may not know: an
        // admitted member may have left before Raft added it.
        let numbers = members.into_iter().chain(stored_member).chain(voted_for);
        let next = numbers.fold(cluster.last_member(), MemberId::max).checked_add(1);
        recovery.member =
            next.ok_or_else(|| Error::Raft("all member ids have been used up".to_owned()))?;
    }

    let term =
        salvaged.vote.map_or(0, |vote| vote.term).max(salvaged.greatest.map_or(0, |id| id.term));
    Ok(PreparedRecovery {
        recovery,
        cluster,
        root: root.to_owned(),
        term,
        applied,
        store,
        _scratch: scratch,
        _data_dir: data_dir,
    })
}

/// Creates a single-member cluster from a snapshot file. The folder `root` must not exist yet.
pub fn restore(snapshot: &Path, root: &Path) -> Result<Recovery, Error> {
    let data_dir = CoordinatorDataDir::open_new(root)?;
    let scratch = RecoveryScratchDir::new(root)?;
    let store = SledStore::open(&scratch.path.join("state"), CACHE_BYTES)?;
    let applied = snapshot::load(&SnapshotFile { path: snapshot.to_owned() }, &store)?;
    applier::check_position(&store, &applied)?;

    let last_assigned = load_cluster(&store).map_err(load_error(snapshot))?.last_member();
    let greatest =
        bootstrap::members(&applied).into_iter().chain([last_assigned]).max().unwrap_or(0);
    let member = greatest.saturating_add(1);
    create_cluster(root, member, applied.id.map_or(0, |id| id.term), &applied, &store)?;
    drop(data_dir);

    Ok(Recovery {
        member,
        index: applied.index(),
        state_hash: hex::encode(applied.hash),
        source: format!("snapshot {}", applied.name()),
        known_until: None,
        flaws: Vec::new(),
        unchanged: false,
    })
}

/// Reads and verifies a snapshot. Returns its index, its state hash and its state.
pub fn read_snapshot(path: &Path) -> Result<(Option<u64>, String, Cluster), Error> {
    let store = MemoryStore::new();
    let applied = snapshot::load(&SnapshotFile { path: path.to_owned() }, &store)?;
    applier::check_position(&store, &applied)?;
    let hash = hex::encode(applied.hash);
    Ok((applied.index(), hash, load_cluster(&store).map_err(load_error(path))?))
}

/// The newest whole snapshot file of a running member's folder.
pub(crate) fn newest_snapshot(root: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(root.join("raft/snapshots")).ok()?;
    let names = entries.filter_map(|entry| Some(entry.ok()?.path()));
    // The greatest name is the newest snapshot, because names begin with the log index in hex.
    names.filter(|path| path.extension().is_some_and(|extension| extension == "snapshot")).max()
}

fn find_candidates(
    root: &Path,
    log: &SalvagedLog,
    flaws: &mut Vec<String>,
) -> Vec<RecoveryCandidate> {
    let mut states = vec![(String::from("an empty state"), RowSource::None, Applied::default())];
    let snapshots = fs::read_dir(root.join("raft/snapshots")).into_iter().flatten().flatten();
    for path in snapshots.map(|entry| entry.path()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !name.ends_with(".snapshot") && !name.ends_with(".damaged") {
            continue;
        }

        let file = SnapshotFile { path };
        match snapshot::verify(&file) {
            Ok(applied) => {
                states.push((format!("snapshot {name}"), RowSource::Snapshot(file), applied))
            }
            Err(error) => flaws.push(error.to_string()),
        }
    }

    match current_state(root) {
        Ok(Some((store, applied))) => {
            states.push(("the stored state".to_owned(), RowSource::Store(store), applied));
        }
        Ok(None) => {}
        // Only warn: the snapshot and the log may be enough to rebuild the state.
        Err(why) => tracing::warn!(why, "the stored state cannot be used"),
    }

    let candidates = states.into_iter().map(|(source, rows, applied)| {
        let last_index = reachable_index(&applied, log);
        RecoveryCandidate { source, rows, applied, reachable_index: last_index }
    });
    candidates.collect()
}

/// A store and its applied position.
type StoredState = (Arc<dyn RowStore>, Applied);

fn current_state(root: &Path) -> Result<Option<StoredState>, String> {
    let states = root.join("state");
    let Ok(name) = fs::read_to_string(states.join("current")) else { return Ok(None) };
    let folder = states.join(name.trim());
    if u64::from_str_radix(name.trim(), 16).is_err() || !folder.is_dir() {
        return Err("the folder of the state database is missing".to_owned());
    }

    let store: Arc<dyn RowStore> =
        Arc::new(SledStore::open(&folder, CACHE_BYTES).map_err(|error| error.to_string())?);
    let applied = applier::read_applied(&*store).map_err(|error| error.to_string())?;
    load_cluster(&*store).map_err(|error| error.to_string())?;
    Ok(Some((store, applied)))
}

/// Returns the index that a state reaches by applying the log's entries up to the first gap.
fn reachable_index(applied: &Applied, log: &SalvagedLog) -> Option<u64> {
    let matches_log = |id: &EntryId| log.entries.get(&id.index).is_none_or(|entry| entry.id == *id);
    if !applied.id.as_ref().is_none_or(matches_log) {
        return applied.index(); // The log has a different history.
    }

    let mut next = applied.index().map_or(0, |index| index + 1);
    let mut term = applied.id.map_or(0, |id| id.term);
    while let Some(entry) = log.entries.get(&next).filter(|entry| entry.id.term >= term) {
        term = entry.id.term;
        next += 1;
    }
    next.checked_sub(1)
}

/// Copies the rows and applies the later entries. Stops before an entry that cannot be applied.
fn replay_log(
    candidate: RecoveryCandidate,
    log: &SalvagedLog,
    scratch: &Path,
    flaws: &mut Vec<String>,
) -> Result<(Applied, Arc<dyn RowStore>), Error> {
    let mut last_index = candidate.reachable_index;
    for attempt in 0_u64.. {
        let store: Arc<dyn RowStore> =
            Arc::new(SledStore::open(&scratch.join(format!("state-{attempt}")), CACHE_BYTES)?);
        match &candidate.rows {
            RowSource::None => {}
            RowSource::Snapshot(file) => drop(snapshot::load(file, &*store)?),
            RowSource::Store(from) => copy_rows(&**from, &*store)?,
        }

        let switch = Arc::new(SwitchStore::new(store.clone()));
        let (engine, _queue) = Engine::new(Cluster::new(), switch.clone());
        let machine = Arc::new(EngineMachine::new(&engine, switch));
        machine.load(store.clone()).map_err(load_error(scratch))?;
        let snapshots = Snapshots::open(&scratch.join("snapshots"))?;
        let mut applier = Applier::open(machine, Box::new(MemoryStoreFactory), snapshots)?;

        let first = candidate.applied.index().map_or(0, |index| index + 1);
        let end = last_index.map_or(0, |last_index| last_index + 1);
        let mut failed_entry = None;
        for entry in (first..end).map_while(|index| log.entries.get(&index)) {
            let applied = openraft_types::from_log_entry::<TypeConfig>(entry)
                .map_err(|error| error.to_string())
                .and_then(|entry| {
                    match applier.apply(&entry).map_err(Error::from) {
                        Ok(_) => Ok(Ok(())),
                        // Abort the recovery: the entry is valid but needs another build, and
                        // stopping before it would lose all later entries.
                        Err(error) if error.unsupported().is_some() => Ok(Err(error)),
                        Err(error) => Err(error.to_string()),
                    }
                });
            match applied {
                Ok(supported) => supported?,
                Err(reason) => {
                    failed_entry = Some((entry.id.index, reason));
                    break;
                }
            }
        }

        match failed_entry {
            None => return Ok((applier.applied().clone(), store)),
            // Start over and stop before the failed entry, which may be partly applied in memory
            // and in the store.
            Some((index, reason)) => {
                flaws.push(format!("entry {index} cannot be applied: {reason}"));
                last_index = index
                    .checked_sub(1)
                    .filter(|before| Some(*before) >= candidate.applied.index());
            }
        }
    }

    Err(Error::Raft("could not rebuild the state".to_owned()))
}

fn copy_rows(from: &dyn RowStore, to: &dyn RowStore) -> Result<(), Error> {
    const BATCH: usize = 4_096;
    let mut batch = Vec::with_capacity(BATCH);
    for row in sled_store::rows(from) {
        let (key, value) = row?;
        batch.push((key, Some(value)));
        if batch.len() == BATCH {
            to.write(&batch)?;
            batch.clear();
        }
    }
    Ok(to.write(&batch)?)
}

/// A temporary working folder.
struct RecoveryScratchDir {
    path: PathBuf,
}

impl RecoveryScratchDir {
    fn new(root: &Path) -> Result<RecoveryScratchDir, Error> {
        let path = root.join(SCRATCH_DIR);
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).map_err(io_error(&path))?;
        Ok(RecoveryScratchDir { path })
    }
}

impl Drop for RecoveryScratchDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}
