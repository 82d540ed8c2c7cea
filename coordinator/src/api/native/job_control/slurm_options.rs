//! `/lote/jobs/{job}/label`: changes an option that Slurm's commands keep with a job. `…/script`:
//! returns the job's script.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, access, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::change_resources;
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::auth::rights::Right;
use actix_web::http::StatusCode;
use actix_web::web;
use lote_api::job_control::slurm_options::SlurmOptionChange;
use lote_api::routes;
use lote_core::state::{Action, Cluster, Precondition};
use lote_types::model::{AccountId, FaultRules, is_qos_among};
use lote_types::spec::slurm::{SlurmJobOptions, priority_of_nice};
use lote_types::spec::{JobPatch, JobSpec};
use std::borrow::Cow;

const NAME_BYTES_MAX: usize = 1_024;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::SET_SLURM_OPTION, RouteAccess::May(Right::Change), post);
    config.serve(routes::JOB_SCRIPT, RouteAccess::May(Right::Read), get_script);
}

async fn post(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(change): SignedJson<SlurmOptionChange>,
) -> Result<CustomAnswer<()>, Error> {
    set_option(&api, &caller, &job, change).await?;
    Ok(CustomAnswer::empty(StatusCode::NO_CONTENT))
}

async fn set_option(
    api: &BatchApi,
    caller: &BatchCaller,
    job: &str,
    change: SlurmOptionChange,
) -> Result<(), Error> {
    let account = caller.account;
    // Catch up with the leader: the previous change may have been made through another coordinator.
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

    if let SlurmOptionChange::Qos(qos) = &change {
        api.engine.read(|cluster| check_qos(cluster, account, &spec, qos.as_deref()))?;
    }

    let Some(patch) = build_patch(&spec, change.clone())?.map(Box::new) else {
        return change_resources::resize(api, account, job, |_| vec![change.clone()])
            .await
            .map(drop);
    };

    let principal = api.engine.read(|cluster| caller.who(cluster));
    access::check_job(&principal, &access::AccessProperties::of(&spec), patch.priority, false)?;
    api.engine
        .propose(
            account,
            Action::JobPatch { job: spec.id.clone(), condition: Precondition::default(), patch },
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
    let is_preemptible = spec.request.as_ref().is_some_and(|request| request.is_preemptible);

    if !names.is_empty() && is_qos_among(qos, names) != is_preemptible {
        return Err(Error::new(Code::OperationInvalidForCurrentState).because(
            "This QOS would change whether the job is preemptible, which cannot be changed after \
             submission; submit the job again with this QOS.",
        ));
    }
    Ok(())
}

/// Returns `None` for a change to the job's size.
fn build_patch(spec: &JobSpec, change: SlurmOptionChange) -> Result<Option<JobPatch>, Error> {
    let resources = spec.request.as_ref().map(|request| request.resources).unwrap_or_default();
    let mut options = spec
        .slurm_options()
        .map_or_else(|| SlurmJobOptions::of_other_job(resources), Cow::into_owned);
    let mut display_name = None;
    let mut priority = None;

    match change {
        SlurmOptionChange::Comment(text) => options.comment = text,
        SlurmOptionChange::Account(text) => options.account = text,
        SlurmOptionChange::Qos(text) => options.qos = text,
        SlurmOptionChange::Name(name) if name.is_empty() || name.len() > NAME_BYTES_MAX => {
            return Err(Error::property(
                "name",
                "",
                format!("A job name must be 1 to {NAME_BYTES_MAX} bytes long."),
            ));
        }
        SlurmOptionChange::Name(name) => display_name = Some(name),
        SlurmOptionChange::Nice(nice) => {
            options.rare.get_or_insert_default().nice = nice;
            priority = Some(priority_of_nice(nice));
        }
        SlurmOptionChange::Requeue(may_requeue) => {
            let faults = FaultRules { runs_once: !may_requeue, ..spec.faults };
            return Ok(Some(JobPatch { faults: Some(faults), ..JobPatch::default() }));
        }
        SlurmOptionChange::MemoryPerNode(_)
        | SlurmOptionChange::MemoryPerCpu(_)
        | SlurmOptionChange::CpusPerNode(_)
        | SlurmOptionChange::CpusPerTask(_)
        | SlurmOptionChange::Gpus(_) => return Ok(None),
    }

    Ok(Some(JobPatch { display_name, priority, ..spec.patch_of_order(options) }))
}

async fn get_script(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<String, Error> {
    api.engine.linearize().await?;
    let task = api.engine.read(|cluster| {
        lookup::job_key(cluster, caller.account, &job).map(|job| cluster.first_task(job))
    })?;

    let spec = task.map(|task| api.engine.task_spec(caller.account, task)).transpose()?.flatten();
    let text = spec.and_then(|spec| spec.process.filter(|process| process.start.is_script())?.text);
    text.ok_or_else(|| {
        Error::new(Code::ResourceNotFound).because(
            "The job's script cannot be shown. Either the job has no script, or the script \
             was uploaded as a separate file because it is large or is not valid UTF-8.",
        )
    })
}
