//! Lets buttons take the steps that they share with the commands.

use crate::PageRequest;
use actix_web::web;
use lote_api::actions::{ActionTarget, ChangeRequest, NodesOf};
use lote_api::capacity::pools::{RemovalPreparation, RemovalReadiness};
use lote_api::job_status::job_views::JobView;
use lote_coordinator::api::batch::SignedJson;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::capacity::{node_removal, nodes};
use lote_coordinator::api::native::job_status::job_views;
use lote_coordinator::node_files::HostFiles;
use serde_json::{Value, json};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(100);

impl ActionTarget for PageRequest {
    type Error = Error;

    fn error_code(error: &Error) -> Option<Code> {
        Some(error.code)
    }

    async fn request_change(&self, request: ChangeRequest<'_>) -> Result<(), Error> {
        let no_options = json!({});
        let answer = match request {
            ChangeRequest::TerminateRun { run } => {
                self.perform(Operation::JobTerminate, &[run], &no_options).await
            }
            ChangeRequest::PatchRun { run, patch } => {
                self.perform(Operation::JobPatch, &[run], patch).await
            }
            ChangeRequest::TerminateTask { run, task } => {
                self.perform(Operation::TaskTerminate, &[run, task], &no_options).await
            }
            ChangeRequest::ResizePool { pool, sizes } => {
                self.perform(Operation::PoolResize, &[pool], sizes).await
            }
            ChangeRequest::StopResize { pool } => {
                self.perform(Operation::PoolStopResize, &[pool], &no_options).await
            }
            ChangeRequest::DeletePool { pool } => {
                self.perform(Operation::PoolDelete, &[pool], &Value::Null).await
            }
            ChangeRequest::ChangeNode { pool, node, change } => {
                self.require_key()?;
                let caller = self.visitor.caller.clone();
                let path = (pool.to_owned(), node.to_owned()).into();
                let api = web::Data::new(self.console.api.clone());
                nodes::change_node(caller, path, api, SignedJson(change.clone())).await
            }
        };
        answer.map(drop)
    }

    async fn job_view(&self, job: &str) -> Result<JobView, Error> {
        job_views::find(&self.console.api, &self.visitor.caller, job)
    }

    async fn prepare_removal(
        &self,
        nodes: NodesOf<'_>,
        preparation: RemovalPreparation,
    ) -> Result<RemovalReadiness, Error> {
        let caller = &self.visitor.caller;
        let engine = &self.console.api.engine;
        let is_allowed = match nodes {
            NodesOf::Host { .. } => self.is_operator(),
            NodesOf::Pool { .. } => self.may_add() && caller.person.is_none(),
        };
        if !is_allowed {
            return Err(Code::InsufficientAccountPermissions.into());
        }

        let hosts = self.app_data::<HostFiles>().ok_or(Code::InternalError)?;
        node_removal::prepare(engine, &hosts, caller.account, nodes, preparation).await
    }

    async fn pause(&self) {
        tokio::time::sleep(PAUSE).await;
    }
}
