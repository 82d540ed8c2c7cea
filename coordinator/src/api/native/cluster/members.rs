//! `/lote/tokens` and `/lote/members`: join tokens and cluster members, for the operator's
//! commands. Signed like a Batch request; the caller must hold a key of the cluster's first
//! account.

use super::status::{StatusSources, busy_nodes, drain_view, host_state, sharing_hosts};
use crate::api::batch::{self, GuardedRoutes, RouteAccess};
use crate::auth::rights::Right;
use crate::chunks::peer_coordinators::LeavingCoordinators;
use crate::engine::{Engine, Unavailable};
use crate::join::server::JoinPort;
use crate::join::token::{self, JoinToken};
use crate::{clock, clock_steps, members};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::members::{
    ANY_SIZE, ClusterTimeStatus, CreatedJoinToken, JoinTokenList, JoinTokenRequest, LeaseStatus,
    LoadSummary, MachineSummary, MaintenanceRequest, MaintenanceResponse, MemberDetails,
    MemberEndpoints, MemberListing, MemberRemoval, TokenView,
};
use lote_api::states::{MemberState, Reported, TokenState};
use lote_core::scheduling::{Forecast, free_capacity_by_host};
use lote_core::state::{Action, Cluster, MembershipCode, Refusal, RefusalCode, keys};
use lote_types::model::{AccountId, MemberRole, Timestamp, TokenId};
use rand::RngCore;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

#[doc(hidden)]
pub use crate::released_paths::api_native_members::*;

const BODY_MAX: usize = 4 * 1024;
const USES_MAX: u32 = 10_000;
const LIFETIME_MAX_SECONDS: u64 = 366 * 24 * 60 * 60;
const NOTE_MAX: usize = 200;
/// How long a request waits for a coordinator's removal to finish. The removal continues after this
/// timeout.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Shared data of these routes.
#[derive(Debug, Clone)]
pub struct AdminContext {
    pub engine: Engine,
    /// The state of the port through which machines join; `None` in a single-machine cluster
    /// (`lote up`) that no machine can join.
    pub doors: Option<JoinPort>,
    /// This coordinator's peer id.
    pub peer: String,
    /// The number of chunks for which each leaving coordinator is still needed.
    pub farewells: LeavingCoordinators,
    /// The duration of a worker's lease, according to this coordinator's settings.
    pub lease_ms: u64,
}

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, admin: AdminContext) {
    config
        .app_data(web::Data::new(admin))
        .app_data(web::PayloadConfig::new(BODY_MAX))
        .page(RouteAccess::Operator, Method::GET, "/lote/tokens", list_tokens)
        .page(RouteAccess::Operator, Method::POST, "/lote/tokens", create_token)
        .page(RouteAccess::Operator, Method::DELETE, "/lote/tokens/{token}", revoke_token)
        .page(RouteAccess::Operator, Method::GET, "/lote/members", list_members)
        .page(RouteAccess::May(Right::See), Method::GET, "/lote/machines", list_machines)
        .page(RouteAccess::Operator, Method::DELETE, "/lote/members/{peer}", remove_member)
        .page(
            RouteAccess::Operator,
            Method::POST,
            "/lote/members/{peer}/maintenance",
            set_maintenance,
        )
        .page(RouteAccess::Operator, Method::POST, "/lote/members/{peer}/trust", set_trust)
        .page(RouteAccess::Operator, Method::GET, "/lote/lease", get_lease)
        .page(RouteAccess::Operator, Method::POST, "/lote/lease", set_lease)
        .page(RouteAccess::Operator, Method::GET, "/lote/clock", get_clock)
        .page(RouteAccess::Operator, Method::POST, "/lote/clock", set_clock);
}

/// An error response in the Azure Batch API's format, which our client parses.
pub(in crate::api::native) fn refuse(
    status: StatusCode,
    code: &str,
    message: &str,
) -> HttpResponse {
    HttpResponse::build(status)
        .json(json!({ "code": code, "message": { "lang": "en-US", "value": message } }))
}

