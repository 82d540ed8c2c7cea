//! Jobs (`jobs-and-tasks.md` §2, §3).

use crate::model::duration::Span;
use crate::model::ids::{JobId, JobKey};
use serde::{Deserialize, Serialize};

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum JobState {
    #[default]
    Active,
    Disabling,
    Disabled,
    Enabling,
    Terminating,
    Completed,
    Deleting,
}

impl JobState {
    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            JobState::Active => "active",
            JobState::Disabling => "disabling",
            JobState::Disabled => "disabled",
            JobState::Enabling => "enabling",
            JobState::Terminating => "terminating",
            JobState::Completed => "completed",
            JobState::Deleting => "deleting",
        }
    }
}

/// How disabling a job treats its running tasks; of two overlapping requests the stronger wins
/// (spec §3.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DisableTasks {
    Wait,
    Requeue,
    Terminate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllTasksAction {
    NoAction,
    TerminateJob,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskFailureAction {
    NoAction,
    PerformExitOptionsJobAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobConstraints {
    /// Time limit, counted from the creation of the job.
    pub max_wall_clock: Span,
    /// Default retry limit for tasks that are added to the job later.
    pub max_task_retry_count: i32,
}

impl Default for JobConstraints {
    fn default() -> Self {
        JobConstraints { max_wall_clock: Span::UNLIMITED, max_task_retry_count: 0 }
    }
}

/// Job metadata key. Its value is the storage container that holds the files uploaded with the job.
pub const FILES_METADATA: &str = "lote-files";
/// Job metadata key that marks a job which sends a notification when another job ends. Its value
/// names that other job. The URLs in a notification job are secrets.
pub const NOTIFY_METADATA: &str = "lote-notify";
/// The id of a notification job is that of the job that it reports on, with this suffix.
pub const NOTIFY_SUFFIX: &str = "-notify";

/// A job dependency: a job that must end before the dependent job starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedJob {
    pub job: JobKey,
    pub id: JobId,
    pub end: JobEnd,
}

/// The environment variable that tells tasks how their job's dependencies ended. It has one line
/// per job, such as `frames: 1991 succeeded, 9 failed`.
pub const AFTER_VARIABLE: &str = "LOTE_AFTER";

/// The outcome that a job dependency requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobEnd {
    Any,
    /// All of the awaited job's tasks succeeded.
    Succeeded,
    /// The awaited job ended without succeeding.
    Failed,
}
