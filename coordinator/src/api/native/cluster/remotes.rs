//! `/lote/remotes`: the routes of the processes that hold the connections to remotes, and of
//! `lote remote`. Only the cluster's operator may use them.

use super::status::StatusSources;
use crate::api::batch::{BatchCaller, RouteAccess, SignedJson, read_body};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{Principal, Right};
use crate::engine::Engine;
use crate::remotes::join_port::{self, OpenPort, RemoteJoinPort};
use crate::remotes::{self, reports};
use actix_web::{HttpRequest, web};
use lote_api::access::credentials::join_token as token;
use lote_api::access::credentials::join_token::JoinToken;
use lote_api::cluster::remotes::{
    ConnectionState, OpenRequest, OpenedRemote, RemoteList, RemoteReport, ReportAnswer,
};
use lote_api::routes;
use lote_core::state::persistence::keys;
use lote_core::state::remotes::RemoteChange;
use lote_core::state::{Action, Cluster, RefusalCode};
use lote_types::model::{RemoteName, TokenId};
use rand::RngCore;
use serde_json::{Value, json};
use std::sync::Arc;

/// Shared data of these routes.
#[derive(Debug, Clone)]
pub struct RemoteRoutes {
    join_port: RemoteJoinPort,
    /// Keeps two requests for a new remote from replacing each other's token.
    token_lock: Arc<tokio::sync::Mutex<()>>,
}

impl RemoteRoutes {
    pub fn new(join_port: RemoteJoinPort) -> RemoteRoutes {
        RemoteRoutes { join_port, token_lock: Arc::default() }
    }

    async fn open_port(&self) -> Result<Arc<OpenPort>, Error> {
        let opened = self.join_port.open().await;
        opened.map_err(|error| {
            let code = match error {
                join_port::Error::Stopping => Code::ServerBusy,
                _ => Code::InternalError,
            };
            Error::new(code).because(format!("Could not open a port for remotes: {error}."))
        })
    }
}

/// Registers the routes. They need the app data that [`super::status::service`] registers.
pub fn service(config: &mut web::ServiceConfig, routes: RemoteRoutes) {
    config
        .app_data(web::Data::new(routes))
        .serve(routes::LIST_REMOTES, RouteAccess::Operator, list)
        // The handler checks for the operator, after it has told the users of a shared cluster why
        // it has no remotes.
        .serve(routes::OPEN_REMOTE, RouteAccess::May(Right::See), open)
        .serve(routes::REMOVE_REMOTE, RouteAccess::Operator, remove)
        .serve(routes::REPORT_REMOTE, RouteAccess::Operator, report);
}

fn not_found(remote: &RemoteName) -> Error {
    Error::new(Code::RemoteNotFound)
        .because(format!("There is no remote `{remote}`; `lote remote list` shows the remotes."))
}

fn parse_name(text: &str) -> Result<RemoteName, Error> {
    let name = text.parse::<RemoteName>();
    name.map_err(|error| Error::new(Code::InvalidPropertyValue).because(error.to_string()))
}

async fn propose(engine: &Engine, remote: &RemoteName, change: RemoteChange) -> Result<(), Error> {
    let action = Action::RemoteChange { remote: remote.clone(), change };
    match engine.propose(keys::CLUSTER, action).await? {
        Ok(_) => Ok(()),
        Err(refusal) if matches!(refusal.code, RefusalCode::Membership(_)) => {
            Err(Error::new(Code::RemoteRefused).because(refusal.detail))
        }
        Err(refusal) => Err(refusal.into()),
    }
}

async fn list(sources: web::Data<StatusSources>) -> Result<RemoteList, Error> {
    let remotes = sources.engine.read(|cluster| sources.remotes.statuses(cluster));
    Ok(RemoteList { remotes })
}

async fn open(
    http: HttpRequest,
    caller: BatchCaller,
    name: web::Path<String>,
    routes: web::Data<RemoteRoutes>,
    sources: web::Data<StatusSources>,
    payload: web::Payload,
) -> Result<OpenedRemote, Error> {
    let engine = &sources.engine;
    let request = read_open_request(&http, payload).await?;
    engine.read(|cluster| check_may_open(cluster, &caller))?;
    let remote = parse_name(&name)?;

    let port = routes.open_port().await?;
    let _guard = routes.token_lock.lock().await;
    let token = match engine.read(|cluster| current_token(cluster, &port, &remote)) {
        Some(token) => token,
        None => add_with_new_token(engine, &port, &remote).await?,
    };
    if request.forgets_size {
        propose(engine, &remote, RemoteChange::ForgetSize).await?;
    }

    let token =
        token.text().map_err(|error| Error::new(Code::InternalError).because(error.to_string()))?;
    Ok(OpenedRemote { token, cluster_id: port.cluster_id(), ports: port.ports })
}

