//! Retries of a job's tasks.

use crate::job_control::change_resources::TaskNeeds;
use lote_types::spec::folder_snapshot::Snapshot;
use lote_types::spec::process::FileSums;
use lote_types::spec::table_row::TableVersion;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The local files of the jobs that were skipped because of a job, by the ids of the runs that
/// submitted them.
pub type DependentFiles<T> = BTreeMap<String, T>;

/// The containers with the copies of a run's local files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopiedFiles {
    /// That of the files which were sent with the run.
    pub sent: Option<String>,
    /// That of a stored job's local inputs.
    pub inputs: Option<String>,
}

/// How the local files of a skipped run differ from their copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DependentChange {
    /// Sent files have changed, and have been sent again.
    Sent(NewFiles),
    /// A local input has changed. Only a submission can update its copy.
    Inputs,
}

/// Asks for tasks of a job to run again; posted to `/lote/jobs/{job}/retry`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct RetryRequest {
    /// Repeats the job id from the path, so that the signature over the request (the voucher)
    /// covers the id.
    pub job: String,
    pub which: RetrySelection,
    /// Limits the retry to the tasks that this run submitted. The value is an entry of
    /// [`RetryResponse::parts`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<String>,
    /// Runs the tasks in a separate job with this id, whose results do not count for the original
    /// job.
    pub id: Option<String>,
    /// Files that have changed since the first run.
    pub files: Option<NewFiles>,
    /// Those of [`RetryResponse::dependent_containers`] that have changed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dependent_files: DependentFiles<DependentChange>,
    /// Whether a local program of a stored job has changed since the submission. The retry's
    /// results are then not current.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_changed_programs: bool,
    /// A new snapshot of the folder, for a job that runs in a snapshot.
    pub snapshot: Option<Snapshot>,
    /// The caller's Unix user id, to decide whether the tasks belong to another person. Used only
    /// if no worker has signed the caller's identity (no voucher).
    pub user: Option<u32>,
    /// Whether to allow retrying another person's tasks, which then run as the caller.
    pub as_me: bool,
    /// Whether to only find the tasks, without running them.
    pub dry_run: bool,
    /// Whether the tasks wait until they are released.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// The time limit and resources in which the retry differs from the submitted job.
    #[serde(skip_serializing_if = "TaskNeeds::is_empty")]
    pub needs: TaskNeeds,
    /// The silent machines that the caller knows to be off.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_machines: BTreeSet<String>,
}

/// Selects the tasks to retry, based on the latest run of each task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RetrySelection {
    /// The tasks that failed, and those that an ended job never ran.
    #[default]
    Failed,
    /// The tasks of one failure group.
    Group(u32),
    /// These tasks, whatever their result.
    Tasks(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewFiles {
    /// The container with the new files, which replaces the job's original container.
    pub container: String,
    /// The new hashes, for tasks that check their files.
    pub sums: Option<FileSums>,
}

/// The answer to a [`RetryRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RetryResponse {
    /// The job in which the tasks run.
    pub job: String,
    pub tasks: u64,
    /// The runs of a resumed job that submitted these tasks. Each has its own options and files.
    /// Empty for other jobs.
    pub parts: Vec<String>,
    /// Whether some of the tasks ran as their submitter's Unix user. The retry then needs a
    /// voucher: a worker's signed statement of who the caller is.
    pub runs_as_person: bool,
    /// Whether some tasks have their script or input embedded in their spec. The retry then uses
    /// the original text.
    pub has_text: bool,
    /// The tables from whose rows the tasks were made.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: BTreeSet<TableVersion>,
    /// Those of [`RetryRequest::lost_machines`] on which the tasks may have left a copy.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub silent_machines: BTreeSet<String>,
    /// In a dry run, the files of the jobs that the retry would requeue.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dependent_containers: DependentFiles<CopiedFiles>,
    /// In a dry run, the container with the copies of the job's local inputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs_container: Option<String>,
    /// The jobs that were skipped because this job failed, and that wait for it again.
    pub waiting_again: Vec<String>,
    /// The dependent jobs that stay skipped, each with the reason.
    pub still_skipped: Vec<(String, String)>,
    pub warnings: Vec<String>,
}

impl RetryResponse {
    /// Returns messages for the user about the dependent jobs that were skipped, and the warnings.
    pub fn notes(&self) -> Vec<String> {
        let waiting = self
            .waiting_again
            .iter()
            .map(|job| format!("job `{job}` had been skipped, and is waiting again"));
        let skipped = self
            .still_skipped
            .iter()
            .map(|(job, reason)| format!("job `{job}` is still skipped. {reason}"));
        waiting.chain(skipped).chain(self.warnings.clone()).collect()
    }
}
