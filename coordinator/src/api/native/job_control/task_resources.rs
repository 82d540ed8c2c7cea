//! `/lote/jobs/{job}/resources`: the resources that each task requests besides slots.
//! `/lote/limits`: the limits that all jobs share. Signed like a Batch request.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::api::native::{core_quota, refuse};
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::usage::{LimitChange, LimitList, LimitUse, PersonalLimit};
use lote_core::state::Action;
use lote_types::model::{AccountId, JobId, Resources, TaskResources};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .page(
            RouteAccess::May(Right::See),
            Method::GET,
            "/lote/jobs/{job}/resources",
            get_resources,
        )
        .page(
            RouteAccess::May(Right::Change),
            Method::POST,
            "/lote/jobs/{job}/resources",
            set_resources,
        )
        .page(RouteAccess::May(Right::See), Method::GET, "/lote/limits", list_limits)
        .page(RouteAccess::Operator, Method::POST, "/lote/limits/{name}", set_limit)
        .page(RouteAccess::Operator, Method::DELETE, "/lote/limits/{name}", remove_limit);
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

pub(in crate::api::native) async fn propose(
    api: &BatchApi,
    account: AccountId,
    action: Action,
    success_body: Value,
) -> HttpResponse {
    match api.engine.propose(account, action).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(success_body),
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}

/// Returns the job's resource request as a body that can be sent for another job, or `null` if the
/// job requests only slots.
async fn get_resources(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let found = api.engine.read(|cluster| {
        let job = cluster.job_by_id(account, &JobId::new(&job).ok()?)?;
        Some(job.spec.request.as_deref().map(ResourcesBody::from))
    });
    match found {
        Some(body) => HttpResponse::Ok().json(body),
        None => refuse(&job_not_found(&job)),
    }
}

fn job_not_found(id: &str) -> Error {
    Error::new(Code::JobNotFound).because(format!("There is no job `{id}`."))
}

async fn set_resources(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    batch::SignedJson(body): batch::SignedJson<ResourcesBody>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let Ok(id) = JobId::new(&job) else {
        return refuse(&job_not_found(&job));
    };
    let action =
        Action::JobRequest { job: id, request: Box::new(TaskResources::from(body).into()) };
    propose(&api, account, action, json!({ "job": *job })).await
}

async fn list_limits(caller: BatchCaller, api: web::Data<BatchApi>) -> HttpResponse {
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

    HttpResponse::Ok().json(LimitList { limits })
}

async fn set_limit(
    caller: BatchCaller,
    name: web::Path<String>,
    batch::SignedJson(change): batch::SignedJson<LimitChange>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let account = caller.account;
    if caller.has_selected_account() {
        return core_quota::set(&api, account, &name, &change).await;
    }

    let LimitChange { most: total, each: per_user } = change;
    let success_body = json!({ "name": *name, "most": total });
    let set_total = total.map(|total| Action::LimitSet { name: name.clone(), most: Some(total) });
    let Some(per_user) = per_user else {
        let Some(action) = set_total else {
            return refuse(&Error::new(Code::MissingRequiredProperty).because(
                "Specify `most` (the total limit), `each` (the limit for each user) or both.",
            ));
        };
        return propose(&api, account, action, success_body).await;
    };

    if let Some(action) = set_total {
        let response = propose(&api, account, action, Value::Null).await;
        if !response.status().is_success() {
            return response;
        }
    }

    let per_user = match per_user {
        PersonalLimit::Number(per_user) => Some(per_user),
        PersonalLimit::All => None,
    };
    let success_body = json!({ "name": *name, "most": total, "each": per_user });
    propose(&api, account, Action::LimitEach { name: name.clone(), each: per_user }, success_body)
        .await
}

async fn remove_limit(
    caller: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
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

    propose(&api, account, action, json!({ "removed": *name })).await
}
