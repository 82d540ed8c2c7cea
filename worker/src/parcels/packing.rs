//! Packs the parcel of a worker that leaves.
//!
//! The results can be packed ahead, while their uploads are still being tried. So a worker knows
//! that its parcel fits before it gives its allocation up.

use super::{
    CONTENTS_FILE, ENDS_FILE, IDENTITY_FILE, Outbox, Parcel, ParcelContents, ParcelState,
    RESULTS_FOLDER, end_of,
};
use crate::session::saved_ends;
use crate::snapshots::SnapshotStore;
use crate::snapshots::packed_result::ResultLabel;
use crate::snapshots::rescue::{RescueTarget, UnsentResult, result_name};
use crate::snapshots::staging_folder::Stage;
use crate::spans::blocking;
use crate::temporary::handover::Handover;
use crate::{Worker, WorkerConfig};
use lote_keeper::remove_tree::remove_tree;
use lote_shared::network::PeerId;
use lote_types::protocol::host::SavedEnds;
use lote_types::protocol::snapshot_results::ResultKind;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Clones share the parcel.
#[derive(Clone)]
pub struct Packer {
    draft: Parcel,
    identity_file: PathBuf,
    coordinator: PeerId,
    snapshots: Arc<SnapshotStore>,
    handover: Arc<Handover>,
    /// The results in the draft, by their names.
    packed: Arc<Mutex<BTreeMap<String, ResultLabel>>>,
}

/// What a worker has left behind.
#[derive(Debug, Default)]
pub struct Departure {
    pub parcel: Option<PathBuf>,
    pub unsent: Vec<UnsentResult>,
}

/// What a draft holds, and lacks.
#[derive(Default)]
struct DraftSummary {
    stages: Vec<Stage>,
    failures: Vec<io::Error>,
}

impl Packer {
    /// `None` unless `config`, with which the worker was started, makes it temporary.
    pub fn new(worker: &Worker, config: &WorkerConfig, outbox: Outbox) -> Option<Packer> {
        let (coordinator, _) = config.coordinators.first()?;
        Some(Packer {
            draft: Parcel { outbox, worker: config.name.clone(), state: ParcelState::Draft },
            identity_file: config.data_dir.join(IDENTITY_FILE),
            coordinator: *coordinator,
            snapshots: Arc::clone(&worker.snapshots),
            handover: Arc::clone(&config.temporary.as_ref()?.handover),
            packed: Arc::default(),
        })
    }

    /// Whether the cluster waits for parcels; see [`Outbox::open`].
    pub fn is_allowed(&self) -> bool {
        self.draft.outbox.folder.is_dir()
    }

    /// Packs the results of the attempts that have ended. The worker continues undisturbed.
    pub async fn pack_ahead(&self) -> io::Result<()> {
        let this = self.clone();
        let mut summary = blocking(move || this.write_draft(SavedEnds(Vec::new()))).await?;
        summary.failures.pop().map_or(Ok(()), Err)
    }

    /// Deletes what was packed ahead. Blocking.
    pub fn discard(&self) {
        self.packed.lock().clear();
        if let Err(error) = remove_tree(&self.draft.path()) {
            tracing::warn!(%error, "could not delete {}", self.draft.path().display());
        }
    }

    /// Like [`Worker::leave`], but packs what the cluster lacks. It rescues only the results that
    /// cannot be packed, unless `rescues_all` is set.
    pub async fn leave(self, worker: Worker, rescues_all: bool) -> Departure {
        self.handover.request();
        worker.stop_and_save(move || self.depart(rescues_all)).await
    }

    fn depart(&self, rescues_all: bool) -> Departure {
        let sealed = self.seal().unwrap_or_else(|error| {
            tracing::warn!(%error, "could not pack the results; their tasks will run again");
            None
        });
        self.discard();

        let (parcel, stages) = sealed.unzip();
        let stages = stages.unwrap_or_default();
        if !rescues_all {
            stages.iter().for_each(|stage| self.snapshots.discard(&stage.0));
        }

        let target = RescueTarget {
            folder: self.draft.outbox.rescued.clone(),
            worker_name: self.draft.worker.clone(),
        };
        let mut unsent = self.snapshots.rescue_results(Some(&target));
        unsent.retain(|result| match result {
            UnsentResult::Left { path, .. } => stages.iter().all(|stage| stage.upper(0) != *path),
            UnsentResult::Rescued(_) => true,
        });
        unsent.extend(self.handover.unstored_results());
        Departure { parcel, unsent }
    }

    /// Returns the finished parcel's path and the stages in it; `None` if no parcel is needed.
    fn seal(&self) -> io::Result<Option<(PathBuf, Vec<Stage>)>> {
        let Some(ends) = self.handover.ends.lock().take() else { return Ok(None) };
        if ends.0.is_empty() && !self.snapshots.has_results_to_send() {
            return Ok(None);
        }

        let summary = self.write_draft(ends)?;
        for error in &summary.failures {
            tracing::warn!(%error, "could not pack the files of a task");
        }

        let parcel = self.draft.change_state(ParcelState::Ready)?;
        Ok(Some((parcel.path(), summary.stages)))
    }

    fn write_draft(&self, mut ends: SavedEnds) -> io::Result<DraftSummary> {
        let folder = self.draft.path();
        DirBuilder::new().recursive(true).mode(0o700).create(folder.join(RESULTS_FOLDER))?;

        let mut summary = DraftSummary::default();
        for (stage, kind) in self.snapshots.results_to_send() {
            self.add_result(stage, kind, &mut summary);
        }

        let mut logs = Vec::new();
        for attempt in self.handover.attempts() {
            let is_whole = attempt
                .result
                .is_none_or(|(stage, kind)| self.add_result(stage, kind, &mut summary));
            match end_of(&mut ends, attempt.producer.attempt) {
                // The wait for a connection is no part of the task's duration.
                Some(Some(end)) if is_whole => end.at = attempt.at,
                // A task must not count as done without its files.
                Some(end) => *end = None,
                None => {}
            }

            match attempt.logs.map(|logs| logs.read_ends()) {
                Some(Ok((log_ends, content))) => {
                    write_synced(&self.draft.logs_file(logs.len()), &content)?;
                    logs.push((attempt.producer, log_ends));
                }
                Some(Err(error)) => tracing::warn!(%error, "could not read the logs of a task"),
                None => {}
            }
        }

        let results = self.packed.lock().clone();
        let contents = ParcelContents { coordinator: self.coordinator.to_string(), results, logs };
        write_synced(&folder.join(CONTENTS_FILE), &serde_json::to_vec(&contents)?)?;
        write_synced(&folder.join(ENDS_FILE), &saved_ends::encode(&ends)?)?;
        write_synced(&folder.join(IDENTITY_FILE), &fs::read(&self.identity_file)?)?;

        File::open(folder.join(RESULTS_FOLDER))?.sync_all()?;
        File::open(folder)?.sync_all()?;
        Ok(summary)
    }

    /// Returns whether the draft now has all that the stage has to store.
    fn add_result(&self, stage: Stage, kind: ResultKind, summary: &mut DraftSummary) -> bool {
        let name = result_name(&stage, &self.draft.worker);
        let mut packed = self.packed.lock();

        if !packed.contains_key(&name) {
            match self.snapshots.pack(&stage, kind, &self.draft.result(&name)) {
                Ok(label) => packed.extend(label.map(|label| (name, label))),
                Err(error) => {
                    summary.failures.push(error);
                    return false;
                }
            }
        }
        summary.stages.push(stage);
        true
    }
}

fn write_synced(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}
