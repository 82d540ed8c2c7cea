//! `/lote/jobs/{job}/after`: makes a job wait until other jobs have ended. Signed like a Batch
//! request.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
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
    config.page(For::May(Right::Change), Method::POST, "/lote/jobs/{job}/after", follow);
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
enum End {
    Any,
    Succeeded,
    Failed,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Other {
    id: String,
    end: End,
}

impl Other {
    pub(super) fn read(self) -> Result<(JobId, JobEnd), Error> {
        let end = match self.end {
            End::Any => JobEnd::Any,
            End::Succeeded => JobEnd::Succeeded,
            End::Failed => JobEnd::Failed,
        };
        Ok((named(&self.id)?, end))
    }
}

fn named(id: &str) -> Result<JobId, Error> {
    JobId::new(id)
        .map_err(|_| Error::new(Code::JobNotFound).because(format!("There is no job `{id}`.")))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Others {
    jobs: Vec<Other>,
}

async fn propose(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    others: Others,
) -> Result<(), Error> {
    let others = others.jobs.into_iter().map(Other::read).collect::<Result<_, _>>()?;
    let action = Action::JobFollow { job: named(job)?, others };
    api.engine.propose(account, action).await??;
    Ok(())
}

async fn follow(
    Caller { account, .. }: Caller,
    job: web::Path<String>,
    batch::SignedJson(body): batch::SignedJson<Others>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match propose(&api, account, &job, body).await {
        Ok(()) => HttpResponse::Ok().json(json!({ "job": *job })),
        Err(error) => refuse(&error),
    }
}
