//! `/lote/jobs/{job}/after`: makes a job wait until other jobs have ended. Signed like a Batch
//! request.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::{ReadsBody, TableRoutes};
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::routes;
use lote_core::state::Action;
use lote_types::model::{AccountId, JobEnd, JobId};
use serde::Deserialize;
use serde_json::{Value, json};

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::ADD_DEPENDENCIES, RouteAccess::May(Right::Change), add_dependencies);
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
enum LegacyJobEnd {
    Any,
    Succeeded,
    Failed,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct LegacyDependency {
    id: String,
    end: LegacyJobEnd,
}

impl LegacyDependency {
    pub(super) fn parse(self) -> Result<(JobId, JobEnd), Error> {
        let end = match self.end {
            LegacyJobEnd::Any => JobEnd::Any,
            LegacyJobEnd::Succeeded => JobEnd::Succeeded,
            LegacyJobEnd::Failed => JobEnd::Failed,
        };
        Ok((parse_job_id(&self.id)?, end))
    }
}

fn parse_job_id(id: &str) -> Result<JobId, Error> {
    JobId::new(id)
        .map_err(|_| Error::new(Code::JobNotFound).because(format!("There is no job `{id}`.")))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LegacyDependencies {
    jobs: Vec<LegacyDependency>,
}

impl ReadsBody<Value> for batch::SignedJson<LegacyDependencies> {}

async fn propose(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    dependencies: LegacyDependencies,
) -> Result<(), Error> {
    let dependencies =
        dependencies.jobs.into_iter().map(LegacyDependency::parse).collect::<Result<_, _>>()?;
    let action = Action::JobFollow { job: parse_job_id(job)?, others: dependencies };
    api.engine.propose(account, action).await??;
    Ok(())
}

async fn add_dependencies(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<LegacyDependencies>,
) -> Result<Value, Error> {
    propose(&api, account, &job, body).await?;
    Ok(json!({ "job": *job }))
}
