//! `/lote/jobs/{job}/label`: changes an option that Slurm's commands keep with a job. `…/script`:
//! returns the job's script.

use super::{needs, refuse};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, access, lookup};
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::labels::{Label, path, script_path};
use lote_core::state::{Action, Cluster, Condition};
use lote_types::model::{AccountId, FaultRules, is_qos_among};
use lote_types::spec::slurm::{Order, priority_of_nice};
use lote_types::spec::{JobPatch, JobSpec};
use std::borrow::Cow;

const NAME_BYTES_MAX: usize = 1_024;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Change), Method::POST, &path("{job}"), post);
    config.page(For::May(Right::Read), Method::GET, &script_path("{job}"), script);
}

async fn post(
    caller: Caller,
    job: web::Path<String>,
    SignedJson(label): SignedJson<Label>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match set(&api, &caller, &job, label).await {
        Ok(()) => HttpResponse::NoContent().finish(),
        Err(error) => refuse(&error),
    }
}

async fn set(api: &BatchApi, caller: &Caller, job: &str, label: Label) -> Result<(), Error> {
    let account = caller.account;
    // Catch up with the leader: the previous label may have been set through another coordinator.
    api.engine.linearize().await?;
    let spec = api.engine.read(|cluster| {
        Ok::<_, Error>(
            cluster
                .job(lookup::job_key(cluster, account, job)?)
                .ok_or(Code::JobNotFound)?
                .spec
                .clone(),
        )
    })?;

    if let Label::Qos(qos) = &label {
        api.engine.read(|cluster| check_qos(cluster, account, &spec, qos.as_deref()))?;
    }

    let Some(patch) = patch(&spec, label.clone())?.map(Box::new) else {
        return needs::resize(api, account, job, |_| vec![label.clone()]).await.map(drop);
    };

    let who = api.engine.read(|cluster| caller.who(cluster));
    access::check_job(&who, &access::AccessProperties::of(&spec), patch.priority, false)?;
    api.engine
        .propose(
            account,
            Action::JobPatch { job: spec.id.clone(), condition: Condition::default(), patch },
        )
        .await??;
    Ok(())
}

/// Refuses a QOS that would misstate whether the job is preemptible.
fn check_qos(
    cluster: &Cluster,
    account: AccountId,
    spec: &JobSpec,
    qos: Option<&str>,
) -> Result<(), Error> {
    let Some(pool) = cluster.pool_by_id(account, &spec.pool) else { return Ok(()) };
    let names = &pool.spec.rules.preemptible_qos;
    let is_preemptible = spec.request.as_ref().is_some_and(|demand| demand.is_preemptible);

    if !names.is_empty() && is_qos_among(qos, names) != is_preemptible {
        return Err(Error::new(Code::OperationInvalidForCurrentState).because(
            "A job cannot change whether it is preemptible; submit it again with this QOS.",
        ));
    }
    Ok(())
}

/// Returns `None` for a label that changes the job's size.
fn patch(spec: &JobSpec, label: Label) -> Result<Option<JobPatch>, Error> {
    let resources = spec.request.as_ref().map(|demand| demand.resources).unwrap_or_default();
    let mut order =
        spec.slurm_order().map_or_else(|| Order::of_other_job(resources), Cow::into_owned);
    let mut display_name = None;
    let mut priority = None;

    match label {
        Label::Comment(text) => order.comment = text,
        Label::Account(text) => order.account = text,
        Label::Qos(text) => order.qos = text,
        Label::Name(name) if name.is_empty() || name.len() > NAME_BYTES_MAX => {
            return Err(Error::property(
                "name",
                "",
                format!("a name has 1 to {NAME_BYTES_MAX} bytes"),
            ));
        }
        Label::Name(name) => display_name = Some(name),
        Label::Nice(nice) => {
            order.rare.get_or_insert_default().nice = nice;
            priority = Some(priority_of_nice(nice));
        }
        Label::Requeue(may_requeue) => {
            let faults = FaultRules { runs_once: !may_requeue, ..spec.faults };
            return Ok(Some(JobPatch { faults: Some(faults), ..JobPatch::default() }));
        }
        Label::MemoryPerNode(_)
        | Label::MemoryPerCpu(_)
        | Label::CpusPerNode(_)
        | Label::CpusPerTask(_)
        | Label::Gpus(_) => return Ok(None),
    }

    Ok(Some(JobPatch { display_name, priority, ..spec.patch_of_order(order) }))
}

async fn script(caller: Caller, job: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    let found = async {
        api.engine.linearize().await?;
        let task = api.engine.read(|cluster| {
            lookup::job_key(cluster, caller.account, &job).map(|job| cluster.first_task(job))
        })?;

        let spec =
            task.map(|task| api.engine.task_spec(caller.account, task)).transpose()?.flatten();
        spec.and_then(|spec| spec.process.filter(|process| process.start.is_script())?.text)
            .ok_or_else(|| {
                Error::new(Code::ResourceNotFound).because(
                    "The job has no script, or one that was sent as a file because it is large or \
                     not UTF-8.",
                )
            })
    };

    found.await.map_or_else(|error| refuse(&error), |text| HttpResponse::Ok().json(text))
}
