//! Carries out the steps of a stored job's submission as requests to the cluster.

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::errors::Code;
use lote_api::job_control::submission::{Submission, SubmissionReceipt};
use lote_api::routes::{self, Route, RouteRequest};
use lote_api::stored_jobs::plan::{PlanRequest, REQUEST_BYTES_MAX, SubmissionPlan};
use lote_api::stored_jobs::pruning::ObsoleteFile;
use lote_api::stored_jobs::selection::StoredJobCluster;
use lote_api::stored_jobs::submitting::SubmissionTarget;
use lote_api::stored_jobs::{StampsPage, StampsRequest};
use lote_api::task_details::task_views::TaskView;
use lote_client::connection::outage_retry::with_retries;
use lote_client::jobs::views;
use lote_client::{Client, azure_routes, has_code};
use lote_jobs::follow::pruning;
use lote_jobs::submit::options::start_conditions::{AfterSpec, explain_refusal};
use lote_jobs::submit::send::{send_request, send_run};
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::Fingerprint;
use lote_types::spec::stored_job::StoredFolder;

const CONCURRENT_PAGES_MAX: usize = 4;
const CONCURRENT_DELETIONS_MAX: usize = 64;

pub(super) struct RemoteCluster<'a> {
    pub client: &'a Client,
    /// The dependencies as they were typed, to explain a refusal.
    pub after: &'a [AfterSpec],
}

impl RemoteCluster<'_> {
    /// Posts a [`PlanRequest`]. Returns `None` if the job gets no recipe.
    async fn post_whole<T>(
        &self,
        route: Route<PlanRequest, Option<T>, 0>,
        request: &PlanRequest,
    ) -> anyhow::Result<Option<T>> {
        let post = route.request().creating(&request.submission.id);
        let body = post.encode(request)?;
        if body.len() > REQUEST_BYTES_MAX {
            return Ok(None);
        }

        let post = post.encoded_body(body);
        with_retries(|| self.client.call(post.clone())).await?.read()
    }
}

impl SubmissionTarget for RemoteCluster<'_> {
    async fn plan(&self, request: &PlanRequest) -> anyhow::Result<Option<SubmissionPlan>> {
        match self.post_whole(routes::PLAN_SUBMISSION, request).await {
            // An older coordinator may refuse the size before it looks at the route.
            Err(error) if has_code(&error, Code::RequestBodyTooLarge) => Ok(None),
            answer => answer.map_err(|error| explain_refusal(error, self.after)),
        }
    }

    async fn check(&self, trial: &Submission) -> anyhow::Result<SubmissionReceipt> {
        let receipt = with_retries(|| send_request(self.client, None, trial)).await;
        receipt.map_err(|error| explain_refusal(error, self.after))
    }

    async fn delete_results(
        &self,
        folder: &StoredFolder,
        files: &[ObsoleteFile],
    ) -> anyhow::Result<()> {
        pruning::delete(self.client, folder, files).await
    }

    async fn submit(&self, submission: Submission) -> anyhow::Result<SubmissionReceipt> {
        send_run(self.client, None, submission, self.after).await
    }

    async fn save_recipe(&self, request: &PlanRequest) -> anyhow::Result<Option<u64>> {
        self.post_whole(routes::SAVE_RECIPE, request).await
    }
}

impl StoredJobCluster for RemoteCluster<'_> {
    type Error = anyhow::Error;

    async fn stamps(&self, request: &StampsRequest) -> anyhow::Result<StampsPage> {
        ask(self.client, routes::STAMPS.body(request)?).await
    }

    async fn fingerprints(
        &self,
        submission: Submission,
    ) -> anyhow::Result<Vec<Option<Fingerprint>>> {
        let fetch = |page: Submission| async move {
            let answer: Vec<Option<Fingerprint>> =
                ask(self.client, routes::FINGERPRINTS.body(&page)?).await?;
            ensure!(answer.len() as u64 == page.tasks.count(), "the cluster has skipped a task");
            Ok(answer)
        };
        let pages = stream::iter(submission.into_pages()).map(fetch);
        pages.buffered(CONCURRENT_PAGES_MAX).try_concat().await
    }

    async fn tasks(
        &self,
        job: &str,
        only_unless_successful: bool,
    ) -> anyhow::Result<Vec<TaskView>> {
        let view = views::job_patiently(self.client, job).await?;
        if only_unless_successful && view.active + view.running + view.failed == 0 {
            return Ok(Vec::new());
        }
        views::task_table(self.client, job).await
    }

    async fn delete_tasks(&self, tasks: &[&TaskView]) -> anyhow::Result<()> {
        note!(
            "deleting the unsuccessful tasks that this submission no longer has: {} in total, such \
             as `{}`",
            tasks.len(),
            one_line(tasks[0].input_or_id())
        );

        let to_request = |row: &&TaskView| azure_routes::DELETE_TASK.at([&row.run, &row.id]);
        let requests: Vec<_> = tasks.iter().map(to_request).collect();
        let delete = |request: RouteRequest<(), ()>| async move {
            match with_retries(|| self.client.call(request.clone())).await {
                Err(error) if !has_code(&error, Code::TaskNotFound) => Err(error),
                _ => Ok(()),
            }
        };
        stream::iter(requests)
            .map(delete)
            .buffer_unordered(CONCURRENT_DELETIONS_MAX)
            .try_collect()
            .await
    }
}

/// Posts a request that changes nothing.
async fn ask<T>(client: &Client, request: RouteRequest<(), T>) -> anyhow::Result<T> {
    with_retries(|| client.ask(request.clone())).await
}
