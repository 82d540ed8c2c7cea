//! Lets commands take the steps that they share with the console's buttons.

use crate::jobs::views;
use crate::{Client, azure_routes, known_code};
use lote_api::actions::{ActionTarget, ChangeRequest, NodesOf};
use lote_api::capacity::pools::{RemovalPreparation, RemovalReadiness};
use lote_api::errors::Code;
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_terminal::note;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(300);

impl ActionTarget for Client {
    type Error = anyhow::Error;

    fn error_code(error: &anyhow::Error) -> Option<Code> {
        known_code(error)
    }

    async fn request_change(&self, request: ChangeRequest<'_>) -> anyhow::Result<()> {
        let request = match request {
            ChangeRequest::TerminateRun { run } => azure_routes::TERMINATE_RUN.at([run]),
            ChangeRequest::PatchRun { run, patch } => {
                azure_routes::PATCH_RUN.at([run]).body(patch)?
            }
            ChangeRequest::TerminateTask { run, task } => {
                azure_routes::TERMINATE_TASK.at([run, task])
            }
            ChangeRequest::ResizePool { pool, sizes } => {
                azure_routes::RESIZE_POOL.at([pool]).body(sizes)?
            }
            ChangeRequest::StopResize { pool } => azure_routes::STOP_RESIZE.at([pool]),
            ChangeRequest::DeletePool { pool } => azure_routes::DELETE_POOL.at([pool]),
            ChangeRequest::ChangeNode { pool, node, change } => {
                let request = routes::CHANGE_NODE.at([pool, node]).body(change)?;
                return self.call(request).await.map(drop);
            }
        };
        self.call(request).await.map(drop)
    }

    async fn job_view(&self, job: &str) -> anyhow::Result<JobView> {
        views::job(self, job).await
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
