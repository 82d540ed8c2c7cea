//! `/lote/nodes/…`: operators' actions on single nodes. Signed like a Batch request. They work like
//! the node operations of the Batch interface, except that reimaging need not be enabled first.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use actix_web::web;
use lote_api::capacity::pools::{AllowReimageRequest, NodeChangeRequest};
use lote_api::routes;
use lote_core::state::Action;
use lote_core::state::command::NodeChange;
use lote_types::model::PoolId;
use serde_json::{Value, json};

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::ALLOW_REIMAGE, RouteAccess::Operator, allow_reimage);
    config.serve(routes::CHANGE_NODE, RouteAccess::KeyHolders, change_node);
}

pub async fn change_node(
    BatchCaller { account, .. }: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<NodeChangeRequest>,
) -> Result<Value, Error> {
    let (pool, node) = path.into_inner();
    let change = match body {
        NodeChangeRequest::Disable { tasks } => NodeChange::DisableScheduling(tasks.into()),
        NodeChangeRequest::Enable => NodeChange::EnableScheduling,
        NodeChangeRequest::Reimage { tasks } => NodeChange::Reimage(tasks.into()),
        NodeChangeRequest::Reboot { tasks } => NodeChange::Reboot(tasks.into()),
        NodeChangeRequest::Deallocate { tasks } => NodeChange::Deallocate(tasks.into()),
        NodeChangeRequest::Start => NodeChange::Start,
    };

    let pool = PoolId::new(&pool).map_err(|_| Code::PoolNotFound)?;
    api.engine.propose(account, Action::NodeChange { pool, node, change }).await??;
    Ok(json!({}))
}

/// Sets whether users may reimage nodes.
async fn allow_reimage(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<AllowReimageRequest>,
) -> Result<Value, Error> {
    api.engine.propose(account, Action::ReimageAllow { is_allowed: body.is_allowed }).await??;
    Ok(json!({}))
}