/// Reads the body of a `PUT`, which may be empty.
async fn read_open_request(
    http: &HttpRequest,
    payload: web::Payload,
) -> Result<OpenRequest, Error> {
    let body = read_body(http, &mut payload.into_inner()).await?;
    if body.is_empty() {
        return Ok(OpenRequest::default());
    }

    serde_json::from_slice(&body)
        .map_err(|error| Error::new(Code::InvalidRequestBody).because(error.to_string()))
}

fn check_may_open(cluster: &Cluster, caller: &BatchCaller) -> Result<(), Error> {
    remotes::check_cluster(cluster)
        .map_err(|reason| Error::new(Code::RemoteRefused).because(reason))?;

    if caller.who(cluster) != Principal::Operator {
        let message = "Adding a remote requires the cluster's account key.";
        return Err(Error::new(Code::InsufficientAccountPermissions).because(message));
    }
    Ok(())
}

/// The remote's token; `None` if the remote is new, its token is revoked, or the key from which
/// the secret is derived has been replaced.
fn current_token(cluster: &Cluster, port: &OpenPort, remote: &RemoteName) -> Option<JoinToken> {
    let token = port.token(remote, cluster.remote(remote)?.token);
    let record = cluster.tokens().find(|record| record.id == token.id)?;

    let is_valid =
        record.is_usable(cluster.clock()) && record.secret_hash == token::hash(&token.secret);
    is_valid.then_some(token)
}

async fn add_with_new_token(
    engine: &Engine,
    port: &OpenPort,
    remote: &RemoteName,
) -> Result<JoinToken, Error> {
    let token = port.token(remote, TokenId(rand::rng().next_u64()));
    let secret_hash = token::hash(&token.secret);

    propose(engine, remote, RemoteChange::Add { token: token.id, secret_hash }).await?;
    Ok(token)
}

async fn remove(
    name: web::Path<String>,
    sources: web::Data<StatusSources>,
) -> Result<Value, Error> {
    let remote = parse_name(&name)?;
    if sources.engine.read(|cluster| cluster.remote(&remote).is_none()) {
        return Err(not_found(&remote));
    }

    propose(&sources.engine, &remote, RemoteChange::Remove).await?;
    sources.remotes.forget(&remote);
    Ok(json!({ "removed": remote }))
}

async fn report(
    name: web::Path<String>,
    routes: web::Data<RemoteRoutes>,
    sources: web::Data<StatusSources>,
    SignedJson(report): SignedJson<RemoteReport>,
) -> Result<ReportAnswer, Error> {
    let engine = &sources.engine;
    let remote = parse_name(&name)?;
    let changes = engine.read(|cluster| reported_changes(cluster, &remote, &report));
    let changes = changes.ok_or_else(|| not_found(&remote))?;

    // The report is shown even while the state cannot change, as on a full disk.
    sources.remotes.record(remote.clone(), report);
    for change in changes {
        propose(engine, &remote, change).await?;
    }

    // After a restart of the coordinator, the first report opens the port again.
    let ports = routes.open_port().await?.ports;
    engine.read(|cluster| {
        let record = cluster.remote(&remote).ok_or_else(|| not_found(&remote))?;
        Ok(ReportAnswer {
            ports,
            demand: reports::demand(cluster, &remote),
            workers: reports::workers(cluster, &remote),
            used_allocations: record.used_allocations().map(ToString::to_string).collect(),
        })
    })
}

/// The facts of a report that the state does not have yet; `None` if there is no such remote.
fn reported_changes(
    cluster: &Cluster,
    remote: &RemoteName,
    report: &RemoteReport,
) -> Option<Vec<RemoteChange>> {
    let record = cluster.remote(remote)?;

    let allocations = cluster.remote_workers(remote).filter_map(|worker| worker.allocation);
    let ended = allocations
        .filter(|allocation| report.ended_allocations.iter().any(|id| id == allocation.as_str()));
    let mut changes: Vec<_> = ended.cloned().map(RemoteChange::AllocationEnded).collect();

    // Without a connection, the process may not have learnt the time limit yet.
    let time_limit_s = report.slurm.as_ref().and_then(|slurm| slurm.time_limit_seconds);
    let time_limit_ms = time_limit_s.map(|seconds| seconds.saturating_mul(1_000));
    if report.connection == ConnectionState::Connected && time_limit_ms != record.time_limit_ms {
        changes.push(RemoteChange::SetTimeLimit(time_limit_ms));
    }
    Some(changes)
}
