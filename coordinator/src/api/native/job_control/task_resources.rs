//! `/lote/jobs/{job}/resources`: the resources that each task requests besides slots.
//! `/lote/limits`: the limits that all jobs share. Signed like a Batch request.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::capacity::core_quota;
use crate::api::native::{CustomAnswer, ReadsBody, TableRoutes};
use crate::auth::rights::Right;
use actix_web::{HttpResponse, web};
use lote_api::capacity::usage::{LimitChange, LimitList, LimitUse, PersonalLimit};
use lote_api::routes;
use lote_core::state::Action;
use lote_types::model::{JobId, Resources, TaskResources};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .serve(routes::JOB_RESOURCES, RouteAccess::May(Right::See), get_resources)
        .serve(routes::SET_JOB_RESOURCES, RouteAccess::May(Right::Change), set_resources)
        .serve(routes::LIST_LIMITS, RouteAccess::May(Right::See), list_limits)
        .serve(routes::SET_LIMIT, RouteAccess::Operator, set_limit)
        .serve(routes::REMOVE_LIMIT, RouteAccess::Operator, remove_limit);
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct ResourcesBody {
    cores: u32,
    #[serde(rename = "memoryMiB")]
    memory_mib: u64,
    gpus: u32,
    memory_growth: u8,
    limits: Vec<String>,
}

impl ReadsBody<Value> for batch::SignedJson<ResourcesBody> {}

impl From<ResourcesBody> for TaskResources {
    fn from(body: ResourcesBody) -> TaskResources {
        let ResourcesBody { cores, memory_mib, gpus, memory_growth, limits } = body;
        TaskResources {
            resources: Resources { cores, memory_mib, gpus },
            memory_growth,
            limits,
            ..TaskResources::default()
        }
    }
}

impl From<&TaskResources> for ResourcesBody {
    fn from(request: &TaskResources) -> ResourcesBody {
        let TaskResources { resources, memory_growth, limits, .. } = request.clone();
        let Resources { cores, memory_mib, gpus } = resources;
        ResourcesBody { cores, memory_mib, gpus, memory_growth, limits }
    }
}

/// Returns the job's resource request as a body that can be sent for another job, or `null` if the
/// job requests only slots.
async fn get_resources(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<CustomAnswer<Value>, Error> {
    let found = api.engine.read(|cluster| {
        let job = cluster.job_by_id(account, &JobId::new(&job).ok()?)?;
        Some(job.spec.request.as_deref().map(ResourcesBody::from))
    });
    let body = found.ok_or_else(|| job_not_found(&job))?;
    Ok(CustomAnswer::untyped(HttpResponse::Ok().json(body)))
}

fn job_not_found(id: &str) -> Error {
    Error::new(Code::JobNotFound).because(format!("There is no job `{id}`."))
}

async fn set_resources(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<ResourcesBody>,
) -> Result<Value, Error> {
    let Ok(id) = JobId::new(&job) else {
        return Err(job_not_found(&job));
    };
    let action =
        Action::JobRequest { job: id, request: Box::new(TaskResources::from(body).into()) };
    api.engine.propose(account, action).await??;
    Ok(json!({ "job": *job }))
}

async fn list_limits(caller: BatchCaller, api: web::Data<BatchApi>) -> Result<LimitList, Error> {
    let limits = api.engine.read(|cluster| {
        let quota = core_quota::as_limit(cluster, caller.account);
        if caller.has_selected_account() {
            return Vec::from_iter(quota);
        }

        let per_user: BTreeMap<&str, u32> = cluster.shares().collect();
        let limit_use = |name: &str, total, in_use| LimitUse {
            name: name.to_owned(),
            most: total,
            in_use,
            each: per_user.get(name).copied(),
        };

        let shared_limits =
            cluster.limits().map(|(name, total, taken)| limit_use(name, Some(total), Some(taken)));
        // Limits on machine resources have only a per-person value, and no total.
        let has_no_total = |(name, _): &(&&str, &u32)| {
            cluster.limits().all(|(limit_name, ..)| limit_name != **name)
        };
        let resource_limits =
            per_user.iter().filter(has_no_total).map(|(name, _)| limit_use(name, None, None));
        shared_limits.chain(resource_limits).chain(quota).collect()
    });

    Ok(LimitList { limits })
}

async fn set_limit(
    caller: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(change): batch::SignedJson<LimitChange>,
) -> Result<Value, Error> {
    let account = caller.account;
    if caller.has_selected_account() {
        return core_quota::set(&api, account, &name, &change).await;
    }

    let LimitChange { most: total, each: per_user } = change;
    if total.is_none() && per_user.is_none() {
        return Err(Error::new(Code::MissingRequiredProperty).because(
            "Specify `most` (the total limit), `each` (the limit for each user) or both.",
        ));
    }

    if total.is_some() {
        api.engine.propose(account, Action::LimitSet { name: name.clone(), most: total }).await??;
    }

    let each = match per_user {
        None => return Ok(json!({ "name": *name, "most": total })),
        Some(PersonalLimit::Number(each)) => Some(each),
        Some(PersonalLimit::All) => None,
    };
    api.engine.propose(account, Action::LimitEach { name: name.clone(), each }).await??;
    Ok(json!({ "name": *name, "most": total, "each": each }))
}

async fn remove_limit(
    caller: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    let account = caller.account;
    if caller.has_selected_account() {
        return core_quota::remove(&api, account, &name).await;
    }

    let is_resource_limit = api.engine.read(|cluster| {
        cluster.limits().all(|(limit_name, ..)| limit_name != *name)
            && cluster.shares().any(|(limit_name, _)| limit_name == *name)
    });
    let action = if is_resource_limit {
        Action::LimitEach { name: name.clone(), each: None }
    } else {
        Action::LimitSet { name: name.clone(), most: None }
    };

    api.engine.propose(account, action).await??;
    Ok(json!({ "removed": *name }))
}
