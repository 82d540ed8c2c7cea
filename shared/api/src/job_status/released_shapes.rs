//! The shapes of jobs and tasks that version 19 has released, as projections of the views. Times
//! are in RFC 3339.
//!
//! `--output json` prints them, and the routes that version 19's commands call answer with them.
//! This build reads only the jobs of `/lote/status` in such a shape, because during an upgrade
//! `lote status` asks coordinators of both versions. A new fact belongs in a view.

use crate::job_status::inspect_job_and_task::{
    AttemptDetails, JobInspection, LargeInput, TaskInspection, WaitingTaskGroup,
};
use crate::job_status::job_overview::JobOverview;
use crate::job_status::job_views::{JobStatus, JobView};
use crate::job_status::jobs::{QueuePosition, ReportedTaskCounts};
use crate::states::Reported;
use crate::task_details::task_views::{TaskStatus, TaskView};
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use lote_types::model::{JobLabel, JobState, RemoteChoice, TaskState, Timestamp};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::StartConditions;
use lote_types::spec::table_row::RowKey;
use serde::{Deserialize, Serialize};

fn format_time(ms: u64) -> String {
    Timestamp(ms).to_string()
}

fn parse_time(text: &str) -> Option<u64> {
    Timestamp::parse(text).map(|time| time.0)
}

/// A job in a list, and in `lote status --output json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobSummary {
    job: String,
    number: u64,
    label: JobLabel,
    is_retry: bool,
    owner: Option<String>,
    state: Reported<JobState>,
    standing: Reported<JobStatus>,
    waits_for: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for_label: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    results_wait: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_rest_held: bool,
    pool: String,
    #[serde(flatten)]
    counts: ReportedTaskCounts,
    created: String,
    ended: Option<String>,
    #[serde(flatten, skip_deserializing)]
    queue: Option<QueuePosition>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    overview: Option<Box<JobOverview>>,
}

impl From<JobView> for JobSummary {
    fn from(job: JobView) -> JobSummary {
        JobSummary {
            counts: job.counts(),
            job: job.id,
            number: job.number,
            label: job.label,
            is_retry: job.is_retry,
            owner: job.owner,
            state: job.state,
            standing: job.standing,
            waits_for: job.waits_for,
            waits_for_label: job.waits_for_label,
            results_wait: job.results_wait,
            is_rest_held: job.is_rest_held,
            pool: job.pool,
            created: format_time(job.created),
            ended: job.ended.map(format_time),
            queue: job.queue,
            overview: job.overview,
        }
    }
}

/// Restores the fields that a table of jobs shows.
impl From<JobSummary> for JobView {
    fn from(job: JobSummary) -> JobView {
        JobView {
            id: job.job,
            number: job.number,
            label: job.label,
            is_retry: job.is_retry,
            owner: job.owner,
            state: job.state,
            standing: job.standing,
            waits_for: job.waits_for,
            waits_for_label: job.waits_for_label,
            results_wait: job.results_wait,
            is_rest_held: job.is_rest_held,
            pool: job.pool,
            active: job.counts.active,
            running: job.counts.running,
            succeeded: job.counts.succeeded,
            failed: job.counts.failed,
            created: parse_time(&job.created).unwrap_or_default(),
            ended: job.ended.as_deref().and_then(parse_time),
            ..JobView::default()
        }
    }
}

/// A job in `lote show --output json`. Only `with_retries` joins its runs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobDetails {
    job: String,
    number: u64,
    state: Reported<JobState>,
    pool: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    remotes: Option<RemoteChoice>,
    priority: i16,
    #[serde(flatten)]
    counts: ReportedTaskCounts,
    waiting: Vec<WaitingTaskGroup>,
    awaits: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    needed_by: Vec<String>,
    start: Option<StartConditions>,
    skipped_by: Option<Vec<JobSummary>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    paired_jobs: Vec<String>,
    with_retries: JobSummary,
    turn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    results: Option<ResultsReport>,
}

impl From<JobInspection> for JobDetails {
    fn from(inspection: JobInspection) -> JobDetails {
        let run = inspection.job.first_run().cloned().unwrap_or_default();
        let summarize = |jobs: Vec<JobView>| jobs.into_iter().map(JobSummary::from).collect();
        JobDetails {
            job: run.id,
            number: inspection.job.number,
            state: run.state,
            pool: run.pool,
            remotes: inspection.remotes,
            priority: run.priority,
            counts: run.counts,
            waiting: inspection.waits.groups,
            awaits: inspection.awaits,
            needed_by: inspection.needed_by,
            start: inspection.start,
            skipped_by: inspection.skipped_by.map(summarize),
            paired_jobs: inspection.paired_jobs,
            with_retries: JobSummary { overview: None, ..inspection.job.into() },
            turn: inspection.waits.turn,
            results: inspection.results,
        }
    }
}

