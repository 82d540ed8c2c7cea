//! The results of jobs that run in a snapshot of their folder, and their way to the submitter's
//! folder.
//!
//! Results are blobs in a hidden container of the job's owner (`layout`), so replication, backups
//! and quotas cover them, and no request can forge a result. They reach the folder, and later
//! tasks, in the order in which they were stored.

mod container_layout;
mod expiry;
mod initial_contents;
mod output_archives;
mod output_expiry;
mod report;
mod store_rule;
mod stored_logs;
mod unseen_jobs;

pub use self::container_layout::{DeliveryOutcome, StoredResult};
pub use expiry::JobResults;
pub use output_archives::{ArchivedOutput, UnstoredTasks};
pub use store_rule::{REASON_MAX, ResultSlot};
pub use stored_logs::StoredLogs;
pub use unseen_jobs::PendingJob;

pub use crate::state::blobs::owners::CONTAINER_PREFIX;
use crate::state::blobs::{BlobAction, BlobContainer, owners};
use crate::state::records::SubtaskRecord;
use crate::state::{AwaitedEnd, Cluster, HostState, JobRecord, TaskRecord};
use container_layout::{
    RESULT_PREFIX, TREE_SUFFIX, WAITING_PREFIX, attempt_stem, blob_prefix, container_name,
    find_blob, job_from_blob_name,
};
use lote_types::model::{
    AccountId, HostKey, JobKey, JobState, Owner, TaskId, TaskState, Timestamp,
};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::{
    ResultAuthor, ResultKind, ResultMetadata, ResultOrigin,
};
use lote_types::spec::folder_snapshot::NOT_STORED;

/// Maximum number of earlier results that one task may start with.
const RESULTS_MAX: usize = 20_000;

impl Cluster {
    pub fn results_container(&self, job: &JobRecord) -> Option<&BlobContainer> {
        job.spec.snapshot.as_ref()?;
        self.owners_results_container(job)
    }

    fn owners_results_container(&self, job: &JobRecord) -> Option<&BlobContainer> {
        self.blobs()
            .container(job.account, &container_name(self.exact_owner(job.key).as_ref()))
            .ok()
    }

