//! `/lote/jobs/{job}/tasks/{task}/signal`: sends a signal to a running task, or to its steps.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use actix_web::web;
use lote_api::routes;
use lote_api::task_details::running_tasks::{SignalRequest, SignalResponse};
use lote_core::state::{TaskPlace, TaskRecord};
use lote_types::model::{NodeKey, signal_number, task_directory};
use lote_types::protocol::files::NodeFileOperation;

/// Registers the route. It needs the app data that [`super::tunnels::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::SIGNAL_TASK, RouteAccess::May(Right::Change), post);
}

fn invalid_state(reason: impl Into<String>) -> Error {
    Error::new(Code::OperationInvalidForCurrentState).because(reason.into())
}

/// Returns the node of a running task, if its worker supports signals and starting extra processes
/// in a task.
pub(in crate::api::native) fn reachable_node(task: &TaskRecord) -> Result<NodeKey, Error> {
    match task.place {
        TaskPlace::Running { node } => Ok(node),
        TaskPlace::Completed { .. } => Err(Code::TaskCompleted.into()),
        _ => Err(invalid_state("The task is not running yet.")),
    }
}

async fn post(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
    SignedJson(SignalRequest { signal, to }): SignedJson<SignalRequest>,
) -> Result<SignalResponse, Error> {
    let number = signal.to_string();
    signal_number(&number).ok_or_else(|| {
        Error::property("signal", &number, "the signal number must be from 1 to 31")
    })?;

    api.engine.linearize().await?;
    let (node, operation) = api.engine.read(|cluster| {
        let task = lookup::task(cluster, caller.account, &path.0, &path.1)?.record;
        let directory =
            task_directory(&cluster.job(task.job).ok_or(Code::JobNotFound)?.id, &task.id);
        let operation =
            NodeFileOperation::Signal { attempt: task.attempt_ref(), directory, signal, to };
        Ok::<_, Error>((reachable_node(&task)?, operation))
    })?;
    let is_sent = hosts.signal(node, operation).await.map_err(|error| {
        invalid_state(format!(
            "The task's machine has not confirmed that it delivered the signal: {error}."
        ))
    })?;
    Ok(SignalResponse { is_sent })
}
