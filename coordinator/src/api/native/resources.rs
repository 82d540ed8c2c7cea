//! `/lote/jobs/{job}/resources`: the resources that each task requests besides slots.
//! `/lote/limits`: the limits that all jobs share. Signed like a Batch request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::usage::{LimitChange, LimitUse, Limits, PersonalLimit};
use lote_core::state::Action;
use lote_types::model::{AccountId, Demand, JobId, Resources};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .page(For::May(Right::See), Method::GET, "/lote/jobs/{job}/resources", asked)
        .page(For::May(Right::Change), Method::POST, "/lote/jobs/{job}/resources", ask)
        .page(For::May(Right::See), Method::GET, "/lote/limits", list)
        .page(For::Operator, Method::POST, "/lote/limits/{name}", set)
        .page(For::Operator, Method::DELETE, "/lote/limits/{name}", remove);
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

impl From<ResourcesBody> for Demand {
    fn from(asked: ResourcesBody) -> Demand {
        let ResourcesBody { cores, memory_mib, gpus, memory_growth, limits } = asked;
        Demand {
            resources: Resources { cores, memory_mib, gpus },
            memory_growth,
            limits,
            ..Demand::default()
        }
    }
}

impl From<&Demand> for ResourcesBody {
    fn from(request: &Demand) -> ResourcesBody {
        let Demand { resources, memory_growth, limits, .. } = request.clone();
        let Resources { cores, memory_mib, gpus } = resources;
        ResourcesBody { cores, memory_mib, gpus, memory_growth, limits }
    }
}

pub(super) async fn propose(
    api: &BatchApi,
    account: AccountId,
    action: Action,
    good: Value,
) -> HttpResponse {
    match api.engine.propose(account, action).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(good),
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}

/// Returns the job's resource request as a body that can be sent for another job, or `null` if the
/// job requests only slots.
async fn asked(
    Caller { account, .. }: Caller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let found = api.engine.read(|cluster| {
        let job = cluster.job_by_id(account, &JobId::new(&job).ok()?)?;
        Some(job.spec.request.as_deref().map(ResourcesBody::from))
    });
    match found {
        Some(body) => HttpResponse::Ok().json(body),
        None => refuse(&no_job(&job)),
    }
}

fn no_job(id: &str) -> Error {
    Error::new(Code::JobNotFound).because(format!("There is no job `{id}`."))
}

async fn ask(
    Caller { account, .. }: Caller,
    job: web::Path<String>,
    batch::SignedJson(asked): batch::SignedJson<ResourcesBody>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let Ok(id) = JobId::new(&job) else {
        return refuse(&no_job(&job));
    };
    let action = Action::JobRequest { job: id, request: Box::new(Demand::from(asked).into()) };
    propose(&api, account, action, json!({ "job": *job })).await
}

async fn list(api: web::Data<BatchApi>) -> HttpResponse {
    let limits = api.engine.read(|cluster| {
        let each: BTreeMap<&str, u32> = cluster.shares().collect();
        let shown = |name: &str, most, in_use| LimitUse {
            name: name.to_owned(),
            most,
            in_use,
            each: each.get(name).copied(),
        };

        let of_all =
            cluster.limits().map(|(name, most, taken)| shown(name, Some(most), Some(taken)));
        // Limits on machine resources have only a per-person value, and no total.
        let is_alone =
            |(name, _): &(&&str, &u32)| cluster.limits().all(|(known, ..)| known != **name);
        let of_machines = each.iter().filter(is_alone).map(|(name, _)| shown(name, None, None));
        of_all.chain(of_machines).collect()
    });

    HttpResponse::Ok().json(Limits { limits })
}

async fn set(
    Caller { account, .. }: Caller,
    name: web::Path<String>,
    batch::SignedJson(LimitChange { most, each }): batch::SignedJson<LimitChange>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let good = json!({ "name": *name, "most": most });
    let set_most = most.map(|most| Action::LimitSet { name: name.clone(), most: Some(most) });
    let Some(each) = each else {
        let Some(action) = set_most else {
            return refuse(
                &Error::new(Code::MissingRequiredProperty).because("Say `most`, `each` or both."),
            );
        };
        return propose(&api, account, action, good).await;
    };

    if let Some(action) = set_most {
        let answer = propose(&api, account, action, Value::Null).await;
        if !answer.status().is_success() {
            return answer;
        }
    }

    let each = match each {
        PersonalLimit::Number(each) => Some(each),
        PersonalLimit::All => None,
    };
    let good = json!({ "name": *name, "most": most, "each": each });
    propose(&api, account, Action::LimitEach { name: name.clone(), each }, good).await
}

async fn remove(
    Caller { account, .. }: Caller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let is_of_machines = api.engine.read(|cluster| {
        cluster.limits().all(|(known, ..)| known != *name)
            && cluster.shares().any(|(known, _)| known == *name)
    });
    let action = if is_of_machines {
        Action::LimitEach { name: name.clone(), each: None }
    } else {
        Action::LimitSet { name: name.clone(), most: None }
    };

    propose(&api, account, action, json!({ "removed": *name })).await
}
