//! Builds a snapshot while entries are still being applied.
//!
//! ```text
//! lote-raft (a task)    lote-apply                                   a thread for blocking work
//! begin ──────────────► freeze the rows at this position
//!                       … entries, each keeping aside what it changes …
//! next slice ─────────► read a slice                       ┐
//!                       … entries …                        │ until the last one
//! write ───────────────────────────────────────────────────────────► the file
//! finish ──────────────────────────────────────────────────────────► sync, name, flush the store
//! end ────────────────► it is the current one
//! ```
//! An entry waits for at most one slice (a batch of rows, see [`SLICE`]), and the apply thread
//! never waits for the disk between entries. The saved old value of a changed row takes memory
//! until the build has read that row, so slices grow with the saved rows, up to [`SLICE_GROWTH`]
//! times. If the saved rows still reach [`SAVED_BYTES_MAX`], entries wait until a slice frees
//! memory. The build is not aborted, because under constant load it would never succeed, and the
//! log would grow for ever.
//!
//! Installing a snapshot aborts the build, because the frozen rows are no longer this member's
//! state. A full disk aborts it too; the old snapshot stays, and the build is retried after a
//! pause. openraft is not informed: it would treat an error as fatal, and would ask again at once
//! if it got the old snapshot.

use super::applied_position::Applied;
use super::applier::{Applier, ApplierStatus, Error};
use super::command_machine::CommandMachine;
use super::snapshot::{self, SnapshotFile, SnapshotWriter};
use super::state_machine::StateMachine;
use crate::replication::openraft_types::{MemberId, RaftMember};
use crate::sled_store::{self, ReadView, Row, RowSliceLimits, RowStore};
use openraft::SnapshotMeta;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The amount of rows that a snapshot build reads in one step, which takes a millisecond or two.
/// The amount grows while the build holds copies of changed rows.
const SLICE: RowSliceLimits = RowSliceLimits { rows: 1_024, bytes: 256 * 1024 };
const SLICE_GROWTH: usize = 8;
/// Applying pauses while the build's copies of changed rows exceed this many bytes. One batch can
/// overshoot the limit.
const SAVED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The first pause after a build failed on a full disk. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The applier's state for a running snapshot build.
#[derive(Debug)]
pub struct RunningBuild {
    number: u64,
    read_view: ReadView,
}

/// The view of the rows that [`Applier::begin_build`] froze.
pub struct SnapshotBuild {
    number: u64,
    position: Applied,
    store: Arc<dyn RowStore>,
    create: Box<dyn FnOnce() -> Result<SnapshotWriter, snapshot::Error> + Send>,
}

/// The result of reading one batch of rows for a snapshot.
#[derive(Debug, PartialEq, Eq)]
pub enum SnapshotSlice {
    Rows(Vec<Row>),
    Last,
    /// An installed snapshot has replaced the frozen state.
    Superseded,
}

impl RunningBuild {
    pub fn new(number: u64, store: Arc<dyn RowStore>) -> RunningBuild {
        RunningBuild { number, read_view: ReadView::new(store) }
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Saves the old values of these rows. Call this before an entry's rows are written.
    pub fn before_write<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]>,
        status: &ApplierStatus,
    ) -> Result<(), sled_store::Error> {
        self.read_view.before_write(keys)?;
        status.set_backpressure(self.read_view.kept_bytes() > SAVED_BYTES_MAX);
        Ok(())
    }

    fn next_slice(&mut self, status: &ApplierStatus) -> Result<SnapshotSlice, sled_store::Error> {
        let slice = self.read_view.next_slice(slice_max(self.read_view.kept_bytes()))?;
        status.set_backpressure(self.read_view.kept_bytes() > SAVED_BYTES_MAX);
        Ok(slice.map_or(SnapshotSlice::Last, SnapshotSlice::Rows))
    }
}

/// The size limit of the next batch of rows to read. The limit grows with `kept_bytes`, the size of
/// the saved old row values.
fn slice_max(kept_bytes: usize) -> RowSliceLimits {
    let grow = |base: usize| {
        base + base * (SLICE_GROWTH - 1) * kept_bytes.min(SAVED_BYTES_MAX) / SAVED_BYTES_MAX
    };
    RowSliceLimits { rows: grow(SLICE.rows), bytes: grow(SLICE.bytes) }
}

impl<M: CommandMachine> Applier<M> {
    /// Takes a point-in-time view of the rows for a new snapshot. Returns `None` if the current
    /// snapshot is already at this position.
    pub fn begin_build(&mut self) -> Result<Option<SnapshotBuild>, Error> {
        self.check_running()?;
        let position = self.applied().clone();
        if position.id.is_some()
            && self.snapshots().current().is_some_and(|(current, _)| *current == position)
        {
            return Ok(None);
        }

        let create = Box::new(self.snapshots().writer(&position));
        let (number, store) = self.start_build();
        Ok(Some(SnapshotBuild { number, position, store, create }))
    }

