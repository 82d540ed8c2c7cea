//! `/lote/nodes/…`: operators' actions on single nodes. Signed like a Batch request. They work like
//! the node operations of the Batch interface, except that reimaging need not be enabled first.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::api::native::refuse;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_core::state::Action;
use lote_core::state::command::NodeChange;
use lote_types::model::{AccountId, DeallocationOption, PoolId};
use serde::Deserialize;
use serde_json::json;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(RouteAccess::Operator, Method::POST, "/lote/nodes/reimage", allow_reimage);
    config.page(RouteAccess::KeyHolders, Method::POST, "/lote/nodes/{pool}/{node}", change_node);
}

/// How a node's running tasks are treated.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum NodeTaskHandling {
    #[default]
    Requeue,
    Terminate,
    TaskCompletion,
}

impl From<NodeTaskHandling> for DeallocationOption {
    fn from(tasks: NodeTaskHandling) -> DeallocationOption {
        match tasks {
            NodeTaskHandling::Requeue => DeallocationOption::Requeue,
            NodeTaskHandling::Terminate => DeallocationOption::Terminate,
            NodeTaskHandling::TaskCompletion => DeallocationOption::TaskCompletion,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
enum NodeChangeRequest {
    Disable {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Enable,
    Reimage {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Reboot {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Deallocate {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Start,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AllowReimageRequest {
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

async fn change_node(
    BatchCaller { account, .. }: BatchCaller,
    path: web::Path<(String, String)>,
    batch::SignedJson(body): batch::SignedJson<NodeChangeRequest>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (pool, node) = path.into_inner();
    let change = match body {
        NodeChangeRequest::Disable { tasks } => NodeChange::DisableScheduling(tasks.into()),
        NodeChangeRequest::Enable => NodeChange::EnableScheduling,
        NodeChangeRequest::Reimage { tasks } => NodeChange::Reimage(tasks.into()),
        NodeChangeRequest::Reboot { tasks } => NodeChange::Reboot(tasks.into()),
        NodeChangeRequest::Deallocate { tasks } => NodeChange::Deallocate(tasks.into()),
        NodeChangeRequest::Start => NodeChange::Start,
    };

    let pool = PoolId::new(&pool).map_err(|_| Code::PoolNotFound.into());
    propose(account, &api, pool.map(|pool| Action::NodeChange { pool, node, change })).await
}

/// Sets whether users may reimage nodes.
async fn allow_reimage(
    BatchCaller { account, .. }: BatchCaller,
    batch::SignedJson(body): batch::SignedJson<AllowReimageRequest>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    propose(account, &api, Ok(Action::ReimageAllow { is_allowed: body.is_allowed })).await
}
