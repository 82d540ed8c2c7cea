//! The server to which new machines send join requests. Every coordinator answers them; a follower
//! forwards the command to the leader.

use super::authority::Authority;
use super::message::{
    AccountCredentials, BODY_MAX, BUILD_HEADER, CLOCK_SKEW_MAX_MS, JoinErrorResponse, JoinRequest,
    JoinResponse, ListedMember, PATH,
};
use super::throttle::Throttle;
use crate::clock;
use crate::engine::{Engine, Unavailable};
use crate::membership::members;
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use lote_api::access::credentials::join_token as token;
use lote_core::state::cluster_version::{SupportedVersions, Unsupported};
use lote_core::state::persistence::keys;
use lote_core::state::{
    Action, AdmissionRequest, Cluster, ClusterSettings, ClusterVersion, CommandOutcome, HostState,
    MemberRecord, MembershipCode, Refusal, RefusalCode, ReplacementMode, TokenClaim,
    cluster_version,
};
use lote_shared::network::identity;
use lote_types::model::MemberRole;
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The error message for a coordinator that tries to join a cluster started by `lote up`.
pub(crate) const ONLY_WORKERS: &str = "only workers can join a cluster that was started with `lote up`; \
    to add coordinators, stop it and run `lote init`";

/// Shared state of the join port's handler.
#[derive(Debug, Clone)]
pub struct JoinPort {
    pub engine: Engine,
    pub authority: Arc<Authority>,
    /// `host:port` of this coordinator's join port.
    pub address: String,
    /// Checks whether the coordinator with a given peer id is reachable.
    pub answers: CoordinatorProbe,
    /// Whether `lote up` runs this coordinator. Such a cluster must be able to start without other
    /// coordinators.
    pub is_embedded: bool,
}

/// A callback that probes whether the coordinator with a given peer id answers.
#[derive(Clone)]
pub struct CoordinatorProbe(pub Arc<dyn Fn(String) -> BoxFuture<'static, bool> + Send + Sync>);

impl std::fmt::Debug for CoordinatorProbe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Answers")
    }
}

impl JoinPort {
    /// Returns the addresses of all coordinators' join ports, our own first. A join token works as
    /// long as one of them answers.
    pub fn addresses(&self) -> Vec<String> {
        let peers = self.engine.read(|cluster| {
            let addresses =
                cluster.coordinators().filter_map(|member| member.endpoints.as_ref()?.join.clone());
            addresses.filter(|address| *address != self.address).collect::<Vec<_>>()
        });
        std::iter::once(self.address.clone()).chain(peers).take(token::ADDRESSES_MAX).collect()
    }
}

/// A refusal of a join request: HTTP status, error code, message.
struct JoinRefusal(StatusCode, String, String);

fn join_refusal(status: StatusCode, code: &str, message: impl Into<String>) -> JoinRefusal {
    JoinRefusal(status, code.to_owned(), message.into())
}

/// The machines that a join port admits.
enum Audience {
    /// Any machine with a token.
    Cluster,
    /// Only the workers of remotes. They get these settings, because a personal queue has none.
    Remotes(ClusterSettings),
}

/// Registers the route for join requests.
pub fn service(config: &mut web::ServiceConfig, join_port: JoinPort) {
    register(config, join_port, Audience::Cluster);
}

/// Registers a route for join requests that accepts only the tokens of remotes.
pub(crate) fn service_for_remotes(
    config: &mut web::ServiceConfig,
    join_port: JoinPort,
    settings: ClusterSettings,
) {
    register(config, join_port, Audience::Remotes(settings));
}

fn register(config: &mut web::ServiceConfig, join_port: JoinPort, audience: Audience) {
    let resource = web::resource(PATH)
        .app_data(web::Data::new(audience))
        .app_data(web::Data::new(join_port))
        .app_data(web::Data::new(Mutex::new(Throttle::default())))
        .app_data(web::PayloadConfig::new(BODY_MAX))
        .route(web::post().to(handle_join));
    config.service(resource);
}

async fn handle_join(
    request: HttpRequest,
    body: web::Bytes,
    join_port: web::Data<JoinPort>,
    audience: web::Data<Audience>,
    throttle: web::Data<Mutex<Throttle>>,
) -> HttpResponse {
    let caller =
        request.peer_addr().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
    let now_ms = clock::monotonic_ms();
    let parsed = parse_request(&body);

    // A caller with a valid token is never throttled, however many other attempts fail.
    let has_valid_token =
        parsed.as_ref().is_ok_and(|parsed| is_token_valid(&parsed.claim, &join_port));
    let wait_ms = if has_valid_token { None } else { throttle.lock().wait_ms(caller, now_ms) };

    let outcome = match wait_ms {
        Some(wait_ms) => {
            let message = format!(
                "too many failed attempts from {caller}; wait {} s",
                wait_ms.div_ceil(1000)
            );
            Err(join_refusal(StatusCode::TOO_MANY_REQUESTS, "TooManyTries", message))
        }
        None => {
            let build = request.headers().get(BUILD_HEADER).and_then(|text| text.to_str().ok());
            match parsed {
                Ok(parsed) => admit_member(parsed, build, &join_port, &audience).await,
                Err(refusal) => Err(refusal),
            }
        }
    };

    match outcome {
        Ok(answer) => HttpResponse::Ok().json(answer),
        Err(JoinRefusal(status, code, message)) => {
            if wait_ms.is_none() && status.is_client_error() {
                throttle.lock().failed(caller, now_ms);
            }
            // Log the message quoted, because it can contain untrusted input.
            tracing::warn!(%caller, %code, why = ?message, "refused a request to join the cluster");
            HttpResponse::build(status).json(JoinErrorResponse { code, message })
        }
    }
}