pub(in crate::api::native) fn unavailable(error: &Unavailable) -> HttpResponse {
    refuse(StatusCode::SERVICE_UNAVAILABLE, "ServerBusy", &error.to_string())
}

/// Proposes a cluster-level action. Responds with `success_body()` on success, otherwise with the
/// error.
pub(in crate::api::native) async fn propose_change<T: Serialize>(
    admin: &AdminContext,
    action: Action,
    success_body: impl FnOnce() -> T,
) -> HttpResponse {
    propose_account_change(admin, keys::CLUSTER, action, success_body).await
}

/// Like [`propose_change`], for an action of one account.
pub(in crate::api::native) async fn propose_account_change<T: Serialize>(
    admin: &AdminContext,
    account: AccountId,
    action: Action,
    success_body: impl FnOnce() -> T,
) -> HttpResponse {
    match admin.engine.propose(account, action).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(success_body()),
        Ok(Err(refusal)) => refusal_response(&refusal),
        Err(error) => unavailable(&error),
    }
}

fn refusal_response(refusal: &Refusal) -> HttpResponse {
    let (status, code) = match refusal.code {
        RefusalCode::Membership(
            code @ (MembershipCode::TokenNotFound | MembershipCode::MemberNotFound),
        ) => (StatusCode::NOT_FOUND, format!("{code:?}")),
        RefusalCode::Membership(_) if members::is_transient(refusal.code) => {
            (StatusCode::SERVICE_UNAVAILABLE, "ServerBusy".to_owned())
        }
        RefusalCode::Membership(code) => (StatusCode::CONFLICT, format!("{code:?}")),
        RefusalCode::InvalidPropertyValue => {
            (StatusCode::BAD_REQUEST, "InvalidPropertyValue".to_owned())
        }
        code @ RefusalCode::OperationInvalidForCurrentState => {
            (StatusCode::CONFLICT, format!("{code:?}"))
        }
        code => (StatusCode::INTERNAL_SERVER_ERROR, format!("{code:?}")),
    };

    refuse(status, &code, &refusal.detail)
}

async fn create_token(
    batch::SignedJson(request): batch::SignedJson<JoinTokenRequest>,
    admin: web::Data<AdminContext>,
) -> HttpResponse {
    issue_token(&admin, request).await
}

