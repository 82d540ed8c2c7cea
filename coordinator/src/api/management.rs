//! The management interface (`azure-mgmt-batch`, Terraform, `az`): accounts, their keys, pools and
//! applications under their Azure resource paths, below `/subscriptions`.
//!
//! ```text
//! /subscriptions/{any}/resourceGroups/{any}/providers/Microsoft.Batch/batchAccounts/{account}/pools/{pool}
//!                                                                     └─ accounts ──────────┘└─ pools ──┘
//! ```
//! This interface is a stateless adapter on the Azure Batch API: [`mapping`] translates bodies, and
//! each action is an operation of that interface. Any subscription and resource group will do.
//! Accounts are made by the operator, never here.

mod accounts;
mod applications;
mod endpoints;
mod mapping;
mod pools;

use super::batch::call::Query;
use super::batch::errors::{Code, Error};
use super::batch::operations::Operation;
use super::batch::response::{Answer, Body};
use super::batch::{self, BatchApi, Caller};
use actix_web::http::header::HeaderMap;
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_core::state::access::Rights;
use serde_json::{Value, json};

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .route("/metadata/endpoints", web::get().to(endpoints::get))
        .route("/tenants", web::get().to(endpoints::tenants))
        .route("/subscriptions", web::to(handle))
        .route("/subscriptions/{rest:.*}", web::to(handle));
}

/// The context of one management request.
struct Ask<'a> {
    request: &'a HttpRequest,
    api: &'a BatchApi,
    caller: Caller,
    /// The path up to the account's name, as the client wrote it.
    scope: String,
    body: Value,
}

/// A response: status, optional body, and headers.
struct Said {
    status: u16,
    body: Option<Value>,
    headers: Vec<(&'static str, String)>,
}

impl Said {
    fn ok(body: Value) -> Said {
        Said { status: 200, body: Some(body), headers: Vec::new() }
    }

    fn empty(status: u16) -> Said {
        Said { status, body: None, headers: Vec::new() }
    }
}

impl Ask<'_> {
    /// Performs a Batch operation and returns its response body.
    async fn perform(
        &self,
        operation: Operation,
        parameters: &[&str],
        body: &Value,
    ) -> Result<Value, Error> {
        self.perform_with(operation, parameters, body, Query::default()).await
    }

    async fn perform_with(
        &self,
        operation: Operation,
        parameters: &[&str],
        body: &Value,
        query: Query,
    ) -> Result<Value, Error> {
        let parameters = parameters.iter().map(|text| (*text).to_owned()).collect();
        let with = (query, &HeaderMap::new());
        let answer: Answer =
            batch::perform(self.request, self.api, &self.caller, operation, parameters, body, with)
                .await?;

        match answer.body {
            Body::Json(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| Error::new(Code::InternalError).because(error.to_string())),
            _ => Ok(Value::Null),
        }
    }

    fn is_read(&self) -> bool {
        self.request.method() == Method::GET || self.request.method() == Method::HEAD
    }
}

/// Returns this coordinator's Blob endpoint, without an account name.
fn storage(request: &HttpRequest, api: &BatchApi) -> Option<String> {
    let base = batch::base(request);
    api.engine.read(|cluster| {
        let all: Vec<_> =
            cluster.coordinators().filter_map(|member| member.endpoints.as_ref()).collect();
        let asked = all.iter().find(|endpoints| endpoints.batch == base).or(all.first());
        asked.map(|endpoints| endpoints.blob.clone())
    })
}

async fn handle(
    request: HttpRequest,
    payload: web::Payload,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let mut payload = payload.into_inner();
    match answer(&request, &mut payload, &api).await {
        Ok(said) => {
            let status = StatusCode::from_u16(said.status).unwrap_or(StatusCode::OK);
            let mut response = HttpResponse::build(status);
            for header in said.headers {
                response.insert_header(header);
            }
            match said.body {
                Some(body) => response.json(body),
                None => response.finish(),
            }
        }
        Err(error) => {
            batch::drain(&mut payload).await;
            refuse(&error)
        }
    }
}

/// Builds an error response in the management interface's format.
fn refuse(error: &Error) -> HttpResponse {
    // The management interface answers a missing or invalid token with 401.
    let status = if error.code == Code::AuthenticationFailed { 401 } else { error.status };
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    HttpResponse::build(status)
        .json(json!({ "error": { "code": error.code.as_str(), "message": error.text() } }))
}

async fn answer(
    request: &HttpRequest,
    payload: &mut actix_web::dev::Payload,
    api: &BatchApi,
) -> Result<Said, Error> {
    let caller = batch::caller(request, api).await?;
    let body = batch::read_body(request, payload).await?;
    let body = if body.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&body)
            .map_err(|error| Error::new(Code::InvalidRequestBody).because(error.to_string()))?
    };

    let path = request.uri().path();
    let given: Vec<String> = path
        .trim_matches('/')
        .split('/')
        .map(|part| crate::auth::percent_decode(part, false))
        .collect();

    // Path keywords are compared ignoring case; resource names are passed on as written.
    let lower: Vec<String> = given.iter().map(|part| part.to_ascii_lowercase()).collect();
    let at = lower.iter().position(|part| part == "microsoft.batch");
    let rest = at.map_or(&given[given.len()..], |at| &given[at + 1..]);
    let lower = at.map_or(&lower[lower.len()..], |at| &lower[at + 1..]);
    let scope = match at {
        Some(at) => format!("/{}", given[..=at].join("/")),
        None => path.to_owned(),
    };

    let ask = Ask { request, api, caller, scope, body };
    let may = match ask.caller.rights {
        Rights::All => true,
        Rights::Read => ask.is_read(),
        Rights::Job(_) | Rights::Person(_) => false,
    };
    if !may {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    if let ["batchaccounts", _, ..] = lower[..]
        && !rest[1].eq_ignore_ascii_case(&ask.caller.name)
    {
        let why = format!("There is no account `{}`, or the token is none of it.", rest[1]);
        return Err(Error::new(Code::ResourceNotFound).because(why));
    }

    match (request.method().as_str(), &lower[..]) {
        ("GET", []) => accounts::subscriptions(&ask, &given),
        // Accept the registration as a no-op: clients register providers before they use them.
        ("POST", ["register"]) => Ok(Said::ok(accounts::provider(&ask.scope))),
        ("GET", ["batchaccounts"]) => Ok(Said::ok(json!({ "value": [accounts::shown(&ask)] }))),
        ("GET", ["batchaccounts", _]) => Ok(Said::ok(accounts::shown(&ask))),
        ("POST", ["batchaccounts", _, "listkeys"]) => accounts::keys(&ask),
        ("GET", ["locations", _, "quotas"]) => Ok(Said::ok(json!({ "accountQuota": 1 }))),
        ("GET", ["locations", _, "virtualmachineskus"]) => Ok(Said::ok(accounts::sizes())),
        ("GET", ["locations", _, "pooloperationresults", _]) => {
            pools::deletion(&ask, rest[3]).await
        }
        (method, ["batchaccounts", _, "pools", names @ ..]) => {
            pools::answer(&ask, method, names, &rest[3..]).await
        }
        (method, ["batchaccounts", _, "applications", names @ ..]) => {
            applications::answer(&ask, method, names, &rest[3..]).await
        }
        (method, _) => Err(Error::new(Code::NotImplemented).because(format!(
            "`{method} {path}` is not implemented by this service; accounts are made with `lote \
             account`, and resource groups are any."
        ))),
    }
}
