//! The answers of `/lote/inspect` for a job and a task. Times are in RFC 3339.

use crate::job_status::jobs::{JobSummary, ReportedTaskCounts};
use crate::states::Reported;
use crate::task_details::task_table::TaskStatus;
use lote_types::model::{
    BYTES_FROM_WORKERS_PROPERTY, JobState, RemoteChoice, TaskState, TransferTimes,
};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::StartConditions;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// One run of a job, without its retries.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobDetails {
    pub job: String,
    pub number: u32,
    pub state: Reported<JobState>,
    pub pool: String,
    /// The remotes on which the job may run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remotes: Option<RemoteChoice>,
    pub priority: i16,
    #[serde(flatten)]
    pub counts: ReportedTaskCounts,
    pub waiting: Vec<WaitingTaskGroup>,
    /// The unfinished jobs that this job waits for.
    pub awaits: Vec<String>,
    /// The unfinished jobs whose waiting tasks would not run if this job were deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needed_by: Vec<String>,
    /// The job's start conditions. `None` if this build does not know one of them.
    #[serde(deserialize_with = "deserialize_if_known")]
    pub start: Option<StartConditions>,
    /// The ended jobs that caused this job to be skipped, because they did not meet its
    /// dependencies.
    pub skipped_by: Option<Vec<JobSummary>>,
    /// The jobs of `--after JOB:each`. Unlike `start`, this remains when the job has ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paired_jobs: Vec<String>,
    pub with_retries: Option<JobSummary>,
    /// A sentence about the job's place in the fair-share order.
    pub turn: Option<String>,
    /// What happened to the job's files in a snapshot. Set only if the caller may read the job.
    #[serde(deserialize_with = "deserialize_if_known", skip_serializing_if = "Option::is_none")]
    pub results: Option<ResultsReport>,
}

/// Tasks that wait for the same reason.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WaitingTaskGroup {
    pub tasks: u64,
    /// The id of the first task.
    pub example: String,
    pub because: String,
    /// The reason why the tasks will never start.
    pub for_ever: Option<String>,
}

/// Why a task waits, and how its attempts ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskDetails {
    pub job: String,
    pub job_state: Reported<JobState>,
    pub pool: String,
    pub task: String,
    pub state: Reported<TaskState>,
    #[serde(deserialize_with = "deserialize_if_known")]
    pub standing: Option<TaskStatus>,
    /// Whether the task still counts as running, but has given up its slots to store its results.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_storing: bool,
    pub waits_because: Option<String>,
    pub waits_for_ever: Option<String>,
    pub required_slots: u16,
    pub created: String,
    pub state_changed: String,
    /// Whether the task's process has ended. Early releases do not report it.
    pub end_confirmed: Option<bool>,
    pub retries: u32,
    pub requeues: u32,
    pub restarts: u32,
    pub restarted_because: Option<String>,
    /// The warm task that ran this task's call, and so has its output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ran_in: Option<String>,
    /// Why the task failed. Hidden from callers who may not read the job.
    pub failure: Option<String>,
    pub attempts: Vec<AttemptDetails>,
    /// The total number of attempts, including those that are not listed in `attempts`.
    pub attempts_given: u32,
    pub input: Option<LargeInput>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AttemptDetails {
    pub attempt: u32,
    pub node: String,
    /// The name of the node's machine, unless the cluster has forgotten it.
    pub machine: Option<String>,
    pub started: Option<String>,
    pub ended: Option<String>,
    pub outcome: String,
    pub exit_code: Option<i32>,
    pub peak_memory: Option<String>,
    /// The other JSON properties of the result that the worker reported, such as `signal`.
    #[serde(flatten)]
    pub result: Map<String, Value>,
}

impl AttemptDetails {
    /// Both times are missing unless the worker has reported them.
    pub fn transfer_times(&self) -> TransferTimes {
        let reported = self.result.get(TransferTimes::MEMBER);
        reported.and_then(|times| TransferTimes::deserialize(times).ok()).unwrap_or_default()
    }

    /// See [`BYTES_FROM_WORKERS_PROPERTY`].
    pub fn bytes_from_workers(&self) -> Option<u64> {
        self.result.get(BYTES_FROM_WORKERS_PROPERTY)?.as_u64()
    }
}

/// A task's large input files in Lote's own storage.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LargeInput {
    pub files: usize,
    pub bytes: u64,
    pub held_by: Vec<HeldInput>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeldInput {
    pub node: String,
    pub bytes: u64,
}

/// Deserialises a value, or returns `None` if only a later build can parse it.
fn deserialize_if_known<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(T::deserialize(Value::deserialize(deserializer)?).ok())
}
