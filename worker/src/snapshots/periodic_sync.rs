//! Stores the files that `--sync` names while their attempt runs.
//!
//! Each *round* is a tree with all of these files, so the last round alone lets another machine
//! resume. A round holds only versions that no process was writing. The exception is a file that
//! only grows: it is marked with `log_from`, and delivered for watching.

use super::changes::{BaseFiles, ContentSource, FileChange, StageChanges, is_bytecode_folder};
use super::staging_folder::{Stage, StageRecord};
use super::upper_layer::{LayerEntry, UpperLayer};
use super::{SnapshotStore, blocking};
use crate::transfer::Error;
use lote_shared::chunks::Manifest;
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path, parents};
use lote_shared::snapshots::open_writers::WriterDetector;
use lote_shared::snapshots::sync_patterns::SyncPatterns;
use lote_types::protocol::snapshot_results::ResultKind;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// The pauses double from this one, so that the user soon sees that `--sync` works.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// A pause is this many times as long as the work before it, so that rounds take at most a tenth of
/// the time.
const PAUSE_PER_WORK: u32 = 9;
const TRIES_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What the earlier rounds of an attempt have found.
#[derive(Default)]
pub(super) struct SyncState {
    /// The files that were open at the last check, with their content then.
    open: BTreeMap<Vec<u8>, Option<EntryContent>>,
    /// The entries of the last stored round, without hashes.
    stored: Vec<(TreeEntry, Option<FileStamp>)>,
    /// The stage has a copy for the next worker, unless the disk was full.
    last_round: Option<Manifest>,
}

/// Metadata that changes with every write.
type FileStamp = (u64, u64, i64, i64);

fn stamp(metadata: &Metadata) -> FileStamp {
    (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec())
}

fn changed_meanwhile(path: &[u8]) -> io::Error {
    io::Error::other(format!(
        "{} changes faster than it can be stored; save it less often",
        as_path(path).display()
    ))
}

impl SnapshotStore {
    /// Runs until it is dropped.
    pub async fn store_rounds(self: Arc<Self>, stage: Stage, record: StageRecord) {
        let record = Arc::new(record);
        let state = Arc::default();
        let mut pause = FIRST_PAUSE;
        let mut work_time = Duration::ZERO;

        loop {
            tokio::time::sleep(pause.max(work_time * PAUSE_PER_WORK)).await;
            pause = ROUND_INTERVAL.min(pause * 2);
            work_time = Duration::ZERO;

            for tries_left in (0..TRIES_MAX).rev() {
                let started = Instant::now();
                let outcome = self.store_round(&stage, &record, &state, tries_left > 0).await;
                // Waiting for a coordinator is no work, and must not delay the next round.
                if !outcome.as_ref().is_err_and(Error::is_transient) {
                    work_time += started.elapsed();
                }

                match outcome {
                    Ok(()) => break,
                    Err(Error::Read(_)) if tries_left > 0 => tokio::time::sleep(RETRY_DELAY).await,
                    Err(error) => {
                        self.report_unsent(&record, ResultKind::Round, &error).await;
                        state.lock().stored.clear();
                        break;
                    }
                }
            }
        }
    }

    async fn store_round(
        self: &Arc<Self>,
        stage: &Stage,
        record: &Arc<StageRecord>,
        state: &Arc<Mutex<SyncState>>,
        may_wait: bool,
    ) -> Result<(), Error> {
        let shared = (Arc::clone(self), stage.clone(), Arc::clone(record), Arc::clone(state));
        let listing = blocking(move || {
            let (this, stage, record, state) = shared;
            let mut changes = list_synced(&stage, &record, &this.read_base(&stage)?)?;
            let last_round =
                state.lock().last_round(&stage)?.map(|content| this.store.remote_reader(content));
            state.lock().settle_open_files(&mut changes, last_round, may_wait)?;
            Ok(changes)
        });
        let changes = listing.await.map_err(Error::Read)?;

        let entries: Vec<_> = changes
            .inside
            .values()
            .map(|change| (change.entry.clone(), change.metadata().map(stamp)))
            .collect();
        if entries == state.lock().stored {
            return Ok(());
        }

        let content = self.upload_changes(record, ResultKind::Round, Arc::new(changes)).await?;
        state.lock().stored = entries;
        let stage = stage.clone();
        let state = Arc::clone(state);
        blocking(move || state.lock().set_last_round(&stage, content)).await.map_err(Error::Write)
    }
}

/// Lists the changes that the patterns name, with their parent folders. Output files travel on
/// their own.
pub(super) fn list_synced(
    stage: &Stage,
    record: &StageRecord,
    base: &BaseFiles,
) -> io::Result<StageChanges> {
    let patterns = SyncPatterns::new(&record.snapshot.sync).map_err(io::Error::other)?;
    let upper = Arc::new(UpperLayer::at(&stage.upper(0))?);
    let mut listing = upper.list(&base.index, is_bytecode_folder)?;

    let mut synced_paths = BTreeSet::new();
    for (path, layer_entry) in &listing {
        let is_folder = !matches!(layer_entry, LayerEntry::Upper(metadata) if !metadata.is_dir());
        if patterns.matches(path, is_folder) && !record.logs.contains(path) {
            synced_paths.extend(parents(path).chain([&path[..]]).map(<[u8]>::to_vec));
        }
    }
    listing.retain(|path, _| synced_paths.contains(path));

    let mut changes = StageChanges::from_listing(&upper, listing, base)?;
    changes.is_interim = true;
    Ok(changes)
}

