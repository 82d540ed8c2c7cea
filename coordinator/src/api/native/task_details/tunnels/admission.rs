//! Decides whether a caller may open a tunnel to a task, and for how long. The route has already
//! checked the right to change the task's job.

use crate::api::batch::{self, BatchApi, BatchCaller, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::vouched_tasks::VouchedRequest;
use crate::api::native::task_details::signals;
use actix_web::{HttpRequest, web};
use lote_core::state::{Cluster, TaskPlace};
use lote_types::model::{AccountId, Terminal, Timestamp, UserIdentity};
use lote_types::protocol::tunnel::{TunnelRequest, TunnelTarget};
use serde::Deserialize;
use std::time::Duration;

/// How often an open connection checks that its key or token is not revoked.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The task that a request names, and what it wants to reach there.
pub(super) struct TunnelGoal {
    pub job: String,
    pub task: String,
    pub target: TunnelTarget,
}

/// Checks that the goal exists and is open to the caller, and returns the request for its node.
pub(super) async fn admit(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &HttpRequest,
    goal: &TunnelGoal,
) -> Result<TunnelRequest, Error> {
    api.engine.linearize().await?;
    let tunnel = api.engine.read(|cluster| tunnel_request(cluster, caller.account, goal))?;

    match goal.target {
        TunnelTarget::Guest => check_guest(api, caller, request, &tunnel)?,
        TunnelTarget::Terminal { .. } => check_terminal(api, caller.account, &tunnel)?,
        TunnelTarget::Port(_) => {}
    }
    Ok(tunnel)
}

/// Returns when the key or token of the request is revoked.
pub(super) async fn wait_until_revoked(
    request: HttpRequest,
    api: web::Data<BatchApi>,
    admitted: Timestamp,
) {
    while !batch::is_revoked(&request, &api, admitted) {
        tokio::time::sleep(REVOCATION_CHECK_INTERVAL).await;
    }
}

/// Builds the tunnel request for the node where a task runs. A terminal's last output stays
/// available briefly after the task ends.
fn tunnel_request(
    cluster: &Cluster,
    account: AccountId,
    goal: &TunnelGoal,
) -> Result<TunnelRequest, Error> {
    let target = goal.target;
    let task = lookup::task(cluster, account, &goal.job, &goal.task)?;
    if target == TunnelTarget::Guest {
        signals::reachable_node(&task.record)?;
    }

    let is_completed = matches!(task.record.place, TaskPlace::Completed { .. });
    let node = task
        .place
        .and_then(|place| place.key)
        .filter(|_| !is_completed || matches!(target, TunnelTarget::Terminal { .. }));
    // A node reports a start with a delay, during which the task may already listen.
    let node = match (target, task.record.place) {
        (TunnelTarget::Port(_), TaskPlace::Assigned { node, .. }) => Some(node),
        _ => node,
    };
    let node = node.ok_or_else(|| {
        let reason =
            if is_completed { "The task has ended." } else { "The task is not running yet." };
        Error::new(Code::OperationInvalidForCurrentState).because(reason)
    })?;

    Ok(TunnelRequest { node, attempt: task.record.attempt_ref(), to: target })
}

fn check_terminal(api: &BatchApi, account: AccountId, tunnel: &TunnelRequest) -> Result<(), Error> {
    let spec = api.engine.task_spec(account, tunnel.attempt.task)?;
    if spec.is_some_and(|spec| Terminal::of(&spec.others).is_none()) {
        let reason = "The task has no terminal; `lote job cat` shows what it writes.";
        return Err(Error::new(Code::ResourceNotFound).because(reason));
    }
    Ok(())
}

#[derive(Debug, Deserialize)]
struct GuestQuery {
    /// A [`VouchedRequest`] as JSON.
    voucher: String,
}

/// Checks that the caller may run a program in the task. The right to change the job is not enough
/// to run as the task's user.
fn check_guest(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &HttpRequest,
    tunnel: &TunnelRequest,
) -> Result<(), Error> {
    let spec =
        api.engine.task_spec(caller.account, tunnel.attempt.task)?.ok_or(Code::TaskNotFound)?;
    let UserIdentity::Person(owner) = spec.user_identity else { return Ok(()) };

    let query = web::Query::<GuestQuery>::from_query(request.query_string()).ok();
    let vouched =
        query.and_then(|query| serde_json::from_str::<VouchedRequest>(&query.voucher).ok());
    if let Some(vouched) = vouched.filter(|vouched| vouched.request == request.path()) {
        let person = vouched.person(api, &api.engine.read(|cluster| caller.who(cluster)))?;
        if (person.user, &person.name) == (owner.user, &owner.name) {
            return Ok(());
        }
    }

    Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
        "The job runs as `{}`. Only that user can start a step in it, and only from a machine with \
         a trusted worker.",
        owner.name
    )))
}
