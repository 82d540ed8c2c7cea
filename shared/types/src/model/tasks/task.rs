//! Tasks: their limits and states, and how an attempt can end (`jobs-and-tasks.md` §5,
//! `task-execution.md`).

use crate::model::duration::Span;
use crate::model::ids::{JobId, TaskId};
use crate::model::jobs::fault_policy::{RestartCause, SetupFailure};
use crate::model::resources::Mib;
use crate::model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Directory of a task below its node's root (`files-and-storage.md` §1). A schedule's jobs are
/// grouped under the schedule's id.
pub fn task_directory(job: &JobId, task: &TaskId) -> String {
    match job.as_str().split_once(':') {
        Some((schedule, run)) => format!("workitems/{schedule}/{run}/{task}"),
        None => format!("workitems/{job}/job-1/{task}"),
    }
}

/// An environment variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvironmentSetting {
    pub name: String,
    pub value: String,
}

/// A user-defined name and value that Lote stores for the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataItem {
    pub name: String,
    pub value: String,
}

/// Limits of a task. Kept in memory: the state machine uses them to decide retries, and the node to
/// enforce wall clock and retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskConstraints {
    /// Time limit for one attempt, including its downloads.
    pub max_wall_clock: Span,
    /// How long the task directory is kept after completion.
    pub retention: Span,
    /// Maximum number of retries after a non-zero exit code; −1 means unlimited.
    pub max_retry_count: i32,
}

impl TaskConstraints {
    /// How long Azure's interface keeps a task directory by default (`files-and-storage.md` §6).
    pub const DEFAULT_RETENTION: Span = Span::from_secs(7 * 86_400);
    /// The retention time of Lote's own jobs: fifty years, so in effect while there is room.
    pub const LASTING_RETENTION: Span = Span::from_secs(18_250 * 86_400);
    /// The same for a job with `--keep`. A node tells the two apart by these times.
    pub const KEPT_RETENTION: Span = Span::from_secs(36_500 * 86_400);
    /// The retention times of output that is deleted when it is [old](OldOutput) and room is short.
    pub const WHILE_THERE_IS_ROOM: [Span; 2] = [Self::LASTING_RETENTION, Self::KEPT_RETENTION];

    /// Whether this is a retention time that tasks get without asking for one.
    pub fn is_default_retention(retention: Span) -> bool {
        retention == Self::DEFAULT_RETENTION || Self::WHILE_THERE_IS_ROOM.contains(&retention)
    }

    /// Whether no retry is left after `retry_count` retries; the negation of [`may_retry`].
    pub fn is_last_try(&self, retry_count: u32) -> bool {
        !may_retry(self.max_retry_count, retry_count)
    }
}

/// Output that may be deleted while its disk is short of room. The lowest value goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OldOutput {
    /// Whether its job was submitted with `--keep`.
    pub is_kept: bool,
    ended: Timestamp,
}

impl OldOutput {
    const AGE_MIN_MS: u64 = 7 * 86_400_000;

    pub fn if_old(is_kept: bool, ended: Timestamp, now: Timestamp) -> Option<OldOutput> {
        (now.since_ms(ended) >= Self::AGE_MIN_MS).then_some(OldOutput { is_kept, ended })
    }
}

/// Whether another retry is allowed after `retry_count` retries. Applies to a task, job preparation
/// or start task that exited with a non-zero code. A negative limit means unlimited retries.
pub fn may_retry(max_retry_count: i32, retry_count: u32) -> bool {
    u32::try_from(max_retry_count).map_or(true, |max| retry_count < max)
}

impl Default for TaskConstraints {
    fn default() -> Self {
        TaskConstraints {
            max_wall_clock: Span::UNLIMITED,
            retention: Self::DEFAULT_RETENTION,
            max_retry_count: 0,
        }
    }
}

/// State of a task as the API shows it.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum TaskState {
    #[default]
    Active,
    Preparing,
    Running,
    Completed,
}

impl TaskState {
    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            TaskState::Active => "active",
            TaskState::Preparing => "preparing",
            TaskState::Running => "running",
            TaskState::Completed => "completed",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskResult {
    Success,
    Failure,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureCategory {
    UserError,
    ServerError,
}

/// Why something failed, in the terms of `task-execution.md` §8.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureInfo {
    pub category: FailureCategory,
    /// A code of the table in `task-execution.md` §8, e.g. `FailureExitCode`.
    pub code: String,
    pub message: String,
    /// Details as name-value pairs. They never contain a secret or a URL's query string.
    pub details: Vec<(String, String)>,
}

/// Why the cluster ended a task. Azure's interface has the one code `TaskEnded` for all causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EndCause {
    TimeLimit,
    Cancelled,
    IdleGpus,
    /// Any other cause, including one that only a later build knows.
    #[serde(other)]
    Other,
}

// Stored failures and Azure's interface tell the causes apart by these messages alone, so they
// never change.
const TIME_LIMIT_MESSAGE: &str = "The maximum execution time configured on the task was exceeded";
const CANCELLED_MESSAGE: &str = "Task Was Ended by User Request";
const IDLE_GPUS_MESSAGE: &str =
    "The task was ended because it left its GPUs idle while another job waited";

impl EndCause {
    /// Reads the cause from a failure in Azure's form; `None` unless the code is `TaskEnded`.
    pub fn from_failure(code: &str, message: &str) -> Option<EndCause> {
        if code != "TaskEnded" {
            return None;
        }

        Some(match message {
            TIME_LIMIT_MESSAGE => EndCause::TimeLimit,
            CANCELLED_MESSAGE => EndCause::Cancelled,
            IDLE_GPUS_MESSAGE => EndCause::IdleGpus,
            _ => EndCause::Other,
        })
    }
}

