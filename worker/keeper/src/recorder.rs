//! The recorder thread: writes the exits of attempts, the marks of attempts that have exceeded
//! their memory limit, and those ids of main processes that their spawners could not write at once.
//!
//! Other threads only note in the state what is to be written. The recorder takes all of it as one
//! batch, and writes that without the lock. So a disk that hangs blocks no other thread.

use super::journal::Journal;
use super::pid_records::PidFile;
use super::protocol::wire::AttemptExit;
use super::{Keeper, KeeperState, log_line, sys};
use lote_types::spec::slurm::steps::OverMemory;
use parking_lot::MutexGuard;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

/// The exit journal is compacted once it reaches this size and has doubled since the last
/// compaction.
const COMPACTION_THRESHOLD_BYTES: u64 = 64 * 1024;
/// The pause before exits are written again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Once a batch has taken this long, the keeper works without waiting for its records. An exit is
/// then lost only if both keeper and worker die before the disk has recovered.
const SLOW_BATCH_MS: u64 = 1_000;

/// What the recorder has yet to write. Each attempt adds at most one exit and one mark.
#[derive(Debug, Default)]
pub(super) struct PendingRecords {
    /// The keys of the unacknowledged exits that are not in the journal.
    exits: BTreeSet<String>,
    memory_marks: Vec<(PathBuf, OverMemory)>,
    /// The number of calls of [`Keeper::request_recording`].
    requested: u64,
    /// How many of these requests the recorder has carried out, or tried to.
    handled: u64,
    /// When the recorder began the batch that it is writing.
    writing_since_ms: Option<u64>,
}

impl PendingRecords {
    pub(super) fn add_exit(&mut self, key: &str) {
        self.exits.insert(key.to_owned());
    }

    pub(super) fn remove_exit(&mut self, key: &str) {
        self.exits.remove(key);
    }

    pub(super) fn has_exits(&self) -> bool {
        !self.exits.is_empty()
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing_since_ms.is_some()
    }

    pub(super) fn add_memory_mark(&mut self, path: PathBuf, excess: OverMemory) {
        self.memory_marks.push((path, excess));
    }
}

impl Keeper {
    /// Has the recorder write what has been added to the state.
    pub(super) fn request_recording(&self, state: &mut KeeperState) {
        state.records.requested += 1;
        self.wake_recorder.notify_one();
    }

    /// Writes the ids of new main processes. If another thread is writing, the disk may hang, and
    /// only the recorder may wait for it. Call this without the lock.
    pub(super) fn record_pids(&self) {
        match self.pid_file.try_lock() {
            Some(file) => self.write_pids(&file),
            None => self.request_recording(&mut self.lock()),
        }
    }

    fn write_pids(&self, file: &PidFile) {
        let changes = self.lock().pid_records.take_changes();
        file.write(&changes);
    }

    /// Releases the lock until the recorder has handled all requests so far.
    pub(super) fn wait_until_recorded(&self, state: &mut MutexGuard<'_, KeeperState>) {
        let requested = state.records.requested;
        self.batch_recorded.wait_while(state, |state| state.records.handled < requested);
    }

    /// Like [`Keeper::wait_until_recorded`], but does not wait for a disk that hangs.
    pub(super) fn wait_briefly_until_recorded(&self, state: &mut MutexGuard<'_, KeeperState>) {
        let requested = state.records.requested;
        while state.records.handled < requested {
            let now_ms = sys::boottime_ms();
            let limit_ms = state.records.writing_since_ms.unwrap_or(now_ms) + SLOW_BATCH_MS;
            if now_ms >= limit_ms {
                return;
            }
            self.batch_recorded.wait_for(state, Duration::from_millis(limit_ms - now_ms));
        }
    }
}

/// Owns the journal of exits.
pub(super) struct Recorder {
    exit_journal: Journal<AttemptExit>,
    /// The size of `exit_journal` after the last compaction.
    compacted_bytes: u64,
    /// Whether the last write to `exit_journal` failed.
    is_failing: bool,
}

struct RecordBatch {
    /// The number of the last request that the batch covers.
    request: u64,
    memory_marks: Vec<(PathBuf, OverMemory)>,
    exits: Vec<AttemptExit>,
    /// Whether `exits` has all unacknowledged exits, and replaces the journal's content. There are
    /// always some while tasks upload their output.
    is_compaction: bool,
}

impl Recorder {
    pub(super) fn new(exit_journal: Journal<AttemptExit>) -> Recorder {
        Recorder { exit_journal, compacted_bytes: 0, is_failing: false }
    }

    pub(super) fn run(mut self, keeper: &Keeper) {
        loop {
            let batch = self.next_batch(keeper);
            keeper.write_pids(&keeper.pid_file.lock());
            write_memory_marks(&batch.memory_marks);
            self.write_exits(&batch);

            let mut state = keeper.lock();
            if self.is_failing {
                state.records.exits.extend(batch.exits.into_iter().map(|exit| exit.key));
            }
            state.records.handled = batch.request;
            state.records.writing_since_ms = None;
            keeper.batch_recorded.notify_all();
            keeper.send_recorded_events(&mut state);
        }
    }

    fn next_batch(&self, keeper: &Keeper) -> RecordBatch {
        let mut state = keeper.lock();
        let is_idle = |state: &mut KeeperState| state.records.handled == state.records.requested;
        if state.records.exits.is_empty() {
            keeper.wake_recorder.wait_while(&mut state, is_idle);
        } else {
            keeper.wake_recorder.wait_while_for(&mut state, is_idle, RETRY_INTERVAL);
        }
        state.records.writing_since_ms = Some(sys::boottime_ms());

        let keys = std::mem::take(&mut state.records.exits);
        let exited = &state.table.exited;
        let is_compaction =
            self.exit_journal.length() > COMPACTION_THRESHOLD_BYTES.max(2 * self.compacted_bytes);
        let exits = if is_compaction {
            exited.values().map(|(exit, _)| exit.clone()).collect()
        } else {
            keys.iter().filter_map(|key| exited.get(key)).map(|(exit, _)| exit.clone()).collect()
        };

        RecordBatch {
            request: state.records.requested,
            memory_marks: std::mem::take(&mut state.records.memory_marks),
            exits,
            is_compaction,
        }
    }

    /// Logs once that the journal cannot be written, and once that it has recovered.
    fn write_exits(&mut self, batch: &RecordBatch) {
        let written = if batch.is_compaction {
            let replaced = self.exit_journal.replace(&batch.exits);
            self.compacted_bytes = self.exit_journal.length();
            replaced
        } else if batch.exits.is_empty() {
            return;
        } else {
            self.exit_journal.append(&batch.exits)
        };

        let count = batch.exits.len();
        match &written {
            Err(error) if !self.is_failing => log_line(&format!(
                "could not record the exit statuses of {count} tasks (will retry): {error}"
            )),
            Ok(()) if self.is_failing => log_line(&format!(
                "recorded the exit statuses of {count} tasks, which could not be written earlier"
            )),
            _ => {}
        }
        self.is_failing = written.is_err();
    }
}

/// Ignores errors: `srun` then merely cannot report why a process was killed.
fn write_memory_marks(marks: &[(PathBuf, OverMemory)]) {
    for (path, excess) in marks {
        // `create_new` avoids following a symlink that the task made.
        if let Ok(file) = File::create_new(path) {
            let _ = serde_json::to_writer(file, excess);
        }
    }
}