/// A well-formed join request.
struct ParsedJoin {
    request: JoinRequest,
    claim: TokenClaim,
    admission: AdmissionRequest,
}

fn parse_request(body: &[u8]) -> Result<ParsedJoin, JoinRefusal> {
    let malformed =
        |reason: String| join_refusal(StatusCode::BAD_REQUEST, "InvalidRequest", reason);
    let request: JoinRequest =
        serde_json::from_slice(body).map_err(|error| malformed(error.to_string()))?;
    let (token, secret, admission) = request.check().map_err(malformed)?;
    Ok(ParsedJoin {
        request,
        claim: TokenClaim { token, secret_hash: token::hash(&secret) },
        admission,
    })
}

fn is_token_valid(claim: &TokenClaim, join_port: &JoinPort) -> bool {
    join_port.engine.read(|cluster| {
        let now = cluster.clock();
        let mut token =
            cluster.tokens().filter(|token| token.id == claim.token && token.is_usable(now));
        token.any(|token| token.secret_hash == claim.secret_hash)
    })
}

/// Whether the claim has the secret of a remote's token.
pub(crate) fn is_token_of_remote(cluster: &Cluster, claim: &TokenClaim) -> bool {
    cluster.remote_of_token(claim.token).is_some()
        && cluster
            .tokens()
            .any(|token| token.id == claim.token && token.secret_hash == claim.secret_hash)
}

