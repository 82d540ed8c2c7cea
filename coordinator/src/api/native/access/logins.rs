//! `/lote/whoami` identifies the caller. `/lote/logins` lets operators sign in a user who has no
//! access to a cluster machine.

use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::api::native::refuse;
use crate::auth::rights::Principal;
use crate::sign_in::{self, PassIssuer};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::accounts::CallerIdentity;
use lote_core::state::access_tokens::OsUser;
use serde::Deserialize;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, passes: PassIssuer) {
    config
        .app_data(web::Data::new(passes))
        .page(RouteAccess::Everyone, Method::GET, "/lote/whoami", whoami)
        .page(RouteAccess::Operator, Method::POST, "/lote/logins", create_login);
}

async fn whoami(caller: BatchCaller, api: web::Data<BatchApi>) -> HttpResponse {
    let is_operator = api.engine.read(|cluster| caller.who(cluster) == Principal::Operator);
    HttpResponse::Ok().json(CallerIdentity {
        account: caller.name.to_string(),
        person: caller.person_name().map(str::to_owned),
        rights: super::azure_sign_in::rights_kind(&caller.rights).into(),
        is_operator,
        has_selected_account: caller.has_selected_account(),
    })
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LoginRequest {
    /// The user's name and id on the cluster's machines.
    person: String,
    user: u32,
    account: Option<String>,
    seconds: u64,
}

async fn create_login(
    batch::SignedJson(request): batch::SignedJson<LoginRequest>,
    passes: web::Data<PassIssuer>,
) -> HttpResponse {
    let user = OsUser { name: request.person, id: request.user, by: None };
    match passes.issue_login(user, request.account.as_deref(), request.seconds).await {
        Ok(pass) => HttpResponse::Ok().content_type("application/json").body(pass),
        Err(sign_in::Error::Unavailable(cause)) => refuse(&cause.into()),
        Err(sign_in::Error::Refused(reason)) => {
            refuse(&Error::new(Code::InvalidRequestBody).because(reason))
        }
    }
}
