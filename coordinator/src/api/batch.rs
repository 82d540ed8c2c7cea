//! The Azure Batch REST interface.
//!
//! ```text
//! request ─► signature ─► api-version ─► operation ─► body ─► handler ─► response
//!            (auth)       (call)         (operations)         (routes/)
//!                                                 requests/: body → domain type → Action → engine
//!                                  lookup, views, responses/: state → copies → JSON
//! ```
//! One handler takes every path, because the signature covers the raw path and file paths carry
//! encoded slashes; the table of operations does the routing. Nothing is kept here: all state is
//! the engine's. A request that was acknowledged survives whatever the cluster survives; one that
//! was not may have been applied all the same, and every write can be repeated safely.

pub mod access;
mod account_selection;
pub mod errors;
pub mod http_response;
pub mod identity_reference;
mod job_tokens;
pub mod json_writer;
pub mod lookup;
pub(super) mod old_api_versions;
pub mod operations;
pub mod record_copies;
pub mod request_context;
pub mod requests;
pub mod responses;
mod route_access;
mod routes;
pub mod schema;
mod slurm_jobs;
pub(crate) mod upload_headers;

pub(in crate::api) use route_access::register_guarded;
pub use route_access::{GuardedRoutes, RouteAccess, SignedJson, is_revoked};

use super::is_secure;
use super::native::PrometheusMetrics;
use crate::auth::batch as auth;
use crate::auth::bearer::Bearer;
use crate::auth::own_clock::{OwnClock, WRONG_CLOCK_REASON};
use crate::engine::Engine;
use crate::node_files::host_requests::NodeFileAccess;
use crate::{audit, clock};
use access::AccessProperties;
use actix_web::http::header::HeaderMap;
use actix_web::{HttpRequest, HttpResponse, dev, web};
use bytes::{Bytes, BytesMut};
use errors::{Code, Error};
use futures::StreamExt;
use http_response::BatchResponse;
use lote_core::scheduling::TaskWaits;
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::accounts::audit::AuditActor;
use lote_types::model::{AccountId, JobId, JobKey, Owner, Timestamp};
use operations::{Operation, OwnedResource, RouteMatch};
use parking_lot::Mutex;
use request_context::{BatchCall, Query, VERSIONS};
use std::sync::Arc;
use std::time::Duration;

/// Largest request body, in bytes (`batch-wire.md` §13).
pub(crate) const BODY_MAX: usize = 1024 * 1024;
/// Maximum bytes of a refused request's body that are still read, so that the client gets the
/// response and not a broken connection.
const DRAIN_MAX: usize = 16 * 1024 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for receiving a body of up to [`BODY_MAX`] bytes.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for handling a request, in seconds (`batch-wire.md` §8: the default and the cap of
/// `timeout`).
const REQUEST_TIMEOUT_S: u64 = 30;

/// Shared state of the Azure Batch API; cheap to clone.
#[derive(Clone)]
pub struct BatchApi {
    pub engine: Engine,
    /// The length of a worker's lease in this coordinator's settings, for estimates.
    pub lease_ms: u64,
    pub files: Arc<dyn NodeFileAccess>,
    pub metrics: Arc<PrometheusMetrics>,
    /// Wall-clock time, for the age of signatures and the times in errors; never for anything that
    /// is stored.
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// Whether this is a single-machine cluster (`lote up`), which no other machine can join.
    pub is_alone: bool,
    /// Whether the cluster is one user's queue, and runs as that user.
    pub is_personal_queue: bool,
    /// The domain under which accounts have their own host names, as configured in
    /// [`PublicEndpoints`](crate::membership::join::PublicEndpoints).
    pub domain: Option<String>,
    pub own_clock: OwnClock,
    /// The waits that tasks have reported to this coordinator.
    pub task_waits: Arc<Mutex<TaskWaits>>,
}

impl std::fmt::Debug for BatchApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BatchApi")
    }
}

impl BatchApi {
    /// Replaces a failed authentication by `ServerBusy` while the cause may be this coordinator's
    /// clock.
    pub(crate) fn allow_for_own_clock(&self, error: Error) -> Error {
        if error.code == Code::AuthenticationFailed && self.own_clock.is_wrong() {
            return Error::new(Code::ServerBusy).because(WRONG_CLOCK_REASON);
        }
        error
    }

