//! `/lote/tokens` and `/lote/members`: join tokens and cluster members, for the operator's
//! commands. Signed like a Batch request; the caller must hold a key of the cluster's first
//! account.

use super::status::{StatusSources, busy_nodes, drain_view, host_state, sharing_hosts};
use crate::api::batch::{self, RouteAccess};
use crate::api::error::Code;
use crate::api::native::cluster::admin_error::AdminError;
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::auth::rights::Right;
use crate::chunks::peer_coordinators::LeavingCoordinators;
use crate::engine::Engine;
use crate::membership::join::server::JoinPort;
use crate::membership::members;
use crate::{clock, clock_steps};
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use lote_api::access::credentials::join_token as token;
use lote_api::access::credentials::join_token::JoinToken;
use lote_api::cluster::members::{
    ANY_SIZE, ClusterTimeStatus, CreatedJoinToken, JoinTokenList, JoinTokenRequest, LeaseStatus,
    LoadSummary, MachineSummary, MaintenanceRequest, MaintenanceResponse, MemberDetails,
    MemberEndpoints, MemberListing, MemberRemoval, NewLease, TokenView, TrustRequest,
    WorkerOwnerName,
};
use lote_api::routes;
use lote_api::states::{MemberState, Reported, TokenState};
use lote_core::scheduling::{Forecast, free_capacity_by_host};
use lote_core::state::members::worker_owners::{OwnedToken, WorkerOwner};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster, HostState};
use lote_types::model::{JobKey, MemberRole, TaskId, Timestamp, TokenId};
use rand::RngCore;
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::time::Duration;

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

impl AdminContext {
    /// Whether this is the coordinator of `lote up`.
    pub fn is_embedded(&self) -> bool {
        self.doors.as_ref().is_none_or(|join_port| join_port.is_embedded)
    }
}

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, admin: AdminContext) {
    config
        .app_data(web::Data::new(admin))
        .app_data(web::PayloadConfig::new(BODY_MAX))
        .serve(routes::LIST_JOIN_TOKENS, RouteAccess::Operator, list_tokens)
        .serve(routes::CREATE_JOIN_TOKEN, RouteAccess::Operator, create_token)
        .serve(routes::REVOKE_JOIN_TOKEN, RouteAccess::Operator, revoke_token)
        .serve(routes::LIST_MEMBERS, RouteAccess::Operator, list_members)
        .serve(routes::LIST_MACHINES, RouteAccess::May(Right::See), list_machines)
        .serve(routes::REMOVE_MEMBER, RouteAccess::Operator, remove_member)
        .serve(routes::SET_MAINTENANCE, RouteAccess::Operator, set_maintenance)
        .serve(routes::SET_TRUST, RouteAccess::Operator, set_trust)
        .serve(routes::LEASE, RouteAccess::Operator, get_lease)
        .serve(routes::SET_LEASE, RouteAccess::Operator, set_lease)
        .serve(routes::CLOCK, RouteAccess::Operator, get_clock)
        .serve(routes::SET_CLOCK, RouteAccess::Operator, set_clock);
}

async fn create_token(
    admin: web::Data<AdminContext>,
    batch::SignedJson(request): batch::SignedJson<JoinTokenRequest>,
) -> Result<CreatedJoinToken, AdminError> {
    add_token(&admin, request).await
}

