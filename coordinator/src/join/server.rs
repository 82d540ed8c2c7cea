//! The server to which new machines send join requests. Every coordinator answers them; a follower
//! forwards the command to the leader.

use super::authority::Authority;
use super::message::{
    Account, Answer, BODY_MAX, BUILD_HEADER, CLOCK_SKEW_MAX_MS, Member, PATH, Refused, Request,
};
use super::throttle::Throttle;
use super::token;
use crate::engine::{Engine, Unavailable};
use crate::{clock, members};
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use lote_core::state::version::{SupportedVersions, Unsupported};
use lote_core::state::{
    Action, Admission, ClusterVersion, MemberRecord, MembershipCode, Outcome, Refusal, RefusalCode,
    Replacing, TokenClaim, keys, version,
};
use lote_shared::network::identity;
use lote_types::model::MemberRole;
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The error message for a coordinator that tries to join a cluster started by `lote up`.
pub const ONLY_WORKERS: &str =
    "only workers can join a `lote up`; for more coordinators, stop it and run `lote init`";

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
        let others = self.engine.read(|cluster| {
            let known =
                cluster.coordinators().filter_map(|member| member.endpoints.as_ref()?.join.clone());
            known.filter(|address| *address != self.address).collect::<Vec<_>>()
        });
        std::iter::once(self.address.clone()).chain(others).take(token::ADDRESSES_MAX).collect()
    }
}

/// A refusal of a join request: HTTP status, error code, message.
struct JoinRefusal(StatusCode, String, String);

fn no(status: StatusCode, code: &str, message: impl Into<String>) -> JoinRefusal {
    JoinRefusal(status, code.to_owned(), message.into())
}

/// Registers the route for join requests.
pub fn service(config: &mut web::ServiceConfig, doors: JoinPort) {
    let resource = web::resource(PATH)
        .app_data(web::Data::new(doors))
        .app_data(web::Data::new(Mutex::new(Throttle::default())))
        .app_data(web::PayloadConfig::new(BODY_MAX))
        .route(web::post().to(join));
    config.service(resource);
}

