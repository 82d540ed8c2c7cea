//! Azure-compatible sign-in: programs that use `DefaultAzureCredential` obtain a token here and
//! then send it with each request (`docs/guides/azure.md`). This module also serves
//! `/lote/access`, where holders of an account's key manage its access tokens.
//!
//! Two endpoints issue the same tokens. `/lote/identity/token` emulates the managed identity
//! endpoint of Azure App Service and takes the secret in a header. `/adfs/oauth2/token` emulates a
//! directory service and takes the secret as an OAuth client secret; any other tenant name works in
//! place of `adfs`.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess, access};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::bearer::{self, TokenAudience, signed_token};
use crate::auth::rights::Right;
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::access::accounts::{
    AccessTokenRequest, AccessTokenSummary, AccessTokens, NewAccessToken,
};
use lote_api::routes;
use lote_api::states::RightsKind;
use lote_core::state::Action;
use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken, Rights};
use lote_types::model::azure_names::NormalHost;
use lote_types::model::{JobId, Timestamp};
use rand::RngCore;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SECRET_HEADER: &str = "x-identity-header";
/// Maximum lifetime of a token.
const DAYS_MAX: u64 = 3_660;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The hosts that stand for Batch, its management and storage in a request for a token.
const OWN_RESOURCES: [&str; 3] =
    ["batch.core.windows.net", "management.core.windows.net", "storage.azure.com"];

/// Registers the routes. Call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .route("/lote/identity/token", web::get().to(managed_identity_token))
        .route("/common/discovery/instance", web::get().to(instance_discovery))
        .route("/{tenant:.*}/.well-known/openid-configuration", web::get().to(openid_configuration))
        .route("/{tenant:.*}/oauth2/token", web::post().to(client_credentials_token))
        .route("/{tenant:.*}/oauth2/v2.0/token", web::post().to(client_credentials_token))
        .serve(routes::LIST_ACCESS_TOKENS, RouteAccess::KeyHolders, list)
        .serve(routes::ISSUE_ACCESS_TOKEN, RouteAccess::KeyHolders, issue)
        .serve(routes::ENABLE_ACCESS_TOKEN, RouteAccess::KeyHolders, enable)
        .serve(routes::REVOKE_ACCESS_TOKEN, RouteAccess::KeyHolders, revoke);
}

/// Exchanges a valid secret for a token and its expiry in seconds since 1970.
fn exchange(api: &BatchApi, secret: &str) -> Option<(String, u64)> {
    let now = (api.clock)();
    api.engine.read(|cluster| bearer::exchange(secret, cluster, now))
}

/// Whether a token's resource or scope is the URL of an Azure service that Lote does not have.
fn is_other_service(resource: &str, own_host: &NormalHost) -> bool {
    let host = NormalHost::of(resource);
    let is_served = host == *own_host
        || host.leads_to_batch_port()
        || host.storage_account().is_some()
        || OWN_RESOURCES.contains(&host.as_str());
    host.belongs_to_azure() && !is_served
}

/// Refuses a token for another service, to which the client would send the cluster's token.
/// `resources` is a list with spaces.
fn refuse_other_service(request: &HttpRequest, resources: &str) -> Option<HttpResponse> {
    let own_host = NormalHost::of(&batch::base_url(request));
    let resource = resources.split(' ').find(|resource| is_other_service(resource, &own_host))?;

    let reason = format!(
        "Lote answered instead of Azure, and issues no token for {resource}. Its tokens are valid \
         only for Batch and Blob Storage."
    );
    Some(HttpResponse::BadRequest().json(json!({
        "statusCode": 400,
        "message": reason,
        "error": "invalid_resource",
        "error_description": reason,
    })))
}

async fn managed_identity_token(
    request: HttpRequest,
    query: web::Query<BTreeMap<String, String>>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let resource = query.get("resource").map_or("", String::as_str);
    if let Some(refusal) = refuse_other_service(&request, resource) {
        return refusal;
    }

    let secret = request.headers().get(SECRET_HEADER).and_then(|secret| secret.to_str().ok());
    let Some((token, expires)) = secret.and_then(|secret| exchange(&api, secret)) else {
        let reason = "X-IDENTITY-HEADER is not a secret of this cluster, or is no longer valid; \
            use the current value of IDENTITY_HEADER from lote.env";
        return HttpResponse::Unauthorized().json(json!({
            "statusCode": 401,
            "message": reason,
            "error": "invalid_client",
            "error_description": reason,
        }));
    };

    HttpResponse::Ok().json(json!({
        "access_token": token,
        "expires_on": expires.to_string(),
        "resource": query.get("resource"),
        "token_type": "Bearer",
        "client_id": query.get("client_id"),
    }))
}