pub async fn add_token(
    admin: &AdminContext,
    request: JoinTokenRequest,
) -> Result<CreatedJoinToken, AdminError> {
    let Some(join_port) = &admin.doors else {
        let message = "other machines cannot join this `lote up`; restart it with --allow-join, or \
                       create a cluster with `lote init`";
        return Err(AdminError::new(StatusCode::CONFLICT, "NotJoinable", message));
    };
    if join_port.is_embedded && request.role == MemberRole::Coordinator {
        return Err(AdminError::new(
            StatusCode::CONFLICT,
            "NotJoinable",
            crate::membership::join::server::ONLY_WORKERS,
        ));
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
        return Err(AdminError::with_code(Code::InvalidPropertyValue, &message));
    }

    if request.grants_trust && (request.role != MemberRole::Worker || request.uses != 1) {
        let message = "a join token that grants trust must be for exactly one worker; create a \
                       separate token for each machine";
        return Err(AdminError::with_code(Code::InvalidPropertyValue, message));
    }

    let owner = admin.engine.read(|cluster| requested_owner(cluster, &request))?;
    let authority = join_port
        .authority
        .fingerprint()
        .map_err(|error| AdminError::with_code(Code::InternalError, &error.to_string()))?;

    let mut secret = [0; 32];
    rand::rng().fill_bytes(&mut secret);
    let id = TokenId(rand::rng().next_u64());
    let join_token =
        JoinToken { id, role: request.role, secret, authority, addresses: join_port.addresses() };
    let text = join_token
        .text()
        .map_err(|error| AdminError::with_code(Code::InternalError, &error.to_string()))?;

    let expires = clock::wall().plus_ms(request.expires_seconds.saturating_mul(1000));
    let secret_hash = token::hash(&secret);
    let action = if let Some(owner) = owner {
        let token =
            OwnedToken { id, secret_hash, expires, uses: request.uses, note: request.note, owner };
        Action::OwnedTokenAdd { token: Box::new(token) }
    } else if request.grants_trust {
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
    admin.engine.propose(keys::CLUSTER, action).await??;
    Ok(response)
}

fn requested_owner(
    cluster: &Cluster,
    request: &JoinTokenRequest,
) -> Result<Option<WorkerOwner>, AdminError> {
    let invalid = |message: &str| Err(AdminError::with_code(Code::InvalidPropertyValue, message));
    let Some(owner) = &request.owner else { return Ok(None) };
    if request.grants_trust || request.role != MemberRole::Worker {
        return invalid("a join token with an owner must be for workers, and cannot grant trust");
    }

    Ok(Some(match owner {
        WorkerOwnerName::Operator => WorkerOwner::Operator,
        WorkerOwnerName::User(name) => WorkerOwner::User(name.clone()),
        WorkerOwnerName::Account(name) => match cluster.account_by_name(name) {
            Some((account, _)) => WorkerOwner::Account(account),
            None => {
                return invalid(&format!(
                    "there is no account `{name}`; `lote account list` shows the accounts"
                ));
            }
        },
    }))
}

fn owner_name(cluster: &Cluster, owner: &WorkerOwner) -> WorkerOwnerName {
    match owner {
        WorkerOwner::Operator => WorkerOwnerName::Operator,
        WorkerOwner::User(name) => WorkerOwnerName::User(name.clone()),
        WorkerOwner::Account(account) => {
            let name = cluster.account(*account).map_or("(removed)", |account| &account.name);
            WorkerOwnerName::Account(name.to_owned())
        }
    }
}

async fn list_tokens(admin: web::Data<AdminContext>) -> Result<JoinTokenList, AdminError> {
    admin.engine.linearize().await?;
    Ok(admin.engine.read(|cluster| JoinTokenList { tokens: tokens(cluster) }))
}

async fn list_members(
    admin: web::Data<AdminContext>,
    status: web::Data<StatusSources>,
) -> Result<MemberListing, AdminError> {
    admin.engine.linearize().await?;
    Ok(admin.engine.read(|cluster| MemberListing {
        members: member_views(cluster, &admin.farewells),
        remotes: status.remotes.statuses(cluster),
    }))
}

/// Lists the members for any caller: their resources and load, without addresses, ids and tokens.
async fn list_machines(
    admin: web::Data<AdminContext>,
) -> Result<MemberListing<MachineSummary>, AdminError> {
    admin.engine.linearize().await?;
    Ok(admin.engine.read(|cluster| {
        let members = member_views(cluster, &admin.farewells);
        let members = members.into_iter().map(|member| member.public).collect();
        MemberListing { members, remotes: Vec::new() }
    }))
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
        owner: cluster.token_owner(token.id).map(|owner| owner_name(cluster, owner)),
        remote: cluster.remote_of_token(token.id).map(ToString::to_string),
    });
    views.collect()
}

