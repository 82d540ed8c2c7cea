//! `/lote/retention`: how long the jobs of an account are kept after their end. Signed like a Batch
//! request.

use crate::actors::job_retention::find_expired;
use crate::api::batch::{self, BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::jobs::{JobRetention, OutdatedJobs};
use lote_core::state::Action;
use serde::Deserialize;
use serde_json::json;

/// Maximum number of example jobs named in a preview of deletions.
const EXAMPLE_JOBS_MAX: usize = 5;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(RouteAccess::May(Right::Operate), Method::GET, "/lote/retention", get).page(
        RouteAccess::May(Right::Operate),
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

async fn get(
    BatchCaller { account, .. }: BatchCaller,
    query: web::Query<RetentionQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let is_own = |(owner, _): &(_, u64)| *owner == account;
    let current_ms =
        api.engine.read(|cluster| cluster.retentions().find(is_own)).map(|(_, keep_ms)| keep_ms);

    let mut retention = JobRetention { keep_ms: current_ms, would_go: None };
    if let Some(keep_ms) = query.keep_ms {
        let expired = find_expired(&api.engine, account, keep_ms, usize::MAX).await;
        // The oldest jobs are at the end of the list.
        let oldest =
            expired.iter().rev().take(EXAMPLE_JOBS_MAX).map(|id| id.as_str().to_owned()).collect();
        retention.would_go = Some(OutdatedJobs { jobs: expired.len(), oldest });
    }

    HttpResponse::Ok().json(retention)
}

async fn set(
    BatchCaller { account, .. }: BatchCaller,
    batch::SignedJson(RetentionBody { keep_ms }): batch::SignedJson<RetentionBody>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let action = Action::RetentionSet { keep_ms };
    super::task_resources::propose(&api, account, action, json!({ "keepMs": keep_ms })).await
}
