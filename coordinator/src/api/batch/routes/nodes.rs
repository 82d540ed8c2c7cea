//! Nodes and their counts (`pools-and-nodes.md` §15).

use super::{collect, element, field, page_answer};
use crate::api::batch::access::AccessProperties;
use crate::api::batch::answers::node as answers;
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::json::Object;
use crate::api::batch::lookup;
use crate::api::batch::requests::node as requests;
use crate::api::batch::response::Answer;
use crate::api::batch::views::NodeView;
use crate::api::odata::{Field, Kind, Operators};
use crate::auth::rights::Right;
use lote_core::state::command::NodeChange;
use lote_core::state::{Action, Cluster, PoolRecord};
use lote_types::model::{FailureInfo, PoolId};
use serde_json::{Value, json};
use std::sync::Arc;

const FIELDS: [Field; 9] = [
    field("state", Kind::Text, Operators::Equality),
    field("stateTransitionTime", Kind::Time, Operators::Ordered),
    field("lastBootTime", Kind::Time, Operators::Ordered),
    field("allocationTime", Kind::Time, Operators::Ordered),
    field("startTaskInfo/state", Kind::Text, Operators::Equal),
    field("startTaskInfo/startTime", Kind::Time, Operators::Ordered),
    field("startTaskInfo/endTime", Kind::Time, Operators::Ordered),
    field("startTaskInfo/exitCode", Kind::Number, Operators::Ordered),
    field("startTaskInfo/result", Kind::Text, Operators::Equality),
];

const COUNT_FIELDS: [Field; 1] = [field("poolId", Kind::Text, Operators::Equal)];
/// Maximum number of pools in one page of node counts.
const COUNTS_MAX: usize = 10;

pub async fn list(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        lookup::nodes(cluster, call.account, call.parameter(0), after, most, filter.as_ref())
    });
    Ok(page_answer(call, "nodes", page.await?, |object, node| write(object, call, node)))
}

pub async fn get(call: &Call<'_>) -> Result<Answer, Error> {
    let look = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    let node = call.read(look).await??;
    Ok(element(call, "nodes/@Element", |object| write(object, call, &node)))
}

/// Writes a node. For a personal token, omits the pool's start task, which can contain keys, and
/// the failures of tasks that the user may not read.
fn write(object: &mut Object, call: &Call, node: &NodeView) {
    if call.needs(Right::Operate).is_ok() {
        return answers::write(object, &call.base, node);
    }

    let mut node = node.clone();
    Arc::make_mut(&mut node.pool_spec).start_task = None;
    if let Some(info) = &mut node.record.start_task {
        info.failure = info.failure.take().map(FailureInfo::without_text);
    }

    for recent in &mut node.recent {
        let look = |cluster: &Cluster| {
            AccessProperties::of_job(cluster, call.account, recent.job.as_str())
        };
        if !call.may_read(&call.api.engine.read(look).unwrap_or_default()) {
            recent.record.failure =
                recent.record.failure.take().map(|failure| Box::new(failure.without_text()));
        }
    }

    answers::write(object, &call.base, &node);
}

/// Proposes a change to the node that the path names.
pub async fn change(call: &Call<'_>, change: NodeChange) -> Result<Answer, Error> {
    // An invalid id is reported as not found.
    let pool = PoolId::new(call.parameter(0)).map_err(|_| Code::PoolNotFound)?;
    call.propose(Action::NodeChange { pool, node: call.parameter(1).to_owned(), change }).await?;
    Ok(Answer::empty(200).header("dataserviceid", call.address.clone()))
}

pub async fn disable_scheduling(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, NodeChange::DisableScheduling(requests::disable_scheduling(&call.body)?)).await
}

pub async fn reboot(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, NodeChange::Reboot(requests::reboot(&call.body)?)).await
}

pub async fn deallocate(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, NodeChange::Deallocate(requests::deallocate(&call.body)?)).await
}

/// Reimages a node. Refused unless the operator allows it, as Azure refuses it for pools like
/// Lote's (`pools-and-nodes.md` §8.2).
pub async fn reimage(call: &Call<'_>) -> Result<Answer, Error> {
    let option = requests::reimage(&call.body)?;
    let look = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))?;
        Ok::<bool, Error>(cluster.is_reimage_allowed())
    };
    if !call.read(look).await?? {
        let remedy = "Nodes of this pool cannot be reimaged by users; an operator can (`lote node \
                      reimage`), and can allow it (`lote node allow-reimage yes`).";
        return Err(Error::new(Code::OperationNotValidOnNode).because(remedy));
    }

    change(call, NodeChange::Reimage(option)).await
}

pub async fn counts(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&COUNT_FIELDS)?;
    let page = collect(call, COUNTS_MAX, |cluster, after, most| {
        let counts = |pool: &PoolRecord| Some((pool.id.clone(), cluster.node_counts(pool.key)));
        lookup::of_pools(cluster, call.account, after, most, filter.as_ref(), counts)
    });
    Ok(page_answer(call, "poolnodecounts", page.await?, |object, (pool, counts)| {
        object.text("poolId", pool.as_str());
        object.object("dedicated", |object| {
            answers::write_counts(object, |state| counts.of(true, state))
        });
        object.object("lowPriority", |object| {
            answers::write_counts(object, |state| counts.of(false, state))
        });
    }))
}

/// The VM extensions that the node's pool requests. They are Azure's programs for its own machines,
/// so each is reported as not run.
async fn asked(call: &Call<'_>) -> Result<Vec<Value>, Error> {
    let look = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    let machine: Value = call
        .read(look)
        .await??
        .pool_spec
        .others
        .get("virtualMachineConfiguration")
        .unwrap_or_default();

    let extensions = machine["extensions"].as_array().cloned().unwrap_or_default();
    if !extensions.is_empty() {
        // Require the `Operate` right, because extension settings can contain keys.
        call.needs(Right::Operate)?;
    }

    let shown = |extension: Value| {
        let status = json!({
            "code": "ProvisioningState/failed", "level": "Error", "displayStatus": "Not run",
            "message": "Extensions of virtual machines do not run here; have the machine or the pool's start task do what this one does.",
        });
        let view = json!({ "name": extension["name"], "statuses": [status] });
        json!({ "provisioningState": "Failed", "vmExtension": extension, "instanceView": view })
    };
    Ok(extensions.into_iter().map(shown).collect())
}

pub async fn extensions(call: &Call<'_>) -> Result<Answer, Error> {
    let page = (asked(call).await?, None);
    Ok(page_answer(call, "extensions", page, |object, extension| {
        object.echo(&extension.to_string())
    }))
}

pub async fn extension(call: &Call<'_>) -> Result<Answer, Error> {
    let wanted = call.parameter(2);
    let is_it = |extension: &&Value| {
        extension["vmExtension"]["name"]
            .as_str()
            .is_some_and(|name| name.eq_ignore_ascii_case(wanted))
    };

    let all = asked(call).await?;
    let found = all.iter().find(is_it).ok_or(Code::ResourceNotFound)?;
    Ok(element(call, "extensions/@Element", |object| object.echo(&found.to_string())))
}
