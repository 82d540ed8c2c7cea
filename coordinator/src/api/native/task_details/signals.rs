//! `/lote/jobs/{job}/tasks/{task}/signal`: sends a signal to a running task, or to its steps.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, BatchCaller, GuardedRoutes, RouteAccess, SignedJson, lookup};
use crate::api::native::refuse;
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::running_tasks::{SignalRequest, SignalResponse, signal_path};
use lote_core::state::{Cluster, TaskPlace, TaskRecord};
use lote_types::model::{FAULTS_PROTOCOL, NodeKey, signal_number, task_directory};
use lote_types::protocol::files::NodeFileOperation;

/// Registers the route. It needs the app data that [`super::tunnels::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(
        RouteAccess::May(Right::Change),
        Method::POST,
        &signal_path("{job}", "{task}"),
        post,
    );
}

fn invalid_state(reason: impl Into<String>) -> Error {
    Error::new(Code::OperationInvalidForCurrentState).because(reason.into())
}

/// Returns the node of a running task, if its worker supports signals and starting extra processes
/// in a task.
pub(in crate::api::native) fn reachable_node(
    cluster: &Cluster,
    task: &TaskRecord,
) -> Result<NodeKey, Error> {
    let node = match task.place {
        TaskPlace::Running { node } => node,
        TaskPlace::Completed { .. } => return Err(Code::TaskCompleted.into()),
        _ => return Err(invalid_state("The task is not running yet.")),
    };

    if cluster.node(node).is_some_and(|node| cluster.host_speaks(node.host, FAULTS_PROTOCOL)) {
        Ok(node)
    } else {
        Err(invalid_state(
            "The task's worker runs an earlier release of Lote that cannot send signals; upgrade \
             the worker.",
        ))
    }
}

async fn post(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    SignedJson(SignalRequest { signal, to }): SignedJson<SignalRequest>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> HttpResponse {
    let sent = async {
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
            Ok::<_, Error>((reachable_node(cluster, &task)?, operation))
        })?;

        let sent = hosts.signal(node, operation).await;
        sent.map_err(|error| {
            invalid_state(format!(
                "The task's machine has not confirmed that it delivered the signal: {error}."
            ))
        })
    };

    sent.await.map_or_else(
        |error| refuse(&error),
        |is_sent| HttpResponse::Ok().json(SignalResponse { is_sent }),
    )
}
