//! `/lote/whoami` identifies the caller. `/lote/logins` lets operators sign in a user who has no
//! access to a cluster machine.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use crate::auth::rights::Who;
use crate::passes::Passes;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::accounts::CallerIdentity;
use lote_core::state::access::User;
use serde::Deserialize;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, passes: Passes) {
    config
        .app_data(web::Data::new(passes))
        .page(For::Everyone, Method::GET, "/lote/whoami", whoami)
        .page(For::Operator, Method::POST, "/lote/logins", make);
}

async fn whoami(caller: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    let is_operator = api.engine.read(|cluster| caller.who(cluster) == Who::Operator);
    HttpResponse::Ok().json(CallerIdentity {
        account: caller.name.to_string(),
        person: caller.person_name().map(str::to_owned),
        rights: super::identity::kind_of(&caller.rights).into(),
        is_operator,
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

async fn make(
    batch::SignedJson(wanted): batch::SignedJson<LoginRequest>,
    passes: web::Data<Passes>,
) -> HttpResponse {
    let user = User { name: wanted.person, id: wanted.user, by: None };
    match passes.login(user, wanted.account.as_deref(), wanted.seconds).await {
        Ok(pass) => HttpResponse::Ok().content_type("application/json").body(pass),
        Err(why) => refuse(&Error::new(Code::InvalidRequestBody).because(why)),
    }
}
