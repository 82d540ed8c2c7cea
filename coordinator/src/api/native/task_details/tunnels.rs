//! `/lote/jobs/{job}/tasks/{task}/terminal`, `…/guest` and `…/ports/{port}`: WebSockets to a
//! running task, for `lote shell`, `srun --jobid` and `lote forward`. Signed like a Batch request.
//!
//! [`admission`] decides whether a caller may reach a task, and [`websocket`] carries the bytes.
//! When the client's key or token is revoked, the server drops the connection.

mod admission;
mod websocket;

use crate::api::as_sentence;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use actix_web::{HttpRequest, HttpResponse, web};
use admission::TunnelGoal;
use lote_api::routes;
use lote_core::state::people::quotas::Quota;
use lote_types::model::{Terminal, TerminalSize};
use lote_types::protocol::tunnel::TunnelTarget;
use serde::Deserialize;
use std::sync::Arc;
use websocket::Handshake;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, hosts: Arc<HostFiles>) {
    config
        .app_data(web::Data::from(hosts))
        .serve(routes::TASK_TERMINAL, RouteAccess::May(Right::Change), open_terminal)
        .serve(routes::TASK_GUEST, RouteAccess::May(Right::Change), open_guest)
        .serve(routes::TASK_PORT, RouteAccess::May(Right::Change), open_port);
}

#[derive(Debug, Deserialize)]
struct TerminalQuery {
    rows: u16,
    columns: u16,
    /// Number of bytes that the client has already seen; if absent, the client gets the terminal's
    /// current content.
    after: Option<u64>,
}

async fn open_terminal(
    caller: BatchCaller,
    request: HttpRequest,
    path: web::Path<(String, String)>,
    query: web::Query<TerminalQuery>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let TerminalQuery { rows, columns, after } = *query;
    let side = |side: u16| side.clamp(1, Terminal::SIDE_MAX);
    let target = TunnelTarget::Terminal {
        size: TerminalSize { rows: side(rows), columns: side(columns) },
        after,
    };
    let (job, task) = path.into_inner();
    open(&request, payload, &api, &hosts, &caller, TunnelGoal { job, task, target }).await
}

async fn open_port(
    caller: BatchCaller,
    request: HttpRequest,
    path: web::Path<(String, String, u16)>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let (job, task, port) = path.into_inner();
    let goal = TunnelGoal { job, task, target: TunnelTarget::Port(port) };
    open(&request, payload, &api, &hosts, &caller, goal).await
}

async fn open_guest(
    caller: BatchCaller,
    request: HttpRequest,
    path: web::Path<(String, String)>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let (job, task) = path.into_inner();
    let goal = TunnelGoal { job, task, target: TunnelTarget::Guest };
    open(&request, payload, &api, &hosts, &caller, goal).await
}

async fn open(
    request: &HttpRequest,
    payload: web::Payload,
    api: &web::Data<BatchApi>,
    hosts: &HostFiles,
    caller: &BatchCaller,
    goal: TunnelGoal,
) -> Result<HttpResponse, Error> {
    let is_port = matches!(goal.target, TunnelTarget::Port(_));
    let quota = if is_port { Quota::Connections } else { Quota::Shells };
    let acquire = |person| api.engine.read(|cluster| hosts.tunnels.take(cluster, person, quota));
    let permit = caller.person_name().map(acquire).transpose()?;

    let handshake = Handshake::check(request, payload)?;
    let revoked = admission::wait_until_revoked(request.clone(), api.clone(), (api.clock)());
    let tunnel = admission::admit(api, caller, request, &goal).await?;

    let (offset, stream) = hosts.open_tunnel(&tunnel).await.map_err(|reason| {
        Error::new(Code::OperationInvalidForCurrentState).because(as_sentence(&reason))
    })?;
    let (response, relay) = handshake.accept(offset, stream)?;

    actix_web::rt::spawn(async move {
        tokio::select! {
            () = relay => {}
            () = revoked => {}
        }
        drop(permit);
    });
    Ok(response)
}
