//! The buttons for `lote pool resize`, `set` and `delete`, and for `lote node`.

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm};
use crate::page_url::link;
use lote_api::actions::{self, outcomes};
use lote_api::capacity::azure_pool;
use lote_api::capacity::pools::{NodeChangeRequest, NodeTaskHandling};
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::cluster::members::AdminContext;
use lote_types::model::{NodeState, PoolId};
use serde_json::{Value, json};

/// Refuses nodes that need more cores than the machine of `lote up` has.
pub fn check_cores(request: &PageRequest, size: &str, nodes: u64) -> Result<(), Error> {
    if !request.app_data::<AdminContext>().is_some_and(|admin| admin.is_embedded()) {
        return Ok(());
    }

    let local_cores = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    actions::check_cores(size, nodes, local_cores)
        .map_err(|reason| Error::new(Code::InvalidRequestBody).because(reason))
}

pub async fn resize(
    request: &PageRequest,
    form: &SubmittedForm,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let mut sizes = json!({});
    let mut total = None;
    for (field, property) in
        [("dedicated", "targetDedicatedNodes"), ("low", "targetLowPriorityNodes")]
    {
        if let Some(nodes) = form.optional_count(field)? {
            sizes[property] = json!(nodes);
            *total.get_or_insert(0) += u64::from(nodes);
        }
    }
    let Some(total) = total else {
        return Err(Error::new(Code::InvalidRequestBody).because("Enter the number of nodes."));
    };
    if !form.get("tasks").is_empty() {
        sizes["nodeDeallocationOption"] = json!(form.get("tasks"));
    }

    let current = request.perform(Operation::PoolGet, &[pool], &Value::Null).await?;
    check_cores(request, current["vmSize"].as_str().unwrap_or_default(), total)?;

    if !actions::resize_pool(request, pool, &sizes, false).await? {
        let reason = outcomes::pool_still_resizing(pool);
        return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
    }
    ActionOutcome::message("The pool is being resized.")
}

pub async fn enable_autoscaling(
    request: &PageRequest,
    form: &SubmittedForm,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let body = json!({ "autoScaleFormula": form.get("formula") });
    request.perform(Operation::PoolEnableAutoScale, &[pool], &body).await?;
    ActionOutcome::message("The formula now sets the size of the pool.")
}

pub async fn disable_autoscaling(
    request: &PageRequest,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    request.perform(Operation::PoolDisableAutoScale, &[pool], &Value::Null).await?;
    ActionOutcome::message("Autoscaling is off. The pool will keep its current size.")
}

pub async fn set_start_task(
    request: &PageRequest,
    form: &SubmittedForm,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let current = request.perform(Operation::PoolGet, &[pool], &Value::Null).await?;
    let command = form.get("command").replace("\r\n", "\n");
    let task = azure_pool::start_task_with_command(&current, &command);

    request.perform(Operation::PoolPatch, &[pool], &json!({ "startTask": task })).await?;
    ActionOutcome::message(
        "The start task will run on new nodes, and on existing nodes when you reboot them.",
    )
}

pub async fn delete(request: &PageRequest, pool: &str) -> Result<ActionOutcome, Error> {
    actions::delete_pool(request, pool, false).await?;
    ActionOutcome::redirect(&format!("Pool {pool} is being deleted."), link(&["pools"]))
}

pub async fn change_node(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    use NodeTaskHandling::{Requeue, TaskCompletion};

    let change = match form.get("what") {
        "node-disable" => NodeChangeRequest::Disable { tasks: TaskCompletion },
        "node-enable" => NodeChangeRequest::Enable,
        "node-reboot" => NodeChangeRequest::Reboot { tasks: Requeue },
        "node-reboot-idle" => NodeChangeRequest::Reboot { tasks: TaskCompletion },
        "node-reimage" => NodeChangeRequest::Reimage { tasks: Requeue },
        "node-start" => NodeChangeRequest::Start,
        other => return Err(Error::property("what", other, "there is no such action")),
    };

    let node = form.get("node");
    let outcome = actions::change_node(request, form.get("pool"), node, &change).await?;
    ActionOutcome::message(&format!("{} {outcome}.", wording::node(node)))
}

/// Reboots the nodes whose start task has failed.
pub async fn reboot_failed_nodes(
    request: &PageRequest,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let nodes = request.console.api.engine.read(|cluster| {
        let pool = cluster.pool_by_id(request.visitor.caller.account, &PoolId::new(pool).ok()?)?;
        let nodes = cluster
            .nodes_of(pool.key, None)
            .filter(|node| node.state == NodeState::StartTaskFailed);
        Some(nodes.map(|node| node.id.to_string()).collect::<Vec<_>>())
    });

    let reboot = NodeChangeRequest::Reboot { tasks: NodeTaskHandling::Requeue };
    for node in nodes.ok_or(Code::PoolNotFound)? {
        actions::change_node(request, pool, &node, &reboot).await?;
    }
    ActionOutcome::message("The nodes are restarting.")
}