impl SyncState {
    /// The round that has the closed versions of open files. A round made without it would remove
    /// those files from the user's folder.
    pub(super) fn last_round(&self, stage: &Stage) -> io::Result<Option<Manifest>> {
        match self.last_round {
            None => stage.last_round(),
            known => Ok(known),
        }
    }

    pub(super) fn set_last_round(&mut self, stage: &Stage, content: Manifest) -> io::Result<()> {
        self.last_round = Some(content);
        stage.write_last_round(content)
    }

    /// Replaces each open file by its last closed version, marks it for watching, or leaves it out.
    /// With `may_wait`, a newly opened file fails the round instead, because the task is probably
    /// in the middle of a checkpoint.
    pub(super) fn settle_open_files(
        &mut self,
        changes: &mut StageChanges,
        last_round: Option<StoredFileReader>,
        may_wait: bool,
    ) -> io::Result<()> {
        let open = open_files(changes)?;
        if let Some(new) = open.iter().find(|path| may_wait && !self.open.contains_key(*path)) {
            return Err(changed_meanwhile(new));
        }

        let previously_open = std::mem::take(&mut self.open);
        let mut closed_versions = match last_round {
            Some(round) if !open.is_empty() => closed_versions(round)?,
            _ => BTreeMap::new(),
        };

        for path in open {
            let Some(mut change) = changes.inside.remove(&path) else { continue };
            self.open.insert(path.clone(), None);

            if let Some(closed) = closed_versions.remove(&path) {
                changes.inside.insert(path, closed);
            } else if change.entry.base.is_none() {
                let earlier = previously_open.get(&path).and_then(Option::as_ref);
                let has_only_grown =
                    earlier.map_or(Ok(false), |earlier| begins_with(&change, earlier))?;
                self.open.insert(path.clone(), change.write(&mut io::sink())?.content);
                if has_only_grown {
                    change.entry.log_from = Some(0);
                    changes.inside.insert(path, change);
                }
            }
        }
        Ok(())
    }
}

fn open_files(changes: &StageChanges) -> io::Result<Vec<Vec<u8>>> {
    let writers = WriterDetector::default();
    let mut open = Vec::new();
    for change in changes.inside.values() {
        let Some(ContentSource::Layer { layer, path, found }) = &change.source else { continue };
        let file = layer.file(path)?;
        // A writer that has closed the file since the listing was still at work then.
        if writers.has_writer(&file)? || stamp(&file.metadata()?) != stamp(found) {
            open.push(path.clone());
        }
    }
    Ok(open)
}

fn closed_versions(mut round: StoredFileReader) -> io::Result<BTreeMap<Vec<u8>, FileChange>> {
    let (index, _) = archive::open(&mut round)?;
    let round = Arc::new(Mutex::new(round));

    let is_closed_file = |entry: &TreeEntry| {
        matches!(entry.content, Some(EntryContent::File { .. })) && entry.log_from.is_none()
    };
    let versions =
        index.with_offsets().filter(|(entry, _)| is_closed_file(entry)).map(|(entry, offset)| {
            let source = Some(ContentSource::Round(Arc::clone(&round), offset));
            (entry.path.clone(), FileChange { entry: entry.clone(), source })
        });
    Ok(versions.collect())
}

fn begins_with(change: &FileChange, content: &EntryContent) -> io::Result<bool> {
    let Some(ContentSource::Layer { layer, path, .. }) = &change.source else { return Ok(false) };
    Ok(EntryContent::of_file(layer.file(path)?.take(content.length()))? == *content)
}

/// Fails if a closed file has changed while the round was written. A file that has only grown
/// passes: a log that is opened for each line would otherwise prevent every round.
pub(super) fn check_unchanged(changes: &StageChanges, written: &TreeIndex) -> io::Result<()> {
    for (change, entry) in
        changes.inside.values().zip(&written.entries).filter(|(_, entry)| entry.log_from.is_none())
    {
        let Some(ContentSource::Layer { layer, path, found }) = &change.source else { continue };
        let Some(content) = &entry.content else { continue };

        let current = layer
            .file(path)
            .and_then(|file| file.metadata())
            .map_err(|_| changed_meanwhile(path))?;
        if stamp(&current) == stamp(found) {
            continue;
        }

        let is_longer = current.ino() == found.ino()
            && current.len() > found.len()
            && content.length() == found.len();
        if !is_longer || !begins_with(change, content)? {
            return Err(changed_meanwhile(path));
        }
    }
    Ok(())
}