/// Says that the directory service has no other names. After a refused sign-in, clients ask for
/// those before they show the reason.
async fn instance_discovery(request: HttpRequest) -> HttpResponse {
    let base = batch::base_url(&request);
    HttpResponse::Ok().json(json!({
        "tenant_discovery_endpoint": format!("{base}/common/v2.0/.well-known/openid-configuration"),
        "api-version": "1.1",
        "metadata": [],
    }))
}

/// Serves the OpenID discovery document, which lists the directory service's endpoints. Clients
/// fetch it first.
async fn openid_configuration(request: HttpRequest, tenant: web::Path<String>) -> HttpResponse {
    // Clients of the v2.0 protocol use paths with `v2.0`, both for discovery and for sign-in.
    let (tenant, generation) = match tenant.strip_suffix("/v2.0") {
        Some(tenant) => (tenant, "/v2.0"),
        None => (tenant.as_str(), ""),
    };

    let base = format!("{}/{tenant}", batch::base_url(&request));
    HttpResponse::Ok().json(json!({
        "issuer": format!("{base}{generation}"),
        "authorization_endpoint": format!("{base}/oauth2{generation}/authorize"),
        "token_endpoint": format!("{base}/oauth2{generation}/token"),
        "jwks_uri": format!("{base}/discovery{generation}/keys"),
    }))
}

#[derive(Debug, Deserialize)]
struct ClientCredentialsForm {
    grant_type: String,
    #[serde(default)]
    client_secret: String,
    /// The service that the token is for, in the first version of the protocol.
    #[serde(default)]
    resource: String,
    /// The same in version 2.0.
    #[serde(default)]
    scope: String,
}

async fn client_credentials_token(
    request: HttpRequest,
    web::Form(form): web::Form<ClientCredentialsForm>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let reject = |error: &str, reason: &str| {
        HttpResponse::BadRequest().json(json!({ "error": error, "error_description": reason }))
    };

    if form.grant_type != "client_credentials" {
        return reject(
            "unsupported_grant_type",
            "Only sign-in with a client secret is supported (grant_type=client_credentials).",
        );
    }

    let resources = format!("{} {}", form.resource, form.scope);
    if let Some(refusal) = refuse_other_service(&request, &resources) {
        return refusal;
    }

    let Some((token, expires)) = exchange(&api, &form.client_secret) else {
        return reject(
            "invalid_client",
            "AZURE_CLIENT_SECRET is not a token of this cluster, or is no longer valid; create one \
             with `lote account token issue`.",
        );
    };

    let expires_in = expires.saturating_sub((api.clock)().0 / 1000);
    HttpResponse::Ok().json(json!({
        "token_type": "Bearer",
        "expires_in": expires_in,
        "ext_expires_in": expires_in,
        "access_token": token,
    }))
}

fn requested_lifetime_ms(request: &AccessTokenRequest) -> Result<u64, Error> {
    let (name, value, unit_ms) = match (request.days, request.seconds) {
        (Some(days), None) => ("days", days, DAY_MS),
        (None, Some(seconds)) => ("seconds", seconds, 1_000),
        _ => return Err(Error::property("days", "", "either days or seconds must be given")),
    };

    let limit = DAYS_MAX * DAY_MS / unit_ms;
    if (1..=limit).contains(&value) {
        Ok(value * unit_ms)
    } else {
        Err(Error::property(name, &value.to_string(), format!("it must be 1 to {limit}")))
    }
}