    /// Creates the interface with the system's clock.
    pub fn new(
        engine: Engine,
        files: Arc<dyn NodeFileAccess>,
        metrics: Arc<PrometheusMetrics>,
    ) -> BatchApi {
        BatchApi {
            engine,
            lease_ms: 0,
            files,
            metrics,
            clock: Arc::new(clock::wall),
            is_alone: false,
            is_personal_queue: false,
            own_clock: OwnClock::default(),
            domain: None,
            task_waits: Arc::default(),
        }
    }
}

/// Registers the Azure Batch API as the default service, for every path that no other route
/// matches.
pub fn service(config: &mut web::ServiceConfig, state: BatchApi) {
    config.app_data(web::Data::new(state)).default_service(web::to(handle));
}

async fn handle(
    request: HttpRequest,
    payload: web::Payload,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let started_at = clock::monotonic();
    let mut payload = payload.into_inner();
    let base = base_url(&request);
    let mut operation = "none";

    let result = dispatch(&request, &mut payload, &api, &base, &mut operation).await;
    if result.is_err() {
        drain(&mut payload).await;
    }

    let stamp =
        http_response::BatchResponder { base: &base, request: &request, now: (api.clock)() };
    let response = match result {
        Ok(answer) => stamp.answer(answer),
        Err(error) => stamp.refuse(&error),
    };

    api.metrics.answered(
        operation,
        response.status().as_u16(),
        clock::monotonic().saturating_sub(started_at),
    );
    response
}

async fn dispatch(
    request: &HttpRequest,
    payload: &mut dev::Payload,
    api: &BatchApi,
    base: &str,
    operation: &mut &'static str,
) -> Result<BatchResponse, Error> {
    let now = (api.clock)();
    let raw_path = request.uri().path();
    let caller = authenticate_caller(request, api).await?;

    let query = Query::parse(request.uri().query().unwrap_or(""));
    let version = query.version()?;
    let timeout = Duration::from_secs(query.time_out(REQUEST_TIMEOUT_S)?);
    let (route, parameters, prefix) =
        find_route(request.method().as_str(), raw_path, &caller.name)?;
    *operation = route.name;

    match caller.rights {
        Rights::All | Rights::Person(_) => {}
        Rights::Read if matches!(request.method().as_str(), "GET" | "HEAD") => {}
        Rights::Read => {
            let detail = "You are signed in with read-only access, so you cannot change anything.";
            return Err(Error::new(Code::InsufficientAccountPermissions).because(detail));
        }
        Rights::Job(job) => check_own_job(api, caller.account, job, route.operation, &parameters)?,
    }

    let busy = || Error::new(Code::ServerBusy).because("The request timed out.");
    let body = old_api_versions::convert_request(version, read_body(request, payload).await?);
    let call = BatchCall {
        api,
        account: caller.account,
        who: api.engine.read(|cluster| caller.who(cluster)),
        job_token: job_tokens::JobTokenHolder::of(&caller),
        subject: AccessProperties::default(),
        base: format!("{base}{prefix}"),
        address: format!("{base}{raw_path}"),
        query,
        version,
        headers: request.headers(),
        parameters,
        body,
        now,
    };

    let run = audit::on_behalf_of(caller.agent, routes::run(route.operation, call, route.success));
    let answer = tokio::time::timeout(timeout, run).await.map_err(|_| busy())??;
    Ok(old_api_versions::convert_response(version, answer))
}

/// The authenticated sender of a request.
#[derive(Clone)]
pub struct BatchCaller {
    pub account: AccountId,
    /// The account's name as written.
    pub name: String,
    pub rights: Rights,
    /// The operating-system user who owns the token; `None` for an account key or a token created
    /// with a key.
    pub person: Option<Owner>,
    /// Whether the caller has an account key, or a token derived from one for the key's holder.
    pub holds_key: bool,
    /// The caller's identity in the audit log.
    pub agent: AuditActor,
}

