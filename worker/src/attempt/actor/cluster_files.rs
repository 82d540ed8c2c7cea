//! Notes which files of an attempt the cluster's storage has too. Once the attempt has ended, the
//! worker may remove them to make room ([`crate::node_files::reclaim`]).

use super::{AttemptActor, AttemptName, AttemptPlan, AttemptProgress, AttemptSubject};
use crate::attempt::state_machine::AttemptEvent;
use crate::node_files::cluster_files::{RecordedFile, TaskRecords};
use crate::node_files::reclaim::Reclaimer;
use crate::transfer::cluster_copy::{ClusterCopy, TransferObserver};
use crate::transfer::cluster_store::{ClusterStore, TransferTracker};
use actix::{Context, Recipient};
use futures::future::BoxFuture;
use lote_shared::clock::monotonic_ms;
use lote_types::model::{AttemptOutcome, AttemptRef, TaskConstraints};
use lote_types::protocol::host::AttemptRole;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Further files of an attempt are kept.
const FILES_MAX: usize = 100_000;
/// A task with fewer bytes is not worth a record.
const RECORDED_BYTES_MIN: u64 = 256 * 1024;

/// The transfers of one attempt.
pub(super) struct AttemptTransfers {
    reclaimer: Arc<Reclaimer>,
    /// An upload must not wait for storing tasks, because it may be one of them.
    is_uploading: AtomicBool,
    tracker: TransferTracker,
    files: Mutex<Vec<(PathBuf, ClusterCopy)>>,
    /// Whom to tell, once, that the attempt waits for the cluster's storage.
    waiting_report: Mutex<Option<(Recipient<AttemptProgress>, AttemptRef)>>,
}

impl TransferObserver for AttemptTransfers {
    fn make_room(&self, bytes: u64) -> BoxFuture<'_, bool> {
        if self.is_uploading.load(Ordering::Relaxed) {
            Box::pin(self.reclaimer.make_room(bytes))
        } else {
            Box::pin(self.reclaimer.make_room_for_download(bytes))
        }
    }

    fn reserved_bytes(&self) -> u64 {
        self.reclaimer.essential_free_bytes
    }

    fn tracker(&self) -> &TransferTracker {
        &self.tracker
    }

    fn on_transferred(&self, path: PathBuf, copy: ClusterCopy) {
        let mut files = self.files.lock();
        if files.len() < FILES_MAX {
            files.push((path, copy));
        }
    }

    fn on_upload_put_off(&self) {
        if let Some((node, attempt)) = self.waiting_report.lock().take() {
            #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
            node.do_send(AttemptProgress::WaitsForStorage(attempt));
        }
    }
}

impl AttemptPlan {
    fn task_records(&self) -> Option<TaskRecords> {
        let node_root = self.node.layout.root.clone();
        let task_path = self.directories.directory.strip_prefix(&node_root).ok()?.to_owned();
        Some(TaskRecords { node_root, task_path })
    }

    /// Whether the task is of a stored job, has succeeded, and was not asked to keep its files.
    fn leaves_disposable_files(&self, outcome: &AttemptOutcome) -> bool {
        let AttemptSubject::Task(work) = &self.subject else { return false };
        matches!(outcome, AttemptOutcome::Exited { exit_code: 0, upload: None })
            && self.subject.stamped_inputs().is_some()
            && work.launch.retention_ms == TaskConstraints::LASTING_RETENTION.as_limit_ms()
            && self.process().is_none_or(|process| process.collected.is_empty())
    }

    /// Keeps the worker from removing files of this attempt in the name of an earlier one. Blocks.
    pub(super) fn erase_cluster_files(&self) -> io::Result<()> {
        self.task_records().map_or(Ok(()), |records| self.host.reclaimer.tasks.erase(&records))
    }
}

impl AttemptActor {
    /// The store for this attempt's downloads and uploads.
    pub(super) fn store(&mut self) -> ClusterStore {
        let transfers = self.transfers.get_or_insert_with(|| {
            let waiting_report = match self.plan.name {
                AttemptName::Task(attempt) => Some((self.parent.progress.clone(), attempt)),
                AttemptName::Start(_) => None,
            };
            Arc::new(AttemptTransfers {
                reclaimer: Arc::clone(&self.host.reclaimer),
                is_uploading: AtomicBool::new(false),
                tracker: TransferTracker::default(),
                files: Mutex::default(),
                waiting_report: Mutex::new(waiting_report),
            })
        });
        transfers.is_uploading.store(self.machine.has_launched(), Ordering::Relaxed);

        let store = self.host.store.observed_by(Arc::<AttemptTransfers>::clone(transfers));
        store.counting_into(Arc::clone(&self.bytes_from_workers))
    }

    pub(super) fn check_transfers(&mut self, ctx: &mut Context<Self>) {
        let report = self.transfers.as_ref().map(|it| it.tracker.report()).unwrap_or_default();
        let has_session = self.host.has_session.load(Ordering::Relaxed);
        self.on_event(AttemptEvent::TransfersChecked { report, has_session }, ctx);
    }

    /// Returns the work that allows the worker to remove the files of this ended attempt.
    pub(super) fn record_cluster_files(
        &mut self,
        outcome: &AttemptOutcome,
        survivors: u32,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let transfers = self.transfers.take()?;
        // Other tasks use the files of a job's preparation, and those of a multi-node task.
        let is_ordinary = matches!(
            &self.plan.subject,
            AttemptSubject::Task(work) if !work.is_chore() && work.launch.part == AttemptRole::Whole
        );
        let may_still_run = survivors > 0 || matches!(outcome, AttemptOutcome::Lost { .. });
        if !is_ordinary || may_still_run {
            return None;
        }

        let files = self.removable_files(std::mem::take(&mut *transfers.files.lock()));
        if files.iter().map(|file| file.copy.content.length).sum::<u64>() < RECORDED_BYTES_MIN {
            return None;
        }

        let records = self.plan.task_records()?;
        let tasks = Arc::clone(&self.host.reclaimer.tasks);
        let key = self.plan.key();
        let is_read_by_job = self.plan.subject.assignment().is_some_and(|task| task.is_read_by_job);
        let is_disposable = self.plan.leaves_disposable_files(outcome);
        let record = move || {
            let marked = if is_read_by_job { records.mark_as_read_by_job() } else { Ok(()) };
            if let Err(error) = marked.and_then(|()| tasks.add(records.clone(), &files)) {
                tracing::warn!(
                    attempt = key,
                    %error,
                    "could not record a task's stored files, so they stay when the disk is low"
                );
            } else if is_disposable {
                tasks.mark_disposable(&records, monotonic_ms());
            }
        };
        Some(async move { drop(crate::spans::spawn_blocking(record).await) })
    }

    /// Keeps the files in the task's own working directory, except for its logs.
    fn removable_files(&self, files: Vec<(PathBuf, ClusterCopy)>) -> Vec<RecordedFile> {
        let working_dir = self.plan.directories.working();
        let output = self.plan.output_to().unwrap_or_default();
        let logs: Vec<PathBuf> = output.paths().map(|log| working_dir.join(log)).collect();

        let to_recorded = |(path, copy): (PathBuf, ClusterCopy)| {
            let below_task = path.strip_prefix(&self.plan.directories.directory).ok()?;
            Some(RecordedFile { path: below_task.to_str()?.to_owned(), copy })
        };
        files
            .into_iter()
            .filter(|(path, _)| path.starts_with(&working_dir) && !logs.contains(path))
            .filter_map(to_recorded)
            .collect()
    }
}
