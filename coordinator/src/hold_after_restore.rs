//! Holds the jobs and tokens of a cluster that was restored from a backup. The jobs may have run
//! since, and would overwrite their own results. The tokens may have been revoked.
//!
//! `lote restore` leaves the state as it was, so that its hash can be compared, and only marks the
//! folder. The coordinator holds both at its first start, before any worker or client can connect,
//! and then removes the mark.

mod credentials;

use crate::engine::Engine;
use crate::membership::members::propose_with_retry;
use crate::service::Error;
use lote_core::state::{Action, JobRecord};
use lote_types::model::JobKey;
use std::fs::{self, File};
use std::io;
use std::path::Path;

const MARKER_FILE: &str = "restored";
const JOBS_PER_COMMAND: usize = 100;
/// The command that releases all restored jobs.
pub const RELEASE_COMMAND: &str = "lote job release --restored";

/// Marks a coordinator's folder as freshly restored.
pub fn mark(folder: &Path) -> io::Result<()> {
    File::create(folder.join(MARKER_FILE))?;
    File::open(folder)?.sync_all()
}

/// Whether no coordinator has started on the folder since its restore.
pub fn is_marked(folder: &Path) -> io::Result<bool> {
    folder.join(MARKER_FILE).try_exists()
}

/// Holds the open jobs and the tokens if the folder has the mark.
pub(crate) async fn hold_if_marked(engine: &Engine, folder: &Path) -> Result<(), Error> {
    let marker = folder.join(MARKER_FILE);
    let failed = |source| Error::Folder { path: marker.clone(), source };
    if !is_marked(folder).map_err(failed)? {
        return Ok(());
    }

    let jobs: Vec<JobRecord> =
        engine.read(|cluster| cluster.jobs_to_hold_after_restore().cloned().collect());
    if !jobs.is_empty() {
        hold(engine, &jobs).await?;
    }
    credentials::suspend(engine).await?;

    fs::remove_file(&marker).and_then(|()| File::open(folder)?.sync_all()).map_err(failed)
}

async fn hold(
    engine: &Engine,
    jobs: &[JobRecord],
) -> Result<(), crate::membership::members::Error> {
    let ids = jobs.iter().map(|job| job.id.as_str()).collect::<Vec<_>>().join(" ");

    let keys: Vec<JobKey> = jobs.iter().map(|job| job.key).collect();
    for action in actions(&keys, true) {
        propose_with_retry(engine, action).await??;
    }
    tracing::warn!(
        "the restored jobs are on hold, because they may already have run since the backup was \
         made; release them with `{RELEASE_COMMAND}`. The held jobs are: {ids}"
    );
    Ok(())
}

/// The commands that hold or release restored jobs.
pub(crate) fn actions(jobs: &[JobKey], are_held: bool) -> impl Iterator<Item = Action> {
    jobs.chunks(JOBS_PER_COMMAND)
        .map(move |jobs| Action::RestoredJobs { jobs: jobs.to_vec(), are_held })
}
