//! Lets commands take the steps that they share with the console's buttons.

use crate::jobs::latest_runs;
use crate::{Client, encode_segment, known_code};
use lote_api::actions::{ActionTarget, ChangeRequest, NodesOf};
use lote_api::capacity::pools::{RemovalPreparation, RemovalReadiness};
use lote_api::errors::Code;
use lote_api::job_control::retry::JobRuns;
use lote_api::routes;
use lote_terminal::note;
use serde_json::json;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(300);

impl ActionTarget for Client {
    type Error = anyhow::Error;

    fn error_code(error: &anyhow::Error) -> Option<Code> {
        known_code(error)
    }

    async fn request_change(&self, request: ChangeRequest<'_>) -> anyhow::Result<()> {
        let run_path = |run: &str| format!("/jobs/{}", encode_segment(run));
        let pool_path = |pool: &str| format!("/pools/{}", encode_segment(pool));
        let no_options = json!({});

        match request {
            ChangeRequest::TerminateRun { run } => {
                self.post(&format!("{}/terminate", run_path(run)), &no_options).await?;
            }
            ChangeRequest::PatchRun { run, patch } => self.patch(&run_path(run), patch).await?,
            ChangeRequest::TerminateTask { run, task } => {
                let path = format!("{}/tasks/{}/terminate", run_path(run), encode_segment(task));
                self.post(&path, &no_options).await?;
            }
            ChangeRequest::ResizePool { pool, sizes } => {
                self.post(&format!("{}/resize", pool_path(pool)), sizes).await?;
            }
            ChangeRequest::StopResize { pool } => {
                self.post(&format!("{}/stopresize", pool_path(pool)), &no_options).await?;
            }
            ChangeRequest::DeletePool { pool } => {
                self.delete(&pool_path(pool)).await?;
            }
            ChangeRequest::ChangeNode { pool, node, change } => {
                self.call(routes::CHANGE_NODE.at([pool, node]).body(change)?).await?;
            }
        }
        Ok(())
    }

    async fn job_runs(&self, job: &str) -> anyhow::Result<JobRuns> {
        latest_runs::fetch(self, job).await
    }

    async fn prepare_removal(
        &self,
        nodes: NodesOf<'_>,
        preparation: RemovalPreparation,
    ) -> anyhow::Result<RemovalReadiness> {
        let request = match nodes {
            NodesOf::Host { peer } => routes::PREPARE_HOST_REMOVAL.at([peer]),
            NodesOf::Pool { pool } => routes::PREPARE_POOL_REMOVAL.at([pool]),
        };
        self.ask(request.body(&preparation)?).await
    }

    fn report_wait(&self, reason: &str) {
        note!("{reason} ...");
    }

    async fn pause(&self) {
        tokio::time::sleep(PAUSE).await;
    }
}
