//! The management interface (`azure-mgmt-batch`, Terraform, `az`): accounts, their keys, pools and
//! applications under their Azure resource paths, below `/subscriptions`.
//!
//! ```text
//! /subscriptions/{any}/resourceGroups/{any}/providers/Microsoft.Batch
//!     /batchAccounts/{account}/pools/{pool}
//!     └─ accounts ───────────┘└─ pools ───┘
//! ```
//! This interface is a stateless adapter on the Azure Batch API: [`pool_json_mapping`] translates bodies, and
//! each action is an operation of that interface. Any subscription and resource group will do.
//! Accounts are made by the operator, never here ([`creation`]).

mod accounts;
mod applications;
mod creation;
mod endpoint_discovery;
mod pool_json_mapping;
mod pools;
mod providers;
mod storage_accounts;
mod vm_sizes;

use super::batch::http_response::{BatchResponse, BatchResponseBody};
use super::batch::operations::Operation;
use super::batch::request_context::Query;
use super::batch::{self, BatchApi, BatchCaller};
use super::error::{Code, Error};
use actix_web::http::header::HeaderMap;
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_core::state::accounts::access_tokens::Rights;
use lote_types::model::azure_names::{NormalHost, blob_host};
use serde_json::{Value, json};

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .route("/metadata/endpoints", web::get().to(endpoint_discovery::get))
        .route("/metadata/endpoints", web::head().to(endpoint_discovery::get))
        .route("/tenants", web::get().to(endpoint_discovery::tenants))
        .route("/tenants", web::head().to(endpoint_discovery::tenants))
        .route("/v1.0/{rest:.*}", web::to(refuse_directory_request))
        .route("/subscriptions", web::to(handle))
        .route("/subscriptions/{rest:.*}", web::to(handle));
}

/// The context of one management request.
struct ManagementCall<'a> {
    request: &'a HttpRequest,
    api: &'a BatchApi,
    caller: BatchCaller,
    /// The path up to the account's name, as the client wrote it.
    scope: String,
    body: Value,
}

/// A response: status, optional body, and headers.
struct ManagementResponse {
    status: u16,
    body: Option<Value>,
    headers: Vec<(&'static str, String)>,
}

impl ManagementResponse {
    fn ok(body: Value) -> ManagementResponse {
        ManagementResponse { status: 200, body: Some(body), headers: Vec::new() }
    }

    fn empty(status: u16) -> ManagementResponse {
        ManagementResponse { status, body: None, headers: Vec::new() }
    }
}

impl ManagementCall<'_> {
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
        let query_and_headers = (query, &HeaderMap::new());
        let response: BatchResponse = batch::perform(
            self.request,
            self.api,
            &self.caller,
            operation,
            parameters,
            body,
            query_and_headers,
        )
        .await?;

        match response.body {
            BatchResponseBody::Json(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| Error::new(Code::InternalError).because(error.to_string())),
            _ => Ok(Value::Null),
        }
    }

    /// The id of a resource, such as `Microsoft.Batch/batchAccounts`, that has the account's name.
    fn account_resource_id(&self, resource_type: &str) -> String {
        let providers = self.scope.rsplit_once('/').map_or("", |(providers, _)| providers);
        let id = format!("{providers}/{resource_type}/{}", self.caller.name);
        if id.to_ascii_lowercase().contains("/resourcegroups/") {
            id
        } else {
            id.replacen("/providers/", "/resourceGroups/lote/providers/", 1)
        }
    }

    /// The URL of the account's blobs, without a final slash.
    fn blob_account_url(&self) -> Option<String> {
        let name = &self.caller.name;
        if is_behind_azure_proxy(self.request) {
            return Some(format!("https://{}", blob_host(name)));
        }
        Some(format!("{}/{name}", blob_endpoint(self.request, self.api)?))
    }

    fn is_read(&self) -> bool {
        self.request.method() == Method::GET || self.request.method() == Method::HEAD
    }
}

/// Whether the client came through the proxy of `lote azure`. Its links then need Azure's names
/// too, because it may not trust the cluster's own certificate.
fn is_behind_azure_proxy(request: &HttpRequest) -> bool {
    request.headers().contains_key("x-forwarded-proto")
        && NormalHost::of(&batch::base_url(request)).leads_to_batch_port()
}

/// Returns this coordinator's Blob endpoint, without an account name.
fn blob_endpoint(request: &HttpRequest, api: &BatchApi) -> Option<String> {
    let base = batch::base_url(request);
    api.engine.read(|cluster| {
        let candidates: Vec<_> =
            cluster.coordinators().filter_map(|member| member.endpoints.as_ref()).collect();
        let addressed =
            candidates.iter().find(|endpoints| endpoints.batch == base).or(candidates.first());
        addressed.map(|endpoints| endpoints.blob.clone())
    })
}

async fn handle(
    request: HttpRequest,
    payload: web::Payload,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let mut payload = payload.into_inner();
    match dispatch(&request, &mut payload, &api).await {
        // Clients ask with HEAD whether a resource exists, and accept only 204 for yes.
        Ok(reply) if request.method() == Method::HEAD && reply.status == 200 => {
            HttpResponse::NoContent().finish()
        }
        Ok(reply) => {
            let status = StatusCode::from_u16(reply.status).unwrap_or(StatusCode::OK);
            let mut response = HttpResponse::build(status);
            for header in reply.headers {
                response.insert_header(header);
            }
            match reply.body {
                Some(body) => response.json(body),
                None => response.finish(),
            }
        }
        Err(error) => {
            batch::drain(&mut payload).await;
            error_response(&error)
        }
    }
}

