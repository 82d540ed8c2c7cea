//! Stops the task that is filling the disk (`files-and-storage.md` §11). [`blame`] decides.
//!
//! A coordinator on the same disk pauses when the disk is full, and then cannot even cancel that
//! task. The keeper limits only the logs that it copies, and not the files that a task writes
//! itself. The fuller the disk is, the more often it is measured.

mod blame;

use self::blame::{Culprit, DiskLevel, GrowthJudge, TaskNumber};
use super::health::WorkerDisk;
use super::layout::TaskLayout;
use super::space::{allocated_bytes, disk_usage, last_reserve_for, wanted_free_bytes};
use lote_shared::large_files::LargeFile;
use lote_types::format::size;
use lote_types::model::{FailureInfo, OutputTo};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// The number of killed tasks whose redirected logs are remembered.
const CULPRITS_MAX: usize = 16;

/// Watches the disk for all nodes of a host.
pub(crate) struct DiskWatch {
    data_dir: PathBuf,
    disk: WorkerDisk,
    /// The free space that nodes need to accept tasks.
    reserved_bytes: u64,
    tasks: Mutex<BTreeMap<TaskNumber, Weak<WatchedTask>>>,
    next_number: AtomicU64,
    task_added: Arc<Notify>,
    /// Notified at each check that finds less free space than the worker wants.
    pub space_wanted: Notify,
    judge: Mutex<GrowthJudge>,
    /// The redirected logs of the tasks that were killed last, the oldest first.
    culprits: Mutex<Vec<OutputTo>>,
}

/// The files of a running attempt.
pub(crate) struct WatchedTask {
    directories: TaskLayout,
    stage: PathBuf,
    /// The files to which the output is redirected.
    redirected_logs: OutputTo,
    /// Why the task has to stop.
    pub verdict: OnceLock<String>,
    pub blamed: Notify,
}

impl DiskWatch {
    /// Watches until the result is dropped. Must be called on a tokio runtime.
    pub fn start(data_dir: PathBuf, disk: WorkerDisk, reserved_bytes: u64) -> Arc<DiskWatch> {
        let task_added = Arc::new(Notify::new());
        let watch = Arc::new(DiskWatch {
            data_dir,
            disk,
            reserved_bytes,
            tasks: Mutex::default(),
            next_number: AtomicU64::new(0),
            task_added: Arc::clone(&task_added),
            space_wanted: Notify::new(),
            judge: Mutex::default(),
            culprits: Mutex::default(),
        });

        let weak = Arc::downgrade(&watch);
        tokio::spawn(async move {
            while let Some(watch) = weak.upgrade() {
                match tokio::task::spawn_blocking(move || watch.check()).await {
                    Ok(Some(pause)) => tokio::time::sleep(pause).await,
                    Ok(None) | Err(_) => task_added.notified().await,
                }
            }
        });
        watch
    }

    /// Watches a task until the result is dropped.
    pub fn add(
        &self,
        directories: TaskLayout,
        stage: PathBuf,
        redirected_logs: OutputTo,
    ) -> Arc<WatchedTask> {
        let task = Arc::new(WatchedTask {
            directories,
            stage,
            redirected_logs,
            verdict: OnceLock::new(),
            blamed: Notify::new(),
        });

        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.tasks.lock().insert(number, Arc::downgrade(&task));
        self.task_added.notify_one();
        task
    }

    /// The redirected logs that killed tasks have left on this disk. Blocking.
    pub fn logs_of_culprits(&self) -> Vec<LargeFile> {
        let culprits = self.culprits.lock().clone();
        culprits.iter().flat_map(|logs| logs_on_disk(logs, &self.data_dir)).collect()
    }

    /// Returns the pause until the next check; `None` if no task runs. Blocking.
    fn check(&self) -> Option<Duration> {
        let tasks = self.running_tasks();
        let mut judge = self.judge.lock();
        if tasks.is_empty() {
            *judge = GrowthJudge::default();
            return None;
        }

        if self.disk.has_fault() {
            return Some(blame::PAUSE_MAX);
        }
        let Some(space) = self.disk.monitor.measure_blocking() else {
            return Some(blame::PAUSE_MAX);
        };
        let total_bytes = space.total_bytes;
        let level = DiskLevel {
            free_bytes: space.free_bytes,
            limit_bytes: last_reserve_for(total_bytes),
            reserved_bytes: self.reserved_bytes,
        };
        if level.free_bytes < wanted_free_bytes(total_bytes, self.reserved_bytes) {
            self.space_wanted.notify_one();
        }

        let numbers: Vec<TaskNumber> = tasks.keys().copied().collect();
        let size_of = |number| tasks[&number].size(&self.data_dir);
        if let Some(culprit) = judge.check(level, &numbers, size_of) {
            self.stop(&tasks[&culprit.task], culprit, level);
        }
        Some(level.pause())
    }

    fn running_tasks(&self) -> BTreeMap<TaskNumber, Arc<WatchedTask>> {
        let mut tasks = self.tasks.lock();
        tasks.retain(|_, task| task.strong_count() > 0);
        tasks.iter().filter_map(|(number, task)| Some((*number, task.upgrade()?))).collect()
    }

    fn stop(&self, task: &WatchedTask, culprit: Culprit, level: DiskLevel) {
        task.verdict.get_or_init(|| {
            format!(
                "{}: it wrote {} while space was short, and only {} were left",
                FailureInfo::FILLED_DISK,
                size(culprit.grown_bytes),
                size(level.free_bytes)
            )
        });
        task.blamed.notify_one();

        let mut culprits = self.culprits.lock();
        if culprits.len() == CULPRITS_MAX {
            culprits.remove(0);
        }
        culprits.push(task.redirected_logs.clone());
    }
}

impl WatchedTask {
    /// The space that the task's files take on the disk of `data_dir`.
    fn size(&self, data_dir: &Path) -> u64 {
        let in_folders = disk_usage(&self.directories.directory) + disk_usage(&self.stage);
        let logs = logs_on_disk(&self.redirected_logs, data_dir);
        let outside = logs.iter().filter(|log| !log.path.starts_with(&self.directories.directory));
        in_folders.bytes + outside.map(|log| log.bytes).sum::<u64>()
    }
}

fn logs_on_disk(logs: &OutputTo, data_dir: &Path) -> Vec<LargeFile> {
    let device = fs::metadata(data_dir).ok().map(|folder| folder.dev());
    let on_disk = |path: &str| {
        let log = fs::metadata(path).ok().filter(|log| Some(log.dev()) == device)?;
        Some(LargeFile { bytes: allocated_bytes(&log), path: path.into() })
    };
    logs.paths().filter_map(on_disk).collect()
}
