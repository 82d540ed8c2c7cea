//! `/lote/tokens` and `/lote/members`: join tokens and cluster members, for the operator's
//! commands. Signed like a Batch request; the caller must hold a key of the cluster's first
//! account.

use super::status::{busy_nodes, drain, host_state, sharing_hosts};
use crate::api::batch::{self, For, Pages};
use crate::auth::rights::Right;
use crate::data::others::Farewells;
use crate::engine::{Engine, Unavailable};
use crate::join::server::JoinPort;
use crate::join::token::{self, Token};
use crate::{clock, members};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::members::{
    ANY_SIZE, Clock, Endpoints, Lease, Load, Machine, MadeToken, Maintained, Maintenance, Member,
    Members, NewToken, Removal, TokenView, Tokens,
};
use lote_api::states::{MemberState, Reported, TokenState};
use lote_core::scheduling::{Forecast, room};
use lote_core::state::{Action, Cluster, MembershipCode, Refusal, RefusalCode, keys};
use lote_types::model::{AccountId, MemberRole, Timestamp, TokenId};
use rand::RngCore;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

const BODY_MAX: usize = 4 * 1024;
const USES_MAX: u32 = 10_000;
const LIFETIME_MAX_SECONDS: u64 = 366 * 24 * 60 * 60;
const NOTE_MAX: usize = 200;
/// How long a request waits for a coordinator's removal to finish. The removal continues after this
/// timeout.
const GONE_WITHIN: Duration = Duration::from_secs(10);

/// Shared data of these routes.
#[derive(Debug, Clone)]
pub struct Admin {
    pub engine: Engine,
    /// The state of the port through which machines join; `None` in a single-machine cluster
    /// (`lote up`) that no machine can join.
    pub doors: Option<JoinPort>,
    /// This coordinator's peer id.
    pub peer: String,
    /// The number of chunks for which each leaving coordinator is still needed.
    pub farewells: Farewells,
    /// The duration of a worker's lease, according to this coordinator's settings.
    pub lease_ms: u64,
}

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, admin: Admin) {
    config
        .app_data(web::Data::new(admin))
        .app_data(web::PayloadConfig::new(BODY_MAX))
        .page(For::Operator, Method::GET, "/lote/tokens", list_tokens)
        .page(For::Operator, Method::POST, "/lote/tokens", create_token)
        .page(For::Operator, Method::DELETE, "/lote/tokens/{token}", revoke_token)
        .page(For::Operator, Method::GET, "/lote/members", list_members)
        .page(For::May(Right::See), Method::GET, "/lote/machines", list_machines)
        .page(For::Operator, Method::DELETE, "/lote/members/{peer}", remove_member)
        .page(For::Operator, Method::POST, "/lote/members/{peer}/maintenance", maintain)
        .page(For::Operator, Method::POST, "/lote/members/{peer}/trust", trust)
        .page(For::Operator, Method::GET, "/lote/lease", lease)
        .page(For::Operator, Method::POST, "/lote/lease", set_lease)
        .page(For::Operator, Method::GET, "/lote/clock", time)
        .page(For::Operator, Method::POST, "/lote/clock", set_time);
}

/// An error response in the Azure Batch API's format, which our client parses.
pub(super) fn refuse(status: StatusCode, code: &str, message: &str) -> HttpResponse {
    HttpResponse::build(status)
        .json(json!({ "code": code, "message": { "lang": "en-US", "value": message } }))
}

pub(super) fn unavailable(error: &Unavailable) -> HttpResponse {
    refuse(StatusCode::SERVICE_UNAVAILABLE, "ServerBusy", &error.to_string())
}

/// Proposes a cluster-level action. Responds with `good()` on success, otherwise with the error.
pub(super) async fn change<T: Serialize>(
    admin: &Admin,
    action: Action,
    good: impl FnOnce() -> T,
) -> HttpResponse {
    change_of(admin, keys::CLUSTER, action, good).await
}