/// Endpoint discovery has to name a Microsoft Graph, and names the cluster.
async fn refuse_directory_request(payload: web::Payload) -> HttpResponse {
    batch::drain(&mut payload.into_inner()).await;
    let reason = "Lote has no directory, so it answers no requests for Microsoft Graph.";
    error_response(&Error::new(Code::NotImplemented).because(reason))
}

/// Builds an error response in the management interface's format.
fn error_response(error: &Error) -> HttpResponse {
    // The management interface answers a missing or invalid token with 401.
    let status = if error.code == Code::AuthenticationFailed { 401 } else { error.status };
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    HttpResponse::build(status)
        .json(json!({ "error": { "code": error.code.as_str(), "message": error.text() } }))
}

async fn dispatch(
    request: &HttpRequest,
    payload: &mut actix_web::dev::Payload,
    api: &BatchApi,
) -> Result<ManagementResponse, Error> {
    let caller = batch::authenticate_caller(request, api).await?;
    let body = batch::read_body(request, payload).await?;
    let mut body = if body.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&body)
            .map_err(|error| Error::new(Code::InvalidRequestBody).because(error.to_string()))?
    };
    if let Some(version) = Query::parse(request.query_string()).get("api-version") {
        batch::old_api_versions::add_defaults(version, &mut body);
    }

    let path = request.uri().path();
    let segments: Vec<String> =
        path.trim_matches('/').split('/').map(crate::auth::percent_decode).collect();

    // Path keywords are compared ignoring case; resource names are passed on as written.
    let lower: Vec<String> = segments.iter().map(|part| part.to_ascii_lowercase()).collect();
    let batch_index = lower.iter().position(|part| part == "microsoft.batch");
    let provider_index = batch_index.or_else(|| {
        lower.windows(2).position(|parts| {
            parts[0] == "microsoft.storage"
                && ["storageaccounts", "checknameavailability"].contains(&parts[1].as_str())
        })
    });
    let rest = provider_index
        .map_or(&segments[segments.len()..], |provider_index| &segments[provider_index + 1..]);
    let lower =
        provider_index.map_or(&lower[lower.len()..], |provider_index| &lower[provider_index + 1..]);
    let scope = match provider_index {
        Some(provider_index) => format!("/{}", segments[..=provider_index].join("/")),
        None => path.to_owned(),
    };

    let call = ManagementCall { request, api, caller, scope, body };
    let is_allowed = match call.caller.rights {
        Rights::All => true,
        Rights::Read => call.is_read(),
        Rights::Job(_) | Rights::Person(_) => false,
    };
    if !is_allowed {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    if let ["batchaccounts" | "storageaccounts", _, ..] = lower[..]
        && !rest[1].eq_ignore_ascii_case(&call.caller.name)
    {
        return Err(creation::other_account(rest[1], &call.caller.name));
    }

    let method = if call.is_read() { "GET" } else { request.method().as_str() };
    match (method, &lower[..]) {
        ("GET", []) => accounts::subscriptions(&call, &segments),
        ("PUT", []) if accounts::is_resource_group(&segments) => {
            accounts::subscriptions(&call, &segments)
        }
        ("POST", ["checknameavailability"] | ["locations", _, "checknameavailability"]) => {
            creation::name_availability(&call.body, &call.caller.name).map(ManagementResponse::ok)
        }
        // Accept the registration as a no-op: clients register providers before they use them.
        ("POST", [] | ["register"]) => providers::register(&call, &segments),
        ("GET", ["batchaccounts"]) => {
            Ok(ManagementResponse::ok(json!({ "value": [accounts::render(&call)] })))
        }
        ("GET", ["batchaccounts", _]) => Ok(ManagementResponse::ok(accounts::render(&call))),
        // Scripts link the storage account with PATCH, after they have created both accounts.
        ("PUT" | "PATCH", ["batchaccounts", _]) => {
            creation::check_batch_account(&call.body, &call.caller.name)?;
            Ok(ManagementResponse::ok(accounts::render(&call)))
        }
        ("POST", ["batchaccounts", _, "listkeys"]) => accounts::keys(&call),
        (method, ["storageaccounts", names @ ..]) => storage_accounts::route(&call, method, names),
        ("GET", ["locations", _, "quotas"]) => {
            Ok(ManagementResponse::ok(json!({ "accountQuota": 1 })))
        }
        ("GET", ["locations", _, "virtualmachineskus"]) => vm_sizes::list(&call),
        ("GET", ["locations", _, "pooloperationresults", _]) => {
            pools::deletion_status(&call, rest[3]).await
        }
        (method, ["batchaccounts", _, "pools", names @ ..]) => {
            pools::route(&call, method, names, &rest[3..]).await
        }
        (method, ["batchaccounts", _, "applications", names @ ..]) => {
            applications::route(&call, method, names, &rest[3..]).await
        }
        _ => Err(unsupported(Code::NotImplemented, request)),
    }
}

/// The error for a request that is meant for another part of Azure.
fn unsupported(code: Code, request: &HttpRequest) -> Error {
    Error::new(code).because(format!(
        "`{} {}` is not implemented by this service: Lote answered instead of Azure, and manages \
         only Batch pools and applications. To add or remove an account, use `lote account`. Every \
         resource group exists already, and none can be deleted.",
        request.method(),
        request.path()
    ))
}