async fn granted_rights(
    request: &AccessTokenRequest,
    api: &BatchApi,
    caller: &BatchCaller,
) -> Result<Rights, Error> {
    let account = caller.account;
    match (request.rights.known(), &request.job) {
        (Some(RightsKind::All), None) => Ok(Rights::All),
        (Some(RightsKind::Read), None) => Ok(Rights::Read),
        (Some(RightsKind::Job), Some(job)) => {
            let not_found =
                || Error::new(Code::JobNotFound).because(format!("There is no job `{job}`."));
            let id = JobId::new(job).map_err(|_| not_found())?;
            let key = api.engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key));
            let key = key.ok_or_else(not_found)?;

            // The token acts as the job's owner, so only a caller who may change the job may issue
            // it.
            let principal = api.engine.read(|cluster| caller.who(cluster));
            access::authorize_job(api, (&principal, account), Right::Change, job).await?;
            Ok(Rights::Job(key))
        }
        _ => Err(Error::property(
            "rights",
            request.rights.as_str(),
            "it must be `all`, `read` or `job`, and a job id must be given only with `job`",
        )),
    }
}

async fn issue(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    batch::SignedJson(request): batch::SignedJson<AccessTokenRequest>,
) -> Result<NewAccessToken, Error> {
    let lifetime_ms = requested_lifetime_ms(&request)?;

    let account = caller.account;
    let rights = granted_rights(&request, &api, &caller).await?;

    let expires = Timestamp((api.clock)().plus_ms(lifetime_ms).0 / 1000 * 1000);
    // Number 0 is reserved for the holder of the account's key.
    let number = rand::rng().next_u64().max(1);
    let token = AccessToken { number, name: request.name.clone(), rights, expires };
    let text = api.engine.read(|cluster| signed_token(cluster, account, number, expires));
    let Some(text) = text else { return Err(Code::InternalError.into()) };

    let change = AccessChange::Issue(token);
    let issued = NewAccessToken { name: request.name, token: text, expires: expires.to_string() };
    api.engine.propose(account, Action::AccessChange { change }).await??;
    Ok(issued)
}

async fn list(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<AccessTokens, Error> {
    let now = (api.clock)();
    Ok(api.engine.read(|cluster| {
        let summarize = |token: &AccessToken| AccessTokenSummary {
            name: token.name.clone(),
            rights: rights_kind(&token.rights).into(),
            job: match token.rights {
                Rights::Job(job) => cluster.job(job).map(|job| job.id.to_string()),
                _ => None,
            },
            expires: token.expires.to_string(),
            person: token.rights.person().map(str::to_owned),
        };

        // Omit console sign-in links: users do not keep these single-use tokens.
        let is_listed = |token: &&AccessToken| {
            now < token.expires && TokenAudience::from_token(token) != TokenAudience::Link
        };
        let listed = || cluster.access_tokens(account).filter(is_listed);
        let suspended = listed().filter(|token| cluster.is_token_suspended(account, token.number));

        AccessTokens {
            tokens: listed().map(summarize).collect(),
            suspended: suspended.map(|token| token.name.clone()).collect(),
        }
    }))
}

async fn enable(
    BatchCaller { account, .. }: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    let change = AccessChange::Enable(name.clone());
    api.engine.propose(account, Action::AccessChange { change }).await??;
    Ok(json!({ "enabled": *name }))
}

async fn revoke(
    BatchCaller { account, .. }: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    let change = AccessChange::Revoke(name.clone());
    api.engine.propose(account, Action::AccessChange { change }).await??;
    Ok(json!({ "revoked": *name }))
}

pub(in crate::api::native) fn rights_kind(rights: &Rights) -> RightsKind {
    match rights {
        Rights::All => RightsKind::All,
        Rights::Read => RightsKind::Read,
        Rights::Job(_) => RightsKind::Job,
        Rights::Person(_) => RightsKind::Person,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_urls_of_other_azure_services_get_no_token() {
        let own_host = NormalHost::of("https://lab.westeurope.cloudapp.azure.com:11000");
        for (resource, is_other) in [
            ("", false),
            ("batch", false),
            ("https://batch.core.windows.net//.default", false),
            ("https://management.azure.com/", false),
            ("https://storage.azure.com/.default", false),
            ("https://lote.blob.core.windows.net", false),
            ("https://lab.westeurope.cloudapp.azure.com:11000/.default", false),
            ("https://vault.azure.net", true),
            ("https://graph.microsoft.com/.default", true),
            ("https://lote.queue.core.windows.net/", true),
        ] {
            assert_eq!(is_other_service(resource, &own_host), is_other, "{resource}");
        }
    }
}
