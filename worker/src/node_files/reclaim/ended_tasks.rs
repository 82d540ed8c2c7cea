//! The directories of ended tasks from which files may be removed.
//!
//! A directory is added once its attempt is over, and is forgotten before another attempt uses it.
//! A file is unlinked only under the lock of this list, so a running task never loses one.

use super::unchanged_file::{UnchangedFile, WhyKept};
use crate::disk::layout::job_path;
use crate::node_files::cluster_files::{self, RecordedFile, RemovalLine, TaskRecords};
use crate::snapshots::copied_up::CopyFinder;
use crate::transfer::cluster_copy::FileRole;
use lote_shared::chunks::ChunkStore;
use lote_types::protocol::files::RemovedFile;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The pause before files that were open or not confirmed are tried again.
const RETRY_PAUSE_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct EndedTasks {
    pending: Mutex<BTreeMap<TaskRecords, PendingTask>>,
    added_count: AtomicU64,
    /// Tells that a task has been marked as disposable.
    pub(super) marked: Notify,
}

#[derive(Debug)]
struct PendingTask {
    /// Tells this attempt from others that have used the same directory.
    number: u64,
    ended: SystemTime,
    /// The indexes of the listed files that are gone, or stay for good.
    settled: BTreeSet<usize>,
    /// Known once the list has been read.
    file_count: Option<usize>,
    /// Whether the task's job may read the files, and is not known to have ended.
    is_read_by_job: bool,
    /// Set if the files go even while the disk has room. It is the time of the task's end.
    disposable_since_ms: Option<u64>,
    retry_at_ms: u64,
    retry_inputs_at_ms: u64,
}

impl PendingTask {
    fn is_due(&self, stage: RemovalStage, now_ms: u64) -> bool {
        let is_in_stage = match stage {
            RemovalStage::Disposable { ended_by_ms } => {
                !self.is_read_by_job && self.disposable_since_ms.is_some_and(|ms| ms <= ended_by_ms)
            }
            RemovalStage::Unused => !self.is_read_by_job,
            RemovalStage::InputsOfJobs => self.is_read_by_job && self.retry_inputs_at_ms <= now_ms,
            RemovalStage::Everything => true,
        };
        is_in_stage && self.retry_at_ms <= now_ms
    }
}

/// The groups of files, in the order in which a pass removes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RemovalStage {
    /// The files that need not wait for a full disk, of the tasks that have ended by this time.
    Disposable {
        ended_by_ms: u64,
    },
    /// The files that no job is expected to read.
    Unused,
    /// The inputs that an unfinished job may read.
    InputsOfJobs,
    Everything,
}

impl RemovalStage {
    fn includes(self, file: &RecordedFile) -> bool {
        self != RemovalStage::InputsOfJobs || file.copy.role == FileRole::Input
    }
}

/// An ended attempt, as a pass has found it.
#[derive(Debug, Clone)]
pub(super) struct EndedTask {
    records: TaskRecords,
    number: u64,
    stage: RemovalStage,
    pub ended: SystemTime,
}

impl EndedTasks {
    /// Adds the tasks that ended before this worker started. Blocking.
    pub fn load(&self, data_dir: &Path) {
        for records in cluster_files::find_all(data_dir) {
            // A new attempt may have taken the directory since the search found it.
            let _ = self.add_listed(records);
        }
    }

    /// Allows these files to be removed. No process of their task may be left. Blocking.
    pub fn add(&self, records: TaskRecords, files: &[RecordedFile]) -> io::Result<()> {
        records.write_list(files)?;
        self.add_listed(records)
    }

    fn add_listed(&self, records: TaskRecords) -> io::Result<()> {
        let mut pending = self.pending.lock();
        let task = PendingTask {
            ended: records.listed_at()?,
            number: self.added_count.fetch_add(1, Ordering::Relaxed),
            settled: BTreeSet::new(),
            file_count: None,
            is_read_by_job: records.is_read_by_job(),
            disposable_since_ms: None,
            retry_at_ms: 0,
            retry_inputs_at_ms: 0,
        };
        pending.insert(records, task);
        Ok(())
    }

