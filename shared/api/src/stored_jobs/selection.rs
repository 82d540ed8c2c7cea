//! Selects the tasks of a job that exceeds the limits of [`plan`](super::plan), and so gets no
//! recipe, page by page. Also deletes the abandoned tasks of any stored job.

use super::results::ResultIndex;
use super::resume::{JobEvidence, ResumePlan, ResumeRefusal, abandoned_tasks};
use super::{StampsPage, StampsRequest, task_values};
use crate::job_control::submission::Submission;
use crate::task_details::task_views::TaskView;
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use std::collections::BTreeSet;

/// Maximum number of dropped values that a job records. The others are recorded once the results of
/// these have been deleted.
const DROPPED_MAX: usize = 5_000;

/// The cluster, with the rights of the user who submits.
#[allow(async_fn_in_trait, reason = "no caller moves these futures to another thread")]
pub trait StoredJobCluster {
    type Error: From<ResumeRefusal>;

    async fn stamps(&self, request: &StampsRequest) -> Result<StampsPage, Self::Error>;

    /// Today's fingerprint of each task of the submission; `None` if the task lacks an input.
    async fn fingerprints(
        &self,
        submission: Submission,
    ) -> Result<Vec<Option<Fingerprint>>, Self::Error>;

    /// The latest run of each of the job's tasks. With `only_unless_successful`, the answer may be
    /// empty if all have succeeded, because a long list takes time to read.
    async fn tasks(
        &self,
        job: &str,
        only_unless_successful: bool,
    ) -> Result<Vec<TaskView>, Self::Error>;

    /// `tasks` is not empty.
    async fn delete_tasks(&self, tasks: &[&TaskView]) -> Result<(), Self::Error>;
}

/// Reads the job's results, and records in the submission how many values it has, and which results
/// belong to none of them. Also returns the number of other files in their folder.
pub(crate) async fn read_results<C: StoredJobCluster>(
    cluster: &C,
    submission: &mut Submission,
) -> Result<(ResultIndex, u64), C::Error> {
    let mut index = ResultIndex::default();
    let mut foreign_files = 0;
    let Some(stored) = &mut submission.stored else { return Ok((index, foreign_files)) };

    let mut next = Some(String::new());
    while let Some((folder, from)) = stored.results.clone().zip(next) {
        let page =
            cluster.stamps(&StampsRequest { job: submission.id.clone(), folder, from }).await?;
        index.extend(page.results);
        foreign_files += page.others;
        next = page.next;
    }

    let values: BTreeSet<Digest> = task_values(&submission.tasks).into_iter().collect();
    let dropped = index.iter().map(|(value, _)| value).filter(|value| !values.contains(value));
    stored.dropped = dropped.take(DROPPED_MAX).collect();
    stored.values = submission.tasks.count();
    Ok((index, foreign_files))
}

/// Leaves only the tasks that have to run, and deletes the job's abandoned tasks, unless the
/// submission is a dry run. `next_run` is `None` if the job does not exist.
pub async fn resume<C: StoredJobCluster>(
    cluster: &C,
    submission: &mut Submission,
    results: &ResultIndex,
    next_run: Option<String>,
) -> Result<ResumePlan, C::Error> {
    let fingerprints = cluster.fingerprints(submission.clone()).await?;
    let evidence = JobEvidence { fingerprints: &fingerprints, results, tasks: &[] };
    let mut plan = ResumePlan::decide(submission, evidence)?;

    if next_run.is_some() {
        let tasks = cluster.tasks(&submission.id, plan.to_run() == 0).await?;
        plan = ResumePlan::decide(submission, JobEvidence { tasks: &tasks, ..evidence })?;

        if !submission.dry_run && !abandoned_tasks(submission, &tasks).is_empty() {
            delete_abandoned_tasks(cluster, submission).await?;
        }
    }

    plan.apply(submission, next_run);
    Ok(plan)
}

/// Deletes the job's unsuccessful tasks that this whole submission does not have.
pub(crate) async fn delete_abandoned_tasks<C: StoredJobCluster>(
    cluster: &C,
    submission: &Submission,
) -> Result<(), C::Error> {
    // Each deletion may uncover an earlier run of the same task.
    loop {
        let tasks = cluster.tasks(&submission.id, true).await?;
        let abandoned = abandoned_tasks(submission, &tasks);
        if abandoned.is_empty() {
            return Ok(());
        }
        cluster.delete_tasks(&abandoned).await?;
    }
}