/// Like [`change`], for an action of one account.
pub(super) async fn change_of<T: Serialize>(
    admin: &Admin,
    account: AccountId,
    action: Action,
    good: impl FnOnce() -> T,
) -> HttpResponse {
    match admin.engine.propose(account, action).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(good()),
        Ok(Err(refusal)) => refused(&refusal),
        Err(error) => unavailable(&error),
    }
}

fn refused(refusal: &Refusal) -> HttpResponse {
    let (status, code) = match refusal.code {
        RefusalCode::Membership(
            code @ (MembershipCode::TokenNotFound | MembershipCode::MemberNotFound),
        ) => (StatusCode::NOT_FOUND, format!("{code:?}")),
        RefusalCode::Membership(_) if members::waits(refusal.code) => {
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
    batch::SignedJson(wanted): batch::SignedJson<NewToken>,
    admin: web::Data<Admin>,
) -> HttpResponse {
    make_token(&admin, wanted).await
}

pub async fn make_token(admin: &Admin, wanted: NewToken) -> HttpResponse {
    let Some(doors) = &admin.doors else {
        let message = "this `lote up` has no join port; start it with --allow-join, or make a \
                       cluster with `lote init`";
        return refuse(StatusCode::CONFLICT, "NotJoinable", message);
    };
    if doors.is_embedded && wanted.role == MemberRole::Coordinator {
        return refuse(StatusCode::CONFLICT, "NotJoinable", crate::join::server::ONLY_WORKERS);
    }

    let good = (1..=USES_MAX).contains(&wanted.uses)
        && (1..=LIFETIME_MAX_SECONDS).contains(&wanted.expires_seconds)
        && wanted.note.len() <= NOTE_MAX;
    if !good {
        let message = format!(
            "uses must be 1 to {USES_MAX}, expiry 1 s to a year, the note at most {NOTE_MAX} \
             bytes; got {wanted:?}"
        );
        return refuse(StatusCode::BAD_REQUEST, "InvalidPropertyValue", &message);
    }

    if wanted.grants_trust && (wanted.role != MemberRole::Worker || wanted.uses != 1) {
        let message =
            "a token that grants trust admits exactly one worker; create one for each machine";
        return refuse(StatusCode::BAD_REQUEST, "InvalidPropertyValue", message);
    }

    let authority = match doors.authority.fingerprint() {
        Ok(authority) => authority,
        Err(error) => {
            return refuse(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", &error.to_string());
        }
    };

    let mut secret = [0; 32];
    rand::rng().fill_bytes(&mut secret);
    let id = TokenId(rand::rng().next_u64());
    let made = Token { id, role: wanted.role, secret, authority, addresses: doors.addresses() };
    let text = match made.text() {
        Ok(text) => text,
        Err(error) => {
            return refuse(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", &error.to_string());
        }
    };

    let expires = clock::wall().plus_ms(wanted.expires_seconds.saturating_mul(1000));
    let secret_hash = token::hash(&secret);
    let action = if wanted.grants_trust {
        Action::TrustTokenAdd { token: id, secret_hash, expires, note: wanted.note }
    } else {
        Action::TokenAdd {
            token: id,
            secret_hash,
            role: wanted.role,
            expires,
            uses: wanted.uses,
            note: wanted.note,
        }
    };

    let shown = MadeToken {
        id: id.to_string(),
        token: text,
        role: wanted.role,
        uses: wanted.uses,
        expires: expires.to_string(),
    };
    change(admin, action, || shown).await
}

async fn list_tokens(admin: web::Data<Admin>) -> HttpResponse {
    list(&admin, |cluster| Tokens { tokens: tokens(cluster) }).await
}

async fn list_members(admin: web::Data<Admin>) -> HttpResponse {
    list(&admin, |cluster| Members { members: members_of(cluster, &admin.farewells) }).await
}

/// Lists the members for any caller: their resources and load, without addresses, ids and tokens.
async fn list_machines(admin: web::Data<Admin>) -> HttpResponse {
    list(&admin, |cluster| {
        let members = members_of(cluster, &admin.farewells);
        Members { members: members.into_iter().map(|member| member.public).collect() }
    })
    .await
}

/// Responds with `look` applied to the state, after a linearizable read.
async fn list<T: Serialize>(admin: &Admin, look: impl FnOnce(&Cluster) -> T) -> HttpResponse {
    match admin.engine.linearize().await {
        Ok(()) => HttpResponse::Ok().json(admin.engine.read(look)),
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

    let shown = cluster.tokens().map(|token| TokenView {
        id: token.id.to_string(),
        role: token.role.into(),
        state: state(token).into(),
        uses_left: token.uses_left,
        made: token.made.to_string(),
        expires: token.expires.to_string(),
        note: token.note.clone(),
        grants_trust: cluster.grants_trust(token.id),
    });
    shown.collect()
}

async fn revoke_token(path: web::Path<String>, admin: web::Data<Admin>) -> HttpResponse {
    match path.parse::<TokenId>() {
        Ok(token) => {
            change(
                &admin,
                Action::TokenRevoke { token },
                || json!({ "revoked": token.to_string() }),
            )
            .await
        }
        Err(error) => refuse(StatusCode::NOT_FOUND, "TokenNotFound", &error.to_string()),
    }
}

pub(super) fn members_of(cluster: &Cluster, farewells: &Farewells) -> Vec<Member> {
    let room = room(cluster);
    let sharing = sharing_hosts(cluster);
    let forecast = Forecast::of(cluster, clock::wall());

    let shown = cluster.members().map(|member| {
        let host = cluster.host_by_peer(&member.peer);
        let machine = host.and_then(|host| cluster.machine_of(host.key));
        let condition = host.and_then(|host| cluster.host_condition(host.key));
        let is_leaving = cluster.is_leaving(&member.peer);
        let state = if is_leaving {
            Some(MemberState::Leaving)
        } else {
            host.map(|host| host_state(cluster, host))
        };

        let public = Machine {
            role: member.role.into(),
            name: member.name.clone(),
            state: state.map(Reported::Known),
            cores: host.map(|host| host.capacity.real_cores()),
            machine: machine.map(|(has, _)| has.to_string()),
            free: machine.map(|(_, free)| free.to_string()),
            is_reserved: host.is_some_and(|host| forecast.is_reserved(host.key)),
            shares_machine: host.is_some_and(|host| sharing.contains(&host.key)),
            gpu_type: host.and_then(|host| host.capacity.gpu_type()).map(str::to_owned),
            labels: host.map(|host| host.capacity.said().collect::<Vec<_>>()),
            drain: host.and_then(|host| drain(cluster, host)),
            nodes: host.map(|host| cluster.nodes_on_host(host.key).count()),
            room_for_nodes: host.and_then(|host| {
                let room = room.get(&host.key)?;
                let is_real = host.capacity.real_cores() == host.capacity.cores;
                let says_it = is_real || room.is_nothing();
                Some(if says_it { room.to_string() } else { format!("{ANY_SIZE}up to {room}") })
            }),
            kernel_limits: condition.map(|condition| condition.has_kernel_limits),
            gpu_filter: condition.map(|condition| condition.has_gpu_filter),
            faults: host.map(|host| cluster.machine_faults(host.key).to_vec()).unwrap_or_default(),
            no_snapshots: host.and_then(|host| host.capacity.mount_obstacle()).map(str::to_owned),
            load: host.and_then(|host| cluster.machine_load(host.key)).map(Load::from),
        };

        Member {
            public,
            peer: member.peer.clone(),
            addresses: member.addresses.clone(),
            endpoints: member.endpoints.clone().map(|at| Endpoints {
                batch: at.batch,
                blob: at.blob,
                join: at.join,
            }),
            member: member.member,
            admitted: member.admitted.to_string(),
            token: member.token.map(|token| token.to_string()),
            is_trusted: (member.role == MemberRole::Worker)
                .then(|| cluster.is_trusted(&member.peer)),
            needed_for_chunks: is_leaving.then(|| needed(farewells, &member.peer)).flatten(),
        }
    });
    shown.collect()
}

/// Identifies a member uniquely in `lote host` commands: its name, or its peer id if another member
/// has the same name.
pub(super) fn handle<'a>(cluster: &'a Cluster, peer: &'a str) -> &'a str {
    let Some(member) = cluster.member(peer) else { return peer };
    let namesakes = cluster.members().filter(|other| other.name == member.name).count();
    if namesakes == 1 { &member.name } else { peer }
}

/// The number of chunks for which a leaving coordinator is still needed; `None` if this coordinator
/// has not checked yet.
fn needed(farewells: &Farewells, peer: &str) -> Option<u64> {
    farewells.needed(peer.parse().ok()?)
}

async fn remove_member(
    request: HttpRequest,
    path: web::Path<String>,
    admin: web::Data<Admin>,
) -> HttpResponse {
    let peer = path.into_inner();
    let forced =
        match request.query_string().split('&').find(|part| !part.starts_with("api-version=")) {
            None | Some("" | "force=false") => false,
            Some("force=true") => true,
            Some(other) => {
                let message = format!("`{other}` is no parameter of this; there is `force=true`");
                return refuse(StatusCode::BAD_REQUEST, "InvalidQueryParameterValue", &message);
            }
        };

    let role = admin.engine.read(|cluster| cluster.member(&peer).map(|member| member.role));
    if forced && role == Some(MemberRole::Coordinator) {
        let message = "a coordinator is not drained and cannot be forced: it leaves as soon as \
                       the others can do without";
        return refuse(StatusCode::BAD_REQUEST, "InvalidQueryParameterValue", message);
    }

    remove(&admin, peer, forced).await
}

/// Removes a member. `forced` applies only to workers.
pub async fn remove(admin: &Admin, peer: String, forced: bool) -> HttpResponse {
    let role = admin.engine.read(|cluster| cluster.member(&peer).map(|member| member.role));
    match role {
        Some(MemberRole::Coordinator) => remove_coordinator(admin, peer).await,
        _ => remove_worker(admin, peer, forced).await,
    }
}

/// Begins or ends a worker's maintenance. A worker in maintenance gets no new tasks.
async fn maintain(
    path: web::Path<String>,
    batch::SignedJson(wanted): batch::SignedJson<Maintenance>,
    admin: web::Data<Admin>,
) -> HttpResponse {
    let peer = path.into_inner();
    let at = Timestamp(wanted.at.unwrap_or(0)).min(Timestamp::MAX);
    let action = if wanted.begins && (wanted.at.is_some() || wanted.reason.is_some()) {
        Action::HostDrainAt { peer: peer.clone(), at, reason: wanted.reason.unwrap_or_default() }
    } else {
        Action::HostMaintain { peer: peer.clone(), begins: wanted.begins }
    };

    change(&admin, action, || {
        let nodes = admin.engine.read(|cluster| {
            let host = cluster.host_by_peer(&peer);
            host.map_or(0, |host| busy_nodes(cluster, host.key))
        });
        Maintained { peer, in_maintenance: wanted.begins && at <= clock::wall(), busy_nodes: nodes }
    })
    .await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewLease {
    lease_ms: u64,
}

fn shown_lease(admin: &Admin) -> Lease {
    let terms = admin.engine.read(|cluster| cluster.lease_terms(admin.lease_ms));
    Lease { lease_ms: terms.lease_ms, longest_ms: terms.longest_ms }
}

async fn lease(_: batch::Caller, admin: web::Data<Admin>) -> HttpResponse {
    HttpResponse::Ok().json(shown_lease(&admin))
}

async fn set_lease(
    batch::SignedJson(NewLease { lease_ms }): batch::SignedJson<NewLease>,
    admin: web::Data<Admin>,
) -> HttpResponse {
    if admin.doors.as_ref().is_none_or(|doors| doors.is_embedded) {
        let message = "The lease of `lote up` is a setting: start it with --lease-seconds.";
        return refuse(StatusCode::BAD_REQUEST, "InvalidPropertyValue", message);
    }

    change(&admin, Action::LeaseSet { lease_ms }, || shown_lease(&admin)).await
}

fn shown_time(admin: &Admin) -> Clock {
    let now = clock::wall();
    let latest = admin.engine.read(Cluster::clock);
    Clock { clock: now.to_string(), ahead_ms: latest.since_ms(now) }
}

async fn time(_: batch::Caller, admin: web::Data<Admin>) -> HttpResponse {
    HttpResponse::Ok().json(shown_time(&admin))
}

/// Sets the cluster's time back to this coordinator's clock.
async fn set_time(_: batch::SignedJson<Value>, admin: web::Data<Admin>) -> HttpResponse {
    change(&admin, Action::ClockSet { to: clock::wall() }, || shown_time(&admin)).await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Trust {
    is_trusted: bool,
}

/// Sets whether a worker may vouch for the identity of its machine's users.
async fn trust(
    path: web::Path<String>,
    batch::SignedJson(wanted): batch::SignedJson<Trust>,
    admin: web::Data<Admin>,
) -> HttpResponse {
    let peer = path.into_inner();
    let action = Action::HostTrust { peer: peer.clone(), is_trusted: wanted.is_trusted };
    change(&admin, action, || json!({ "peer": peer, "isTrusted": wanted.is_trusted })).await
}

/// Starts draining a worker. The host and the state machine finish the removal, even if no client
/// waits for the result.
async fn remove_worker(admin: &Admin, peer: String, forced: bool) -> HttpResponse {
    // Revoke the worker's join token if it is still valid; otherwise the worker could rejoin with
    // it.
    let token = admin.engine.read(|cluster| {
        let token = cluster.member(&peer)?.token?;
        let now = cluster.clock();
        cluster.tokens().any(|known| known.id == token && known.is_good(now)).then_some(token)
    });
    if let Some(token) = token
        && let Err(error) = admin.engine.propose(keys::CLUSTER, Action::TokenRevoke { token }).await
    {
        return unavailable(&error);
    }

    let answer =
        Removal { revoked_token: token.map(|token| token.to_string()), ..Removal::default() };
    let drain = Action::HostDrain { peer: peer.clone(), forced };
    match admin.engine.propose(keys::CLUSTER, drain).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => return refused(&refusal),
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
        return HttpResponse::Accepted().json(Removal {
            draining: Some(peer),
            nodes: Some(nodes),
            ..answer
        });
    }
    HttpResponse::Ok().json(Removal {
        removed: Some(peer),
        nodes_until_lease_ends: Some(nodes),
        ..answer
    })
}

/// Marks a coordinator as leaving. The leader then removes that coordinator in a second step, even
/// if no client is waiting.
async fn remove_coordinator(admin: &Admin, peer: String) -> HttpResponse {
    let leave = Action::CoordinatorLeave { peer: peer.clone() };
    match members::take_out(&admin.engine, leave).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => return refused(&refusal),
        Err(error) => return unavailable(&error),
    }

    // A coordinator cannot wait for its own removal, because it never receives that log entry.
    let is_own = peer == admin.peer;
    let is_gone = |cluster: &Cluster| cluster.member(&peer).is_none();
    let is_removed = !is_own && members::until(&admin.engine, GONE_WITHIN, is_gone).await;
    if is_removed {
        return HttpResponse::Ok().json(Removal { removed: Some(peer), ..Removal::default() });
    }

    let chunks = needed(&admin.farewells, &peer);
    HttpResponse::Accepted().json(Removal {
        leaving: Some(peer),
        needed_for_chunks: Some(chunks),
        ..Removal::default()
    })
}
