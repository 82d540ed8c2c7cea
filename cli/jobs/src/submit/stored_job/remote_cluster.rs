//! Carries out the steps of a stored job's submission as requests to the cluster.

use crate::follow::pruning;
use crate::submit::send::{send_request, send_run};
use crate::submit::start_conditions::{AfterSpec, explain_refusal};
use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::retry::JobRuns;
use lote_api::stored_jobs::local_facts::LocalFacts;
use lote_api::stored_jobs::plan::{
    PLAN_PATH, PlanRequest, RECIPE_PATH, REQUEST_BYTES_MAX, SubmissionPlan,
};
use lote_api::stored_jobs::pruning::ObsoleteFile;
use lote_api::stored_jobs::selection::StoredJobCluster;
use lote_api::stored_jobs::submitting::SubmissionTarget;
use lote_api::stored_jobs::{FINGERPRINTS_PATH, STAMPS_PATH, StampsPage, StampsRequest};
use lote_api::submission::{Submission, SubmissionReceipt};
use lote_api::task_table::TaskRow;
use lote_client::api_error::UNKNOWN_ROUTE_CODES;
use lote_client::jobs::latest_runs;
use lote_client::outage_retry::with_retries;
use lote_client::{Client, encode_segment, error_code};
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::result_stamp::Fingerprint;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder};
use serde::Serialize;
use serde::de::DeserializeOwned;

const CONCURRENT_PAGES_MAX: usize = 4;
const CONCURRENT_DELETIONS_MAX: usize = 64;

pub(super) struct RemoteCluster<'a> {
    pub client: &'a Client,
    /// The dependencies as they were typed, to explain a refusal.
    pub after: &'a [AfterSpec],
}

impl RemoteCluster<'_> {
    /// Posts a [`PlanRequest`]. Returns `None` if the job gets no recipe.
    async fn post_whole<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &PlanRequest,
    ) -> anyhow::Result<Option<T>> {
        let post = async |request: &PlanRequest| -> anyhow::Result<Option<T>> {
            let body = serde_json::to_vec(request)?;
            if body.len() > REQUEST_BYTES_MAX {
                return Ok(None);
            }

            let job = &request.submission.id;
            let answer = with_retries(|| self.client.post_encoded(path, body.clone(), job)).await?;
            serde_json::from_slice(&answer).context("could not parse the cluster's response")
        };

        match post(request).await {
            // A coordinator of version 16 does not know the local facts, and works without them.
            Err(error)
                if error_code(&error) == "InvalidRequestBody" && !request.local.is_empty() =>
            {
                post(&PlanRequest { local: LocalFacts::default(), ..request.clone() }).await
            }
            answer => answer,
        }
    }
}

impl SubmissionTarget for RemoteCluster<'_> {
    async fn plan(&self, request: &PlanRequest) -> anyhow::Result<Option<SubmissionPlan>> {
        match self.post_whole(PLAN_PATH, request).await {
            // An older coordinator may refuse the size before it looks at the route.
            Err(error) if error_code(&error) == "RequestBodyTooLarge" => Ok(None),
            Err(error) if UNKNOWN_ROUTE_CODES.contains(&error_code(&error)) => Ok(None),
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
        self.post_whole(RECIPE_PATH, request).await
    }
}

impl StoredJobCluster for RemoteCluster<'_> {
    type Error = anyhow::Error;

    async fn stamps(&self, request: &StampsRequest) -> anyhow::Result<StampsPage> {
        ask(self.client, STAMPS_PATH, request).await
    }

    async fn fingerprints(
        &self,
        submission: Submission,
    ) -> anyhow::Result<Vec<Option<Fingerprint>>> {
        let fetch = |page: Submission| async move {
            let answer: Vec<Option<Fingerprint>> =
                ask(self.client, FINGERPRINTS_PATH, &page).await?;
            ensure!(answer.len() as u64 == page.tasks.count(), "the cluster has skipped a task");
            Ok(answer)
        };
        let pages = stream::iter(submission.into_pages()).map(fetch);
        pages.buffered(CONCURRENT_PAGES_MAX).try_concat().await
    }

    async fn tasks(&self, job: &str, only_unless_successful: bool) -> anyhow::Result<Vec<TaskRow>> {
        let runs = fetch_runs(self.client, job).await?;
        if only_unless_successful && runs.active + runs.running + runs.failed == 0 {
            return Ok(Vec::new());
        }
        latest_runs::fetch_task_rows(self.client, job).await
    }

    async fn delete_tasks(&self, tasks: &[&TaskRow]) -> anyhow::Result<()> {
        note!(
            "deleting the unsuccessful tasks that this submission no longer has: {} in total, such \
             as `{}`",
            tasks.len(),
            one_line(tasks[0].input_or_id())
        );

        let to_path = |row: &&TaskRow| {
            format!("/jobs/{}/tasks/{}", encode_segment(&row.run), encode_segment(&row.id))
        };
        let paths: Vec<String> = tasks.iter().map(to_path).collect();
        let delete = |path: String| async move {
            match with_retries(|| self.client.delete(&path)).await {
                Err(error) if error_code(&error) != "TaskNotFound" => Err(error),
                _ => Ok(()),
            }
        };
        stream::iter(paths)
            .map(delete)
            .buffer_unordered(CONCURRENT_DELETIONS_MAX)
            .try_collect()
            .await
    }
}

/// Posts a request that changes nothing.
async fn ask<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    let body = serde_json::to_value(request)?;
    match with_retries(|| client.post_repeatable(path, &body)).await {
        Err(error) if UNKNOWN_ROUTE_CODES.contains(&error_code(&error)) => bail!(
            "the coordinator is older than this `lote`, and cannot run a job with \
             `{STORAGE_PREFIX}` paths; upgrade the cluster"
        ),
        answer => {
            serde_json::from_slice(&answer?).context("could not parse the cluster's response")
        }
    }
}

pub(super) async fn fetch_runs(client: &Client, job: &str) -> anyhow::Result<JobRuns> {
    let runs = client.get_patiently(&format!("/lote/jobs/{}/runs", encode_segment(job))).await?;
    serde_json::from_value(runs).context("could not read the job's progress")
}
