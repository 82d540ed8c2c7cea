//! `/lote/jobs/{job}/retry` runs tasks of a job again, and `/lote/jobs/{job}/runs` shows a job with
//! its retries.

use super::people::VouchedRequest;
use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, lookup};
use crate::api::retries;
use crate::audit;
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::retry::{Retried, Retry, Runs};
use serde_json::Value;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    // `Read` is enough: a caller who may not change the job gets the retry as a separate job.
    config.page(For::May(Right::Read), Method::POST, "/lote/jobs/{job}/retry", post);
    config.page(For::May(Right::See), Method::GET, "/lote/jobs/{job}/runs", runs);
}

async fn post(
    caller: Caller,
    job: web::Path<String>,
    SignedJson(body): SignedJson<Value>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let agent = caller.agent.clone();
    let work = async move { retry(&api, &caller, &job, body).await };

    // Spawn the work, so that it continues if the connection closes.
    match actix_web::rt::spawn(audit::on_behalf(agent, work)).await {
        Ok(Ok(retried)) => HttpResponse::Ok().json(retried),
        Ok(Err(error)) => refuse(&error),
        Err(_) => refuse(&Code::InternalError.into()),
    }
}

async fn retry(api: &BatchApi, caller: &Caller, job: &str, body: Value) -> Result<Retried, Error> {
    let invalid = |why: String| Error::new(Code::InvalidRequestBody).because(why);
    let (request, person): (Retry, _) = VouchedRequest::open(body, api, caller)?;
    if request.job != job {
        return Err(invalid("The body names another job than the path.".to_owned()));
    }

    retries::retry(api, caller, &request, person.as_ref()).await
}

async fn runs(caller: Caller, job: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    let runs = api.engine.read(|cluster| {
        let job = cluster
            .job(lookup::job_key(cluster, caller.account, &job)?)
            .ok_or(Code::JobNotFound)?;
        let whole = cluster.with_retries(job);

        Ok::<_, Error>(Runs {
            retries: cluster.runs(job.key).skip(1).map(|run| run.id.to_string()).collect(),
            current: cluster.current_run(job).id.to_string(),
            state: whole.state.into(),
            terminate_reason: if caller.may_read(cluster, job.id.as_str()) {
                whole.terminate_reason.clone()
            } else {
                whole.public_reason()
            },
            active: whole.counts.active,
            running: whole.counts.running,
            succeeded: whole.counts.succeeded,
            failed: whole.counts.failed,
        })
    });

    match runs {
        Ok(runs) => HttpResponse::Ok().json(runs),
        Err(error) => refuse(&error),
    }
}