impl FailureInfo {
    /// The name of the detail that suggests a cause and a remedy.
    pub const HINT: &str = "Hint";
    /// Starts the error line of a task that has filled its disk. Unlike other error lines, it is
    /// not in the task's output, for which there was no room.
    pub const FILLED_DISK: &str = "the task has filled the node's disk";

    /// Why the cluster ended the task; `None` if the task failed in another way.
    pub fn end_cause(&self) -> Option<EndCause> {
        EndCause::from_failure(&self.code, &self.message)
    }

    /// Removes the message and the details, for users who may not read the task: the text can name
    /// its files and programs.
    #[must_use]
    pub fn without_text(self) -> FailureInfo {
        FailureInfo { message: String::new(), details: Vec::new(), ..self }
    }

    /// The code of a task that lost its machine and must not run twice.
    pub const INTERRUPTED: &str = "TaskInterrupted";

    pub fn user(code: &str, message: impl Into<String>) -> FailureInfo {
        Self::new(FailureCategory::UserError, code, message)
    }

    pub fn server(code: &str, message: impl Into<String>) -> FailureInfo {
        Self::new(FailureCategory::ServerError, code, message)
    }

    fn new(category: FailureCategory, code: &str, message: impl Into<String>) -> FailureInfo {
        FailureInfo {
            category,
            code: code.to_owned(),
            message: message.into(),
            details: Vec::new(),
        }
    }

    /// Adds a detail.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<String>) -> FailureInfo {
        self.details.push((name.to_owned(), value.into()));
        self
    }

    /// The process ended with a code other than 0 and no retry is left.
    pub fn exit_code(code: i32) -> FailureInfo {
        let message = "The task exited with an exit code representing a failure";
        FailureInfo::user("FailureExitCode", message)
            .with("Message", message)
            .with("AdditionalErrorCode", format!("FailureExitCode: {code}"))
    }

    /// The task was ended at a user's request.
    pub fn ended_by_user() -> FailureInfo {
        FailureInfo::user("TaskEnded", CANCELLED_MESSAGE)
    }

    /// The task was ended by its pool's rule for idle GPUs.
    pub fn idle() -> FailureInfo {
        FailureInfo::user("TaskEnded", IDLE_GPUS_MESSAGE)
    }

    /// Whether the task ended for good to make room for another job.
    pub fn is_preemption(&self) -> bool {
        *self == FailureInfo::idle() || *self == crate::model::RestartCause::Preempted.as_failure()
    }

    /// The code of [`FailureInfo::skipped`].
    pub const SKIPPED: &str = "TaskDependencyFailed";

    /// The task never ran, because the task of another job that it waited for had this `outcome`.
    pub fn skipped(outcome: &str) -> FailureInfo {
        FailureInfo::user(FailureInfo::SKIPPED, format!("The task was skipped ({outcome})"))
    }

    /// The code of [`FailureInfo::power_cut`].
    pub const POWER_CUT: &str = "TaskFilesNotSynced";

    /// The task had succeeded, but its machine went down before the next sync.
    pub fn power_cut() -> FailureInfo {
        let message = "The task's files may be incomplete, because its machine lost power or \
                       crashed just after the task had finished";
        FailureInfo::server(FailureInfo::POWER_CUT, message)
    }

    /// The task used more memory than it had requested.
    pub fn over_memory(used_mib: u64, limit_mib: u64) -> FailureInfo {
        let excess = Mib(limit_mib).exceeded_by(used_mib);
        let message = format!("The task was killed because it went {excess}");
        FailureInfo::user("TaskOverMemory", message)
    }

    /// The task exceeded its wall-clock time limit.
    pub fn wall_clock() -> FailureInfo {
        FailureInfo::user("TaskEnded", TIME_LIMIT_MESSAGE).with("Message", TIME_LIMIT_MESSAGE)
    }
}

/// How an attempt ended, as the node observed it. The state machine decides the consequence (final,
/// retry, recovery) by the table of `task-execution.md` §9.1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptOutcome {
    /// The process ran and exited by itself. `upload` is the failure to upload the output files, if
    /// any.
    Exited { exit_code: i32, upload: Option<Box<FailureInfo>> },
    /// The process never started: preparing the directory, fetching files or launching failed.
    NotStarted(Box<FailureInfo>),
    /// The attempt exceeded its wall-clock limit and was ended; the collected exit code does not
    /// affect the result.
    WallClock { exit_code: Option<i32> },
    /// The attempt was ended at a coordinator's request.
    Killed { exit_code: Option<i32> },
    /// The node lost the attempt through no fault of the task: the node restarted, its keeper died,
    /// or its software failed.
    Lost { reason: String },
    /// The attempt used more memory than it had requested, and was ended.
    OverMemory { exit_code: i32, used_mib: u64, limit_mib: u64 },
    /// The worker itself decided to end the attempt. `exit_code` is `None` if no process had
    /// started. Since protocol 11.
    Interrupted { exit_code: Option<i32>, cause: RestartCause },
    /// The process failed before it could execute the task's program. Since protocol 11.
    SetupFailed(Box<SetupFailure>),
}

impl AttemptOutcome {
    /// Whether the attempt was interrupted before it could succeed or fail.
    pub fn is_cut_short(&self) -> bool {
        matches!(
            self,
            AttemptOutcome::Killed { .. }
                | AttemptOutcome::Lost { .. }
                | AttemptOutcome::Interrupted { .. }
        )
    }
}