    /// Lets the files of an added task go although the disk has room. This is not saved.
    pub fn mark_disposable(&self, records: &TaskRecords, now_ms: u64) {
        if let Some(task) = self.pending.lock().get_mut(records) {
            task.disposable_since_ms = Some(now_ms);
            self.marked.notify_one();
        }
    }

    /// When the last of the tasks ended whose files are still to be disposed of.
    pub(super) fn last_disposable_ms(&self) -> Option<u64> {
        self.pending.lock().values().filter_map(|task| task.disposable_since_ms).max()
    }

    /// Leaves the remaining files of a task until the disk is low.
    pub(super) fn end_disposal(&self, task: &EndedTask) {
        if let Some(mut pending) = self.lock(task) {
            pending.disposable_since_ms = None;
        }
    }

    /// Must be called before another attempt uses the directory. Blocking.
    pub fn erase(&self, records: &TaskRecords) -> io::Result<()> {
        let mut pending = self.pending.lock();
        pending.remove(records);
        records.erase()
    }

    /// Forgets a directory that is being deleted, together with its records.
    pub fn forget(&self, records: &TaskRecords) {
        self.pending.lock().remove(records);
    }

    pub fn forget_node(&self, node_root: &Path) {
        self.pending.lock().retain(|records, _| records.node_root != node_root);
    }

    /// Whether files on this node are being kept until the job has ended.
    pub fn waits_for_job(&self, node_root: &Path, job_id: &str) -> bool {
        tasks_of_job(&mut self.pending.lock(), node_root, job_id).any(|task| task.is_read_by_job)
    }

    /// This is not saved, because a restarted node asks about all its jobs again.
    pub fn on_job_ended(&self, node_root: &Path, job_id: &str) {
        for task in tasks_of_job(&mut self.pending.lock(), node_root, job_id) {
            task.is_read_by_job = false;
        }
    }

    pub(super) fn added_count(&self) -> u64 {
        self.added_count.load(Ordering::Relaxed)
    }

    pub(super) fn oldest_first(&self, stage: RemovalStage, now_ms: u64) -> Vec<EndedTask> {
        let pending = self.pending.lock();
        let due = pending.iter().filter(|(_, task)| task.is_due(stage, now_ms));
        let mut tasks: Vec<EndedTask> = due
            .map(|(records, task)| EndedTask {
                records: records.clone(),
                number: task.number,
                stage,
                ended: task.ended,
            })
            .collect();
        tasks.sort_by_key(|task| (task.ended, task.number));
        tasks
    }