/// Authenticates a request. Catches up with the leader before it refuses a token: a coordinator
/// that lags, e.g. on a new disk, does not know every valid token yet.
pub(crate) async fn authenticate_caller(
    request: &HttpRequest,
    api: &BatchApi,
) -> Result<BatchCaller, Error> {
    let result = match authenticate(request, api, (api.clock)()) {
        Err(_) if auth::bearer_token(&signed_parts(request)).is_some() => {
            api.engine.linearize().await?;
            authenticate(request, api, (api.clock)())
        }
        // Record the user's id now if it is unknown: tokens issued before cluster version 11 did
        // not record it.
        Ok(BatchCaller { rights: Rights::Person(user), .. })
            if api.engine.read(|cluster| cluster.is_newcomer(&user)) =>
        {
            crate::sign_in::record_new_user(&api.engine, &user)
                .await
                .map_err(|reason| Error::new(Code::ServerBusy).because(reason))?;
            authenticate(request, api, (api.clock)())
        }
        result => result,
    };

    let caller = result.map_err(|error| api.allow_for_own_clock(error))?;
    account_selection::apply(request, api, caller).await
}

/// Runs a Batch operation on behalf of another API, such as the management API, which has already
/// made its own checks.
pub async fn perform(
    request: &HttpRequest,
    api: &BatchApi,
    caller: &BatchCaller,
    operation: Operation,
    parameters: Vec<String>,
    body: &serde_json::Value,
    (query, headers): (Query, &HeaderMap),
) -> Result<BatchResponse, Error> {
    let base = base_url(request);
    let call = BatchCall {
        api,
        account: caller.account,
        who: api.engine.read(|cluster| caller.who(cluster)),
        job_token: job_tokens::JobTokenHolder::of(caller),
        subject: AccessProperties::default(),
        address: format!("{base}/{}", parameters.join("/")),
        base,
        query,
        version: VERSIONS[VERSIONS.len() - 1],
        headers,
        parameters,
        body: Bytes::from(body.to_string()),
        now: (api.clock)(),
    };

    let run = audit::on_behalf_of(caller.agent.clone(), routes::run(operation, call, 200));
    tokio::time::timeout(Duration::from_secs(REQUEST_TIMEOUT_S), run)
        .await
        .map_err(|_| Error::new(Code::ServerBusy).because("The request timed out."))?
}

/// Restricts a task's token: it allows every operation on the task's own job, its tasks and their
/// files, and nothing else (`jobs-and-tasks.md` §9). Tasks added with the token may use the
/// account's containers and packages by name, like any other task.
fn check_own_job(
    api: &BatchApi,
    account: AccountId,
    own_job: JobKey,
    operation: Operation,
    parameters: &[String],
) -> Result<(), Error> {
    let targets_job = operation.owned_resource() == Some(OwnedResource::Job);
    let job_id = parameters.first().filter(|_| targets_job).and_then(|id| JobId::new(id).ok());
    let is_own = job_id.is_some_and(|id| {
        api.engine
            .read(|cluster| cluster.job_by_id(account, &id).is_some_and(|job| job.key == own_job))
    });

    let detail = "A task's token is valid only for operations on the task's own job.";
    if is_own {
        Ok(())
    } else {
        Err(Error::new(Code::InsufficientAccountPermissions).because(detail))
    }
}

fn signed_parts(request: &HttpRequest) -> auth::BatchSignedRequest<'_> {
    auth::BatchSignedRequest {
        method: request.method().as_str(),
        path: request.uri().path(),
        query: request.uri().query().unwrap_or(""),
        headers: request.headers(),
    }
}

fn authenticate(
    request: &HttpRequest,
    api: &BatchApi,
    now: Timestamp,
) -> Result<BatchCaller, Error> {
    let signed = signed_parts(request);
    let to_api_error = |error: auth::Error| match error {
        auth::Error::Malformed(reason) => {
            Error::new(Code::InvalidAuthenticationInfo).with("Reason", reason)
        }
        auth::Error::Failed(detail) => {
            Error::new(Code::AuthenticationFailed).with("AuthenticationErrorDetail", detail)
        }
    };

    if let Some(token) = auth::bearer_token(&signed)
        && let Some(bearer) = api.engine.read(|cluster| Bearer::check(token, cluster, now))
    {
        let holds_key = bearer.number == 0 && bearer.rights == Rights::All;
        let Bearer { account, name, rights, person, agent, .. } = bearer;
        return Ok(BatchCaller { account, name, rights, person, holds_key, agent });
    }

    let claim = auth::parse_authorization(&signed).map_err(to_api_error)?;
    let account = api.engine.read(|cluster| lookup::account(cluster, claim.account));
    let Some((account, keys)) = account else {
        let detail = "The account in the Authorization header does not exist.";
        return Err(to_api_error(auth::Error::Failed(detail.into())));
    };

    auth::verify(&signed, &claim, &keys, now).map_err(to_api_error)?;
    Ok(BatchCaller {
        account,
        name: claim.account.to_owned(),
        rights: Rights::All,
        person: None,
        holds_key: true,
        agent: AuditActor::Key,
    })
}

