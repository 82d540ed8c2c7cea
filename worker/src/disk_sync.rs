//! Syncs the files of finished tasks in the background, and tells the leader after a boot which
//! successes had not been synced (`task-execution.md` §15.7).
//!
//! A task may write anywhere, so a round syncs every local file system, and then moves the *mark*
//! in the data folder: the cluster time before which all successes are on the disk. The rounds run
//! on a thread of their own, and only a stopping worker waits for one. While a sync hangs or fails,
//! the mark stays where it is.

mod file_systems;
mod mark_file;
pub mod schedule;

use crate::machine::clock::HostClock;
use lote_types::model::Timestamp;
use parking_lot::{Condvar, Mutex, MutexGuard};
use schedule::{SyncRound, SyncSchedule};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The handle of the thread, which ends when the handle is dropped.
pub(crate) struct DiskSync(Arc<SyncThread>);

struct SyncThread {
    data_dir: PathBuf,
    clock: HostClock,
    state: Mutex<SyncState>,
    changed: Condvar,
}

struct SyncState {
    schedule: SyncSchedule,
    /// The real folders of the successes that await a sync.
    folders: BTreeSet<String>,
    is_in_round: bool,
    is_closed: bool,
}

impl DiskSync {
    pub fn start(data_dir: &Path, clock: HostClock) -> io::Result<Arc<DiskSync>> {
        let state = SyncState {
            schedule: SyncSchedule::new(mark_file::read(data_dir)),
            folders: BTreeSet::new(),
            is_in_round: false,
            is_closed: false,
        };
        let thread = Arc::new(SyncThread {
            data_dir: data_dir.to_owned(),
            clock,
            state: Mutex::new(state),
            changed: Condvar::new(),
        });

        let handle = DiskSync(Arc::clone(&thread));
        std::thread::Builder::new().name("disk-sync".to_owned()).spawn(move || thread.run())?;
        Ok(Arc::new(handle))
    }

    /// See [`SyncSchedule::unsynced_since`].
    pub fn unsynced_since(&self) -> Option<Timestamp> {
        self.0.state.lock().schedule.unsynced_since()
    }

    pub fn on_welcome(&self) {
        self.0.state.lock().schedule.on_welcome(self.0.clock.now());
        self.0.changed.notify_all();
    }

    /// `folder` is the task's real folder, if it has one.
    pub fn on_success(&self, folder: Option<&str>) {
        let mut state = self.0.state.lock();
        if let Some(folder) = folder.filter(|folder| !state.folders.contains(*folder)) {
            state.folders.insert(folder.to_owned());
        }
        if state.schedule.on_success(self.0.clock.now()) {
            self.0.changed.notify_all();
        }
    }

    /// Syncs for the last time, once the worker's actors have ended. Blocks for at most `timeout`.
    pub fn finish(&self, timeout: Duration) {
        let mut state = self.0.state.lock();
        state.schedule.on_stop(self.0.clock.now());
        self.0.changed.notify_all();

        let is_busy = |state: &mut SyncState| state.is_in_round || state.schedule.is_stopping();
        if self.0.changed.wait_while_for(&mut state, is_busy, timeout).timed_out() {
            tracing::warn!(
                "the files of the last tasks were not synced in time; if this machine restarts \
                 before its worker does, those tasks will count as failed"
            );
        }
    }
}

impl Drop for DiskSync {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl SyncThread {
    fn run(&self) {
        let mut state = self.state.lock();
        while !state.is_closed {
            let now = self.clock.now();
            if let Some(round) = state.schedule.next_round(now) {
                self.run_round(&mut state, round);
            } else if let Some(due_ms) = state.schedule.due_ms() {
                self.changed.wait_for(&mut state, Duration::from_millis(due_ms - now.ms));
            } else {
                self.changed.wait(&mut state);
            }
        }
    }

    fn run_round(&self, state: &mut MutexGuard<'_, SyncState>, round: SyncRound) {
        let folders =
            if round.syncs_files { std::mem::take(&mut state.folders) } else { BTreeSet::new() };

        state.is_in_round = true;
        let result = MutexGuard::unlocked(state, || {
            if round.syncs_files {
                let needed = folders.iter().map(Path::new).chain([&*self.data_dir]);
                file_systems::sync_all(&needed.collect::<Vec<_>>())?;
            }
            mark_file::write(&self.data_dir, round.mark)
        });
        state.is_in_round = false;

        if let Err(error) = result {
            tracing::warn!(
                %error,
                "could not sync the files of finished tasks; if this machine restarts before a \
                 sync succeeds, those tasks will count as failed"
            );
            state.folders.extend(folders);
            state.schedule.on_failure(self.clock.now());
        }
        self.changed.notify_all();
    }
}
