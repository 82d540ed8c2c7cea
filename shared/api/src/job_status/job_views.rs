//! The view of a job, with its runs joined. Times are in milliseconds since 1970.
//!
//! Later builds may add fields. A reader ignores unknown fields, and uses defaults for missing
//! fields.

use crate::job_status::job_filter::JobCursor;
use crate::job_status::job_overview::JobOverview;
use crate::job_status::jobs::{QueuePosition, ReportedTaskCounts};
use crate::states::Reported;
use crate::task_details::task_views::TaskView;
use lote_types::model::{HostChoice, JobLabel, JobState, Ranks};
use lote_types::spec::StartConditions;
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

/// A job together with its retries: it has the state and settings of its current run, and counts
/// each task by its latest run. A retry that is asked for by its own id is a job of one run.
///
/// Every answer has the first group of fields. The others cost more, so each is filled in only by
/// the routes that its comment names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobView {
    pub number: u64,
    pub id: String,
    /// The job's name. Falls back to the id if the job has no name or the caller may not read the
    /// job.
    pub name: String,
    /// How messages call the job. A retry has the label of the job that it is a part of.
    pub label: JobLabel,
    /// Whether the job is a part of another one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
    /// Whether `--notify` made this job. Set only if the caller may read the job.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_notification: bool,
    /// The person who owns the job; `None` if the account itself owns it.
    pub owner: Option<String>,
    pub pool: String,
    pub priority: i64,
    /// The state as the Azure Batch API names it.
    pub state: Reported<JobState>,
    pub standing: Reported<JobStatus>,
    /// Why the job ended, as the Azure Batch API names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terminate_reason: Option<String>,
    /// The unfinished jobs that this job waits for: `align`, `align and 3 more`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Like `waits_for`, with a label in place of the id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for_label: Option<String>,
    /// Whether results of the job are held up on their way to the submitter's folder.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub results_wait: bool,
    /// Whether tasks of the job run, while a hold keeps the others from starting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rest_held: bool,
    pub created: u64,
    pub ended: Option<u64>,
    pub active: u64,
    pub running: u64,
    pub succeeded: u64,
    pub failed: u64,

    // The routes for a single job, and the console, set the fields of this group.
    /// The job and its retries, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<RunView>,
    /// The id of the job that this one retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<String>,
    /// How many of the `failed` tasks were cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cancelled: Option<u64>,

    /// Set by the list of the newest jobs, if the job waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueuePosition>,
    /// Set if the request has `overview=true`, because it is read from disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overview: Option<Box<JobOverview>>,

    // The remaining fields are set by a `JobQuery`, which is how Slurm's commands ask.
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
    /// The tasks that have started, were ended, or have an id that is not a number.
    pub tasks: Vec<TaskView>,
    pub waiting: Vec<WaitingTasks>,
    /// The tasks that a node has received, and whose command may or may not have started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub starting: Vec<u64>,
    /// The number of ended tasks that the query asked to leave out.
    pub omitted: u64,
}

impl JobView {
    /// The job's number, in the type that the cluster gives it.
    pub fn key(&self) -> u32 {
        u32::try_from(self.number).unwrap_or(u32::MAX)
    }

    pub fn counts(&self) -> ReportedTaskCounts {
        let JobView { active, running, succeeded, failed, .. } = *self;
        ReportedTaskCounts { active, running, succeeded, failed }
    }

    /// The job's status. One that only a later build knows counts as waiting.
    pub fn status(&self) -> JobStatus {
        self.standing.known().unwrap_or_default()
    }

    /// The job's status as text output names it.
    pub fn status_name(&self) -> &str {
        match &self.standing {
            Reported::Known(status) => status.word(),
            Reported::Other(name) => name,
        }
    }

    /// Like [`JobView::status_name`], but a job does not look simply done while its results are
    /// held up, or simply running while its other tasks are held.
    pub fn status_text(&self) -> String {
        if self.results_wait {
            format!("{}, results wait", self.status_name())
        } else if self.is_rest_held {
            format!("{}, rest held", self.status_name())
        } else {
            self.status_name().to_owned()
        }
    }

    /// Like [`JobView::status_text`], but in fuller words, for output that no script reads.
    pub fn status_description(&self) -> String {
        if self.results_wait {
            format!("{}, results not copied back yet", self.status_name())
        } else if self.is_rest_held {
            format!("{}, remaining tasks held", self.status_name())
        } else {
            self.status_name().to_owned()
        }
    }

    /// Whether the job starts no more tasks, so that those that have not run do not wait either.
    pub fn is_over(&self) -> bool {
        is_over(&self.state)
    }

    /// The run that has the job's own id.
    pub fn first_run(&self) -> Option<&RunView> {
        self.runs.first()
    }

    /// The run that represents the job: the latest unfinished run, or the latest run if all have
    /// ended.
    pub fn current_run(&self) -> Option<&RunView> {
        self.runs.iter().find(|run| run.is_current)
    }

    pub fn current_run_id(&self) -> &str {
        self.current_run().map_or(&self.id, |run| &run.id)
    }

    /// The ids of the retries, the oldest first.
    pub fn retry_ids(&self) -> Vec<String> {
        self.runs.iter().skip(1).map(|run| run.id.clone()).collect()
    }
}

/// One run of a job, by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunView {
    pub id: String,
    /// See [`JobView::current_run`].
    pub is_current: bool,
    /// Whether `--resume` has submitted the run, which may then have another command than the job.
    pub is_resumed: bool,
    pub state: Reported<JobState>,
    pub pool: String,
    pub priority: i16,
    pub created: u64,
    pub ended: Option<u64>,
    /// Includes the tasks that a later run has superseded.
    pub counts: ReportedTaskCounts,
    /// How often a failed task starts again by itself; -1 means without a limit.
    pub task_retries_max: i64,
    /// The container with the files that were sent with the run, if the caller may read the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_files: Option<String>,
}

impl RunView {
    /// See [`JobView::is_over`].
    pub fn is_over(&self) -> bool {
        is_over(&self.state)
    }
}

fn is_over(state: &Reported<JobState>) -> bool {
    matches!(state.known(), Some(JobState::Terminating | JobState::Completed | JobState::Deleting))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: u64, task: &str, waiting: (u64, u64)) -> JobView {
        let waiting =
            vec![WaitingTasks { first: waiting.0, last: waiting.1, why: WaitCause::Held }];
        let tasks = vec![TaskView { id: task.to_owned(), ..TaskView::default() }];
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
            let tasks: String = job.tasks.iter().map(|task| task.id.as_str()).collect();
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