/// Finds a request's operation. Also returns its path parameters and the path prefix, which may be
/// the account name (`batch-wire.md` §2).
fn find_route<'p>(
    method: &str,
    path: &'p str,
    account: &str,
) -> Result<(&'static operations::Route, Vec<String>, &'p str), Error> {
    let wrong_method = || Error::new(Code::UnsupportedHttpVerb).with("HttpVerb", method);
    match operations::find(method, path) {
        RouteMatch::Found(route, parameters) => return Ok((route, parameters, "")),
        RouteMatch::WrongMethod => return Err(wrong_method()),
        RouteMatch::Nothing => {}
    }

    let invalid_uri = || Error::new(Code::InvalidUri);
    let first_segment = path.trim_start_matches('/').split('/').next().unwrap_or("");
    if !first_segment.eq_ignore_ascii_case(account) {
        return Err(invalid_uri());
    }

    let (prefix, rest) = path.split_at_checked(1 + first_segment.len()).ok_or_else(invalid_uri)?;
    match operations::find(method, rest) {
        RouteMatch::Found(route, parameters) => Ok((route, parameters, prefix)),
        RouteMatch::WrongMethod => Err(wrong_method()),
        RouteMatch::Nothing => Err(invalid_uri()),
    }
}

/// The scheme, host and port that the client used. An invalid host is never echoed; `localhost`
/// replaces it.
pub fn base_url(request: &HttpRequest) -> String {
    let scheme = if is_secure(request) { "https" } else { "http" };
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let host = header("x-forwarded-host").or_else(|| header("host"));

    let is_valid = |host: &&str| {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || b".-:[]_".contains(&b);
        !host.is_empty() && host.len() <= 255 && host.bytes().all(allowed)
    };
    format!("{scheme}://{}", host.filter(is_valid).unwrap_or("localhost"))
}

pub(crate) async fn read_body(
    request: &HttpRequest,
    payload: &mut dev::Payload,
) -> Result<Bytes, Error> {
    let timed_out =
        |_| Error::new(Code::ServerBusy).because("The request body did not arrive in time.");
    tokio::time::timeout(BODY_TIMEOUT, collect_body(request, payload)).await.map_err(timed_out)?
}

async fn collect_body(request: &HttpRequest, payload: &mut dev::Payload) -> Result<Bytes, Error> {
    let too_large = || {
        let reason = format!(
            "A request can have at most {} MiB, including its command lines and environment \
             variables; pass large values in files, or add fewer tasks at once.",
            BODY_MAX >> 20
        );
        Error::new(Code::RequestBodyTooLarge).with("MaxLimit", BODY_MAX.to_string()).because(reason)
    };
    let announced = request.headers().get("content-length").and_then(|length| length.to_str().ok());
    let announced = announced.and_then(|length| length.parse::<u64>().ok()).unwrap_or(0);
    if announced > BODY_MAX as u64 {
        return Err(too_large());
    }

    let mut body = BytesMut::new();
    while let Some(part) = payload.next().await {
        let invalid_body = |error: actix_web::error::PayloadError| {
            Error::new(Code::InvalidRequestBody).with("Reason", error.to_string())
        };
        let part = part.map_err(invalid_body)?;
        if body.len() + part.len() > BODY_MAX {
            return Err(too_large());
        }

        if body.is_empty() {
            body.reserve(usize::try_from(announced).unwrap_or(0));
        }
        body.extend_from_slice(&part);
    }

    Ok(body.freeze())
}

/// Reads and discards the rest of a request body.
pub(crate) async fn drain(payload: &mut dev::Payload) {
    let discard = async {
        let mut bytes_read = 0;
        while let Some(Ok(part)) = payload.next().await {
            bytes_read += part.len();
            if bytes_read > DRAIN_MAX {
                break;
            }
        }
    };

    // Ignore the timeout: a slow client merely loses its connection.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, discard).await;
}

#[cfg(test)]
mod tests;
