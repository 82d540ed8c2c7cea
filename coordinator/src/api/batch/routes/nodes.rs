//! Nodes and their counts (`pools-and-nodes.md` §15).

use super::{collect_page, field, page_response, resource_response};
use crate::api::batch::access::AccessProperties;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::lookup;
use crate::api::batch::record_copies::NodeView;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::node as requests;
use crate::api::batch::responses::node as answers;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators};
use crate::auth::rights::Right;
use lote_core::state::command::NodeChange;
use lote_core::state::{Action, Cluster, PoolRecord};
use lote_types::model::{FailureInfo, PoolId};
use serde_json::{Value, json};
use std::sync::Arc;

const FILTER_FIELDS: [FilterField; 9] = [
    field("state", FilterFieldKind::Text, FilterOperators::Equality),
    field("stateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("lastBootTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("allocationTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("startTaskInfo/state", FilterFieldKind::Text, FilterOperators::Equal),
    field("startTaskInfo/startTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("startTaskInfo/endTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("startTaskInfo/exitCode", FilterFieldKind::Number, FilterOperators::Ordered),
    field("startTaskInfo/result", FilterFieldKind::Text, FilterOperators::Equality),
];

const COUNT_FILTER_FIELDS: [FilterField; 1] =
    [field("poolId", FilterFieldKind::Text, FilterOperators::Equal)];
/// Maximum number of pools in one page of node counts.
const COUNTS_PAGE_MAX: usize = 10;

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::nodes(cluster, call.account, call.parameter(0), cursor, limit, filter.as_ref())
    });
    Ok(page_response(call, "nodes", page.await?, |object, node| write(object, call, node)))
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let find_node = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    let node = call.read(find_node).await??;
    Ok(resource_response(call, "nodes/@Element", |object| write(object, call, &node)))
}

/// Writes a node. For a personal token, omits the pool's start task, which can contain keys, and
/// the failures of tasks that the user may not read.
fn write(object: &mut ObjectWriter, call: &BatchCall, node: &NodeView) {
    if call.needs(Right::Operate).is_ok() {
        return answers::write(object, &call.base, node);
    }

    let mut node = node.clone();
    Arc::make_mut(&mut node.pool_spec).start_task = None;
    if let Some(info) = &mut node.record.start_task {
        info.failure = info.failure.take().map(FailureInfo::without_text);
    }

    for recent in &mut node.recent {
        let job_access = |cluster: &Cluster| {
            AccessProperties::of_job(cluster, call.account, recent.job.as_str())
        };
        if !call.may_read(&call.api.engine.read(job_access).unwrap_or_default()) {
            recent.record.failure =
                recent.record.failure.take().map(|failure| Box::new(failure.without_text()));
        }
    }

    answers::write(object, &call.base, &node);
}

/// Proposes a change to the node that the path names.
pub async fn change(call: &BatchCall<'_>, change: NodeChange) -> Result<BatchResponse, Error> {
    // An invalid id is reported as not found.
    let pool = PoolId::new(call.parameter(0)).map_err(|_| Code::PoolNotFound)?;
    call.propose(Action::NodeChange { pool, node: call.parameter(1).to_owned(), change }).await?;
    Ok(BatchResponse::empty(200).header("dataserviceid", call.address.clone()))
}

pub async fn disable_scheduling(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, NodeChange::DisableScheduling(requests::disable_scheduling(&call.body)?)).await
}

pub async fn reboot(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, NodeChange::Reboot(requests::reboot(&call.body)?)).await
}

pub async fn deallocate(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, NodeChange::Deallocate(requests::deallocate(&call.body)?)).await
}

/// Reimages a node. Refused unless the operator allows it, as Azure refuses it for pools like
/// Lote's (`pools-and-nodes.md` §8.2).
pub async fn reimage(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let option = requests::reimage(&call.body)?;
    let is_allowed = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))?;
        Ok::<bool, Error>(cluster.is_reimage_allowed())
    };
    if !call.read(is_allowed).await?? {
        let detail = "Users cannot reimage the nodes of this pool. An operator can reimage a node \
                      with `lote node reimage`, or allow users to do so with `lote node \
                      allow-reimage yes`.";
        return Err(Error::new(Code::OperationNotValidOnNode).because(detail));
    }

    change(call, NodeChange::Reimage(option)).await
}

pub async fn counts(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&COUNT_FILTER_FIELDS)?;
    let page = collect_page(call, COUNTS_PAGE_MAX, |cluster, cursor, limit| {
        let counts = |pool: &PoolRecord| Some((pool.id.clone(), cluster.node_counts(pool.key)));
        lookup::map_pools(cluster, call.account, cursor, limit, filter.as_ref(), counts)
    });
    Ok(page_response(call, "poolnodecounts", page.await?, |object, (pool, counts)| {
        object.text("poolId", pool.as_str());
        object.object("dedicated", |object| {
            answers::write_counts(object, |state| counts.count(true, state))
        });
        object.object("lowPriority", |object| {
            answers::write_counts(object, |state| counts.count(false, state))
        });
    }))
}

/// The VM extensions that the node's pool requests. They are Azure's programs for its own machines,
/// so each is reported as not run.
async fn requested_extensions(call: &BatchCall<'_>) -> Result<Vec<Value>, Error> {
    let find_node = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    let machine: Value = call
        .read(find_node)
        .await??
        .pool_spec
        .others
        .text()
        .get("virtualMachineConfiguration")
        .unwrap_or_default();

    let extensions = machine["extensions"].as_array().cloned().unwrap_or_default();
    if !extensions.is_empty() {
        // Require the `Operate` right, because extension settings can contain keys.
        call.needs(Right::Operate)?;
    }

    let as_not_run = |extension: Value| {
        let status = json!({
            "code": "ProvisioningState/failed",
            "level": "Error",
            "displayStatus": "Not run",
            "message": "Virtual machine extensions do not run here, because Lote does not use \
                        Azure's virtual machines. Install the software on the machine, or use the \
                        pool's start task instead.",
        });
        let view = json!({ "name": extension["name"], "statuses": [status] });
        json!({ "provisioningState": "Failed", "vmExtension": extension, "instanceView": view })
    };
    Ok(extensions.into_iter().map(as_not_run).collect())
}

pub async fn extensions(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let page = (requested_extensions(call).await?, None);
    Ok(page_response(call, "extensions", page, |object, extension| {
        object.echo(&extension.to_string())
    }))
}

pub async fn extension(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let requested_name = call.parameter(2);
    let is_requested = |extension: &&Value| {
        extension["vmExtension"]["name"]
            .as_str()
            .is_some_and(|name| name.eq_ignore_ascii_case(requested_name))
    };

    let extensions = requested_extensions(call).await?;
    let extension = extensions.iter().find(is_requested).ok_or(Code::ResourceNotFound)?;
    Ok(resource_response(call, "extensions/@Element", |object| object.echo(&extension.to_string())))
}
