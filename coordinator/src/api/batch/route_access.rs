//! Access control for the `/lote` routes. Their requests are signed like Batch requests, but are
//! not Batch operations.
//!
//! A route is registered with its rule, and the middleware enforces the rule before the handler or
//! any of its extractors runs. A handler that needs to know who calls takes a [`BatchCaller`].

use super::access::{self, AccessProperties};
use super::errors::{Code, Error};
use super::{
    BatchApi, BatchCaller, authenticate, base_url, drain, http_response, read_body, requests,
};
use crate::api::native;
use crate::audit;
use crate::auth::percent_decode;
use crate::auth::rights::{Principal, ResourceRef, Right};
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::error::InternalError;
use actix_web::http::Method;
use actix_web::middleware::{Next, from_fn};
use actix_web::{
    FromRequest, Handler, HttpMessage, HttpRequest, Responder, Route, dev, guard, web,
};
use futures::future::{LocalBoxFuture, Ready, ready};
use lote_core::state::accounts::access_tokens::Rights;
use lote_types::model::Timestamp;

/// Who may call a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// Every authenticated caller, including a task with its job's token.
    Everyone,
    /// Callers with this right on the job named by `{job}` in the path, or on the cluster if the
    /// path names no job. Read-only access tokens may call only the routes that read.
    May(Right),
    /// Holders of an account key. Used for the routes that create tokens and keys.
    KeyHolders,
    /// Cluster operators: holders of a key of the cluster's first account.
    Operator,
}

/// Registers a route together with its access rule. Lote's own routes are registered from their
/// table instead, with [`TableRoutes`](crate::api::native::TableRoutes).
pub trait GuardedRoutes {
    fn page<F, Args>(
        &mut self,
        rule: RouteAccess,
        method: Method,
        path: &str,
        handler: F,
    ) -> &mut Self
    where
        F: Handler<Args>,
        Args: FromRequest + 'static,
        F::Output: Responder + 'static;
}

impl GuardedRoutes for web::ServiceConfig {
    fn page<F, Args>(
        &mut self,
        rule: RouteAccess,
        method: Method,
        path: &str,
        handler: F,
    ) -> &mut Self
    where
        F: Handler<Args>,
        Args: FromRequest + 'static,
        F::Output: Responder + 'static,
    {
        register_guarded(self, rule, method, path, web::to(handler));
        self
    }
}

/// Not generic, so that the middleware and the resource are compiled once instead of once for each
/// handler.
pub(in crate::api) fn register_guarded(
    config: &mut web::ServiceConfig,
    rule: RouteAccess,
    method: Method,
    path: &str,
    route: Route,
) {
    let resource = web::resource(path).guard(guard::Method(method));
    config.service(
        resource
            .wrap(from_fn(move |request, next| enforce_access(rule, request, next)))
            .route(route),
    );
}

/// Middleware for these routes. It refuses callers whom the access rule excludes, and names the
/// caller in the audit log.
async fn enforce_access(
    rule: RouteAccess,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> actix_web::Result<ServiceResponse> {
    let Some(api) = request.app_data::<web::Data<BatchApi>>().cloned() else {
        return Ok(request.into_response(native::refuse(&Code::InternalError.into())));
    };

    match admit(request.request(), &api, rule).await {
        Ok(caller) => {
            let agent = caller.agent.clone();
            request.extensions_mut().insert(caller);
            Ok(audit::on_behalf_of(agent, next.call(request)).await?.map_into_boxed_body())
        }
        Err(error) => {
            // Do not drain a GET: its payload may be a WebSocket, which never ends.
            if request.method() != Method::GET {
                drain(&mut request.take_payload()).await;
            }

            let base = base_url(request.request());
            let stamp = http_response::BatchResponder {
                base: &base,
                request: request.request(),
                now: (api.clock)(),
            };
            let refusal = stamp.refuse(&error);
            Ok(request.into_response(refusal))
        }
    }
}

/// Authenticates and authorizes a request. If the job in the path is unknown here, first catches up
/// with the leader: another coordinator may have just created the job, and the access check needs
/// the job.
async fn admit(
    request: &HttpRequest,
    api: &BatchApi,
    rule: RouteAccess,
) -> Result<BatchCaller, Error> {
    let caller = super::authenticate_caller(request, api).await?;

    let is_unknown = |id: String| {
        api.engine.read(|cluster| AccessProperties::of_job(cluster, caller.account, &id)).is_none()
    };
    if job_id_in_path(request).is_some_and(is_unknown) {
        api.engine.linearize().await?;
    }

    authorize(request, api, rule, &caller)?;
    Ok(caller)
}

/// Extracts the caller that the middleware admitted. Fails on a route that has no access rule, so
/// that the route's handler does not run.
impl FromRequest for BatchCaller {
    type Error = actix_web::Error;
    type Future = Ready<Result<BatchCaller, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut dev::Payload) -> Self::Future {
        ready(admitted_caller(request).map_err(|error| to_actix_error(&error)))
    }
}