    /// The containers that may hold the job's stored output: the account's, and the owner's.
    fn output_containers(&self, job: &JobRecord) -> impl Iterator<Item = &BlobContainer> + use<'_> {
        let accounts = self.blobs().container(job.account, &container_name(None)).ok();
        let owners = self.exact_owner(job.key).and_then(|_| self.owners_results_container(job));
        accounts.into_iter().chain(owners)
    }

    /// The action that creates the container of the job's owner, if it is missing.
    fn results_container_creation(&self, job: &JobRecord) -> Option<BlobAction> {
        self.container_creation(job.account, self.exact_owner(job.key).as_ref())
    }

    fn container_creation(&self, account: AccountId, owner: Option<&Owner>) -> Option<BlobAction> {
        let name = container_name(owner);
        if self.blobs().container(account, &name).is_ok() {
            return None;
        }
        Some(BlobAction::ContainerCreate { name, metadata: owners::with_owner(Vec::new(), owner) })
    }

    /// Lists the results of a job (without its retries) or of one of its tasks, starting after the
    /// name `after`.
    pub fn results(
        &self,
        job: &JobRecord,
        task: Option<&TaskId>,
        after: &str,
    ) -> impl Iterator<Item = StoredResult> + use<'_> {
        let name_prefix = blob_prefix("", job.key, task);
        let results = self
            .results_container(job)
            .map(|container| StoredResult::starting_with(container, &name_prefix, after));
        results.into_iter().flatten()
    }

    /// Looks up a job's result by name.
    pub fn result(&self, job: &JobRecord, name: &str) -> Option<StoredResult> {
        JobResults { container: self.results_container(job)?, job: job.key }.named(name)
    }

    /// The results that have yet to be copied to the submitter's folder.
    pub fn waiting_results<'a>(
        &'a self,
        job: &'a JobRecord,
        task: Option<&TaskId>,
    ) -> impl Iterator<Item = StoredResult> + use<'a> {
        let markers = self
            .results_container(job)
            .map(|container| container.blobs_from(blob_prefix(WAITING_PREFIX, job.key, task), ""));
        markers
            .into_iter()
            .flatten()
            .filter_map(|(name, _)| self.result(job, name.strip_prefix(WAITING_PREFIX)?))
    }

    /// The job's next results to deliver, in the order in which they were stored. No task starts
    /// with more than [`RESULTS_MAX`] results, so the order need not hold among more.
    pub fn due_results(&self, job: &JobRecord, count_max: usize) -> Vec<StoredResult> {
        let Some(container) = self.results_container(job) else { return Vec::new() };
        let markers =
            container.blobs_from(blob_prefix(WAITING_PREFIX, job.key, None), "").take(RESULTS_MAX);
        let names = markers.filter_map(|(marker, _)| marker.strip_prefix(WAITING_PREFIX));

        let mut due: Vec<_> = names
            .filter_map(|name| {
                Some((find_blob(container, &format!("{RESULT_PREFIX}{name}"))?.serial(), name))
            })
            .collect();
        due.sort_unstable();
        due.iter()
            .take(count_max)
            .filter_map(|(_, name)| StoredResult::named(container, name))
            .collect()
    }

    /// The waiting result that records why the job's deliveries fail. It is the first by name,
    /// which is quick to find.
    pub fn failure_holder(&self, job: &JobRecord) -> Option<StoredResult> {
        self.waiting_results(job, None).find(|result| !result.is_log())
    }

    /// Why and when the job's last delivery failed.
    pub fn delivery_failure(&self, job: &JobRecord) -> Option<(String, Timestamp)> {
        let holder = self.failure_holder(job)?;
        Some((holder.outcome?.err()?, holder.changed))
    }

    pub fn result_origin(&self, job: &JobRecord, result: &StoredResult) -> ResultOrigin {
        let StoredResult { task, attempt, part, .. } = result;
        let mut facts = result.facts.clone();
        if facts.kind.is_round() {
            // The job's report names these files. A delivery would take them for the user's edits.
            facts.remarks.0.remove(&Remark::ChangedMeanwhile);
        }

        // A further machine of a task is simply told to end, and only the first one knows the
        // task's outcome.
        if *part > 0
            && matches!(
                facts.kind,
                ResultKind::Succeeded | ResultKind::Failed | ResultKind::Interrupted
            )
            && let Some(first) = self
                .final_result(job, task, *attempt, 0)
                .filter(|first| first.serial < result.serial)
        {
            facts = ResultMetadata { remarks: facts.remarks, ..first.facts };
        }

        let has_ended =
            self.task_by_id(job.key, task).is_some_and(|task| task.state() == TaskState::Completed);
        if !has_ended && !matches!(facts.kind, ResultKind::Succeeded | ResultKind::Failed) {
            facts.error_file = None;
        }

        let author = ResultAuthor {
            submitted: job.created,
            job: job.key,
            task: task.clone(),
            attempt: *attempt,
            part: *part,
        };
        ResultOrigin {
            author,
            taken: job.spec.snapshot.as_ref().map_or(job.created, |snapshot| snapshot.taken),
            facts,
        }
    }

    fn final_result(
        &self,
        job: &JobRecord,
        task: &TaskId,
        attempt: u32,
        part: u16,
    ) -> Option<StoredResult> {
        self.result(job, &format!("{}{TREE_SUFFIX}", attempt_stem(job.key, task, attempt, part)))
    }

    /// Whether a subtask's worker has stored all its files after all.
    fn has_stored_since(&self, subtask: &SubtaskRecord) -> bool {
        let Some((job, task)) = self.job(subtask.job).zip(self.task(subtask.task)) else {
            return false;
        };
        let result = self.final_result(job, &task.id, task.attempt.0, subtask.number);
        result.is_some_and(|result| !result.facts.remarks.0.contains_key(&Remark::Unreadable))
    }

    pub fn has_waiting_results(&self, job: &JobRecord, task: Option<&TaskId>) -> bool {
        self.waiting_results(job, task).next().is_some()
    }

    /// Whether an ended task of the job is still uploading its result from one of its machines. The
    /// tasks of a large job that is cancelled end in batches, and count from the cancellation on.
    pub fn is_saving(&self, job: &JobRecord) -> bool {
        let is_cancelled = job.state == JobState::Terminating;
        let is_ending = |key| {
            is_cancelled
                || self.latest_run(key).is_some_and(|run| run.ending == Some(AwaitedEnd::Closed))
        };

        let job = self.jobs.get(&job.key).filter(|_| job.spec.snapshot.is_some());
        job.is_some_and(|job| {
            job.held.iter().chain(job.open_subtasks.iter().copied()).any(is_ending)
        })
    }

    /// Returns a subtask that could not store its result, among the latest attempts of a job and
    /// its retries.
    pub fn unsaved_subtask(&self, job: &JobRecord) -> Option<&SubtaskRecord> {
        let gang_tasks = self
            .runs(job.key)
            .filter_map(|run| self.jobs.get(&run.key))
            .flat_map(|run| run.gangs.iter());

        let latest = gang_tasks
            .filter(|task| self.task(**task).is_some_and(|task| !self.is_superseded(task)));
        latest
            .flat_map(|task| self.subtasks_of(*task))
            .filter(|subtask| {
                subtask.failure.as_ref().is_some_and(|failure| failure.code == NOT_STORED)
            })
            .find(|subtask| !self.has_stored_since(subtask))
    }

    /// Whether a worker still has to copy results of the job or its retries to the submitter's
    /// folder. If `task` is given, checks only that ended task.
    pub fn is_delivering(&self, job: JobKey, task: Option<&TaskRecord>) -> bool {
        let mut runs = self.runs(job).filter(|run| {
            run.spec.snapshot.as_ref().is_some_and(|snapshot| snapshot.courier.is_some())
        });
        runs.any(|run| {
            self.has_waiting_results(run, task.map(|task| &task.id))
                || task.is_some_and(|task| self.open_subtask(task.key).is_some())
        })
    }

    /// Lists an account's jobs whose results have yet to be copied to the submitter's folder. Each
    /// owner's jobs are sorted by job number.
    pub fn jobs_with_waiting_results(
        &self,
        account: AccountId,
    ) -> impl Iterator<Item = &JobRecord> {
        self.blobs()
            .containers_with(account, CONTAINER_PREFIX)
            .flat_map(jobs_with_waiting_markers)
            .filter_map(|job| self.job(job))
    }

    /// The worker that copies the job's results to the submitter's folder, if that worker is
    /// connected and serves the job's owner, and no restore holds the job.
    pub fn courier(&self, job: &JobRecord) -> Option<HostKey> {
        let host = self.host(job.spec.snapshot.as_ref()?.courier?)?;
        let is_available = host.state == HostState::Joined && self.serves_job(host.key, job);
        (is_available && !job.is_held_after_restore()).then_some(host.key)
    }
}

/// The jobs that have markers of waiting results in a container, by their numbers.
fn jobs_with_waiting_markers(container: &BlobContainer) -> impl Iterator<Item = JobKey> {
    let first_job_from = |job: JobKey| {
        job_from_blob_name(
            container
                .blobs_from(WAITING_PREFIX.to_owned(), &blob_prefix(WAITING_PREFIX, job, None))
                .next()?
                .0,
        )
    };
    std::iter::successors(first_job_from(JobKey(0)), move |last| {
        first_job_from(JobKey(last.0.checked_add(1)?))
    })
}
