//! The answers of `/lote/inspect` for a job and a task: the view, and what explains it.

use crate::job_status::job_views::JobView;
use crate::states::{Reported, deserialize_if_known};
use crate::task_details::task_views::TaskView;
use lote_types::model::{BYTES_FROM_WORKERS_PROPERTY, JobState, RemoteChoice, TransferTimes};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::StartConditions;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A job with what it waits for, and what waits for it. Each run has its own dependencies, so the
/// fields besides `job` and `retry_waits` describe the run that the request names.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobInspection {
    pub job: JobView,
    pub waits: RunWaits,
    /// Set if the job's current run is a retry.
    pub retry_waits: Option<RunWaits>,
    /// The remotes on which the job may run.
    pub remotes: Option<RemoteChoice>,
    /// The unfinished jobs that this job waits for.
    pub awaits: Vec<String>,
    /// The unfinished jobs whose waiting tasks would not run if this job were deleted.
    pub needed_by: Vec<String>,
    /// The job's start conditions. `None` if this build does not know one of them.
    #[serde(deserialize_with = "deserialize_if_known")]
    pub start: Option<StartConditions>,
    /// The ended jobs that caused this job to be skipped, because they did not meet its
    /// dependencies.
    pub skipped_by: Option<Vec<JobView>>,
    /// The jobs of `--after JOB:each`. Unlike `start`, this remains when the job has ended.
    pub paired_jobs: Vec<String>,
    /// What happened to the job's files in a snapshot. Set only if the caller may read the job.
    #[serde(deserialize_with = "deserialize_if_known")]
    pub results: Option<ResultsReport>,
    /// The names of the variables that all tasks get. Set only if the caller may read the job.
    pub variables: Vec<String>,
}

impl JobInspection {
    /// Why the tasks of the job's current run wait.
    pub fn current_waits(&self) -> &RunWaits {
        self.retry_waits.as_ref().unwrap_or(&self.waits)
    }
}

/// Why the tasks of one run wait.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunWaits {
    pub groups: Vec<WaitingTaskGroup>,
    /// A sentence about the run's place in the fair-share order.
    pub turn: Option<String>,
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

/// A task with the reason why it waits, and how its attempts ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskInspection {
    pub task: TaskView,
    /// The state of the task's run.
    pub job_state: Reported<JobState>,
    pub pool: String,
    pub waits_because: Option<String>,
    pub waits_for_ever: Option<String>,
    pub required_slots: u16,
    pub created: u64,
    pub state_changed: u64,
    /// How often the task has started again after a failure of its own.
    pub retries: u32,
    /// Azure's `requeueCount`.
    pub requeues: u32,
    /// The names of the task's own variables. Set only if the caller may read the job.
    pub variables: Vec<String>,
    pub attempts: Vec<AttemptDetails>,
    /// The total number of attempts, including those that are not listed in `attempts`.
    pub attempts_given: u32,
    pub input: Option<LargeInput>,
}

/// One attempt of a task. Its times are in RFC 3339.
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
