//! Traces a skipped job, or a job with skipped tasks, back to the stage of its pipeline that
//! failed. That stage is the one to retry.

use super::failures::fetch_groups_so_far;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::job_status::jobs::FailureSummary;
use lote_client::Client;
use lote_client::jobs::{labels, views};
use lote_types::model::FailureInfo;

/// Bounds the requests that are made for one message.
const STAGES_MAX: usize = 20;

/// The earliest stage before `job` that its failure can be traced to. The search stops at a stage
/// that cannot be read, because the result only improves a message.
pub async fn find(client: &Client, job: &str) -> Option<String> {
    let mut origin = failed_predecessor(client, job).await?;
    for _ in 1..STAGES_MAX {
        let Some(earlier) = failed_predecessor(client, &origin).await else { break };
        origin = earlier;
    }

    labels::look_up(client, &origin).await;
    Some(origin)
}

/// The job whose failure caused `job`, or all of its failed tasks, to be skipped.
async fn failed_predecessor(client: &Client, job: &str) -> Option<String> {
    let inspection = views::inspect_job(client, job).await.ok()?;
    if let Some(ended) = inspection.skipped_by {
        return ended.into_iter().find(|other| !has_succeeded(other)).map(|other| other.id);
    }

    let groups = fetch_groups_so_far(client, job).await.ok()?;
    if !are_all_skipped(&groups) {
        return None;
    }

    for other in inspection.paired_jobs {
        if !fetch_groups_so_far(client, &other).await.ok()?.is_empty() {
            return Some(other);
        }
    }
    None
}

/// Whether there are failed tasks, and none of them has run.
pub(super) fn are_all_skipped(groups: &[FailureSummary]) -> bool {
    !groups.is_empty() && groups.iter().all(|group| group.code == FailureInfo::SKIPPED)
}

/// The jobs to blame among the ended dependencies of a skipped job. A job that has succeeded counts
/// only if all have, as with `--after JOB:failed`.
pub(super) fn causes(mut ended: Vec<JobView>) -> Vec<JobView> {
    if !ended.iter().all(has_succeeded) {
        ended.retain(|other| !has_succeeded(other));
    }
    ended
}

fn has_succeeded(job: &JobView) -> bool {
    job.standing == JobStatus::Done
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(ended: &[(&str, JobStatus)]) -> Vec<String> {
        let jobs = ended.iter().map(|&(job, status)| JobView {
            id: job.to_owned(),
            standing: status.into(),
            ..JobView::default()
        });
        causes(jobs.collect()).into_iter().map(|cause| cause.id).collect()
    }

    #[test]
    fn a_job_that_succeeded_is_blamed_only_if_no_other_failed() {
        assert_eq!(blamed(&[("good", JobStatus::Done), ("bad", JobStatus::Failed)]), ["bad"]);
        assert_eq!(blamed(&[("good", JobStatus::Done)]), ["good"]);
    }
}
