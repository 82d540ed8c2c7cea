//! `/lote/jobs/{job}/after`: makes a job wait until other jobs have ended. Signed like a Batch
//! request.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::api::native::refuse;
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_core::state::Action;
use lote_types::model::{AccountId, JobEnd, JobId};
use serde::Deserialize;
use serde_json::json;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(
        RouteAccess::May(Right::Change),
        Method::POST,
        "/lote/jobs/{job}/after",
        add_dependencies,
    );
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
    batch::SignedJson(body): batch::SignedJson<LegacyDependencies>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match propose(&api, account, &job, body).await {
        Ok(()) => HttpResponse::Ok().json(json!({ "job": *job })),
        Err(error) => refuse(&error),
    }
}
