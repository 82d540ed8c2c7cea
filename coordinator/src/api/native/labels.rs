//! `/lote/jobs/{job}/label`: changes an option that Slurm's commands keep with a job. `…/script`: returns the job's script.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, access, lookup};
use crate::auth::rights::Right;
use crate::state::{Action, Condition};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::labels::{Label, path, script_path};
use lote_shared::model::Demand;
use lote_shared::spec::slurm::{Order, priority_of_nice};
use lote_shared::spec::{JobPatch, JobSpec};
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
            cluster.job(lookup::job_key(cluster, account, job)?).ok_or(Code::JobNotFound)?.spec.clone(),
        )
    })?;
    let patch = Box::new(patch(&spec, label)?);
    let who = api.engine.read(|cluster| caller.who(cluster));
    access::check_job(&who, &access::AccessProperties::of(&spec), patch.priority, false)?;
    api.engine
        .propose(account, Action::JobPatch { job: spec.id.clone(), condition: Condition::default(), patch })
        .await??;
    Ok(())
}

fn patch(spec: &JobSpec, label: Label) -> Result<JobPatch, Error> {
    let resources = spec.request.as_ref().map(|demand| demand.resources).unwrap_or_default();
    let mut order = spec.slurm_order().map_or_else(|| Order::of_other_job(resources), Cow::into_owned);
    let (mut display_name, mut priority, before) = (None, None, order.clone());
    let nodes = order.nodes.max(1);
    match label {
        Label::Comment(text) => order.comment = text,
        Label::Account(text) => order.account = text,
        Label::Qos(text) => order.qos = text,
        Label::Name(name) if name.is_empty() || name.len() > NAME_BYTES_MAX => {
            return Err(Error::property("name", "", format!("a name has 1 to {NAME_BYTES_MAX} bytes")));
        }
        Label::Name(name) => display_name = Some(name),
        Label::Nice(nice) => {
            order.rare.get_or_insert_default().nice = nice;
            priority = Some(priority_of_nice(nice));
        }
        Label::MemoryPerNode(mib) => (order.mem_per_node_mib, order.mem_per_cpu_mib) = (Some(mib), None),
        Label::MemoryPerCpu(mib) => (order.mem_per_node_mib, order.mem_per_cpu_mib) = (None, Some(mib)),
        Label::CpusPerNode(cpus) => {
            order.cpus = cpus.saturating_mul(nodes);
            order.cpus_per_task = order.cpus_per_task.map(|each| each.min(cpus));
        }
        Label::CpusPerTask(cpus) => {
            let tasks = order.ntasks.unwrap_or(nodes).div_ceil(nodes);
            (order.cpus, order.cpus_per_task) =
                (cpus.saturating_mul(tasks).saturating_mul(nodes), Some(cpus));
        }
    }
    let is_resized = before.clone().with_size_of(&order) != before;
    let request = is_resized.then(|| resize(spec, &mut order)).transpose()?;
    Ok(JobPatch { display_name, priority, request, ..spec.patch_of_order(order) })
}

/// Recomputes the job's resource demand from its changed Slurm options.
fn resize(spec: &JobSpec, order: &mut Order) -> Result<Box<Demand>, Error> {
    let mut demand = spec.request.clone().filter(|_| spec.slurm.is_some()).ok_or_else(|| {
        Error::new(Code::OperationInvalidForCurrentState)
            .because("This job cannot change its size; submit it again.")
    })?;
    let resources = &mut demand.resources;
    resources.cores = (order.cpus / order.nodes.max(1)).max(1);
    let of_cores = order.mem_per_cpu_mib.map(|mib| mib.saturating_mul(resources.cores.into()));
    resources.memory_mib = order.mem_per_node_mib.or(of_cores).unwrap_or(resources.memory_mib);
    order.rare.get_or_insert_default().is_resized = true;
    Ok(demand)
}

async fn script(caller: Caller, job: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    let found = async {
        api.engine.linearize().await?;
        let task = api.engine.read(|cluster| {
            lookup::job_key(cluster, caller.account, &job).map(|job| cluster.first_task(job))
        })?;
        let spec = task.map(|task| api.engine.task_spec(caller.account, task)).transpose()?.flatten();
        spec.and_then(|spec| spec.process.filter(|process| process.start.is_script())?.text).ok_or_else(
            || {
                Error::new(Code::ResourceNotFound).because(
                    "The job has no script, or one that was sent as a file because it is large or not UTF-8.",
                )
            },
        )
    };
    found.await.map_or_else(|error| refuse(&error), |text| HttpResponse::Ok().json(text))
}