pub async fn issue_token(admin: &AdminContext, request: JoinTokenRequest) -> HttpResponse {
    let Some(join_port) = &admin.doors else {
        let message = "other machines cannot join this `lote up`; restart it with --allow-join, or \
                       create a cluster with `lote init`";
        return refuse(StatusCode::CONFLICT, "NotJoinable", message);
    };
    if join_port.is_embedded && request.role == MemberRole::Coordinator {
        return refuse(StatusCode::CONFLICT, "NotJoinable", crate::join::server::ONLY_WORKERS);
    }

    let is_valid = (1..=USES_MAX).contains(&request.uses)
        && (1..=LIFETIME_MAX_SECONDS).contains(&request.expires_seconds)
        && request.note.len() <= NOTE_MAX;
    if !is_valid {
        let message = format!(
            "a join token must allow 1 to {USES_MAX} uses, must be valid for between one second \
             and one year, and can have a note of at most {NOTE_MAX} bytes; the request was \
             {request:?}"
        );
        return refuse(StatusCode::BAD_REQUEST, "InvalidPropertyValue", &message);
    }

    if request.grants_trust && (request.role != MemberRole::Worker || request.uses != 1) {
        let message = "a join token that grants trust must be for exactly one worker; create a \
                       separate token for each machine";
        return refuse(StatusCode::BAD_REQUEST, "InvalidPropertyValue", message);
    }

    let authority = match join_port.authority.fingerprint() {
        Ok(authority) => authority,
        Err(error) => {
            return refuse(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", &error.to_string());
        }
    };

    let mut secret = [0; 32];
    rand::rng().fill_bytes(&mut secret);
    let id = TokenId(rand::rng().next_u64());
    let join_token =
        JoinToken { id, role: request.role, secret, authority, addresses: join_port.addresses() };
    let text = match join_token.text() {
        Ok(text) => text,
        Err(error) => {
            return refuse(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", &error.to_string());
        }
    };

    let expires = clock::wall().plus_ms(request.expires_seconds.saturating_mul(1000));
    let secret_hash = token::hash(&secret);
    let action = if request.grants_trust {
        Action::TrustTokenAdd { token: id, secret_hash, expires, note: request.note }
    } else {
        Action::TokenAdd {
            token: id,
            secret_hash,
            role: request.role,
            expires,
            uses: request.uses,
            note: request.note,
        }
    };

    let response = CreatedJoinToken {
        id: id.to_string(),
        token: text,
        role: request.role,
        uses: request.uses,
        expires: expires.to_string(),
    };
    propose_change(admin, action, || response).await
}

async fn list_tokens(admin: web::Data<AdminContext>) -> HttpResponse {
    respond_from_state(&admin, |cluster| JoinTokenList { tokens: tokens(cluster) }).await
}

async fn list_members(
    admin: web::Data<AdminContext>,
    status: web::Data<StatusSources>,
) -> HttpResponse {
    respond_from_state(&admin, |cluster| MemberListing {
        members: member_views(cluster, &admin.farewells),
        remotes: status.remotes.statuses(cluster),
    })
    .await
}

/// Lists the members for any caller: their resources and load, without addresses, ids and tokens.
async fn list_machines(admin: web::Data<AdminContext>) -> HttpResponse {
    respond_from_state(&admin, |cluster| {
        let members = member_views(cluster, &admin.farewells);
        let members = members.into_iter().map(|member| member.public).collect();
        MemberListing { members, remotes: Vec::new() }
    })
    .await
}

/// Responds with `read` applied to the state, after a linearizable read.
async fn respond_from_state<T: Serialize>(
    admin: &AdminContext,
    read: impl FnOnce(&Cluster) -> T,
) -> HttpResponse {
    match admin.engine.linearize().await {
        Ok(()) => HttpResponse::Ok().json(admin.engine.read(read)),
        Err(error) => unavailable(&error),
    }
}

pub fn tokens(cluster: &Cluster) -> Vec<TokenView> {
    // Also use the wall clock: cluster time advances only with commands, so it lags in an idle
    // cluster.
    let now = cluster.clock().max(clock::wall());
    let state = |token: &lote_core::state::TokenRecord| match token {
        token if token.revoked => TokenState::Revoked,
        token if now >= token.expires => TokenState::Expired,
        token if token.uses_left == 0 => TokenState::Used,
        _ => TokenState::Valid,
    };

    let views = cluster.tokens().map(|token| TokenView {
        id: token.id.to_string(),
        role: token.role.into(),
        state: state(token).into(),
        uses_left: token.uses_left,
        made: token.made.to_string(),
        expires: token.expires.to_string(),
        note: token.note.clone(),
        grants_trust: cluster.grants_trust(token.id),
        remote: cluster.remote_of_token(token.id).map(ToString::to_string),
    });
    views.collect()
}

async fn revoke_token(path: web::Path<String>, admin: web::Data<AdminContext>) -> HttpResponse {
    match path.parse::<TokenId>() {
        Ok(token) => {
            propose_change(
                &admin,
                Action::TokenRevoke { token },
                || json!({ "revoked": token.to_string() }),
            )
            .await
        }
        Err(error) => refuse(StatusCode::NOT_FOUND, "TokenNotFound", &error.to_string()),
    }
}

pub(in crate::api::native) fn member_views(
    cluster: &Cluster,
    leaving: &LeavingCoordinators,
) -> Vec<MemberDetails> {
    let node_capacity = free_capacity_by_host(cluster);
    let sharing = sharing_hosts(cluster);
    let forecast = Forecast::compute(cluster, clock::wall());

    let members = cluster.members().map(|member| {
        let host = cluster.host_by_peer(&member.peer);
        let machine = host.and_then(|host| cluster.machine_of(host.key));
        let condition = host.and_then(|host| cluster.host_condition(host.key));
        let is_leaving = cluster.is_leaving(&member.peer);
        let state = if is_leaving {
            Some(MemberState::Leaving)
        } else {
            host.map(|host| host_state(cluster, host))
        };

        let public = MachineSummary {
            role: member.role.into(),
            name: member.name.clone(),
            remote: cluster.remote_of_peer(&member.peer).map(ToString::to_string),
            state: state.map(Reported::Known),
            cores: host.map(|host| host.capacity.real_cores()),
            machine: machine.map(|(total, _)| total.to_string()),
            free: machine.map(|(_, free)| free.to_string()),
            is_reserved: host.is_some_and(|host| forecast.is_reserved(host.key)),
            shares_machine: host.is_some_and(|host| sharing.contains(&host.key)),
            gpu_type: host.and_then(|host| host.capacity.gpu_type()).map(str::to_owned),
            tasks_per_gpu: host.and_then(|host| host.capacity.tasks_per_gpu()),
            labels: host.map(|host| host.capacity.operator_labels().collect::<Vec<_>>()),
            drain: host.and_then(|host| drain_view(cluster, host)),
            nodes: host.map(|host| cluster.nodes_on_host(host.key).count()),
            room_for_nodes: host.and_then(|host| {
                let node_capacity = node_capacity.get(&host.key)?;
                let is_real = host.capacity.real_cores() == host.capacity.cores;
                let is_exact = is_real || node_capacity.is_nothing();
                Some(if is_exact {
                    node_capacity.to_string()
                } else {
                    format!("{ANY_SIZE}up to {node_capacity}")
                })
            }),
            kernel_limits: condition.map(|condition| condition.has_kernel_limits),
            gpu_filter: condition.map(|condition| condition.has_gpu_filter),
            faults: host.map(|host| cluster.machine_faults(host.key).to_vec()).unwrap_or_default(),
            no_snapshots: host.and_then(|host| host.capacity.mount_obstacle()).map(str::to_owned),
            load: host.and_then(|host| cluster.machine_load(host.key)).map(LoadSummary::from),
        };

        MemberDetails {
            public,
            peer: member.peer.clone(),
            addresses: member.addresses.clone(),
            endpoints: member.endpoints.clone().map(|endpoints| MemberEndpoints {
                batch: endpoints.batch,
                blob: endpoints.blob,
                join: endpoints.join,
            }),
            member: member.member,
            admitted: member.admitted.to_string(),
            token: member.token.map(|token| token.to_string()),
            is_trusted: (member.role == MemberRole::Worker)
                .then(|| cluster.is_trusted(&member.peer)),
            needed_for_chunks: is_leaving.then(|| chunks_needed(leaving, &member.peer)).flatten(),
        }
    });
    members.collect()
}

/// The number of chunks for which a leaving coordinator is still needed; `None` if this coordinator
/// has not checked yet.
fn chunks_needed(leaving: &LeavingCoordinators, peer: &str) -> Option<u64> {
    leaving.needed(peer.parse().ok()?)
}

async fn remove_member(
    request: HttpRequest,
    path: web::Path<String>,
    admin: web::Data<AdminContext>,
) -> HttpResponse {
    let peer = path.into_inner();
    let forced =
        match request.query_string().split('&').find(|part| !part.starts_with("api-version=")) {
            None | Some("" | "force=false") => false,
            Some("force=true") => true,
            Some(other) => {
                let message =
                    format!("`{other}` is not a valid parameter; the only one is `force=true`");
                return refuse(StatusCode::BAD_REQUEST, "InvalidQueryParameterValue", &message);
            }
        };

    let role = admin.engine.read(|cluster| cluster.member(&peer).map(|member| member.role));
    if forced && role == Some(MemberRole::Coordinator) {
        let message = "the removal of a coordinator cannot be forced; a coordinator has no tasks \
                       to wait for, and leaves as soon as the other coordinators can work without \
                       it";
        return refuse(StatusCode::BAD_REQUEST, "InvalidQueryParameterValue", message);
    }

    remove(&admin, peer, forced).await
}

/// Removes a member. `forced` applies only to workers.
pub async fn remove(admin: &AdminContext, peer: String, forced: bool) -> HttpResponse {
    let role = admin.engine.read(|cluster| cluster.member(&peer).map(|member| member.role));
    match role {
        Some(MemberRole::Coordinator) => remove_coordinator(admin, peer).await,
        _ => remove_worker(admin, peer, forced).await,
    }
}

/// Begins or ends a worker's maintenance. A worker in maintenance gets no new tasks.
async fn set_maintenance(
    path: web::Path<String>,
    batch::SignedJson(request): batch::SignedJson<MaintenanceRequest>,
    admin: web::Data<AdminContext>,
) -> HttpResponse {
    let peer = path.into_inner();
    let starts_at = Timestamp(request.at.unwrap_or(0)).min(Timestamp::MAX);
    let action = if request.begins && (request.at.is_some() || request.reason.is_some()) {
        Action::HostDrainAt {
            peer: peer.clone(),
            at: starts_at,
            reason: request.reason.unwrap_or_default(),
        }
    } else {
        Action::HostMaintain { peer: peer.clone(), begins: request.begins }
    };

    propose_change(&admin, action, || {
        let nodes = admin.engine.read(|cluster| {
            let host = cluster.host_by_peer(&peer);
            host.map_or(0, |host| busy_nodes(cluster, host.key))
        });
        MaintenanceResponse {
            peer,
            in_maintenance: request.begins && starts_at <= clock::wall(),
            busy_nodes: nodes,
        }
    })
    .await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewLease {
    lease_ms: u64,
}

fn current_lease(admin: &AdminContext) -> LeaseStatus {
    let terms = admin.engine.read(|cluster| cluster.lease_terms(admin.lease_ms));
    LeaseStatus { lease_ms: terms.lease_ms, longest_ms: terms.longest_ms }
}

async fn get_lease(_: batch::BatchCaller, admin: web::Data<AdminContext>) -> HttpResponse {
    HttpResponse::Ok().json(current_lease(&admin))
}

async fn set_lease(
    batch::SignedJson(NewLease { lease_ms }): batch::SignedJson<NewLease>,
    admin: web::Data<AdminContext>,
) -> HttpResponse {
    if admin.doors.as_ref().is_none_or(|join_port| join_port.is_embedded) {
        let message = "To change the lease of `lote up`, start it with --lease-seconds.";
        return refuse(StatusCode::BAD_REQUEST, "InvalidPropertyValue", message);
    }

    propose_change(&admin, Action::LeaseSet { lease_ms }, || current_lease(&admin)).await
}

fn current_clock(admin: &AdminContext) -> ClusterTimeStatus {
    let now = clock::wall();
    let latest = admin.engine.read(Cluster::clock);
    ClusterTimeStatus {
        clock: now.to_string(),
        ahead_ms: latest.since_ms(now),
        behind_ms: admin.engine.clock_step().map_or(0, |step| step.ahead_ms),
        unconfirmed_ms: admin.engine.read(Cluster::unconfirmed_steps_ms),
    }
}

async fn get_clock(_: batch::BatchCaller, admin: web::Data<AdminContext>) -> HttpResponse {
    HttpResponse::Ok().json(current_clock(&admin))
}

/// Sets the cluster's time to this coordinator's clock, and confirms its steps.
async fn set_clock(_: batch::SignedJson<Value>, admin: web::Data<AdminContext>) -> HttpResponse {
    if admin.engine.clock_step().is_some_and(|step| step.is_disputed) {
        let message = "The coordinators' clocks disagree. Correct them before you set the time.";
        return refuse(StatusCode::CONFLICT, "OperationInvalidForCurrentState", message);
    }
    if let Err(error) = clock_steps::follow_step(&admin.engine).await {
        return unavailable(&error);
    }

    propose_change(&admin, Action::ClockSet { to: clock::wall() }, || current_clock(&admin)).await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TrustRequest {
    is_trusted: bool,
}

/// Sets whether a worker may vouch for the identity of its machine's users.
async fn set_trust(
    path: web::Path<String>,
    batch::SignedJson(request): batch::SignedJson<TrustRequest>,
    admin: web::Data<AdminContext>,
) -> HttpResponse {
    let peer = path.into_inner();
    let action = Action::HostTrust { peer: peer.clone(), is_trusted: request.is_trusted };
    propose_change(&admin, action, || json!({ "peer": peer, "isTrusted": request.is_trusted }))
        .await
}

/// Starts draining a worker. The host and the state machine finish the removal, even if no client
/// waits for the result.
async fn remove_worker(admin: &AdminContext, peer: String, forced: bool) -> HttpResponse {
    // Revoke the worker's join token if it is still valid; otherwise the worker could rejoin with
    // it. Temporary workers share theirs with the workers that are still to come.
    let token = admin.engine.read(|cluster| {
        let host = cluster.host_by_peer(&peer);
        let is_temporary = host.is_some_and(|host| cluster.temporary_host(host.key).is_some());
        if is_temporary || cluster.remote_of_peer(&peer).is_some() {
            return None;
        }

        let token = cluster.member(&peer)?.token?;
        let now = cluster.clock();
        cluster.tokens().any(|record| record.id == token && record.is_usable(now)).then_some(token)
    });
    if let Some(token) = token
        && let Err(error) = admin.engine.propose(keys::CLUSTER, Action::TokenRevoke { token }).await
    {
        return unavailable(&error);
    }

    let removal = MemberRemoval {
        revoked_token: token.map(|token| token.to_string()),
        ..MemberRemoval::default()
    };
    let drain = Action::HostDrain { peer: peer.clone(), forced };
    match admin.engine.propose(keys::CLUSTER, drain).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => return refusal_response(&refusal),
        Err(error) => return unavailable(&error),
    }

    let (is_member, nodes) = admin.engine.read(|cluster| {
        let host = cluster.host_by_peer(&peer);
        (
            cluster.member(&peer).is_some(),
            host.map_or(0, |host| cluster.nodes_on_host(host.key).count()),
        )
    });
    if is_member {
        return HttpResponse::Accepted().json(MemberRemoval {
            draining: Some(peer),
            nodes: Some(nodes),
            ..removal
        });
    }
    HttpResponse::Ok().json(MemberRemoval {
        removed: Some(peer),
        nodes_until_lease_ends: Some(nodes),
        ..removal
    })
}

/// Marks a coordinator as leaving. The leader then removes that coordinator in a second step, even
/// if no client is waiting.
async fn remove_coordinator(admin: &AdminContext, peer: String) -> HttpResponse {
    let leave = Action::CoordinatorLeave { peer: peer.clone() };
    match members::propose_removal(&admin.engine, leave).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => return refusal_response(&refusal),
        Err(error) => return unavailable(&error),
    }

    // A coordinator cannot wait for its own removal, because it never receives that log entry.
    let is_own = peer == admin.peer;
    let is_gone = |cluster: &Cluster| cluster.member(&peer).is_none();
    let is_removed = !is_own && members::wait_until(&admin.engine, REMOVAL_TIMEOUT, is_gone).await;
    if is_removed {
        return HttpResponse::Ok()
            .json(MemberRemoval { removed: Some(peer), ..MemberRemoval::default() });
    }

    let chunks = chunks_needed(&admin.farewells, &peer);
    HttpResponse::Accepted().json(MemberRemoval {
        leaving: Some(peer),
        needed_for_chunks: Some(chunks),
        ..MemberRemoval::default()
    })
}
