//! The view of a task, and the query that lists a job's tasks. Times are in milliseconds since
//! 1970.

use crate::states::deserialize_if_known;
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use lote_types::model::{OutputTo, Resources, RestartCause, TaskState};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::slurm::steps::ReportedSteps;
use lote_types::spec::table_row::RowKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;

/// A task in the latest run of its job that has it.
///
/// Every answer has the first group of fields. The others cost more, so each is filled in only by
/// the requests that its comment names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskView {
    #[serde(rename = "task")]
    pub id: String,
    /// The job, retry or resumed run that has the task's files.
    pub run: String,
    #[serde(with = "TaskStateName")]
    pub state: TaskState,
    pub status: TaskStatus,
    /// Whether the task was told to end, but its processes are not gone yet.
    pub is_ending: bool,
    /// Why the task failed; `None` if it has not failed.
    pub result: Option<FailureCause>,
    /// Whether the task ended for good to make room for another job.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_preempted: bool,
    pub exit_code: Option<i32>,
    pub host: Option<String>,
    /// All hosts of a multi-node task.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The task's resources on each of `hosts`, if its ranks were divided among them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Resources>,
    /// The number of cores, if the task uses its machines exclusively.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cores: Option<u32>,
    /// The same as `run`, if that is a retry. A coordinator of version 19 sends only this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<String>,
    pub started: Option<u64>,
    pub ended: Option<u64>,
    /// How often the task has started again, for any reason.
    pub requeues: u32,
    /// Why the previous run ended.
    #[serde(deserialize_with = "deserialize_if_known", skip_serializing_if = "Option::is_none")]
    pub restart_cause: Option<RestartCause>,

    // A `JobQuery` sets the fields of this group.
    /// The task's peak memory. Set only if the query asks for usage, and by [`TaskPart::Table`].
    #[serde(rename = "peakMiB")]
    pub peak_mib: Option<u64>,
    /// The task's processor time. Set only if the query asks for usage.
    pub cpu_ms: Option<u64>,
    /// The part of `cpu_ms` that was spent in the kernel. Set only if the query asks for usage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kernel_ms: Option<u64>,
    /// The signal that ended the task's main process. Set only if the query asks for usage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<u8>,
    /// The `srun` steps of an ended task. Set only if the query asks for usage and the caller may
    /// read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub steps: Option<ReportedSteps>,
    /// What happened to the task's files in a snapshot. Set only if the caller may read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub results: Option<Box<ResultsReport>>,

    // The routes for tasks set the fields of this group.
    /// Whether the caller may not read the task's run. The view then lacks the task's times, its
    /// exit code, its failure and its spec.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restricted: bool,
    /// Where the task's command runs or ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<TaskNode>,
    /// The warm task that ran this task's call, and so has its output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ran_in: Option<String>,
    /// How long an ended task ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<TaskFailure>>,
    /// Whether a user or a program cancelled the task. Its status is then `failed`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
    /// Whether the task still counts as running, but has given up its slots to store its results.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_storing: bool,
    /// A cancelled task is completed at once. This says that its process may still be writing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_still_run: bool,

    // These come from the task's spec: see `TaskPart`. A single task has them too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The task's line or arguments, or else its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub command: String,
    /// The user's own files, if the task's output is redirected to them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_to: Option<Box<OutputTo>>,
    /// Identifies the task's row, if it comes from a table in which its first cell was unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_key: Option<RowKey>,

    // `TaskPart::Table` sets the fields of this group.
    /// Whether the task has just ended, and its worker has not reported its usage yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_usage: bool,
    /// Identifies the task in the stamps of a stored job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Digest>,
    /// The fingerprint with which a waiting or running task of a stored job will stamp its results.
    /// `None` if it lacks an input, or if its files have changed since it started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<Fingerprint>,

    /// See [`TaskPart::BatchJson`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch_json: Option<Value>,
}

impl TaskView {
    /// Returns the task's input, or else its id: the input of an array task is its number.
    pub fn input_or_id(&self) -> &str {
        self.input.as_deref().unwrap_or(&self.id)
    }

    /// When the command started. While its node is prepared, `started` is an earlier attempt's.
    pub fn command_start(&self) -> Option<u64> {
        self.started.filter(|_| self.state != TaskState::Preparing)
    }

    /// Empty if there is no failure.
    pub fn failure_code(&self) -> &str {
        self.failure.as_ref().map_or("", |failure| &failure.code)
    }

    pub fn failure_message(&self) -> Option<&str> {
        self.failure.as_ref().map(|failure| failure.message.as_str())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskNode {
    pub pool: String,
    pub id: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskFailure {
    pub code: String,
    pub message: String,
    /// The subtask in which the task has failed. Its own command is then not the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtask: Option<String>,
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)?;
        if let Some(number) = &self.subtask {
            write!(f, " (in the downloads or the coordination command of subtask {number})")?;
        }
        Ok(())
    }
}

/// The reason why a task failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureCause {
    Memory,
    WallClock,
    /// A user or a program ended the task.
    Ended,
    /// The task lost its host too often. One loss is enough if the task must not run twice.
    Host,
    /// The task's process did not start.
    Start,
    /// The task exited with a non-zero code. An unknown cause from a later build is also read as
    /// this variant.
    #[serde(other)]
    ExitCode,
}

/// The names of [`TaskState`] in answers, which differ from those in the stored state.
#[derive(Serialize, Deserialize)]
#[serde(remote = "TaskState", rename_all = "camelCase")]
enum TaskStateName {
    Active,
    Preparing,
    Running,
    Completed,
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

/// Selects tasks of a job. They are listed in the order of their ids as text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TaskQuery {
    pub part: TaskPart,
    pub filter: Option<TaskFilter>,
    /// Whether to list the tasks of the named run alone, including the superseded ones.
    pub only_this_run: bool,
    pub limit: Option<usize>,
    /// The [`TaskPage::next`] of the previous page.
    pub after: Option<String>,
}

impl TaskQuery {
    pub fn all(part: TaskPart) -> TaskQuery {
        TaskQuery { part, ..TaskQuery::default() }
    }
}

/// What a list of tasks reads besides their state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TaskPart {
    /// Nothing, so the list does not read from disk.
    #[default]
    State,
    Spec,
    /// The spec, the peak memory, and what identifies the tasks of a stored job. It is refused
    /// unless the caller may read all runs of the job.
    Table,
    /// The task as the Azure Batch API writes it, which `lote job tasks --output json` prints.
    BatchJson,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TaskFilter {
    Active,
    Running,
    Completed,
    Succeeded,
    Failed,
}

/// One page of the answer to a [`TaskQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskPage<T = TaskView> {
    pub tasks: Vec<T>,
    /// Where the next page begins; `None` on the last page.
    pub next: Option<String>,
}
