//! Job lists, failure groups and the retention of jobs.

use crate::job_status::job_views::{JobStatus, JobView};
use lote_types::model::{EndCause, JobState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The answer of [`crate::routes::RELEASE_RESTORED`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleasedJobs {
    pub released: Vec<String>,
}

/// The answer of [`crate::routes::NEWEST_JOBS`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NewestJobs<J = JobView> {
    pub jobs: Vec<J>,
    /// The number of matching jobs that are left out.
    pub more: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedTaskCounts {
    pub active: u64,
    pub running: u64,
    pub succeeded: u64,
    pub failed: u64,
}

impl ReportedTaskCounts {
    pub fn total(&self) -> u64 {
        self.active + self.running + self.succeeded + self.failed
    }
}

/// One job's queue position and estimated wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePosition {
    /// Position in the queue; 1 means that this job gets the next free slot.
    pub place: u64,
    /// The estimated wait. For a job that requests resources, it is known only while machines are
    /// reserved for the job. For other jobs, it is known once a task has ended.
    #[serde(rename = "startsInMs")]
    pub in_ms: Option<u64>,
}

/// Estimates how long the `remaining` tasks of a job take, if `done` of them took `elapsed_ms`.
pub fn estimate_left_ms(elapsed_ms: u64, done: u64, remaining: u64) -> Option<u64> {
    let left_ms = (u128::from(elapsed_ms) * u128::from(remaining)).checked_div(done.into())?;
    Some(u64::try_from(left_ms).unwrap_or(u64::MAX))
}

/// The answer of `/lote/jobs/{job}/failures`, with the largest group first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailureGroupList {
    pub failed: u64,
    pub groups: Vec<FailureSummary>,
    /// The latest failed tasks that are in no group, such as cancelled ones, by their cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ungrouped: Vec<FailureSummary>,
}

/// Tasks that failed in the same way.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailureSummary {
    /// Groups are numbered from 1. Tasks that are in no group have 0.
    pub group: u32,
    pub count: u64,
    pub exit_code: Option<i32>,
    pub code: String,
    /// Set with the code `TaskEnded`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_cause: Option<EndCause>,
    /// Whether the failure has the category `ServerError`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_server_error: bool,
    /// The tasks' last output.
    pub said: String,
    /// The machine on which all of several tasks failed, although their pool has other machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The ids of the first tasks.
    pub tasks: Vec<String>,
    /// The display names of `tasks`, by their ids. Only the largest groups have them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub names: Option<BTreeMap<String, String>>,
}

/// One page of the answer of `/lote/jobs/{job}/failures/{group}`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailedTasks {
    pub tasks: Vec<String>,
    /// The value of the parameter `after` for the next page.
    pub next: Option<u64>,
}

/// The answer of `/lote/retention`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobRetention {
    /// How long jobs are kept; `None` means forever.
    pub keep_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub would_go: Option<OutdatedJobs>,
}

/// The jobs that a proposed retention time would delete.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OutdatedJobs {
    pub jobs: usize,
    pub oldest: Vec<String>,
}

/// Maximum number of jobs in one response.
pub const LISTED_JOBS_MAX: usize = 10_000;

/// The inputs for a job's one-word status (`JobStatus`). Clients can read all of them except
/// `ended` through the Azure Batch API.
#[derive(Debug, Clone, Copy, Default)]
pub struct JobStatusInputs<'a> {
    pub state: JobState,
    pub terminate_reason: &'a str,
    /// Whether the disabled job will start automatically, after other jobs or at its begin time.
    pub waits_for_jobs: bool,
    pub active: u64,
    pub running: u64,
    pub failed: u64,
    /// The number of failed tasks that a user or a program terminated.
    pub ended: u64,
}

impl JobStatusInputs<'_> {
    pub fn status(&self) -> JobStatus {
        match (self.state, self.terminate_reason) {
            (JobState::Deleting, _) => JobStatus::Deleting,
            (JobState::Terminating, _) => JobStatus::Ending,
            // A hold only keeps tasks from starting.
            (JobState::Disabled | JobState::Disabling, _) if self.running > 0 => JobStatus::Running,
            (JobState::Disabled | JobState::Disabling, _) if self.waits_for_jobs => {
                JobStatus::Waiting
            }
            (JobState::Disabled | JobState::Disabling, _) => JobStatus::Disabled,
            (JobState::Completed, "JobDependencyFailed") => JobStatus::Skipped,
            (JobState::Completed, "MaxWallClockTimeExpiry") => JobStatus::TimedOut,
            // Programs also terminate jobs that have nothing left to do; those jobs do not count as
            // cancelled.
            (JobState::Completed, "UserTerminate") if self.active > 0 || self.ended > 0 => {
                JobStatus::Cancelled
            }
            (JobState::Completed, _) if self.failed > 0 => JobStatus::Failed,
            (JobState::Completed, _) => JobStatus::Done,
            _ if self.running > 0 => JobStatus::Running,
            _ if self.active > 0 => JobStatus::Waiting,
            _ => JobStatus::Idle,
        }
    }
}

/// The answer of `/lote/jobs/{job}/array`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArrayProgress {
    pub tasks_to_come: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RetentionBody {
    /// `null` keeps jobs forever.
    pub keep_ms: Option<u64>,
}
