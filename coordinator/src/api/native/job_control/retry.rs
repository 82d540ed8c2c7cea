//! `/lote/jobs/{job}/retry` runs tasks of a job again. `/lote/jobs/{job}/lost-machine` restarts the
//! tasks that wait for a silent machine.

use super::vouched_tasks::VouchedRequest;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_status::job_overview::awaited_copies_of;
use crate::api::retries;
use crate::audit;
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::job_control::retry::{RetryRequest, RetryResponse};
use lote_api::routes;
use lote_core::leader::host_messages::ATTEMPTS_PER_COMMAND;
use lote_core::state::Action;
use lote_types::model::AttemptRef;
use serde_json::Value;
use tracing::Instrument;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    // `Read` is enough: a caller who may not change the job gets the retry as a separate job.
    config.serve(routes::RETRY_JOB, RouteAccess::May(Right::Read), post);
    config.serve(routes::RETRY_LOST, RouteAccess::May(Right::Change), retry_lost);
}

async fn post(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(body): SignedJson<Value>,
) -> Result<RetryResponse, Error> {
    let agent = caller.agent.clone();
    let work = async move { retry(&api, &caller, &job, body).await };

    // Spawn the work, so that it continues if the connection closes.
    actix_web::rt::spawn(audit::on_behalf_of(agent, work).in_current_span())
        .await
        .map_err(|_| Code::InternalError)?
}

async fn retry(
    api: &BatchApi,
    caller: &BatchCaller,
    job: &str,
    body: Value,
) -> Result<RetryResponse, Error> {
    let invalid = |reason: String| Error::new(Code::InvalidRequestBody).because(reason);
    let (request, person): (RetryRequest, _) = VouchedRequest::open(body, api, caller)?;
    if request.job != job {
        return Err(invalid(
            "The job in the request body differs from the job in the path.".to_owned(),
        ));
    }

    retries::retry(api, caller, &request, person.as_ref()).await
}

async fn retry_lost(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(machine): SignedJson<String>,
) -> Result<usize, Error> {
    api.engine.linearize().await?;
    let attempts: Vec<AttemptRef> = api.engine.read(|cluster| {
        let key = lookup::job_key(cluster, caller.account, &job)?;
        let copies = awaited_copies_of(cluster, key).filter(|(host, _)| host.name == machine);
        Ok::<_, Error>(copies.map(|(_, run)| run.attempt).collect())
    })?;

    for batch in attempts.chunks(ATTEMPTS_PER_COMMAND) {
        api.engine.propose(caller.account, Action::GiveUp { attempts: batch.to_vec() }).await??;
    }
    Ok(attempts.len())
}
