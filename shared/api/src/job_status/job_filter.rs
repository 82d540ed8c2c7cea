//! Requests that select jobs, to list them or to cancel them.
//!
//! A coordinator refuses unknown fields, since an ignored condition would select too many jobs.

use crate::job_status::job_views::JobStatus;
use serde::{Deserialize, Serialize};

/// Selects the jobs that match every field. An empty list matches all jobs; otherwise one of its
/// entries must match.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct QueueFilter {
    /// Job numbers. A job may match either `numbers` or `ids`. Entries that name no job are
    /// ignored. A task's number selects its array.
    pub numbers: Vec<u64>,
    pub ids: Vec<String>,
    /// Matches the job's owner. If the account itself owns the job, matches the user who called
    /// `sbatch`.
    pub users: Vec<String>,
    /// Whether every job that the account itself owns also matches `users`.
    pub with_unowned: bool,
    pub names: Vec<String>,
    pub pools: Vec<String>,
    pub states: Vec<JobStatus>,
    /// Whether to leave out completed jobs.
    pub open: bool,
    /// Leaves out jobs that ended before this time, in milliseconds since 1970.
    pub since: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct JobQuery {
    pub filter: QueueFilter,
    pub tasks: TaskDetail,
    pub after: Option<JobCursor>,
}

impl JobQuery {
    /// Asks for these jobs with all of their tasks.
    pub fn numbers(numbers: impl IntoIterator<Item = u64>) -> JobQuery {
        QueueFilter { numbers: numbers.into_iter().collect(), ..QueueFilter::default() }
            .with(TaskDetail::All)
    }
}

impl QueueFilter {
    pub fn with(self, tasks: TaskDetail) -> JobQuery {
        JobQuery { filter: self, tasks, after: None }
    }
}

/// How much detail a job listing includes about each job's tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TaskDetail {
    /// Only the job's task counts.
    Counts,
    /// Leaves out the ended tasks of arrays.
    Open,
    #[default]
    All,
    /// All tasks, with their processor time and peak memory.
    Usage,
}

/// The position at which a paged job listing continues. Every coordinator accepts it, together with
/// the listing's original filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JobCursor {
    /// The job index that is being scanned. A search scans one index for each name or user in the
    /// filter.
    pub index: usize,
    /// The job's end time: the first part of the job's key in the index.
    pub end: u64,
    /// The job's number: the second part of that key.
    pub job: u32,
    /// The last task that was scanned, if the page ended in the middle of a job.
    pub task: Option<String>,
}

/// A request to cancel the jobs that `squeue` shows for this filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct CancelRequest {
    pub filter: QueueFilter,
    pub after: Option<JobCursor>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CancelResponse {
    pub cancelled: u64,
    /// The number of selected jobs that were not cancelled.
    pub refused: u64,
    /// The reasons for the first few refusals.
    pub reasons: Vec<String>,
    /// The ids of the caller's cancelled jobs that ran in a snapshot, and whose files have yet to
    /// reach their folder.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with_pending_files: Vec<String>,
    /// The position at which to continue, if more jobs match. Repeat the request with this value.
    pub next: Option<JobCursor>,
}
