//! Jobs and tasks as coordinators show them. Times are in milliseconds since 1970.
//!
//! Later builds may add fields. A reader ignores unknown fields, and uses defaults for missing
//! fields.

use crate::job_status::job_filter::JobCursor;
use lote_types::model::{HostChoice, JobState, Ranks, Resources, RestartCause, TaskState};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::StartConditions;
use lote_types::spec::slurm::steps::ReportedSteps;
use lote_types::spec::slurm::{SlurmArray, SlurmJobOptions};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::str::FromStr;

/// One page of the answer to a [`JobQuery`](super::job_filter::JobQuery).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobPage {
    /// The cluster's time.
    pub now: u64,
    pub jobs: Vec<JobView>,
    /// Whether this page starts with further tasks of the previous page's last job.
    pub continues: bool,
    /// Where the next page begins; `None` on the last page.
    pub next: Option<JobCursor>,
}

/// The jobs of several pages.
#[derive(Debug, Clone, Default)]
pub struct JobList {
    /// The cluster's time at the last page.
    pub now: u64,
    jobs: BTreeMap<u64, JobView>,
}

impl JobList {
    /// Adds a page, and returns where the next page begins. A job that ended between two pages
    /// appears twice; the later entry wins.
    pub fn add(&mut self, page: JobPage) -> Option<JobCursor> {
        self.now = page.now;
        for (index, mut job) in page.jobs.into_iter().enumerate() {
            if let Some(mut earlier) =
                self.jobs.remove(&job.number).filter(|_| page.continues && index == 0)
            {
                earlier.tasks.append(&mut job.tasks);
                earlier.waiting.append(&mut job.waiting);
                job.starting.append(&mut earlier.starting);
                let omitted = earlier.omitted + job.omitted;
                job.wait_detail = job.wait_detail.or(earlier.wait_detail);
                job = JobView { tasks: earlier.tasks, waiting: earlier.waiting, omitted, ..job };
            }

            self.jobs.insert(job.number, job);
        }

        page.next
    }

    /// The tasks of [`JobView::starting`] with their jobs.
    pub fn starting(&self) -> impl Iterator<Item = (&JobView, u64)> {
        self.jobs.values().flat_map(|job| job.starting.iter().map(move |task| (job, *task)))
    }

