//! `/lote/nodes/…`: operators' actions on single nodes. Signed like a Batch request. They work like
//! the node operations of the Batch interface, except that reimaging need not be enabled first.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_core::state::Action;
use lote_core::state::command::NodeChange;
use lote_types::model::{AccountId, DeallocationOption, PoolId};
use serde::Deserialize;
use serde_json::json;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::Operator, Method::POST, "/lote/nodes/reimage", allow);
    config.page(For::KeyHolders, Method::POST, "/lote/nodes/{pool}/{node}", change);
}

/// How a node's running tasks are treated.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Tasks {
    #[default]
    Requeue,
    Terminate,
    TaskCompletion,
}

impl From<Tasks> for DeallocationOption {
    fn from(tasks: Tasks) -> DeallocationOption {
        match tasks {
            Tasks::Requeue => DeallocationOption::Requeue,
            Tasks::Terminate => DeallocationOption::Terminate,
            Tasks::TaskCompletion => DeallocationOption::TaskCompletion,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
enum Change {
    Disable {
        #[serde(default)]
        tasks: Tasks,
    },
    Enable,
    Reimage {
        #[serde(default)]
        tasks: Tasks,
    },
    Reboot {
        #[serde(default)]
        tasks: Tasks,
    },
    Deallocate {
        #[serde(default)]
        tasks: Tasks,
    },
    Start,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Allowance {
    is_allowed: bool,
}

async fn propose(
    account: AccountId,
    api: &BatchApi,
    action: Result<Action, Error>,
) -> HttpResponse {
    let action = match action {
        Ok(action) => action,
        Err(error) => return refuse(&error),
    };

    match api.engine.propose(account, action).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(json!({})),
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}

async fn change(
    Caller { account, .. }: Caller,
    path: web::Path<(String, String)>,
    batch::SignedJson(body): batch::SignedJson<Change>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (pool, node) = path.into_inner();
    let change = match body {
        Change::Disable { tasks } => NodeChange::DisableScheduling(tasks.into()),
        Change::Enable => NodeChange::EnableScheduling,
        Change::Reimage { tasks } => NodeChange::Reimage(tasks.into()),
        Change::Reboot { tasks } => NodeChange::Reboot(tasks.into()),
        Change::Deallocate { tasks } => NodeChange::Deallocate(tasks.into()),
        Change::Start => NodeChange::Start,
    };

    let pool = PoolId::new(&pool).map_err(|_| Code::PoolNotFound.into());
    propose(account, &api, pool.map(|pool| Action::NodeChange { pool, node, change })).await
}

/// Sets whether users may reimage nodes.
async fn allow(
    Caller { account, .. }: Caller,
    batch::SignedJson(body): batch::SignedJson<Allowance>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    propose(account, &api, Ok(Action::ReimageAllow { is_allowed: body.is_allowed })).await
}
