//! `/lote/retention`: how long the jobs of an account are kept after their end. Signed like a Batch
//! request.

use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use crate::pools::old_jobs::outdated;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::jobs::{JobRetention, OutdatedJobs};
use lote_core::state::Action;
use serde::Deserialize;
use serde_json::json;

/// Maximum number of example jobs named in a preview of deletions.
const NAMED_MAX: usize = 5;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Operate), Method::GET, "/lote/retention", look).page(
        For::May(Right::Operate),
        Method::POST,
        "/lote/retention",
        set,
    );
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RetentionQuery {
    /// A retention time whose effect to preview.
    keep_ms: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RetentionBody {
    /// `null` keeps jobs forever.
    keep_ms: Option<u64>,
}

async fn look(
    Caller { account, .. }: Caller,
    asked: web::Query<RetentionQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let is_own = |(of, _): &(_, u64)| *of == account;
    let now =
        api.engine.read(|cluster| cluster.retentions().find(is_own)).map(|(_, keep_ms)| keep_ms);

    let mut answer = JobRetention { keep_ms: now, would_go: None };
    if let Some(keep_ms) = asked.keep_ms {
        let gone = outdated(&api.engine, account, keep_ms, usize::MAX).await;
        // The oldest jobs are at the end of the list.
        let oldest = gone.iter().rev().take(NAMED_MAX).map(|id| id.as_str().to_owned()).collect();
        answer.would_go = Some(OutdatedJobs { jobs: gone.len(), oldest });
    }

    HttpResponse::Ok().json(answer)
}

async fn set(
    Caller { account, .. }: Caller,
    batch::SignedJson(RetentionBody { keep_ms }): batch::SignedJson<RetentionBody>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let action = Action::RetentionSet { keep_ms };
    super::resources::propose(&api, account, action, json!({ "keepMs": keep_ms })).await
}