    /// Reads the next batch of rows for the snapshot build `number`.
    pub fn next_slice(&mut self, number: u64) -> Result<SnapshotSlice, Error> {
        let status = self.view();
        match self.build_mut().filter(|build| build.number == number) {
            Some(build) => Ok(build.next_slice(&status)?),
            None => Ok(SnapshotSlice::Superseded),
        }
    }

    /// Stops saving old rows. A finished file becomes the current snapshot, unless a newer snapshot
    /// exists. Returns the obsolete file.
    pub fn end_build(&mut self, number: u64, built: Option<(Applied, PathBuf)>) -> Option<PathBuf> {
        self.drop_build(number);
        built.and_then(|(position, path)| self.snapshots_mut().keep(position, path))
    }
}

/// A drop guard that unblocks waiting entries, however the build ends.
struct BackpressureGuard(Arc<ApplierStatus>);

impl Drop for BackpressureGuard {
    fn drop(&mut self) {
        self.0.set_backpressure(false);
    }
}

type CurrentSnapshot = Option<(SnapshotMeta<MemberId, RaftMember>, SnapshotFile)>;

/// Builds a snapshot, waiting for disk space if necessary, and returns the newest snapshot. A state
/// machine without its own thread cannot wait, so on a full disk it returns the old snapshot.
pub async fn build<M: CommandMachine>(machine: &StateMachine<M>) -> Result<CurrentSnapshot, Error> {
    loop {
        match try_build(machine).await {
            Ok(()) => {
                machine.view().set_snapshot_error(None);
                break;
            }
            Err(error) if is_transient(&error) => {
                let failures = machine.view().set_snapshot_error(Some(error.to_string()));
                let pause =
                    PAUSE_MIN.saturating_mul(1 << failures.saturating_sub(1).min(6)).min(PAUSE_MAX);
                let again_in_s = pause.as_secs();
                tracing::warn!(
                    %error,
                    again_in_s,
                    "could not write a snapshot of the cluster's state; keeping the previous \
                     snapshot and the log, and trying again later"
                );
                if !machine.pause(pause).await {
                    break;
                }
            }
            Err(error) => return Err(error),
        }
    }

    machine.call(|applier| Ok(applier.current_snapshot())).await
}

/// Whether the error is temporary and has damaged nothing.
fn is_transient(error: &Error) -> bool {
    // The store reports a full disk as `Unflushed`; corruption gives a different error.
    matches!(error, Error::Snapshot(snapshot::Error::NoRoom { .. }) | Error::Unflushed(_))
}

async fn try_build<M: CommandMachine>(machine: &StateMachine<M>) -> Result<(), Error> {
    let Some(started) = machine.call(Applier::begin_build).await? else { return Ok(()) };
    let SnapshotBuild { number, position, store, create } = started;

    let guard = BackpressureGuard(machine.view());
    let written = write_slices(machine, number, store, create).await;
    let path = match written {
        Ok(path) => path,
        Err(error) => {
            let _ = machine.call(move |applier| Ok(applier.end_build(number, None))).await;
            return Err(error);
        }
    };
    drop(guard);

    let built = path.map(|path| (position, path));
    let old = machine.call(move |applier| Ok(applier.end_build(number, built))).await?;
    if let Some(old) = old {
        // Ignore a failed removal: it only wastes space until the next start removes the file.
        let _ = machine.blocking(move || std::fs::remove_file(old)).await?;
    }
    Ok(())
}

/// Writes the snapshot file in batches of rows. Returns the path, or `None` if an installed
/// snapshot superseded the build.
async fn write_slices<M: CommandMachine>(
    machine: &StateMachine<M>,
    number: u64,
    store: Arc<dyn RowStore>,
    create: Box<dyn FnOnce() -> Result<SnapshotWriter, snapshot::Error> + Send>,
) -> Result<Option<PathBuf>, Error> {
    let mut writer = machine.blocking(create).await??;
    loop {
        let rows = match machine.call(move |applier| applier.next_slice(number)).await? {
            SnapshotSlice::Rows(rows) => rows,
            SnapshotSlice::Last => break,
            SnapshotSlice::Superseded => {
                machine.blocking(move || drop(writer)).await?;
                return Ok(None);
            }
        };

        let write = move || writer.write(&rows).map(|()| writer);
        writer = machine.blocking(write).await??;
    }

    let finish = move || -> Result<PathBuf, Error> {
        // The log may be purged next, so the store must be durable first.
        store.flush().map_err(|error| match error {
            sled_store::Error::Io(reason) | sled_store::Error::Full(reason) => {
                Error::Unflushed(reason)
            }
            damaged => damaged.into(),
        })?;
        Ok(writer.finish()?)
    };
    machine.blocking(finish).await?.map(Some)
}

#[cfg(test)]
mod tests;