pub async fn revoke_token(
    path: web::Path<String>,
    admin: web::Data<AdminContext>,
) -> Result<Value, AdminError> {
    let token = path.parse::<TokenId>().map_err(|error| {
        AdminError::new(StatusCode::NOT_FOUND, "TokenNotFound", &error.to_string())
    })?;
    admin.engine.propose(keys::CLUSTER, Action::TokenRevoke { token }).await??;
    Ok(json!({ "revoked": token.to_string() }))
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
            owner: host
                .and_then(|host| cluster.worker_owner(host.key))
                .map(|owner| owner_name(cluster, owner)),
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
            faults: host
                .map(|host| cluster.relevant_machine_faults(host.key).cloned().collect())
                .unwrap_or_default(),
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
) -> Result<CustomAnswer<MemberRemoval>, AdminError> {
    let peer = path.into_inner();
    let forced =
        match request.query_string().split('&').find(|part| !part.starts_with("api-version=")) {
            None | Some("" | "force=false") => false,
            Some("force=true") => true,
            Some(other) => {
                let message =
                    format!("`{other}` is not a valid parameter; the only one is `force=true`");
                return Err(AdminError::with_code(Code::InvalidQueryParameterValue, &message));
            }
        };

    let role = admin.engine.read(|cluster| cluster.member(&peer).map(|member| member.role));
    if forced && role == Some(MemberRole::Coordinator) {
        let message = "the removal of a coordinator cannot be forced; a coordinator has no tasks \
                       to wait for, and leaves as soon as the other coordinators can work without \
                       it";
        return Err(AdminError::with_code(Code::InvalidQueryParameterValue, message));
    }

    let removal = remove(&admin, peer, forced).await?;
    let status = if removal.removed.is_some() { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok(CustomAnswer::with_status(status, removal))
}

/// Begins to remove a member. `forced` applies only to workers.
pub async fn remove(
    admin: &AdminContext,
    peer: String,
    forced: bool,
) -> Result<MemberRemoval, AdminError> {
    let role = admin.engine.read(|cluster| cluster.member(&peer).map(|member| member.role));
    match role {
        Some(MemberRole::Coordinator) => remove_coordinator(admin, peer).await,
        _ => remove_worker(admin, peer, forced).await,
    }
}

/// Begins or ends a worker's maintenance. A worker in maintenance gets no new tasks.
pub async fn set_maintenance(
    path: web::Path<String>,
    admin: web::Data<AdminContext>,
    batch::SignedJson(request): batch::SignedJson<MaintenanceRequest>,
) -> Result<MaintenanceResponse, AdminError> {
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

    admin.engine.propose(keys::CLUSTER, action).await??;

    let nodes = admin.engine.read(|cluster| {
        let host = cluster.host_by_peer(&peer);
        host.map_or(0, |host| busy_nodes(cluster, host.key))
    });
    Ok(MaintenanceResponse {
        peer,
        in_maintenance: request.begins && starts_at <= clock::wall(),
        busy_nodes: nodes,
    })
}

fn current_lease(admin: &AdminContext) -> LeaseStatus {
    let terms = admin.engine.read(|cluster| cluster.lease_terms(admin.lease_ms));
    LeaseStatus { lease_ms: terms.lease_ms, longest_ms: terms.longest_ms }
}

async fn get_lease(
    _: batch::BatchCaller,
    admin: web::Data<AdminContext>,
) -> Result<LeaseStatus, AdminError> {
    Ok(current_lease(&admin))
}

async fn set_lease(
    admin: web::Data<AdminContext>,
    batch::SignedJson(NewLease { lease_ms }): batch::SignedJson<NewLease>,
) -> Result<LeaseStatus, AdminError> {
    if admin.is_embedded() {
        let message = "To change the lease of `lote up`, start it with --lease-seconds.";
        return Err(AdminError::with_code(Code::InvalidPropertyValue, message));
    }

    admin.engine.propose(keys::CLUSTER, Action::LeaseSet { lease_ms }).await??;
    Ok(current_lease(&admin))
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

async fn get_clock(
    _: batch::BatchCaller,
    admin: web::Data<AdminContext>,
) -> Result<ClusterTimeStatus, AdminError> {
    Ok(current_clock(&admin))
}

/// Sets the cluster's time to this coordinator's clock, and confirms its steps.
async fn set_clock(
    _: batch::SignedJson<Value>,
    admin: web::Data<AdminContext>,
) -> Result<ClusterTimeStatus, AdminError> {
    if admin.engine.clock_step().is_some_and(|step| step.is_disputed) {
        let message = "The coordinators' clocks disagree. Correct them before you set the time.";
        return Err(AdminError::with_code(Code::OperationInvalidForCurrentState, message));
    }
    clock_steps::follow_step(&admin.engine).await?;

    admin.engine.propose(keys::CLUSTER, Action::ClockSet { to: clock::wall() }).await??;
    Ok(current_clock(&admin))
}

/// Sets whether a worker may vouch for the identity of its machine's users.
async fn set_trust(
    path: web::Path<String>,
    admin: web::Data<AdminContext>,
    batch::SignedJson(request): batch::SignedJson<TrustRequest>,
) -> Result<Value, AdminError> {
    let peer = path.into_inner();
    let action = Action::HostTrust { peer: peer.clone(), is_trusted: request.is_trusted };
    admin.engine.propose(keys::CLUSTER, action).await??;
    Ok(json!({ "peer": peer, "isTrusted": request.is_trusted }))
}

/// Refuses to remove a silent worker whose tasks may still be writing, because they would start a
/// second time.
async fn check_remaining_copies(engine: &Engine, peer: &str) -> Result<(), AdminError> {
    let is_awaited = |cluster: &Cluster| cluster.awaited_copies().any(|(it, _)| it.peer == peer);
    if !engine.read(is_awaited) && !has_abandoned_copy(engine, peer).await {
        return Ok(());
    }

    let name = engine.read(|cluster| cluster.unique_member_name(peer));
    let message = format!(
        "worker {name} does not respond, and its tasks may still be writing in their folders. Wait \
         until it returns. If its machine is off, run `lote host remove --force {name}`"
    );
    Err(AdminError::with_code(Code::OperationInvalidForCurrentState, &message))
}

/// Whether a task has ended without this worker, so that a retry would start a second copy.
async fn has_abandoned_copy(engine: &Engine, peer: &str) -> bool {
    let mut searched_job = JobKey(0);
    let mut cursor: Option<TaskId> = None;
    let scan = engine.read_in_batches(|cluster, budget| {
        if cluster.host_by_peer(peer).is_none_or(|host| host.state == HostState::Joined) {
            return ControlFlow::Break(false);
        }

        for job in cluster.jobs_after(searched_job) {
            let after = cursor.take();
            for task in cluster.tasks_of(job.key, after.as_ref()) {
                let host = cluster.host_with_abandoned_copy(task);
                if host.is_some_and(|host| host.peer == peer) && !cluster.is_superseded(task) {
                    return ControlFlow::Break(true);
                }
                if budget.is_over() {
                    cursor = Some(task.id.clone());
                    return ControlFlow::Continue(());
                }
            }
            searched_job = job.key;
        }
        ControlFlow::Break(false)
    });
    scan.await
}

/// Starts draining a worker. The host and the state machine finish the removal, even if no client
/// waits for the result.
async fn remove_worker(
    admin: &AdminContext,
    peer: String,
    forced: bool,
) -> Result<MemberRemoval, AdminError> {
    if !forced {
        check_remaining_copies(&admin.engine, &peer).await?;
    }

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
    if let Some(token) = token {
        // A refusal means that the token is gone already.
        let _ = admin.engine.propose(keys::CLUSTER, Action::TokenRevoke { token }).await?;
    }

    let removal = MemberRemoval {
        revoked_token: token.map(|token| token.to_string()),
        ..MemberRemoval::default()
    };
    let drain = Action::HostDrain { peer: peer.clone(), forced };
    admin.engine.propose(keys::CLUSTER, drain).await??;

    let (is_member, nodes) = admin.engine.read(|cluster| {
        let host = cluster.host_by_peer(&peer);
        (
            cluster.member(&peer).is_some(),
            host.map_or(0, |host| cluster.nodes_on_host(host.key).count()),
        )
    });
    if is_member {
        return Ok(MemberRemoval { draining: Some(peer), nodes: Some(nodes), ..removal });
    }
    Ok(MemberRemoval { removed: Some(peer), nodes_until_lease_ends: Some(nodes), ..removal })
}

/// Marks a coordinator as leaving. The leader then removes that coordinator in a second step, even
/// if no client is waiting.
async fn remove_coordinator(
    admin: &AdminContext,
    peer: String,
) -> Result<MemberRemoval, AdminError> {
    let leave = Action::CoordinatorLeave { peer: peer.clone() };
    members::propose_removal(&admin.engine, leave).await??;

    // A coordinator cannot wait for its own removal, because it never receives that log entry.
    let is_own = peer == admin.peer;
    let is_gone = |cluster: &Cluster| cluster.member(&peer).is_none();
    let is_removed = !is_own && members::wait_until(&admin.engine, REMOVAL_TIMEOUT, is_gone).await;
    if is_removed {
        return Ok(MemberRemoval { removed: Some(peer), ..MemberRemoval::default() });
    }

    let chunks = chunks_needed(&admin.farewells, &peer);
    Ok(MemberRemoval {
        leaving: Some(peer),
        needed_for_chunks: Some(chunks),
        ..MemberRemoval::default()
    })
}