    /// The jobs in the order of their numbers.
    pub fn into_jobs(self) -> impl Iterator<Item = JobView> {
        self.jobs.into_values().map(|mut job| {
            job.waiting.sort_unstable_by_key(|range| range.first);
            job.waiting.dedup_by(|next, range| {
                let is_joined = range.last + 1 == next.first && range.why == next.why;
                if is_joined {
                    range.last = next.last;
                }

                is_joined
            });

            job
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobView {
    pub number: u64,
    pub id: String,
    /// The job's name. Falls back to the id if the job has no name or the caller may not read the
    /// job.
    pub name: String,
    /// The person who owns the job; `None` if the account itself owns it.
    pub owner: Option<String>,
    pub pool: String,
    #[serde(with = "JobStateName")]
    pub state: JobState,
    pub standing: JobStatus,
    pub priority: i64,
    pub created: u64,
    pub ended: Option<u64>,
    pub max_parallel_tasks: i64,
    pub cores: u32,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u64,
    pub gpus: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_type: Option<String>,
    pub time_limit_ms: Option<u64>,
    /// When the whole job is ended, whether its tasks run or wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<u64>,
    pub limits: Vec<String>,
    /// The numbers of the jobs that this job waits for.
    pub after: Vec<u64>,
    /// The time when the job's reserved machines become free. Without a reservation, the job's
    /// earliest allowed start.
    pub starts_at: Option<u64>,
    /// When the job's holds, dependencies and begin time had ended, if that was after its
    /// submission.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eligible: Option<u64>,
    /// Set if the job's tasks may be divided among machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ranks: Option<Ranks>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_preemptible: bool,
    /// Whether another job in the pool has a reservation of machines while this job has no
    /// reservation.
    pub is_behind: bool,
    /// Refines the [`WaitCause`] of the tasks that wait for a limit or for resources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_detail: Option<WaitDetail>,
    /// Whether the job was submitted with `--no-requeue`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub runs_once: bool,
    /// Whether the job runs in a snapshot of its folder.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_snapshot: bool,
    /// The conditions that keep the job, or some of its tasks, from starting.
    pub start: StartConditions,
    pub hosts: Option<HostChoice>,
    /// The job's metadata; empty if the caller may not read the job.
    pub metadata: BTreeMap<String, String>,
    /// The options of a job from Slurm's commands, if the caller may read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slurm: Option<SlurmJobOptions>,
    /// The task indexes and Slurm job ids of an `sbatch` array. Visible to every caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub array: Option<SlurmArray>,
    pub active: u64,
    pub running: u64,
    pub succeeded: u64,
    pub failed: u64,
    /// The tasks that have started, were ended, or have an id that is not a number.
    pub tasks: Vec<TaskView>,
    pub waiting: Vec<WaitingTasks>,
    /// The tasks that a node has received, and whose command may or may not have started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub starting: Vec<u64>,
    /// The number of ended tasks that the query asked to leave out.
    pub omitted: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskView {
    /// The task's id.
    pub task: String,
    #[serde(with = "TaskStateName")]
    pub state: TaskState,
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
    /// The id of the retry in which the task ran last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<String>,
    pub started: Option<u64>,
    pub ended: Option<u64>,
    /// How often the task has started again, for any reason.
    pub requeues: u32,
    /// Why the previous run ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_cause: Option<RestartCause>,
    /// The task's peak memory. Set only if the query asks for usage.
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
}

/// Tasks with consecutive numbers that wait for the same reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingTasks {
    pub first: u64,
    pub last: u64,
    pub why: WaitCause,
}

/// The reason why a task waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WaitCause {
    Dependency,
    /// The dependency can no longer be met.
    Never,
    Held,
    /// The cluster holds the job, after a restore or failed prologs.
    HeldByCluster,
    Backoff,
    /// The job has reached its limit of parallel tasks.
    Parallel,
    Limit,
    Pool,
    /// The task waits for free resources. An unknown cause from a later build is also read as this
    /// variant.
    #[serde(other)]
    Resources,
}

/// Which limit or lack of resources keeps a task from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WaitDetail {
    /// The task would exceed its owner's limit on cores.
    CoreLimit,
    MemoryLimit,
    GpuLimit,
    /// No machine of the pool could run the task, even if it were empty.
    FitsNoMachine,
    /// The machines that take tasks could not run the task, but some machines take none.
    FitsNoAvailableMachine,
    /// A detail from a later build.
    #[serde(other)]
    Other,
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

/// A job's status as users see it, in one word.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JobStatus {
    Running,
    #[default]
    Waiting,
    /// All of the job's tasks have ended, and the job still accepts new tasks.
    Idle,
    Disabled,
    Ending,
    Deleting,
    Done,
    Failed,
    Cancelled,
    /// The job did not run, because a job that it depends on did not end in the required way.
    Skipped,
    #[serde(rename = "timeout")]
    TimedOut,
}

impl JobStatus {
    pub const ALL: [JobStatus; 11] = [
        JobStatus::Running,
        JobStatus::Waiting,
        JobStatus::Idle,
        JobStatus::Disabled,
        JobStatus::Ending,
        JobStatus::Deleting,
        JobStatus::Done,
        JobStatus::Failed,
        JobStatus::Cancelled,
        JobStatus::Skipped,
        JobStatus::TimedOut,
    ];

    /// Whether a filter for the `wanted` statuses selects a job with this status and `state`. A
    /// held job whose tasks still run counts both as running and as held.
    pub fn is_selected(self, state: JobState, wanted: &[JobStatus]) -> bool {
        let is_held_while_running =
            self == JobStatus::Running && matches!(state, JobState::Disabled | JobState::Disabling);

        wanted.is_empty()
            || wanted.contains(&self)
            || (is_held_while_running && wanted.contains(&JobStatus::Disabled))
    }

    /// The human-readable name of the state.
    pub fn word(self) -> &'static str {
        if self == JobStatus::Disabled { "held" } else { self.as_str() }
    }

    /// The name of the state in JSON and in queries.
    pub fn as_str(self) -> &'static str {
        match self {
            JobStatus::Running => "running",
            JobStatus::Waiting => "waiting",
            JobStatus::Idle => "idle",
            JobStatus::Disabled => "disabled",
            JobStatus::Ending => "ending",
            JobStatus::Deleting => "deleting",
            JobStatus::Done => "done",
            JobStatus::Failed => "failed",
            JobStatus::Cancelled => "cancelled",
            JobStatus::Skipped => "skipped",
            JobStatus::TimedOut => "timeout",
        }
    }
}

impl FromStr for JobStatus {
    type Err = String;

    fn from_str(text: &str) -> Result<JobStatus, String> {
        let found = JobStatus::ALL
            .into_iter()
            .find(|status| [status.as_str(), status.word()].contains(&text));
        found.ok_or_else(|| {
            let names = JobStatus::ALL.map(JobStatus::word).join(", ");
            format!("`{text}` is not a job state; the states are: {names}")
        })
    }
}

/// The names of [`JobState`] in answers, which differ from those in the stored state.
#[derive(Serialize, Deserialize)]
#[serde(remote = "JobState", rename_all = "camelCase")]
enum JobStateName {
    Active,
    Disabling,
    Disabled,
    Enabling,
    Terminating,
    Completed,
    Deleting,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "TaskState", rename_all = "camelCase")]
enum TaskStateName {
    Active,
    Preparing,
    Running,
    Completed,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: u64, task: &str, waiting: (u64, u64)) -> JobView {
        let waiting =
            vec![WaitingTasks { first: waiting.0, last: waiting.1, why: WaitCause::Held }];
        let tasks = vec![TaskView { task: task.to_owned(), ..TaskView::default() }];
        JobView { number, tasks, waiting, omitted: 1, ..JobView::default() }
    }

    #[test]
    fn pages_give_each_job_once_and_whole() {
        let mut list = JobList::default();
        list.add(JobPage {
            jobs: vec![job(9, "a", (1, 1)), job(4, "b", (10, 19))],
            ..JobPage::default()
        });
        let jobs = vec![job(4, "c", (2, 9)), job(9, "d", (5, 5))];
        list.add(JobPage { jobs, continues: true, ..JobPage::default() });
        let told = |job: JobView| {
            let tasks: String = job.tasks.iter().map(|task| task.task.as_str()).collect();
            let ranges: Vec<_> =
                job.waiting.iter().map(|range| (range.first, range.last)).collect();
            format!("{} {tasks} {ranges:?} {}", job.number, job.omitted)
        };
        assert_eq!(
            list.into_jobs().map(told).collect::<Vec<_>>(),
            ["4 bc [(2, 19)] 2", "9 d [(5, 5)] 1"]
        );
    }
}
