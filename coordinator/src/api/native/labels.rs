//! `/lote/jobs/{job}/label`: sets the comment, account or QOS that Slurm's commands show for a job.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, lookup};
use crate::auth::rights::Right;
use crate::state::{Action, Condition};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::labels::{Label, path};
use lote_shared::model::AccountId;
use lote_shared::spec::slurm::Order;
use std::borrow::Cow;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Change), Method::POST, &path("{job}"), post);
}

async fn post(
    caller: Caller,
    job: web::Path<String>,
    SignedJson(label): SignedJson<Label>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match set(&api, caller.account, &job, label).await {
        Ok(()) => HttpResponse::NoContent().finish(),
        Err(error) => refuse(&error),
    }
}

async fn set(api: &BatchApi, account: AccountId, job: &str, label: Label) -> Result<(), Error> {
    // The label before this one may have been set through another coordinator.
    api.engine.linearize().await?;
    let spec = api.engine.read(|cluster| {
        Ok::<_, Error>(
            cluster.job(lookup::job_key(cluster, account, job)?).ok_or(Code::JobNotFound)?.spec.clone(),
        )
    })?;
    let resources = spec.request.as_ref().map(|demand| demand.resources).unwrap_or_default();
    let mut order = spec.slurm_order().map_or_else(|| Order::of_other_job(resources), Cow::into_owned);
    match label {
        Label::Comment(text) => order.comment = text,
        Label::Account(text) => order.account = text,
        Label::Qos(text) => order.qos = text,
    }
    let patch = Box::new(spec.patch_of_order(order));
    api.engine
        .propose(account, Action::JobPatch { job: spec.id.clone(), condition: Condition::default(), patch })
        .await??;
    Ok(())
}