fn admitted_caller(request: &HttpRequest) -> Result<BatchCaller, Error> {
    let missing = || {
        Error::new(Code::InternalError)
            .because("No access rule is defined for this API route, which is a bug in Lote.")
    };
    request.extensions().get::<BatchCaller>().cloned().ok_or_else(missing)
}

fn to_actix_error(error: &Error) -> actix_web::Error {
    InternalError::from_response("refused", native::refuse(error)).into()
}

/// The job id in the path, if any.
fn job_id_in_path(request: &HttpRequest) -> Option<String> {
    request.match_info().get("job").map(percent_decode)
}

fn authorize(
    request: &HttpRequest,
    api: &BatchApi,
    rule: RouteAccess,
    caller: &BatchCaller,
) -> Result<(), Error> {
    let is_read = request.method() == Method::GET;
    let refused = || Err(Code::InsufficientAccountPermissions.into());
    match (&caller.rights, rule) {
        (_, RouteAccess::Everyone) => return Ok(()),
        (Rights::Job(_), _) => return refused(),
        (Rights::Read, rule)
            if !is_read || !matches!(rule, RouteAccess::May(Right::See | Right::Read)) =>
        {
            return refused();
        }
        _ => {}
    }

    let (principal, subject) = api.engine.read(|cluster| {
        let subject = job_id_in_path(request)
            .and_then(|id| AccessProperties::of_job(cluster, caller.account, &id));
        (caller.who(cluster), subject)
    });

    match rule {
        RouteAccess::May(right) => match job_id_in_path(request) {
            Some(id) => {
                access::check_found(&principal, right, ResourceRef::Job(&id), subject).map(drop)
            }
            None => {
                access::check(&principal, right, ResourceRef::Cluster, &AccessProperties::default())
            }
        },
        RouteAccess::KeyHolders if caller.holds_key => Ok(()),
        RouteAccess::Operator if principal == Principal::Operator => Ok(()),
        RouteAccess::Everyone | RouteAccess::KeyHolders | RouteAccess::Operator => refused(),
    }
}

/// Whether the key or token of a request that was admitted at `admitted_at` has been revoked since.
/// An expired token counts as revoked only once the account has deleted it.
pub fn is_revoked(request: &HttpRequest, api: &BatchApi, admitted_at: Timestamp) -> bool {
    authenticate(request, api, admitted_at).is_err()
}

/// Extracts the JSON body of an authorized request.
pub struct SignedJson<T>(pub T);

impl<T: serde::de::DeserializeOwned + 'static> FromRequest for SignedJson<T> {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<SignedJson<T>, actix_web::Error>>;

    fn from_request(request: &HttpRequest, payload: &mut dev::Payload) -> Self::Future {
        let request = request.clone();
        let mut payload = payload.take();
        Box::pin(async move {
            signed_json(&request, &mut payload)
                .await
                .map(SignedJson)
                .map_err(|error| to_actix_error(&error))
        })
    }
}

async fn signed_json<T: serde::de::DeserializeOwned>(
    request: &HttpRequest,
    payload: &mut dev::Payload,
) -> Result<T, Error> {
    admitted_caller(request)?;
    let bytes = read_body(request, payload).await?;
    serde_json::from_slice(requests::strip_bom(&bytes))
        .map_err(|error| Error::new(Code::InvalidRequestBody).because(error.to_string()))
}
