//! `/lote/whoami` identifies the caller. `/lote/logins` lets operators sign in a user who has no
//! access to a cluster machine.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::auth::rights::Principal;
use crate::sign_in::{self, PassIssuer};
use actix_web::{HttpResponse, web};
use lote_api::access::accounts::{CallerIdentity, LoginRequest};
use lote_api::routes;
use lote_core::state::accounts::access_tokens::OsUser;
use serde_json::Value;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, passes: PassIssuer) {
    config
        .app_data(web::Data::new(passes))
        .serve(routes::WHOAMI, RouteAccess::Everyone, whoami)
        .serve(routes::CREATE_LOGIN, RouteAccess::Operator, create_login);
}

async fn whoami(caller: BatchCaller, api: web::Data<BatchApi>) -> Result<CallerIdentity, Error> {
    let is_operator = api.engine.read(|cluster| caller.who(cluster) == Principal::Operator);
    Ok(CallerIdentity {
        account: caller.name.to_string(),
        person: caller.person_name().map(str::to_owned),
        rights: super::azure_sign_in::rights_kind(&caller.rights).into(),
        is_operator,
        has_selected_account: caller.has_selected_account(),
    })
}

async fn create_login(
    passes: web::Data<PassIssuer>,
    batch::SignedJson(request): batch::SignedJson<LoginRequest>,
) -> Result<CustomAnswer<Value>, Error> {
    let user = OsUser { name: request.person, id: request.user, by: None };
    match passes.issue_login(user, request.account.as_deref(), request.seconds).await {
        Ok(pass) => Ok(CustomAnswer::untyped(
            HttpResponse::Ok().content_type("application/json").body(pass),
        )),
        Err(sign_in::Error::Unavailable(cause)) => Err(cause.into()),
        Err(sign_in::Error::Refused(reason)) => {
            Err(Error::new(Code::InvalidRequestBody).because(reason))
        }
    }
}