    /// Locks the list, unless the directory has ceased to be that of this attempt.
    fn lock(&self, task: &EndedTask) -> Option<MappedMutexGuard<'_, PendingTask>> {
        let found = MutexGuard::try_map(self.pending.lock(), |pending| {
            pending.get_mut(&task.records).filter(|pending| pending.number == task.number)
        });
        found.ok()
    }

    /// Returns the files with their indexes. A damaged list keeps all its files. Blocking.
    pub(super) fn unsettled_files(&self, task: &EndedTask) -> Vec<(usize, RecordedFile)> {
        let files = task.records.read_list().unwrap_or_default();
        let Some(mut pending) = self.lock(task) else { return Vec::new() };

        pending.file_count = Some(files.len());
        files
            .into_iter()
            .enumerate()
            .filter(|(index, file)| task.stage.includes(file) && !pending.settled.contains(index))
            .collect()
    }

    pub(super) fn settle(&self, task: &EndedTask, index: usize) {
        if let Some(mut pending) = self.lock(task) {
            pending.settled.insert(index);
        }
    }

    /// Records that all files of the task in its stage were tried.
    pub(super) fn put_off(&self, task: &EndedTask, now_ms: u64) {
        let mut pending = self.pending.lock();
        let found = pending.get_mut(&task.records).filter(|found| found.number == task.number);
        let Some(found) = found else { return };

        if task.stage == RemovalStage::InputsOfJobs {
            found.retry_inputs_at_ms = now_ms + RETRY_PAUSE_MS;
        } else {
            found.retry_at_ms = now_ms + RETRY_PAUSE_MS;
        }
        if found.file_count == Some(found.settled.len()) {
            pending.remove(&task.records);
        }
    }

    /// Removes those of the files that are unchanged and not open. Returns whether it has removed
    /// any. Blocking.
    pub(super) fn remove(
        &self,
        task: &EndedTask,
        files: Vec<(usize, RecordedFile)>,
        cache: &ChunkStore,
        cancel: &CancellationToken,
    ) -> bool {
        let finder = CopyFinder::default();
        let mut verified = Vec::new();
        let mut removals = Vec::new();
        for (index, recorded) in files {
            // An input that was uploaded again is listed twice.
            if removals.iter().any(|removal: &RemovalLine| removal.path == recorded.path) {
                continue;
            }

            match UnchangedFile::verify(&task.records, &recorded, &finder, cache, cancel) {
                Ok(file) => {
                    let RecordedFile { path, copy } = recorded;
                    let properties = file.properties();
                    let removed =
                        RemovedFile { blob: copy.blob, content: copy.content, properties };
                    removals.push(RemovalLine { path: path.clone(), file: Some(removed) });
                    verified.push((index, path, file));
                }
                Err(WhyKept::ForGood) => self.settle(task, index),
                Err(WhyKept::ForNow) => {}
            }
        }
        if verified.is_empty() {
            return false;
        }

        if let Err(error) = self.write_durably(task, &removals) {
            tracing::warn!(
                task = %task.records.task_path.display(),
                %error,
                "could not record the removal of a task's stored files, so they stay"
            );
            return false;
        }

        let mut removed_count = 0;
        for (index, path, file) in &verified {
            let Some(mut pending) = self.lock(task) else { break };
            let unlinked = if pending.is_read_by_job {
                file.replace_with_placeholder(&task.records)
            } else {
                file.unlink()
            };
            if unlinked != Err(WhyKept::ForNow) {
                pending.settled.insert(*index);
            }

            removed_count += usize::from(unlinked.is_ok());
            if unlinked.is_err() {
                // If this fails, the file on the disk still hides the earlier line.
                let line = RemovalLine { path: path.clone(), file: None };
                let _ = task.records.append_removals(&[line]);
            }
        }

        if removed_count > 0 {
            log_removal(task, removed_count);
        }
        removed_count > 0
    }

    fn write_durably(&self, task: &EndedTask, removals: &[RemovalLine]) -> io::Result<()> {
        let Some(pending) = self.lock(task) else { return Ok(()) };
        let file = task.records.append_removals(removals)?;
        drop(pending);

        file.sync_all()
    }
}

fn tasks_of_job<'a>(
    pending: &'a mut BTreeMap<TaskRecords, PendingTask>,
    node_root: &Path,
    job_id: &str,
) -> impl Iterator<Item = &'a mut PendingTask> {
    let tasks = job_path(job_id).map(|path| {
        let job = TaskRecords { node_root: node_root.to_owned(), task_path: path.into() };
        pending.range_mut(job.clone()..).take_while(move |(records, _)| {
            records.node_root == job.node_root && records.task_path.starts_with(&job.task_path)
        })
    });
    tasks.into_iter().flatten().map(|(_, task)| task)
}

fn log_removal(task: &EndedTask, files: usize) {
    let directory = task.records.task_path.display();
    if matches!(task.stage, RemovalStage::Disposable { .. }) {
        tracing::debug!(%directory, files, "removed a successful task's copies of stored files");
    } else if task.stage == RemovalStage::Unused {
        tracing::info!(%directory, files, "removed copies of stored files to free disk space");
    } else {
        tracing::warn!(
            %directory,
            files,
            "the disk is almost full, so copies of stored files were removed although their job \
             may still read them"
        );
    }
}