async fn join(
    request: HttpRequest,
    body: web::Bytes,
    doors: web::Data<JoinPort>,
    throttle: web::Data<Mutex<Throttle>>,
) -> HttpResponse {
    let caller =
        request.peer_addr().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
    let now_ms = clock::monotonic_ms();
    let asked = read(&body);

    // A caller with a valid token is never throttled, however many other attempts fail.
    let is_invited = asked.as_ref().is_ok_and(|asked| is_good(&asked.claim, &doors));
    let wait_ms = if is_invited { None } else { throttle.lock().wait_ms(caller, now_ms) };

    let outcome = match wait_ms {
        Some(wait_ms) => {
            let message =
                format!("too many failed tries from {caller}; wait {} s", wait_ms.div_ceil(1000));
            Err(no(StatusCode::TOO_MANY_REQUESTS, "TooManyTries", message))
        }
        None => {
            let build = request.headers().get(BUILD_HEADER).and_then(|text| text.to_str().ok());
            match asked {
                Ok(asked) => answer(asked, build, &doors).await,
                Err(no) => Err(no),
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
            HttpResponse::build(status).json(Refused { code, message })
        }
    }
}

/// A well-formed join request.
struct ParsedJoin {
    request: Request,
    claim: TokenClaim,
    admission: Admission,
}

fn read(body: &[u8]) -> Result<ParsedJoin, JoinRefusal> {
    let malformed = |why: String| no(StatusCode::BAD_REQUEST, "InvalidRequest", why);
    let request: Request =
        serde_json::from_slice(body).map_err(|error| malformed(error.to_string()))?;
    let (token, secret, admission) = request.check().map_err(malformed)?;
    Ok(ParsedJoin {
        request,
        claim: TokenClaim { token, secret_hash: token::hash(&secret) },
        admission,
    })
}

fn is_good(claim: &TokenClaim, doors: &JoinPort) -> bool {
    doors.engine.read(|cluster| {
        let now = cluster.clock();
        let mut known =
            cluster.tokens().filter(|known| known.id == claim.token && known.is_good(now));
        known.any(|known| known.secret_hash == claim.secret_hash)
    })
}

/// Checks a join request and admits the new member. `build` is the value of the request's build
/// header.
async fn answer(
    asked: ParsedJoin,
    build: Option<&str>,
    doors: &JoinPort,
) -> Result<Answer, JoinRefusal> {
    let ParsedJoin { request, claim, admission } = asked;
    let internal = |why: String| no(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", why);
    let authority = doors.authority.fingerprint().map_err(|error| internal(error.to_string()))?;
    prove(&request, &authority)?;

    if admission.role == MemberRole::Coordinator {
        if doors.is_embedded {
            return Err(no(StatusCode::CONFLICT, "NotJoinable", ONLY_WORKERS));
        }
        let judged = judge_build(build, doors.engine.version());
        judged.map_err(|why| no(StatusCode::CONFLICT, "VersionNotSupported", why.to_string()))?;
    }

    let role = admission.role;
    let is_replacing = admission.replaces.is_some();
    if let Some(replaced) = &admission.replaces {
        let peer = doors.engine.read(|cluster| {
            let is_it =
                |member: &&MemberRecord| member.peer == *replaced || member.name == *replaced;
            cluster.coordinators().find(is_it).map(|member| member.peer.clone())
        });
        if let Some(peer) = peer
            && (doors.answers.0)(peer).await
        {
            let why = format!(
                "coordinator `{replaced}` runs and answers; stop it before another one takes its \
                 place"
            );
            return Err(no(StatusCode::CONFLICT, "MemberAnswers", why));
        }
    }

    let token = Some(claim);
    let admission = Box::new(admission);
    let unavailable = |error: Unavailable| {
        no(StatusCode::SERVICE_UNAVAILABLE, "ServerBusy", format!("{error}; ask again"))
    };
    let admit = |replacing| Action::MemberAdmit { token, admission, replacing };
    let reply = if is_replacing {
        members::take_out(&doors.engine, admit(Replacing::InTwoSteps)).await
    } else {
        doors.engine.propose(keys::CLUSTER, admit(Replacing::AtOnce)).await
    };
    let reply = reply.map_err(unavailable)?;
    let Outcome::MemberAdmitted { member } = reply.map_err(refused)? else {
        return Err(internal("the state answered something else".to_owned()));
    };

    doors.engine.read(|cluster| {
        let missing = || internal("this cluster has no settings".to_owned());
        let settings = cluster.settings().ok_or_else(missing)?;
        let is_coordinator = role == MemberRole::Coordinator;
        let account =
            cluster.accounts().next().filter(|_| is_coordinator).and_then(|(_, record)| {
                Some(Account {
                    name: record.name.clone(),
                    key: STANDARD.encode(record.keys.first()?),
                })
            });
        let members = cluster.coordinators().map(|member| Member {
            peer: member.peer.clone(),
            role: member.role,
            name: member.name.clone(),
            addresses: member.addresses.clone(),
            member: member.member,
        });

        Ok(Answer {
            cluster_id: settings.cluster_id.clone(),
            lease_ms: settings.lease_ms,
            ca_certificate: settings.ca_certificate.clone(),
            members: members.collect(),
            member,
            authority: is_coordinator.then(|| Authority::clone(&doors.authority)),
            account,
        })
    })
}

/// Checks that a joining coordinator's build supports the cluster version, since all coordinators
/// apply the same log. Workers need no such check: they have their own protocol with coordinators.
pub(super) fn judge_build(build: Option<&str>, cluster: ClusterVersion) -> Result<(), Unsupported> {
    let told = build.and_then(version::parse_build_text);
    // If a coordinator does not report its build, assume that it supports only cluster version 1.
    let nothing = SupportedVersions { oldest: ClusterVersion(1), newest: ClusterVersion(1) };
    let (software, supported) = told.unwrap_or_else(|| ("of this newcomer".to_owned(), nothing));
    supported.check(&software, cluster)
}

/// Verifies that the request is recent and signed with the key of the peer id that it names.
fn prove(request: &Request, authority: &[u8; 32]) -> Result<(), JoinRefusal> {
    let now = clock::wall();
    if now.since_ms(request.date).max(request.date.since_ms(now)) > CLOCK_SKEW_MAX_MS {
        let message =
            format!("your clock says {}, ours {now}; set the one that is wrong", request.date);
        return Err(no(StatusCode::FORBIDDEN, "ClockSkew", message));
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

    let message = format!("the request is not signed by {}, for whom it asks", request.peer);
    Err(no(StatusCode::FORBIDDEN, "IdentityNotProven", message))
}

fn refused(refusal: Refusal) -> JoinRefusal {
    let RefusalCode::Membership(code) = refusal.code else {
        return no(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", refusal.to_string());
    };

    let status = match code {
        MembershipCode::MemberQuotaReached | MembershipCode::MemberRoleMismatch => {
            StatusCode::CONFLICT
        }
        MembershipCode::MemberNotFound => StatusCode::NOT_FOUND,
        _ if members::waits(refusal.code) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    };
    no(status, &format!("{code:?}"), refusal.detail)
}
