//! The tasks of a job with their inputs and results: the answer of `/lote/jobs/{job}/table`.

use lote_types::model::TaskState;
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use lote_types::spec::table_row::RowKey;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskPage {
    pub tasks: Vec<TaskRow>,
    /// The value of the parameter `after` for the next page.
    pub next: Option<String>,
}

/// The latest run of one task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskRow {
    pub id: String,
    /// The job, retry or resumed run that has the task's files.
    pub run: String,
    /// The task's line or arguments, or its display name.
    pub input: Option<String>,
    pub command: String,
    pub status: TaskStatus,
    pub exit_code: Option<i32>,
    pub run_ms: Option<u64>,
    /// The memory of the largest process, if it was measured.
    #[serde(rename = "peakMiB")]
    pub peak_mib: Option<u64>,
    /// Whether the task has just ended, and its worker has not reported its usage yet.
    pub awaits_usage: bool,
    pub machine: Option<String>,
    /// The warm task that ran this task's call, and so has its output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ran_in: Option<String>,
    /// Whether the task's output is redirected to the user's own files.
    pub is_redirected: bool,
    /// Identifies the task's row, if it comes from a table in which its first cell was unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_key: Option<RowKey>,
    /// Identifies the task in the stamps of a stored job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Digest>,
    /// The fingerprint with which a waiting or running task of a stored job will stamp its results.
    /// `None` if it lacks an input, or if its files have changed since it started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<Fingerprint>,
}

impl TaskRow {
    /// Returns the task's input, or else its id: the input of an array task is its number.
    pub fn input_or_id(&self) -> &str {
        self.input.as_deref().unwrap_or(&self.id)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TaskStatus {
    #[default]
    Waiting,
    Running,
    Done,
    Failed,
    /// The job ended before the task started.
    NotRun,
}

impl TaskStatus {
    /// Derives a task's status.
    pub fn from_state(state: TaskState, has_failed: bool, job_has_ended: bool) -> TaskStatus {
        match state {
            TaskState::Completed if has_failed => TaskStatus::Failed,
            TaskState::Completed => TaskStatus::Done,
            TaskState::Running => TaskStatus::Running,
            _ if job_has_ended => TaskStatus::NotRun,
            _ => TaskStatus::Waiting,
        }
    }

    /// The human-readable name of the state.
    pub fn word(self) -> &'static str {
        match self {
            TaskStatus::Waiting => "waiting",
            TaskStatus::Running => "running",
            TaskStatus::Done => "done",
            TaskStatus::Failed => "failed",
            TaskStatus::NotRun => "not run",
        }
    }

    pub fn is_open(self) -> bool {
        matches!(self, TaskStatus::Waiting | TaskStatus::Running)
    }
}