/// Checks a join request and admits the new member. `build` is the value of the request's build
/// header.
async fn admit_member(
    parsed: ParsedJoin,
    build: Option<&str>,
    join_port: &JoinPort,
    audience: &Audience,
) -> Result<JoinResponse, JoinRefusal> {
    let ParsedJoin { request, claim, admission } = parsed;

    // This check comes first, so that a stranger on a login node learns nothing and adds nothing to
    // the log.
    if matches!(audience, Audience::Remotes(_))
        && !join_port.engine.read(|cluster| is_token_of_remote(cluster, &claim))
    {
        let message =
            format!("token {} does not belong to any remote of this cluster", claim.token);
        return Err(join_refusal(StatusCode::FORBIDDEN, "TokenNotFound", message));
    }

    let internal =
        |reason: String| join_refusal(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", reason);
    let authority =
        join_port.authority.fingerprint().map_err(|error| internal(error.to_string()))?;
    verify_identity(&request, &authority)?;
    join_port.engine.read(|cluster| refuse_clone(cluster, &admission))?;

    if admission.role == MemberRole::Coordinator {
        if join_port.is_embedded {
            return Err(join_refusal(StatusCode::CONFLICT, "NotJoinable", ONLY_WORKERS));
        }
        let supported = check_build(build, join_port.engine.version());
        supported.map_err(|reason| {
            join_refusal(StatusCode::CONFLICT, "VersionNotSupported", reason.to_string())
        })?;
    }

    let role = admission.role;
    let is_replacing = admission.replaces.is_some();
    if let Some(replaced) = &admission.replaces {
        let peer = join_port.engine.read(|cluster| {
            let is_replaced =
                |member: &&MemberRecord| member.peer == *replaced || member.name == *replaced;
            cluster.coordinators().find(is_replaced).map(|member| member.peer.clone())
        });
        if let Some(peer) = peer
            && (join_port.answers.0)(peer).await
        {
            let reason = format!(
                "coordinator `{replaced}` runs and answers requests normally, so it cannot be \
                 replaced; stop it first"
            );
            return Err(join_refusal(StatusCode::CONFLICT, "MemberAnswers", reason));
        }
    }

    let token = Some(claim);
    let admission = Box::new(admission);
    let unavailable = |error: Unavailable| {
        join_refusal(StatusCode::SERVICE_UNAVAILABLE, "ServerBusy", format!("{error}; try again"))
    };
    let admit = |replacing| Action::MemberAdmit { token, admission, replacing };
    let reply = if is_replacing {
        members::propose_removal(&join_port.engine, admit(ReplacementMode::InTwoSteps)).await
    } else {
        join_port.engine.propose(keys::CLUSTER, admit(ReplacementMode::AtOnce)).await
    };
    let reply = reply.map_err(unavailable)?;
    let CommandOutcome::MemberAdmitted { member } = reply.map_err(translate_refusal)? else {
        return Err(internal(
            "internal error: the cluster returned an unexpected result".to_owned(),
        ));
    };

    join_port.engine.read(|cluster| {
        let missing = || internal("internal error: the cluster's settings are missing".to_owned());
        let settings = match audience {
            Audience::Cluster => cluster.settings().ok_or_else(missing)?,
            Audience::Remotes(settings) => settings,
        };
        let is_coordinator = role == MemberRole::Coordinator;
        let account =
            cluster.accounts().next().filter(|_| is_coordinator).and_then(|(_, record)| {
                Some(AccountCredentials {
                    name: record.name.clone(),
                    key: STANDARD.encode(record.keys.first()?),
                })
            });
        let members = cluster.coordinators().map(|member| ListedMember {
            peer: member.peer.clone(),
            role: member.role,
            name: member.name.clone(),
            addresses: member.addresses.clone(),
            member: member.member,
        });

        Ok(JoinResponse {
            cluster_id: settings.cluster_id.clone(),
            lease_ms: settings.lease_ms,
            ca_certificate: settings.ca_certificate.clone(),
            members: members.collect(),
            member,
            authority: is_coordinator.then(|| Authority::clone(&join_port.authority)),
            account,
        })
    })
}

/// Refuses the identity of a worker that is connected from another machine. A copy of its disk
/// would take its place and its trust, whereas a disk that was moved may join.
fn refuse_clone(cluster: &Cluster, admission: &AdmissionRequest) -> Result<(), JoinRefusal> {
    let Some(original) = cluster.member(&admission.peer) else { return Ok(()) };
    let is_elsewhere = !original.machine.is_empty() && original.machine != admission.machine;
    let is_connected =
        cluster.host_by_peer(&admission.peer).is_some_and(|host| host.state == HostState::Joined);
    if !is_elsewhere || !is_connected {
        return Ok(());
    }

    let reason = format!(
        "this worker's data folder is a copy of that of `{}`, which is connected from another \
         machine; delete the folder on this machine (/var/lib/lote/worker in a lab), and join \
         again. If you moved the disk, try again in a minute",
        original.name
    );
    Err(join_refusal(StatusCode::CONFLICT, "HostIdentityCopied", reason))
}

/// Checks that a joining coordinator's build supports the cluster version, since all coordinators
/// apply the same log. Workers need no such check: they have their own protocol with coordinators.
pub(super) fn check_build(build: Option<&str>, cluster: ClusterVersion) -> Result<(), Unsupported> {
    let reported = build.and_then(cluster_version::parse_build_text);
    // If a coordinator does not report its build, assume that it supports only cluster version 1.
    let only_version_1 = SupportedVersions { oldest: ClusterVersion(1), newest: ClusterVersion(1) };
    let (software, supported) =
        reported.unwrap_or_else(|| ("of the joining coordinator".to_owned(), only_version_1));
    supported.check(&software, cluster)
}

/// Verifies that the request is recent and signed with the key of the peer id that it names.
fn verify_identity(request: &JoinRequest, authority: &[u8; 32]) -> Result<(), JoinRefusal> {
    let now = clock::wall();
    if now.since_ms(request.date).max(request.date.since_ms(now)) > CLOCK_SKEW_MAX_MS {
        let message = format!(
            "this machine's clock says {}, but the coordinator's clock says {now}; correct the \
             clock that is wrong",
            request.date
        );
        return Err(join_refusal(StatusCode::FORBIDDEN, "ClockSkew", message));
    }

    let proof = || {
        let peer = request.peer.parse().ok()?;
        let key = STANDARD.decode(&request.public_key).ok()?;
        let signature = STANDARD.decode(&request.signature).ok()?;
        let statement = request.statement(authority);
        Some(identity::verify(&peer, &key, statement.as_bytes(), &signature))
    };
    if proof() == Some(true) {
        return Ok(());
    }

    let message = format!(
        "the request claims to come from machine {}, but is not signed with that machine's key",
        request.peer
    );
    Err(join_refusal(StatusCode::FORBIDDEN, "IdentityNotProven", message))
}

fn translate_refusal(refusal: Refusal) -> JoinRefusal {
    let RefusalCode::Membership(code) = refusal.code else {
        return join_refusal(
            StatusCode::INTERNAL_SERVER_ERROR,
            "InternalError",
            refusal.to_string(),
        );
    };

    let status = match code {
        MembershipCode::MemberQuotaReached | MembershipCode::MemberRoleMismatch => {
            StatusCode::CONFLICT
        }
        MembershipCode::MemberNotFound => StatusCode::NOT_FOUND,
        _ if members::is_transient(refusal.code) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    };
    join_refusal(status, &format!("{code:?}"), refusal.detail)
}