/// The progress of a job.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobRuns {
    retries: Vec<String>,
    current: String,
    state: Reported<JobState>,
    terminate_reason: Option<String>,
    #[serde(flatten)]
    counts: ReportedTaskCounts,
}

impl From<JobView> for JobRuns {
    fn from(job: JobView) -> JobRuns {
        JobRuns {
            retries: job.retry_ids(),
            current: job.current_run_id().to_owned(),
            counts: job.counts(),
            state: job.state,
            terminate_reason: job.terminate_reason,
        }
    }
}

/// A task in `lote inspect task --output json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskDetails {
    job: String,
    job_state: Reported<JobState>,
    pool: String,
    task: String,
    state: Reported<TaskState>,
    standing: TaskStatus,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_storing: bool,
    waits_because: Option<String>,
    waits_for_ever: Option<String>,
    required_slots: u16,
    created: String,
    state_changed: String,
    end_confirmed: bool,
    retries: u32,
    requeues: u32,
    restarts: u32,
    restarted_because: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ran_in: Option<String>,
    failure: Option<String>,
    attempts: Vec<AttemptDetails>,
    attempts_given: u32,
    input: Option<LargeInput>,
}

impl From<TaskInspection> for TaskDetails {
    fn from(inspection: TaskInspection) -> TaskDetails {
        let task = inspection.task;
        TaskDetails {
            job: task.run,
            job_state: inspection.job_state,
            pool: inspection.pool,
            task: task.id,
            state: task.state.into(),
            standing: task.status,
            is_storing: task.is_storing,
            waits_because: inspection.waits_because,
            waits_for_ever: inspection.waits_for_ever,
            required_slots: inspection.required_slots,
            created: format_time(inspection.created),
            state_changed: format_time(inspection.state_changed),
            end_confirmed: task.state == TaskState::Completed && !task.may_still_run,
            retries: inspection.retries,
            requeues: inspection.requeues,
            restarts: task.requeues,
            restarted_because: task.restart_cause.map(|cause| cause.to_string()),
            ran_in: task.ran_in,
            failure: task.failure.map(|failure| failure.to_string()),
            attempts: inspection.attempts,
            attempts_given: inspection.attempts_given,
            input: inspection.input,
        }
    }
}

/// A task in the table of a job.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskRow {
    id: String,
    run: String,
    input: Option<String>,
    command: String,
    status: TaskStatus,
    exit_code: Option<i32>,
    run_ms: Option<u64>,
    #[serde(rename = "peakMiB")]
    peak_mib: Option<u64>,
    awaits_usage: bool,
    machine: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ran_in: Option<String>,
    is_redirected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    row_key: Option<RowKey>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Digest>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<Fingerprint>,
}

impl From<TaskView> for TaskRow {
    fn from(task: TaskView) -> TaskRow {
        TaskRow {
            id: task.id,
            run: task.run,
            input: task.input,
            command: task.command,
            status: task.status,
            exit_code: task.exit_code,
            run_ms: task.run_ms,
            peak_mib: task.peak_mib,
            awaits_usage: task.awaits_usage,
            machine: task.host,
            ran_in: task.ran_in,
            is_redirected: task.output_to.is_some(),
            row_key: task.row_key,
            value: task.value,
            fingerprint: task.fingerprint,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job_status::job_views::RunView;
    use serde_json::json;

    fn retried_job() -> JobView {
        let failed = ReportedTaskCounts { succeeded: 2, failed: 1, ..Default::default() };
        let first = RunView {
            id: "fit".to_owned(),
            state: JobState::Completed.into(),
            counts: failed,
            ..RunView::default()
        };
        let retry =
            RunView { id: "fit-retry-1".to_owned(), is_current: true, ..RunView::default() };
        JobView {
            id: "fit".to_owned(),
            state: JobState::Active.into(),
            standing: JobStatus::Running.into(),
            created: 1_500,
            running: 1,
            succeeded: 2,
            runs: vec![first, retry],
            ..JobView::default()
        }
    }

    #[test]
    fn the_details_describe_the_first_run_and_their_summary_the_whole_job() {
        let inspection = JobInspection { job: retried_job(), ..JobInspection::default() };
        let details = json!(JobDetails::from(inspection));

        assert_eq!([&details["state"], &details["failed"]], [&json!("completed"), &json!(1)]);
        let joined = &details["withRetries"];
        assert_eq!([&joined["state"], &joined["failed"]], [&json!("active"), &json!(0)]);
        assert_eq!(json!(JobRuns::from(retried_job()))["current"], "fit-retry-1");
    }

    #[test]
    fn a_job_of_the_status_becomes_a_view_again() {
        let sent = json!(JobSummary::from(retried_job()));
        let restored = JobView::from(JobSummary::deserialize(sent).unwrap());
        assert_eq!(restored, JobView { runs: Vec::new(), ..retried_job() });
    }
}
